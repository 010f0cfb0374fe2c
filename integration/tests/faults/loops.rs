//! A store that is attached to a loop device while `repld` uses it, as by `mount -o loop`.

use std::path::Path;
use std::process::Command;

use integration::{BOUND, Scene, small};
use tools::cluster::{Cluster, exit};

/// A loop device, detached when this is dropped.
struct Loop(String);

impl Loop {
    fn attach(file: &Path, options: &[&str]) -> Self {
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show"]).args(options).arg(file);
        let output = losetup.output().expect("losetup starts");
        assert!(output.status.success(), "{output:?}");
        Self(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        // Cleanup is best effort.
        let _ = Command::new("losetup").args(["-d", &self.0]).status();
    }
}

pub(crate) fn a_writable_loop_device_on_a_store_is_reported_and_stops_a_start() {
    let mut scene = Scene::serving(small());
    let store = scene.cluster.store(1, "db");
    let _read_only = Loop::attach(&store, &["--read-only"]);
    let writable = Loop::attach(&store, &[]);
    let device = writable.0.clone();
    scene.await_status(1, "the loop device is named", |status| {
        status.health == "degraded" && status.health_reason.contains(&device)
    });
    drop(writable);
    scene.await_status(1, "a read-only one is allowed", |s| s.health == "ok");
    let is_reminded = |cluster: &Cluster| {
        let check = cluster.ctl(1, &["check"], BOUND).expect("it runs");
        check.stdout.contains("[store-mounted]")
    };
    assert!(is_reminded(&scene.cluster), "the store may be damaged");
    let repaired = scene.cluster.expect_done(0, &["verify", "--repair"]);
    repaired.expect("all copies are intact");
    let cleared = scene.cluster.wait("the notice ends", BOUND, |cluster| {
        Ok((!is_reminded(cluster)).then_some(()).ok_or(String::new()))
    });
    cleared.unwrap_or_else(|error| panic!("{error}"));

    scene.cluster.kill(1).expect("killed");
    let writable = Loop::attach(&store, &[]);
    let check = scene.cluster.ctl(1, &["check"], BOUND).expect("it runs");
    assert_eq!(check.code, exit::FAILED, "{}", check.stdout);
    assert!(check.stdout.contains("[store-mounted]"), "{}", check.stdout);
    assert!(scene.cluster.start(1).is_err(), "repld does not start");
    let remedy = format!("losetup -d {}", writable.0);
    assert!(scene.cluster.log(1).contains(&remedy));
}
