//! Hosts on which a node cannot start. `repld` names the responsible setting, and `replctl check`
//! finds the same problem.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use integration::machine::{SANDBOX, has_sandbox};
use integration::{BOUND, Scene, small};
use tools::cluster::{Finished, Spec, exit};

/// A node that is created but not running. The tests start it under different restrictions.
struct Host {
    scene: Scene,
}

impl Host {
    fn new() -> Self {
        let scene = Scene::configured(Spec {
            volumes: vec![("db".into(), 1 << 20)],
            ..small()
        });
        scene.cluster.create(0).expect("created");
        Self { scene }
    }

    fn data_dir(&self) -> &Path {
        self.scene.cluster.data_dir(0)
    }

    fn run_dir(&self) -> PathBuf {
        let socket = self.scene.cluster.nbd_socket(0);
        socket.parent().expect("a directory").to_owned()
    }

    /// Runs `program` for this node. `before` is a wrapper command, such as `unshare`.
    fn run(&self, before: &[&str], program: &Path, verb: &[&str], bound: Duration) -> Finished {
        let mut words: Vec<String> = before.iter().map(|&word| word.to_owned()).collect();
        words.push(program.display().to_string());
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .arg("--config")
            .arg(self.scene.cluster.config());
        command
            .args(["--node", self.scene.cluster.name(0)])
            .args(verb);
        tools::demo::finish(&mut command, bound, &AtomicBool::new(false)).expect("it runs")
    }

    /// Checks that `repld` and `replctl check` both fail under the wrapper `before`, and that both
    /// print all `words`.
    fn expect(&self, before: &[&str], words: &[&str]) {
        let programs = self.scene.cluster.programs().clone();
        let daemon = self.run(before, &programs.repld, &[], BOUND);
        assert_eq!(daemon.code, exit::FAILED, "{}", daemon.message());
        let message = daemon
            .stderr
            .lines()
            .find(|line| line.starts_with("repld: "));
        let message = message.expect("the reason").to_owned();
        let check = self.run(before, &programs.replctl, &["check"], BOUND);
        assert_eq!(check.code, exit::FAILED, "{}", check.message());
        assert_eq!(check.stderr.lines().count(), 1, "{}", check.stderr);
        let wrong: Vec<_> = check
            .stdout
            .lines()
            .filter(|line| line.starts_with("FAIL"))
            .collect();
        for word in words {
            assert!(message.contains(word), "{word:?} is not in: {message}");
            assert!(
                wrong.iter().any(|line| line.contains(word)),
                "{word:?} is not in: {wrong:?}"
            );
        }
    }

    /// Like `expect`, in a private mount namespace that the shell command `setup` prepares. `setup`
    /// gets `dir` as `$0`. The check is skipped without user namespaces.
    fn expect_with_mount(&self, setup: &str, dir: &Path, words: &[&str]) {
        let unshare = ["unshare", "-Urm", "sh", "-c"];
        let possible = Command::new(unshare[0]).args(["-Urm", "true"]).status();
        if !possible.is_ok_and(|status| status.success()) {
            return integration::report_skip("needs user namespaces");
        }
        let script = format!("{setup} && exec \"$@\"");
        let dir = dir.display().to_string();
        self.expect(&[&unshare[..], &[&script, &dir]].concat(), words);
    }
}

#[test]
fn a_failed_start_names_the_responsible_setting() {
    let host = Host::new();
    let shell = |limit: &str| format!("ulimit {limit} && exec \"$@\"");
    host.expect(
        &["sh", "-c", &shell("-n 60"), "sh"],
        &["RLIMIT_NOFILE is 60", "LimitNOFILE"],
    );
    if has_sandbox() {
        // A lack of memory must not select the plain engine.
        let no_memory = [SANDBOX, ["--errno", "ENOMEM"]].concat();
        host.expect(&no_memory, &["Cannot allocate memory", "LimitMEMLOCK"]);
    }

    let read_only = "mount --bind \"$0\" \"$0\" && mount -o remount,ro,bind \"$0\"";
    host.expect_with_mount(read_only, &host.run_dir(), &["run_dir"]);
    host.expect_with_mount(read_only, host.data_dir(), &["data_dir"]);
    let full = "mount -t tmpfs -o size=4k,nr_inodes=1 none \"$0\"";
    host.expect_with_mount(full, &host.run_dir(), &["run_dir", "inodes"]);
    let no_direct =
        "cp -r \"$0\" \"$0.copy\" && mount -t ramfs none \"$0\" && cp -r \"$0.copy/.\" \"$0\"";
    host.expect_with_mount(no_direct, host.data_dir(), &["O_DIRECT", "ext4"]);

    // A memory limit is detected only when `repld` allocates its pool.
    let programs = host.scene.cluster.programs().clone();
    let little = ["sh", "-c", &shell("-v 200000"), "sh"];
    let daemon = host.run(&little, &programs.repld, &[], BOUND);
    assert_eq!(daemon.code, exit::FAILED, "{}", daemon.message());
    assert!(
        daemon.stderr.contains("[policy] memory"),
        "{}",
        daemon.stderr
    );
}

