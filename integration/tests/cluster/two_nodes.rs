//! Two data nodes without a witness (protocol rules F0, F2 and F3). I/O stops when one node is
//! lost, and resumes after `confirm-stopped`. A confirmation is void whenever it could be wrong. P1
//! (acknowledged writes are durable) holds at every step.

use integration::{BOUND, Scene, roomy};
use repl_cluster::admin::client::{Client, status_of};
use repl_cluster::admin::partner::Partner;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::Config;
use tools::cluster::{Spec, Status, exit};

const A: usize = 0;
const B: usize = 1;

fn two_nodes() -> Spec {
    Spec {
        nodes: ["pbx-a", "pbx-b"].map(String::from).to_vec(),
        ..roomy()
    }
}

fn confirm(scene: &Scene, node: usize, peer: usize) -> (i32, String) {
    let name = scene.cluster.name(peer);
    scene.ctl_with_input(node, &["confirm-stopped", name], &format!("{name}\n"))
}

fn assert_confirmed(scene: &Scene, node: usize, peer: usize) {
    let (code, message) = confirm(scene, node, peer);
    assert_eq!((code, message.as_str()), (exit::DONE, ""));
}

/// Tries a promotion that must fail for lack of a quorum. Returns the error message.
fn assert_promote_fails(scene: &Scene, node: usize) -> String {
    let promote = ["promote", "--timeout", "3"];
    let answer = scene.cluster.ctl(node, &promote, BOUND).expect("answers");
    assert_eq!(answer.code, exit::NO_QUORUM, "{}", answer.message());
    answer.message()
}

#[test]
fn a_silent_peer_can_be_confirmed_before_its_connection_has_ended() {
    let mut scene = Scene::serving(two_nodes());
    scene.cluster.freeze(A).expect("it is frozen");
    assert_confirmed(&scene, B, A);
    scene.promote(B);
}

#[test]
fn a_fence_counts_only_for_the_connection_that_it_names() {
    let mut scene = Scene::serving(two_nodes());
    let config = Config::load(scene.cluster.config()).expect("a config");
    let connection = || {
        let report = status_of(&config.nodes[A]).expect("a report");
        Partner::of(&report).expect("a partner").connection
    };
    let is_accepted = |connection| {
        let peer = "pbx-b".to_owned();
        let mut client = Client::connect_to(&config.nodes[A]).expect("it listens");
        let answer = client.request(&Request::ConfirmFenced { peer, connection });
        matches!(answer, Ok(Response::Done { .. }))
    };
    let first = connection();
    scene.cluster.kill(B).expect("it is killed");
    let await_link = |scene: &mut Scene, wanted: &str| {
        let has_state = |status: &Status| status.peers[0].connection.as_deref() == Some(wanted);
        let waited = scene
            .cluster
            .wait_status(A, "the link changes", BOUND, has_state);
        waited.expect("it changes");
    };
    await_link(&mut scene, "Connecting");
    scene.cluster.start(B).expect("it starts again");
    await_link(&mut scene, "Connected");
    scene.cluster.kill(B).expect("it is killed");
    await_link(&mut scene, "Connecting");
    assert!(!is_accepted(first));
    assert!(is_accepted(connection()));
    scene.await_membership(A, B, "dropped");
}

#[test]
fn one_of_two_nodes_continues_after_confirm_stopped() {
    let mut scene = Scene::serving(two_nodes());
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 100);
    // A connected peer cannot be confirmed as stopped, and the operator must type the peer's name.
    let (code, message) = confirm(&scene, A, B);
    assert!(
        code == exit::FAILED && message.contains("is connected"),
        "{message}"
    );
    let (code, message) = scene.ctl_with_input(A, &["confirm-stopped", "pbx-b"], "yes\n");
    assert!(
        code == exit::USAGE && message.contains("nothing was done"),
        "{message}"
    );
    let (code, message) = scene.ctl_with_input(A, &["confirm-stopped", "pbx-x"], "pbx-x\n");
    assert_eq!(code, exit::USAGE, "{message}");

    // The Secondary is lost. The Primary suspends I/O, and its status names the remedy.
    scene.cluster.kill(B).expect("killed");
    scene.await_status(A, "I/O waits", |status| {
        status.suspended == "quorum"
            && status.health == "down"
            && status.health_reason.contains("confirm-stopped")
    });
    let before = scene.tally.writes();
    assert_confirmed(&scene, A, B);
    scene.await_writes(&load, 100);
    assert!(scene.tally.writes() > before);
    // The peer no longer counts, so a second confirmation is rejected.
    let (code, message) = confirm(&scene, A, B);
    assert!(
        code == exit::FAILED && message.contains("does not count"),
        "{message}"
    );
    // The peer returns and becomes a member again.
    scene.cluster.start(B).expect("it starts again");
    scene.await_membership(A, B, "member");
    scene.await_writes(&load, 100);

    // The Primary is lost.
    let streams = scene.kill_under_load(A, load);
    let message = assert_promote_fails(&scene, B);
    assert!(
        message.contains("replctl confirm-stopped pbx-a"),
        "{message}"
    );
    assert_confirmed(&scene, B, A);
    scene.promote(B);
    scene.rejoin_and_compare(B, A, streams);
}

#[test]
fn a_confirmation_that_may_be_stale_allows_no_promotion() {
    let mut scene = Scene::serving(two_nodes());
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 100);
    scene.stop_load(load);
    // A confirmation is cancelled when the peer reconnects, and must be given again.
    scene.cluster.kill(A).expect("killed");
    scene.await_peer_down(B, A);
    assert_confirmed(&scene, B, A);
    scene.cluster.start(A).expect("it starts again");
    scene.await_logged(B, "is off is cancelled");
    scene.cluster.kill(A).expect("killed");
    scene.await_peer_down(B, A);
    assert!(assert_promote_fails(&scene, B).contains("replctl confirm-stopped pbx-a"));
    // A confirmation does not survive a restart of `repld`.
    assert_confirmed(&scene, B, A);
    scene.cluster.kill(B).expect("killed");
    scene.cluster.start(B).expect("it starts again");
    assert!(assert_promote_fails(&scene, B).contains("replctl confirm-stopped pbx-a"));
    scene.cluster.start(A).expect("it starts again");
    scene.promote(A);

    // B misses writes while A runs alone. A confirmation that A is stopped must not allow B's
    // promotion.
    scene.await_caught_up(B, A);
    scene.cluster.kill(B).expect("killed");
    scene.await_peer_down(A, B);
    assert_confirmed(&scene, A, B);
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 50);
    scene.kill_under_load(A, load);
    scene.cluster.start(B).expect("it starts again");
    assert_confirmed(&scene, B, A);
    let message = assert_promote_fails(&scene, B);
    assert!(message.contains("but may have newer data"), "{message}");
    scene.cluster.start(A).expect("it starts again");
    scene.promote(A);
    scene.await_membership(A, B, "member");
    scene.await_caught_up(B, A);
    scene.verify(A);
    scene.stop_and_compare(A);
}
