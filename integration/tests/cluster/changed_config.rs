//! Commands that are given a broken config file, a different file, or one that `repld` could not
//! start with.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use integration::{BOUND, MEMORY, Scene, small};
use tools::cluster::exit;

use crate::add_node::without;

/// Runs `replctl` as pbx-a with a config file. Returns the exit code, stdout and stderr.
fn ctl(scene: &Scene, file: &Path, verb: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(&scene.cluster.programs().replctl);
    command.arg("--config").arg(file).args(["--node", "pbx-a"]);
    let output = command.args(verb).output().expect("replctl runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    let code = output.status.code().expect("an exit code");
    (code, text(output.stdout), text(output.stderr))
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).expect("readable")
}

fn with_witness(config: &str, node: &str) -> String {
    let name = format!("name = \"{node}\"\n");
    config.replace(&name, &format!("{name}role = \"witness\"\n"))
}

#[test]
fn adjust_and_check_reject_a_config_that_would_not_start() {
    let scene = Scene::serving(small());
    let (file, dir) = (scene.cluster.config(), scene.cluster.dir().display());
    let good = read(file);
    let data_dir = scene.cluster.data_dir(0).display().to_string();
    let socket = scene.cluster.nbd_socket(0);
    let run_dir = socket.parent().expect("run_dir").display().to_string();
    let path = |old: &str, new: &str| good.replace(&format!("\"{old}\""), &format!("\"{new}\""));
    let after = |line: &str, more: &str| good.replace(line, &format!("{line}{more}\n"));
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = taken.local_addr().expect("its address");
    let copy = scene.cluster.dir().join("copy");
    fs::create_dir(&copy).expect("made");
    fs::copy(scene.cluster.data_dir(0).join("meta"), copy.join("meta")).expect("copied");
    for (text, cause) in [
        (with_witness(&good, "pbx-a"), "witness"),
        (with_witness(&good, "pbx-c"), "replctl drop pbx-c"),
        (
            good.replace(MEMORY, "memory = \"8TiB\"\n"),
            "[policy] memory",
        ),
        (
            format!("{good}[watchdog]\ndevice = \"{dir}/none\"\n"),
            "[watchdog]",
        ),
        (
            path(&run_dir, &format!("{}/run", file.display())),
            "run_dir",
        ),
        (path(&data_dir, &format!("{dir}/none")), "does not exist"),
        (path(&data_dir, &format!("{dir}/copy")), "is writing to"),
        (
            after("[journal]\n", &format!("device = \"{dir}/%n.j\"")),
            "[journal]",
        ),
        (
            after("name = \"db\"\n", &format!("store = \"{dir}/%n.s\"")),
            "volume db",
        ),
        (
            after("name = \"pbx-a\"\n", &format!("nbd_listen = \"{taken}\"")),
            "nbd_listen",
        ),
    ] {
        assert_ne!(text, good, "{cause}");
        fs::write(file, text).expect("written");
        for verb in [&["adjust", "--dry-run"][..], &["adjust"]] {
            let (code, _, message) = ctl(&scene, file, verb);
            assert!(
                code == exit::USAGE && message.contains(cause),
                "{cause}: {message}"
            );
        }
        let (code, message, _) = ctl(&scene, file, &["check"]);
        let names_it = |line: &str| line.starts_with("FAIL  config") && line.contains(cause);
        assert!(
            code == exit::FAILED && message.lines().any(names_it),
            "{cause}: {message}"
        );
    }

    fs::write(file, good.replace("\"pbx\"", "\"pby\"")).expect("written");
    for verb in ["adjust", "check"] {
        let (code, _, message) = ctl(&scene, file, &[verb]);
        assert!(code == exit::USAGE && message.contains("pby"), "{message}");
    }

    // Another path to the same data is accepted, and probing the new `run_dir` leaves no files.
    std::os::unix::fs::symlink(&data_dir, format!("{dir}/link")).expect("linked");
    let text = path(&data_dir, &format!("{dir}/link")).replace(&run_dir, &format!("{dir}/new/run"));
    fs::write(file, text).expect("written");
    let (code, message, error) = ctl(&scene, file, &["adjust"]);
    assert!(
        code == exit::DONE && message.contains("data_dir"),
        "{error}"
    );
    assert!(!scene.cluster.dir().join("new").exists());
}

