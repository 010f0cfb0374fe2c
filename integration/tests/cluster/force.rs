//! Forced promotion after two of three nodes are lost. P4 holds within each history: writes on one
//! side of the fork never reach the other side.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use integration::{BOUND, Scene, small};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tools::cluster::exit;

fn force(scene: &Scene, node: usize, line: &str) -> (i32, String) {
    scene.ctl_with_input(node, &["promote", "--force"], line)
}

#[test]
fn a_forced_promotion_forks_the_history_and_the_two_sides_stay_apart() {
    let mut scene = Scene::serving(small());
    // Force is rejected while a live Primary is reachable.
    assert_eq!(force(&scene, 1, "pbx\n").0, exit::OTHER_PRIMARY);
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 300);
    let streams = scene.stop_load(load);
    for node in [1, 2] {
        scene.await_caught_up(node, 0);
    }
    for node in [0, 1] {
        scene.cluster.kill(node).expect("killed");
    }
    let alone = ["promote", "--timeout", "1"];
    let refused = scene.cluster.ctl(2, &alone, BOUND).expect("replctl runs");
    assert_eq!(refused.code, exit::NO_QUORUM);
    assert_eq!(force(&scene, 2, "yes\n").0, exit::USAGE);
    assert_eq!(force(&scene, 2, "pbx\n"), (exit::DONE, String::new()));
    scene.verify(2);
    let load = scene.start_load(2, streams);
    scene.await_writes(&load, 300);

    // The other two nodes return and form their own majority. Neither side affects the other.
    for node in [0, 1] {
        scene.cluster.start(node).expect("the killed node starts");
    }
    scene.promote(0);
    scene.await_writes(&load, 300);
    scene.stop_load(load);
    for (node, peer) in [(2, 0), (2, 1), (0, 2), (1, 2)] {
        let name = scene.cluster.name(peer).to_owned();
        let result = scene
            .cluster
            .wait_status(node, "they stay apart", BOUND, |status| {
                status
                    .peer(&name)
                    .is_some_and(|p| p.connection.as_deref() == Some("StandAlone"))
                    && status.health == "degraded"
                    && status.health_reason.contains("another history")
            });
        result.unwrap_or_else(|error| panic!("{error}"));
    }
    scene.verify(2);
    assert_eq!(scene.cluster.status(0).expect("answers").role, "Primary");
    assert_eq!(scene.cluster.status(2).expect("answers").role, "Primary");

    // Once the forced node has stepped down, it does not become a second Primary again.
    scene.cluster.expect_done(2, &["demote"]).expect("demoted");
    let refused = scene.cluster.ctl(2, &alone, BOUND).expect("replctl runs");
    assert_eq!(refused.code, exit::OTHER_PRIMARY);
}

#[test]
fn an_interrupted_promotion_says_that_it_goes_on() {
    let mut scene = Scene::serving(small());
    for node in [0, 1] {
        scene.cluster.kill(node).expect("killed");
    }
    // A test runner in the background may pass an ignored SIGINT on.
    let child = Command::new("env")
        .arg("--default-signal=INT")
        .arg(&scene.cluster.programs().replctl)
        .arg("--config")
        .arg(scene.cluster.config())
        .args([
            "--node",
            scene.cluster.name(2),
            "promote",
            "--timeout",
            "600",
        ])
        .stderr(Stdio::piped())
        .spawn()
        .expect("replctl starts");
    let catches_sigint = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).ok()?;
        let mask = status
            .lines()
            .find_map(|line| line.strip_prefix("SigCgt:"))?;
        (u64::from_str_radix(mask.trim(), 16).ok()? & 2 != 0).then_some(())
    };
    let installed = scene.cluster.wait("replctl catches SIGINT", BOUND, |_| {
        Ok(catches_sigint().ok_or_else(|| "it has no handler".to_owned()))
    });
    installed.unwrap_or_else(|error| panic!("{error}"));
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT).expect("sent");
    let output = child.wait_with_output().expect("replctl ends");
    assert_eq!(output.status.signal(), Some(Signal::SIGINT as i32));
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("repld goes on with the command"), "{text}");
}
