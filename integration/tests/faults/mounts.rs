//! An unmounted disk must not be mistaken for an empty one.

use std::path::Path;
use std::process::Command;

use integration::{BOUND, Scene, small};
use tools::cluster::exit;

fn run(program: &str, args: &[&Path]) {
    let done = Command::new(program).args(args).status();
    assert!(done.expect("it starts").success(), "{program} {args:?}");
}

/// Lists `dir` as a mount point in `/etc/fstab`, without mounting anything there.
fn add_to_fstab(dir: &Path) {
    std::fs::create_dir_all(dir).expect("made");
    let fstab = dir.with_extension("fstab");
    let line = format!("LABEL=pbx {} xfs noauto 0 2\n", dir.display());
    std::fs::write(&fstab, line).expect("written");
    run(
        "mount",
        &[Path::new("--bind"), &fstab, Path::new("/etc/fstab")],
    );
}

pub(crate) fn a_new_volume_is_not_made_where_its_disk_is_not_mounted() {
    let mut scene = Scene::serving(small());
    let node = scene.cluster.data_dir(1).to_owned();
    let disk = node.with_extension("disk");
    add_to_fstab(&disk);
    let path = scene.cluster.config();
    let config = std::fs::read_to_string(path).expect("read");
    let store = disk.join("%n.img");
    let volume = format!(
        "{config}\n[[volume]]\nname = \"voice\"\nsize = \"4MiB\"\nstore = \"{}\"\n",
        store.display()
    );
    std::fs::write(path, volume).expect("written");
    let add = |scene: &Scene| {
        let verb = ["add-volume", "voice", "--timeout", "5"];
        scene.cluster.ctl(0, &verb, BOUND).expect("it runs")
    };
    let refused = add(&scene);
    assert_eq!(refused.code, exit::FAILED, "{}", refused.stderr);
    assert!(refused.stderr.contains("not mounted"), "{}", refused.stderr);
    let named = format!("nothing is mounted on {}", disk.display());
    assert!(refused.stderr.contains(&named), "{}", refused.stderr);
    let adjusted = scene.cluster.ctl(0, &["adjust"], BOUND).expect("it runs");
    assert_eq!(adjusted.code, exit::FAILED, "{}", adjusted.stderr);
    let is_empty = std::fs::read_dir(&disk).expect("there").next().is_none();
    assert!(is_empty, "nothing is made there");
    let place = disk.display();
    scene.await_logged(0, &format!("nothing is mounted on {place}"));

    run(
        "mount",
        &[
            "-t".as_ref(),
            "tmpfs".as_ref(),
            "none".as_ref(),
            disk.as_path(),
        ],
    );
    let added = add(&scene);
    assert_eq!(added.code, exit::DONE, "{}", added.stderr);
}

pub(crate) fn an_unmounted_disk_is_not_mistaken_for_a_new_node() {
    let scene = Scene::configured(small());
    let dir = scene
        .cluster
        .data_dir(0)
        .parent()
        .expect("a node's")
        .to_owned();
    add_to_fstab(&dir);
    let ctl = |verb: &[&str]| scene.cluster.ctl(0, verb, BOUND).expect("it runs");
    let repld = || {
        let mut command = Command::new(&scene.cluster.programs().repld);
        command.arg("--config").arg(scene.cluster.config());
        let output = command.args(["--node", "pbx-a"]).output().expect("it ends");
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )
    };
    let place = dir.display().to_string();
    let wanted = format!("nothing is mounted on {place}, which /etc/fstab lists as a mount point");

    let refused = ctl(&["create"]);
    assert_eq!(refused.code, exit::FAILED, "{}", refused.stderr);
    assert!(refused.stderr.contains(&wanted), "{}", refused.stderr);
    assert!(
        std::fs::read_dir(&dir).expect("there").next().is_none(),
        "nothing is made there"
    );

    // Create the node on the mounted disk, and then unmount the disk.
    run("mount", &["-t", "tmpfs", "none", &place].map(Path::new));
    assert_eq!(ctl(&["create"]).code, exit::DONE);
    run("umount", &[&dir]);
    let (code, message) = repld();
    let last = message.lines().next_back().unwrap_or_default();
    assert_eq!(code, Some(exit::USAGE), "{message}");
    assert!(
        last.contains(&wanted) && !last.contains("replctl create"),
        "{message}"
    );
    let check = ctl(&["check"]);
    assert!(
        check.code == exit::FAILED && check.stdout.contains(&wanted),
        "{}",
        check.stdout
    );

    let meant = ctl(&["create", "--allow-unmounted"]);
    assert_eq!(meant.code, exit::DONE, "{}", meant.stderr);
}

pub(crate) fn a_directory_that_the_unit_denies_is_blamed_on_the_unit() {
    let mut scene = Scene::serving(small());
    scene.cluster.kill(1).expect("killed");
    let dir = scene.cluster.data_dir(1);
    run("mount", &[Path::new("--bind"), dir, dir]);
    run("mount", &[Path::new("-oremount,ro,bind"), dir]);
    let mut repld = Command::new(&scene.cluster.programs().repld);
    repld.arg("--config").arg(scene.cluster.config());
    repld.args(["--node", scene.cluster.name(1)]);
    let mut error = |is_unit: bool| {
        match is_unit {
            true => repld.env("INVOCATION_ID", "1"),
            false => repld.env_remove("INVOCATION_ID"),
        };
        String::from_utf8(repld.output().expect("it starts").stderr).expect("text")
    };
    let (in_unit, in_shell) = (error(true), error(false));
    run("umount", &[dir]);
    let setting = format!("ReadWritePaths={}", dir.display());
    assert!(in_unit.contains(&setting), "{in_unit}");
    assert!(!in_shell.contains("ReadWritePaths"), "{in_shell}");
}
