//! Forced promotion after two of three nodes are lost. P4 holds within each history: writes on one
//! side of the fork never reach the other side.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};

use integration::{BOUND, Scene, small};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tools::cluster::exit;

use crate::paused::Paused;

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

/// Returns a cluster in which a promotion of node 2 waits for a majority.
fn without_majority() -> Scene {
    let mut scene = Scene::serving(small());
    for node in [0, 1] {
        scene.cluster.kill(node).expect("killed");
    }
    scene
}

/// Returns whether `pid` is a `replctl` with a handler for `signal`.
fn catches(pid: Pid, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigCgt:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    status.starts_with("Name:\treplctl\n")
        && mask.is_some_and(|mask| mask >> (signal as i32 - 1) & 1 == 1)
}

fn has_running_thread(pid: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("our child");
    threads
        .flatten()
        .filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok())
        .any(|status| status.contains("State:\tR"))
}

fn assert_warned(signal: Signal, status: ExitStatus, stderr: &str) {
    assert_eq!(status.signal(), Some(signal as i32), "{stderr}");
    assert!(
        stderr.contains("repld goes on with the command"),
        "no warning: {stderr}"
    );
}

#[test]
fn an_interrupted_promotion_says_that_it_goes_on() {
    let mut scene = without_majority();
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
    let pid = Pid::from_raw(child.id().cast_signed());
    let installed = scene.cluster.wait("replctl catches SIGINT", BOUND, |_| {
        let found = catches(pid, Signal::SIGINT).then_some(());
        Ok(found.ok_or_else(|| "it has no handler".to_owned()))
    });
    installed.unwrap_or_else(|error| panic!("{error}"));
    kill(pid, Signal::SIGINT).expect("sent");
    let output = child.wait_with_output().expect("replctl ends");
    let text = String::from_utf8_lossy(&output.stderr);
    assert_warned(Signal::SIGINT, output.status, &text);
}

/// Sends `signal` while the main thread is stopped in the call that installs the handler of `last`.
fn interrupt_at_handler_of(last: Signal, signal: Signal) {
    if !integration::machine::has_ptrace() {
        return;
    }
    let mut scene = without_majority();
    let line = format!("promote --timeout {}", BOUND.as_secs());
    let paused = Paused::when(&scene, 2, &line, |pid, _| catches(pid, last));
    kill(paused.pid(), signal).expect("sent");
    let settled = scene
        .cluster
        .wait("the other threads have reacted", BOUND, |_| {
            let is_idle = !has_running_thread(paused.pid());
            Ok(is_idle.then_some(()).ok_or_else(|| "one runs".to_owned()))
        });
    settled.unwrap_or_else(|error| panic!("{error}"));
    let (status, text) = paused.resume();
    assert_warned(signal, status, &text);
}

#[test]
fn a_signal_is_not_lost_while_its_handler_is_installed() {
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        interrupt_at_handler_of(signal, signal);
    }
}

#[test]
fn a_signal_between_two_handlers_gets_its_warning() {
    interrupt_at_handler_of(Signal::SIGTERM, Signal::SIGINT);
}
