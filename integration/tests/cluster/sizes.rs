//! The smallest and the largest cluster. Each loses as many nodes as it tolerates, including the
//! Primary, and keeps every acknowledged write (P1, P7).

use integration::{BOUND, MIB, Scene, small};
use tools::cluster::{Spec, Status};

fn spec_with(data: usize, witnesses: usize) -> Spec {
    let data = ["pbx-a", "pbx-b", "pbx-c", "pbx-d", "pbx-e"]
        .into_iter()
        .take(data);
    let witnesses = ["pbx-w", "pbx-x", "pbx-y"].into_iter().take(witnesses);
    Spec {
        nodes: data.chain(witnesses.clone()).map(String::from).collect(),
        witnesses: witnesses.map(String::from).collect(),
        journal_bytes: 64 * MIB,
        ..small()
    }
}

/// Kills the nodes in `gone` under load, promotes `next`, and restarts them. `gone[0]` is the
/// Primary, and is killed last.
fn lose_and_recover(scene: &mut Scene, gone: &[usize], next: usize) {
    let load = scene.start_load(gone[0], scene.calm_streams());
    scene.await_writes(&load, 60);
    for &node in &gone[1..] {
        scene.cluster.kill(node).expect("killed");
    }
    // The remaining nodes are still a majority.
    scene.await_writes(&load, 60);
    let streams = scene.kill_under_load(gone[0], load);
    scene.promote(next);
    scene.verify(next);
    let load = scene.start_load(next, streams);
    scene.await_writes(&load, 60);
    for &node in gone {
        scene.cluster.start(node).expect("it starts again");
    }
    scene.await_writes(&load, 30);
    scene.stop_load(load);
    for &node in gone {
        if scene.cluster.is_witness(node) {
            continue;
        }
        let name = scene.cluster.name(node).to_owned();
        let counts = |status: &Status| {
            let peer = status.peer(&name);
            peer.is_some_and(|p| p.up_to_date() && p.membership.as_deref() == Some("member"))
        };
        let what = format!("{name} counts again");
        let result = scene.cluster.wait_status(next, &what, BOUND, counts);
        result.unwrap_or_else(|error| panic!("{error}"));
    }
}

#[test]
fn a_single_node_keeps_its_acknowledged_writes() {
    let mut scene = Scene::serving(spec_with(1, 0));
    for _ in 0..3 {
        let load = scene.start_load(0, scene.calm_streams());
        scene.await_writes(&load, 100);
        scene.kill_under_load(0, load);
        scene.cluster.start(0).expect("it starts again");
        scene.promote(0);
        scene.verify(0);
    }
    scene.stop_and_compare(0);
}

#[test]
fn five_data_nodes_and_three_witnesses_survive_the_loss_of_three() {
    let mut scene = Scene::serving(spec_with(5, 3));
    lose_and_recover(&mut scene, &[0, 1, 5], 2);
    scene.stop_and_compare(2);
}
