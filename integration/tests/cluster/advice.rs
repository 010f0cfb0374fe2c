//! Refusals and their advice must not lead an operator to destroy data.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};

use integration::{BOUND, Scene, small};
use tools::cluster::exit;

fn replctl(scene: &Scene, verb: &[&str]) -> Command {
    let mut command = Command::new(&scene.cluster.programs().replctl);
    command.arg("--config").arg(scene.cluster.config());
    command.args(["--node", "pbx-a"]).args(verb);
    command
}

#[test]
fn errors_for_a_renamed_volume_name_the_old_volume_and_advise_no_wipe() {
    let mut scene = Scene::serving(small());
    let path = scene.cluster.config().to_owned();
    let config = fs::read_to_string(&path).expect("read");
    let store = scene.cluster.store(0, "db");
    let store = store.display().to_string().replace("pbx-a", "%n");
    let renamed = format!("name = \"database\"\nstore = \"{store}\"");
    fs::write(&path, config.replace("name = \"db\"", &renamed)).expect("written");
    for (node, verb, code) in [
        (1, &["adjust"][..], exit::DONE),
        (0, &["adjust"], exit::FAILED),
        (0, &["add-volume", "database"], exit::FAILED),
    ] {
        let message = scene.cluster.ctl(node, verb, BOUND).expect("it runs");
        let text = format!("{} {}", message.stdout, message.stderr);
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(message.code, code, "{text}");
        assert!(text.contains("is the store of volume db"), "{text}");
        assert!(!text.contains("wipe"), "{text}");
    }
    // A stopped node cannot find a store that only the old entry named.
    scene.cluster.kill(0).expect("killed");
    let store = scene.cluster.store(0, "db");
    fs::rename(&store, store.with_extension("elsewhere")).expect("moved");
    let message = scene.cluster.ctl(0, &["check"], BOUND).expect("it runs");
    let text = message.stdout;
    assert!(text.contains("cannot be renamed"), "{text}");
    assert!(
        !text.contains("wipe") && !text.contains("empty store"),
        "{text}"
    );
}

#[test]
fn renaming_a_volume_with_a_store_of_its_own_is_refused_with_the_old_name() {
    let mut scene = Scene::configured(small());
    let path = scene.cluster.config().to_owned();
    let store = format!("store = \"{}/%n.disk\"", scene.cluster.dir().display());
    let config = fs::read_to_string(&path).expect("read");
    let named = |name| config.replace("name = \"db\"", &format!("name = \"{name}\"\n{store}"));
    fs::write(&path, named("db")).expect("written");
    scene.cluster.create_and_start().expect("started");
    fs::write(&path, named("database")).expect("written");
    let message = scene.cluster.ctl(0, &["adjust"], BOUND).expect("it runs");
    assert_eq!(message.code, exit::USAGE, "{}", message.stderr);
    for words in ["is the store of volume db", "cannot be renamed"] {
        assert!(message.stderr.contains(words), "{}", message.stderr);
    }
}

#[test]
fn a_file_that_check_may_not_read_is_not_called_damaged() {
    let scene = Scene::configured(small());
    scene.cluster.create(0).expect("created");
    let mode = |path: &std::path::Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("changed");
    };
    let dir = scene.cluster.data_dir(0);
    let inside = |path: &&std::path::Path| path.starts_with(scene.cluster.dir());
    dir.ancestors().filter(inside).for_each(|d| mode(d, 0o777));
    mode(scene.cluster.config(), 0o644);
    let files = || fs::read_dir(dir).expect("listed").flatten();
    for hidden in [dir.join("meta"), dir.join("db.img"), dir.to_owned()] {
        files().for_each(|file| mode(&file.path(), 0o666));
        mode(&hidden, 0);
        // Root ignores file modes, so `check` runs as another user. That user may not be able to
        // reach the program's path, so the program is executed through its open descriptor.
        let program = File::open(&scene.cluster.programs().replctl).expect("opened");
        let mut check = Command::new("/proc/self/fd/0");
        check.args(replctl(&scene, &["check"]).get_args());
        if nix::unistd::geteuid().is_root() {
            check.uid(65_534).gid(65_534);
        }
        let message = check.stdin(program).output().expect("it runs");
        mode(&hidden, 0o777);
        let text = String::from_utf8_lossy(&message.stdout);
        assert!(text.contains("[unreadable]"), "{message:?}");
        for wrong in [
            "damaged-meta",
            "bad-file",
            "wrong-store",
            "not created",
            "wipe",
        ] {
            assert!(!text.contains(wrong), "{text}");
        }
    }
}

#[test]
fn on_a_terminal_a_wipe_needs_the_name_of_the_node() {
    let scene = Scene::configured(small());
    scene.cluster.create(0).expect("created");
    let meta = || fs::read(scene.cluster.data_dir(0).join("meta")).expect("read");
    let before = meta();
    let typed = |line: &str| -> Output {
        let terminal = nix::pty::openpty(None, None).expect("a terminal");
        let mut keyboard = File::from(terminal.master);
        writeln!(keyboard, "{line}").expect("typed");
        let mut wipe = replctl(&scene, &["create", "--wipe"]);
        wipe.stdin(terminal.slave.try_clone().expect("duplicated"));
        wipe.stderr(terminal.slave).stdout(Stdio::null());
        wipe.output().expect("it runs")
    };
    assert_eq!(typed("yes").status.code(), Some(exit::USAGE));
    assert!(meta() == before, "nothing is wiped");
    assert_eq!(typed("pbx-a").status.code(), Some(exit::DONE));
    assert!(meta() != before, "the node is new");
}

#[test]
fn an_outdated_drbd_image_is_adopted_only_on_request() {
    let scene = Scene::configured(small());
    fs::create_dir_all(scene.cluster.data_dir(0)).expect("made");
    let image = File::create(scene.cluster.store(0, "db")).expect("made");
    // The last block has the flags MDF_CONSISTENT and MDF_AL_CLEAN, and the magic of format 09.
    let mut block = [0; 4096];
    block[56..64].copy_from_slice(&[0, 0, 0, 0x81, 0x83, 0x74, 0x02, 0x6d]);
    image.write_all_at(&block, 1 << 20).expect("written");
    let ctl = |verb: &[&str]| scene.cluster.ctl(0, verb, BOUND).expect("it runs");
    let refused = ctl(&["create", "--adopt"]);
    assert_eq!(refused.code, exit::FAILED, "{}", refused.stderr);
    assert!(refused.stderr.contains("Outdated"), "{}", refused.stderr);
    let adopted = ctl(&["create", "--adopt", "--allow-stale"]);
    assert_eq!(adopted.code, exit::DONE, "{}", adopted.stderr);
}
