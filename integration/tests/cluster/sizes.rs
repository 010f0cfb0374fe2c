//! Clusters of other sizes than three: one node, five data nodes, and witnesses beside them. Whatever may be lost is lost, with the Primary
//! among it, and whoever is left goes on with everything that was acknowledged (P1, P7).

use integration::{BOUND, MIB, Scene, small};
use tools::cluster::{Spec, Status};

fn of(data: usize, witnesses: usize) -> Spec {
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

/// Loses some nodes under load, the Primary first, goes on with another one, and takes all of them back.
fn lose(scene: &mut Scene, gone: &[usize], next: usize) {
    let load = scene.work(gone[0], scene.calm_streams());
    scene.await_writes(&load, 60);
    for &node in &gone[1..] {
        scene.cluster.kill(node).expect("killed");
    }
    // Those that are left are as many as it takes.
    scene.await_writes(&load, 60);
    let streams = scene.kill_under(gone[0], load);
    scene.promote(next);
    scene.verify(next);
    let load = scene.work(next, streams);
    scene.await_writes(&load, 60);
    for &node in gone {
        scene.cluster.start(node).expect("it starts again");
    }
    scene.await_writes(&load, 30);
    scene.finish(load);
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
fn one_node_alone_keeps_what_it_acknowledged() {
    let mut scene = Scene::serving(of(1, 0));
    for _ in 0..3 {
        let load = scene.work(0, scene.calm_streams());
        scene.await_writes(&load, 100);
        scene.kill_under(0, load);
        scene.cluster.start(0).expect("it starts again");
        scene.promote(0);
        scene.verify(0);
    }
    scene.stop_and_compare(0);
}

#[test]
fn five_data_nodes_and_three_witnesses_go_on_without_any_three() {
    let mut scene = Scene::serving(of(5, 3));
    lose(&mut scene, &[0, 1, 5], 2);
    scene.stop_and_compare(2);
}
