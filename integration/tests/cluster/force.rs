//! Forced promotion after two of three nodes are lost. P4 holds within each history: writes on one
//! side of the fork never reach the other side.

use integration::{BOUND, Scene, small};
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
}
