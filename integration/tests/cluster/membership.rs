//! Membership changes under load: a witness, a replaced node and a dropped node. P1 (acknowledged
//! writes are durable) holds at every step.

use integration::{BOUND, Scene, roomy};
use tools::cluster::{Spec, exit};

/// Returns a spec with the data nodes pbx-a and pbx-b and the witness pbx-w.
pub(crate) fn with_witness() -> Spec {
    Spec {
        nodes: ["pbx-a", "pbx-b", "pbx-w"].map(String::from).to_vec(),
        witnesses: vec!["pbx-w".into()],
        ..roomy()
    }
}

const A: usize = 0;
const B: usize = 1;
const W: usize = 2;

fn replace(scene: &Scene, primary: usize, peer: &str, line: &str) -> (i32, String) {
    scene.ctl_with_input(primary, &["replace", peer], line)
}

#[test]
fn two_data_nodes_and_a_witness_survive_a_killed_primary_and_a_killed_witness() {
    let mut scene = Scene::serving(with_witness());
    let load = scene.start_load(A, scene.busy_streams());
    scene.await_writes(&load, 300);

    // The Primary dies.
    let streams = scene.kill_under_load(A, load);
    scene.promote(B);
    scene.verify(B);
    let load = scene.start_load(B, streams);
    scene.await_writes(&load, 300);
    scene.await_membership(B, A, "dropped");
    scene.cluster.start(A).expect("it starts again");
    scene.await_caught_up(A, B);
    scene.await_membership(B, A, "member");
    scene.await_writes(&load, 200);

    // The witness dies.
    scene.cluster.kill(W).expect("killed");
    scene.await_writes(&load, 300);
    scene.cluster.start(W).expect("it starts again");
    let settled = scene
        .cluster
        .wait_status(B, "all is well", BOUND, |status| status.health == "ok");
    settled.unwrap_or_else(|error| panic!("{error}"));

    scene.stop_load(load);
    scene.await_caught_up(A, B);
    scene.stop_and_compare(B);
}

#[test]
fn a_node_that_lost_its_disks_is_replaced_under_load() {
    let mut scene = Scene::serving(roomy());
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 100);
    scene.cluster.kill(2).expect("killed");
    std::fs::remove_dir_all(scene.cluster.data_dir(2)).expect("wiped");
    scene.cluster.create(2).expect("created anew");
    scene.cluster.start(2).expect("it starts");
    scene.await_membership(0, 2, "out");

    let returns = ["return", "pbx-c"];
    let refused = scene.cluster.ctl(0, &returns, BOUND).expect("answers");
    assert_eq!(refused.code, exit::FAILED, "{}", refused.message());
    assert!(refused.message().contains("replctl replace"));
    let (code, message) = replace(&scene, 0, "pbx-c", "yes\n");
    assert_eq!(code, exit::USAGE, "{message}");
    let (code, message) = replace(&scene, 1, "pbx-c", "pbx-c\n");
    assert_eq!(code, exit::OTHER_PRIMARY, "{message}");
    let (code, message) = replace(&scene, 0, "pbx-c", "pbx-c\n");
    assert_eq!((code, message.as_str()), (exit::DONE, ""));
    scene.await_membership(0, 2, "member");

    scene.stop_load(load);
    scene.await_caught_up(2, 0);
    scene.stop_and_compare(0);
}

#[test]
fn an_operator_drops_a_node_and_takes_it_back() {
    let mut scene = Scene::serving(roomy());
    let load = scene.start_load(0, scene.calm_streams());
    let dropped = scene.cluster.ctl(0, &["drop", "pbx-b"], BOUND);
    let dropped = dropped.expect("answers");
    assert_eq!(dropped.code, exit::DONE, "{}", dropped.message());
    assert!(
        dropped
            .stderr
            .contains("2 data nodes and 0 witnesses are left"),
        "{}",
        dropped.stderr
    );
    scene.await_membership(0, 1, "out");
    let refused = scene.cluster.ctl(1, &["promote", "--timeout", "1"], BOUND);
    assert_ne!(refused.expect("answers").code, exit::DONE);
    // Dropping a second node would lose the quorum.
    scene.cluster.kill(2).expect("killed");
    let away = scene
        .cluster
        .wait_status(0, "pbx-c is away", BOUND, |status| {
            let peer = status.peer("pbx-c");
            peer.is_some_and(|p| p.connection.as_deref() == Some("Connecting"))
        });
    away.unwrap_or_else(|error| panic!("{error}"));
    let refused = scene
        .cluster
        .ctl(0, &["drop", "pbx-c", "--timeout", "5"], BOUND);
    assert_eq!(refused.expect("answers").code, exit::NO_QUORUM);
    scene.cluster.start(2).expect("it starts again");
    scene.await_writes(&load, 50);
    let returned = scene.cluster.ctl(0, &["return", "pbx-b"], BOUND);
    let returned = returned.expect("answers");
    assert_eq!(returned.code, exit::DONE, "{}", returned.message());
    scene.await_membership(0, 1, "member");
    scene.stop_load(load);
    scene.verify(0);
    scene.stop_and_compare(0);
}
