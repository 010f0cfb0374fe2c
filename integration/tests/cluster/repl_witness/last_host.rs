//! The only member continues without the witness. The simulator has the rules; these tests cover the
//! setting, the verdict and the confirmation.

use repl_cluster::admin::Status;
use repl_cluster::admin::client::status_of;

use super::*;

const SETTING: &str = "continue_alone = true";
const LEASE_MS: u64 = 4500;

fn pair(witness: &Witness) -> Scene {
    let policy = format!("{MEMORY}lease_ms = {LEASE_MS}\n{SETTING}\n");
    let spec = Spec {
        policy,
        ..spec(witness.port.number())
    };
    serving_with(witness, spec).0
}

fn report(cluster: &Cluster) -> Status {
    let config = Config::load(cluster.config()).expect("a config");
    status_of(config.node("pbx-a").expect("a node").1).expect("a report")
}

#[track_caller]
fn await_can_stop(scene: &mut Scene, node: usize, code: i32) {
    let result = scene
        .cluster
        .wait("the answer of can-stop", BOUND, |cluster| {
            let answer = cluster.ctl(node, &["can-stop"], BOUND)?;
            Ok((answer.code == code).then_some(()).ok_or(answer.stderr))
        });
    result.unwrap_or_else(|error| panic!("{error}"));
}

/// Waits until A has renewed its lease for longer than any voter can have supported it.
fn outlast_support(scene: &mut Scene) {
    let began = Instant::now();
    let result = scene.cluster.wait("a renewed lease", BOUND, |cluster| {
        let is_late = began.elapsed() > Duration::from_millis(LEASE_MS);
        let left_ms = report(cluster).lease_left_ms.unwrap_or(0);
        let is_renewed = is_late && (LEASE_MS * 3 / 4..=LEASE_MS).contains(&left_ms);
        Ok(is_renewed.then_some(()).ok_or(format!("{left_ms} ms left")))
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn clients_go_on_while_the_standby_reboots_without_the_witness() {
    let mut witness = Witness::started();
    let mut scene = pair(&witness);
    let load = scene.start_load(A, scene.calm_streams());
    witness.kill();
    await_can_stop(&mut scene, A, exit::NO_QUORUM);
    await_can_stop(&mut scene, B, exit::DONE);
    scene.cluster.terminate(B).expect("it stops");
    outlast_support(&mut scene);
    scene.await_writes(&load, 30);
    await_output(
        &mut scene.cluster,
        &["status", "--all"],
        "pbx is degraded: pbx-a serves",
    );
    // The new process would need a majority.
    let restart = scene.cluster.ctl(A, &["restart"], BOUND);
    assert_ne!(restart.expect("replctl runs").code, exit::DONE);
    scene.cluster.start(B).expect("it starts again");
    scene.await_membership(A, B, "member");
    scene.await_writes(&load, 30);
    assert!(!scene.cluster.log(A).contains("the lease has expired"));

    witness.start();
    await_ok(&mut scene.cluster);
    scene.kill_under_load(A, load);
    scene.promote(B);
    scene.verify(B);
}

#[test]
fn force_needs_the_name_of_a_host_that_may_serve_alone() {
    let mut witness = Witness::started();
    let mut scene = pair(&witness);
    witness.kill();
    scene.cluster.terminate(B).expect("it stops");
    let cut = scene.cluster.expect_done(A, &["disconnect", "pbx-b"]);
    cut.expect("disconnected");
    scene.cluster.start(B).expect("it starts again");
    let force = |lines| scene.ctl_with_input(B, &["promote", "--force"], lines);
    for lines in ["pbx\n", "pbx\npbx\n"] {
        let (code, text) = force(lines);
        assert!(
            code == exit::USAGE && text.contains("pbx-a is off"),
            "{text}"
        );
    }
    assert_eq!(force("pbx\npbx-a\n").0, exit::DONE);
    // The confirmation was false. The old host stops once the witness tells it of the fork.
    assert_eq!(report(&scene.cluster).quorum, Some(true));
    witness.start();
    scene.await_status(A, "the lease ends", |status| status.quorum == Some(false));
}

#[test]
fn force_needs_the_name_of_a_silent_host_whose_connection_has_not_ended() {
    let witness = Witness::started();
    let mut scene = pair(&witness);
    scene.cluster.freeze(A).expect("it is frozen");
    let (code, text) = scene.ctl_with_input(B, &["promote", "--force"], "pbx\n");
    assert!(
        code == exit::USAGE && text.contains("pbx-a is off"),
        "{text}"
    );
}

#[test]
fn a_reload_on_the_standby_decides_for_both_hosts() {
    let mut witness = Witness::started();
    let mut scene = pair(&witness);
    witness.kill();
    let text = std::fs::read_to_string(scene.cluster.config()).expect("readable");
    for (setting, code) in [("", exit::NO_QUORUM), (SETTING, exit::DONE)] {
        std::fs::write(scene.cluster.config(), text.replace(SETTING, setting)).expect("written");
        scene.cluster.expect_done(B, &["adjust"]).expect("reloaded");
        await_can_stop(&mut scene, B, code);
        let check = scene.cluster.ctl(B, &["check"], BOUND).expect("it runs");
        let names_it = check.stdout.contains("it runs with continue_alone = true");
        assert_eq!(names_it, setting.is_empty(), "{}", check.stdout);
    }
}