#[test]
fn the_steps_in_the_refusal_change_a_role() {
    let mut scene = Scene::serving(small());
    let good = read(scene.cluster.config());
    let done = |scene: &Scene, node, verb: &[&str]| {
        let done = scene.cluster.expect_done(node, verb);
        done.unwrap_or_else(|error| panic!("{error}"));
    };
    done(&scene, 0, &["drop", "pbx-c"]);
    scene.cluster.terminate(2).expect("it ends");
    fs::write(scene.cluster.config(), without(&good, "pbx-c")).expect("written");
    done(&scene, 0, &["adjust"]);
    done(&scene, 1, &["adjust"]);
    fs::write(scene.cluster.config(), with_witness(&good, "pbx-c")).expect("written");
    for node in [1, 0] {
        done(&scene, node, &["adjust"]);
        scene.cluster.terminate(node).expect("it ends");
        scene.cluster.start(node).expect("it starts");
        scene.promote(0);
    }
    done(&scene, 2, &["create", "--wipe"]);
    scene.cluster.start(2).expect("it starts");
    let answer = scene.ctl_with_input(0, &["replace", "pbx-c"], "pbx-c\n");
    assert_eq!(answer, (exit::DONE, String::new()));
    scene.await_status(0, "it is well", |status| status.health == "ok");
}

#[test]
fn another_file_and_another_journal_size_are_not_ignored() {
    let scene = Scene::serving(small());
    let (file, new) = (scene.cluster.config(), scene.cluster.dir().join("new"));
    // The last table is [policy].
    fs::write(&new, read(file) + "ack = \"all\"\n").expect("written");
    let (code, message, _) = ctl(&scene, &new, &["adjust", "--dry-run"]);
    assert_eq!((code, &*message), (exit::DONE, "would change: ack\n"));
    let (code, _, message) = ctl(&scene, &new, &["adjust"]);
    assert!(code == exit::USAGE && message.contains(" cp "), "{message}");
    assert_eq!(ctl(&scene, file, &["adjust"]).1, "nothing has changed\n");

    fs::write(&new, read(file).replace(MEMORY, "memory = \"8TiB\"\n")).expect("written");
    let (code, _, message) = ctl(&scene, &new, &["check"]);
    assert!(
        code == exit::FAILED && message.contains("memory"),
        "{message}"
    );

    let larger = read(file).replace("[journal]\nsize =", "[journal]\nsize = \"1GiB\" #");
    fs::write(file, larger).expect("written");
    let (_, message, _) = ctl(&scene, file, &["adjust"]);
    assert!(
        message.starts_with("left to do: the journal has"),
        "{message}"
    );
    let (code, message, _) = ctl(&scene, file, &["check"]);
    assert!(
        code == exit::DONE && message.contains("[journal-size]"),
        "{message}"
    );
}

#[test]
fn a_running_daemon_is_reached_whatever_happened_to_the_file() {
    let mut scene = Scene::serving(small());
    let file = &scene.cluster.config().to_owned();
    let good = read(file);
    for (text, cause) in [
        (Some(good.replace("run_dir", "rundir")), "rundir"),
        (Some(good.replace("\"pbx-a\"", "\"pbx-x\"")), "no node"),
        (Some(good.replace("\"pbx\"", "\"pby\"")), "pby"),
        (Some(good.replace("_dir = \"/", "_dir = \"/x/")), "run_dir"),
        (Some(String::new()), "is empty"),
        (None, "cannot read"),
    ] {
        match text {
            Some(text) => fs::write(file, text).expect("written"),
            None => fs::remove_file(file).expect("removed"),
        }
        let (code, message, warning) = ctl(&scene, file, &["status"]);
        assert!(
            code == exit::DONE && message.contains("Primary"),
            "{warning}"
        );
        assert!(warning.contains(cause), "{cause}: {warning}");
        // 8 is OCF_RUNNING_PROMOTED.
        let (code, message, _) = ctl(&scene, file, &["ocf", "monitor", "--started"]);
        assert!(code == 8 && message.contains(cause), "{cause}: {message}");
    }
    assert_eq!(ctl(&scene, file, &["ocf", "stop", "--started"]).0, 0);
    scene.await_status(0, "it is demoted", |status| status.role == "Secondary");
    scene.cluster.terminate(0).expect("it ends");
    let stopped = scene.cluster.ctl(0, &["status"], BOUND).expect("it runs");
    assert_eq!(stopped.code, exit::USAGE);
}

#[test]
fn swapped_addresses_are_blamed_on_the_host_that_has_them() {
    let mut scene = Scene::serving(small());
    let (file, good) = (
        scene.cluster.config().to_owned(),
        read(scene.cluster.config()),
    );
    let config = repl_cluster::config::Config::load(&file).expect("a config");
    let [b, c] = [1, 2].map(|node| config.nodes[node].address.to_string());
    let swapped = good.replace(&b, "@").replace(&c, &b).replace('@', &c);
    fs::write(&file, swapped).expect("written");
    // A reload would refuse this file.
    scene.cluster.terminate(0).expect("stopped");
    scene.cluster.start(0).expect("started");
    fs::write(&file, good).expect("written");
    let reason =
        "answered at the address of \"pbx-b\"; correct the addresses in the config of pbx-a";
    let named = scene.cluster.wait(reason, BOUND, |cluster| {
        let said = cluster
            .ctl(0, &["status", "--json"], BOUND)?
            .stdout
            .replace('\\', "");
        Ok(said.contains(reason).then_some(()).ok_or(said))
    });
    named.unwrap_or_else(|error| panic!("{error}"));
}