#[test]
fn check_passes_a_good_cluster_and_leaves_nothing_behind() {
    let mut scene = Scene::configured(small());
    let check =
        |scene: &Scene, node: usize| scene.cluster.ctl(node, &["check"], BOUND).expect("runs");
    let files = |dir: &Path| -> BTreeSet<PathBuf> {
        let entries = fs::read_dir(dir).expect("a directory");
        entries
            .map(|entry| entry.expect("an entry").path())
            .collect()
    };
    // Before any node exists, only the two unreachable peers fail the check.
    let before = files(scene.cluster.dir());
    let alone = check(&scene, 0);
    assert_eq!(alone.code, exit::FAILED, "{}", alone.message());
    let wrong: Vec<_> = alone
        .stdout
        .lines()
        .filter(|line| line.starts_with("FAIL"))
        .collect();
    assert_eq!(wrong.len(), 2, "{wrong:?}");
    assert!(
        wrong[0].contains("pbx-b") && wrong[1].contains("pbx-c"),
        "{wrong:?}"
    );
    assert_eq!(files(scene.cluster.dir()), before);

    // The peers run, and this node is not created yet.
    for node in [1, 2] {
        scene.cluster.create(node).expect("created");
        scene.cluster.start(node).expect("started");
    }
    let first = check(&scene, 0);
    assert_eq!(first.code, exit::DONE, "{}", first.stdout);
    assert!(
        !first.stdout.contains("FAIL") && first.stderr.is_empty(),
        "{}",
        first.stdout
    );
    assert_eq!(
        files(scene.cluster.dir()).difference(&before).count(),
        files(scene.cluster.dir()).len() - before.len()
    );
    assert!(!scene.cluster.data_dir(0).join("meta").exists());

    // With all nodes running, `check` must not disturb their connections.
    scene.cluster.create(0).expect("created");
    scene.cluster.start(0).expect("started");
    scene.promote(0);
    for node in [0, 1, 2] {
        let passed = check(&scene, node);
        assert_eq!(passed.code, exit::DONE, "{}", passed.stdout);
    }
    let status = scene.cluster.status(0).expect("answers");
    assert!(
        status
            .peers
            .iter()
            .all(|peer| peer.connection.as_deref() == Some("Connected"))
    );

    // The config has an extra node, and then swaps the addresses of the peers.
    let config = scene.cluster.config().to_owned();
    let good = fs::read_to_string(&config).expect("readable");
    let addresses: Vec<&str> = good
        .lines()
        .filter(|line| line.starts_with("address"))
        .collect();
    let swapped = good
        .replace(addresses[1], "@")
        .replace(addresses[2], addresses[1]);
    for (text, word) in [
        (
            format!(
                "{good}\n[[node]]\nname = \"pbx-x\"\naddress = \"127.0.0.1:9\"\ndata_dir = \"/nowhere/x\"\nrun_dir = \"/nowhere/x\"\n"
            ),
            "different nodes, roles or addresses",
        ),
        (
            swapped.replace('@', addresses[2]),
            "answered at the address of",
        ),
    ] {
        assert_ne!(text, good);
        fs::write(&config, text).expect("written");
        let refused = check(&scene, 0);
        assert_eq!(refused.code, exit::FAILED, "{}", refused.stdout);
        let peer = refused
            .stdout
            .lines()
            .find(|line| line.starts_with("FAIL  peer"));
        assert!(
            peer.is_some_and(|line| line.contains(word)),
            "{}",
            refused.stdout
        );
    }
    // The config names another resource than the running daemon.
    let other = good.replace("resource = \"pbx\"", "resource = \"pbx2\"");
    fs::write(&config, other).expect("written");
    let refused = check(&scene, 0);
    assert_eq!(refused.code, exit::USAGE, "{}", refused.message());
    assert!(
        ["pbx2", "resource pbx"]
            .iter()
            .all(|word| refused.stderr.contains(word)),
        "{}",
        refused.stderr
    );
    fs::write(&config, good.replace("[journal]", "[jurnal]")).expect("written");
    let refused = check(&scene, 0);
    assert_eq!(
        (refused.code, &*refused.stdout),
        (exit::USAGE, ""),
        "{}",
        refused.message()
    );
    fs::write(&config, good).expect("restored");
}

#[test]
fn check_names_the_plain_engine_and_its_reason_before_a_start() {
    if !has_sandbox() {
        return;
    }
    let host = Host::new();
    let check = host.run(
        &SANDBOX,
        &host.scene.cluster.programs().replctl,
        &["check"],
        BOUND,
    );
    let line = check
        .stdout
        .lines()
        .find(|line| line.starts_with("ok    io_uring"));
    let line = line.expect(&check.stdout);
    assert!(
        line.contains("engine is plain") && line.contains("not permitted"),
        "{line}"
    );
}
