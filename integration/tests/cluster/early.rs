//! Early start: a client is served while the lease of a lost Primary runs out. Its writes are all
//! kept after a promotion, and all discarded otherwise. P1 (acknowledged writes are durable) and P2
//! (one order of writes).

use integration::{MEMORY, Scene, roomy, small};
use repl_cluster::admin::Status;
use repl_cluster::host::early_start::Claim;
use repl_cluster::nbd_client::{Client, ClientError, Uri};
use tools::cluster::Spec;

/// Enables early start, with a lease that leaves a busy machine time for some I/O.
fn early(spec: Spec) -> Spec {
    Spec {
        policy: format!("{MEMORY}lease_ms = 8000\n"),
        more: "\n[failover]\ncommand = \"/bin/true\"\nearly = true\n".into(),
        ..spec
    }
}

fn await_early(scene: &mut Scene, node: usize, committed: bool) {
    scene.await_status(node, "it serves clients early", |status| {
        status
            .early
            .is_some_and(|early| early.committed == committed)
    });
}

/// Waits for an early phase, and registers this process as its client, as a supervisor does.
fn claim(scene: &mut Scene, node: usize) -> Claim {
    await_early(scene, node, false);
    let status = scene.cluster.expect_done(node, &["status", "--json"]);
    let status: Status = serde_json::from_str(&status.expect("a status").stdout).expect("JSON");
    let since_ms = status.early.expect("an early phase").since_ms;
    let socket = scene.cluster.nbd_socket(node);
    Claim::take(socket.parent().expect("run_dir"), since_ms).expect("claimed")
}

/// Checks that a node rejects this process with a message that contains `why`.
fn expect_refusal(scene: &Scene, node: usize, why: &str) {
    let uri = Uri::unix("db", scene.cluster.nbd_socket(node));
    match Client::connect(&uri).err() {
        Some(ClientError::Policy { text }) => assert!(text.contains(why), "{text}"),
        other => panic!("no refusal: {other:?}"),
    }
}

#[test]
fn an_abandoned_early_start_is_rejected_in_the_next_phase_and_on_the_primary() {
    let mut scene = Scene::serving(early(small()));
    scene.await_caught_up(1, 0);
    scene.cluster.freeze(0).expect("frozen");
    await_early(&mut scene, 1, false);
    expect_refusal(&scene, 1, "Primary of");
    let claim = claim(&mut scene, 1);
    let mut client = scene.open(1, "db");
    client
        .write_at(0, &[1; 4096], true)
        .expect("it is answered");
    scene.cluster.thaw(0).expect("thawed");
    scene.await_status(1, "the phase ends", |status| status.early.is_none());
    scene.cluster.expect_done(0, &["demote"]).expect("demoted");
    await_early(&mut scene, 1, false);
    expect_refusal(&scene, 1, "was abandoned");
    scene.promote(1);
    expect_refusal(&scene, 1, "was abandoned");
    // The rejection survives a restart of `repld`.
    scene.cluster.terminate(1).expect("stopped");
    scene.cluster.start(1).expect("it starts again");
    scene.promote(1);
    expect_refusal(&scene, 1, "was abandoned");
    drop(claim);
    scene.verify(1);
}

#[test]
fn early_writes_reach_every_store_after_the_promotion() {
    let mut scene = Scene::serving(early(roomy()));
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    let streams = scene.kill_under_load(0, load);
    // The kill can fall between the sends to the two peers, and a node that is behind does not serve.
    let [b, c] = [1, 2].map(|node| {
        scene.await_peer_down(node, 0);
        scene.await_status(node, "its log is durable", |s| {
            s.seq.durable == s.seq.admitted
        });
        scene.cluster.status(node).expect("a status").seq.durable
    });
    let (next, other) = if b >= c { (1, 2) } else { (2, 1) };
    let _claim = claim(&mut scene, next);
    let load = scene.start_load(next, streams);
    scene.await_writes(&load, 200);
    // The clients stay connected across the promotion.
    scene.promote(next);
    await_early(&mut scene, next, true);
    scene.await_writes(&load, 1);
    scene.stop_load(load);
    scene.verify(next);
    scene.cluster.start(0).expect("it starts again");
    for node in [0, other] {
        scene.await_caught_up(node, next);
    }
    scene.stop_and_compare(next);
}

#[test]
fn early_writes_are_discarded_when_the_primary_returns() {
    let mut scene = Scene::serving(early(roomy()));
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    scene.stop_load(load);
    scene.cluster.freeze(0).expect("frozen");
    let claim = claim(&mut scene, 1);
    let mut client = scene.open(1, "db");
    let (data, mut read) = (vec![0xee; 100_000], vec![0; 100_000]);
    client.write_at(3000, &data, true).expect("it is answered");
    client.flush().expect("it is answered");
    client.read_at(3000, &mut read).expect("it is answered");
    assert_eq!(data, read);
    scene.cluster.thaw(0).expect("thawed");
    let end = loop {
        if let Err(error) = client.read_at(0, &mut read) {
            break error;
        }
    };
    assert!(matches!(end, ClientError::Lost(_)), "{end}");
    drop(claim);
    scene.verify(0);
    scene.await_caught_up(1, 0);
    scene.stop_and_compare(0);
}
