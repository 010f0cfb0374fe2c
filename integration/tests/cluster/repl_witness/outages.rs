//! Events that must not cost a pair an outage: closed connections, a clean stop of the Secondary,
//! and a witness that is far away. The simulator has the rules; these tests cover the daemons.

use nbd_server::restart;

use super::*;

fn serving_under(witness: &Witness, port: u16, policy: &str) -> Scene {
    let policy = format!("{MEMORY}{policy}");
    serving_with(
        witness,
        Spec {
            policy,
            ..spec(port)
        },
    )
    .0
}

/// Counts the lines in a node's log that contain `text`.
fn logged(scene: &Scene, node: usize, text: &str) -> usize {
    scene.cluster.log(node).matches(text).count()
}

#[test]
fn the_lease_outlasts_a_restart_of_the_witness_while_a_host_is_off() {
    let mut witness = Witness::started();
    let policy = "lease_ms = 60000\ndrop_after_ms = 500\n";
    let mut scene = serving_under(&witness, witness.port.number(), policy);
    scene.cluster.kill(B).expect("killed");
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 30);
    for expected in ["Connecting", "Connected"] {
        match expected {
            "Connecting" => witness.kill(),
            _ => witness.start(),
        }
        scene.await_status(A, &format!("the witness is {expected}"), |status| {
            assert_eq!(status.quorum, Some(true));
            let peer = status.peer(WITNESS);
            peer.is_some_and(|p| p.connection.as_deref() == Some(expected))
        });
        scene.await_writes(&load, 30);
    }
    scene.stop_load(load);
    assert_eq!(logged(&scene, A, "the lease has expired"), 0);
    scene.verify(A);
}

#[test]
fn a_secondary_is_dropped_for_a_clean_stop_but_not_for_a_restart_in_place() {
    let witness = Witness::started();
    // No time-out drops a node within this test.
    let policy = "lease_ms = 10000\ndrop_after_ms = 3600000\n";
    let mut scene = serving_under(&witness, witness.port.number(), policy);
    let load = scene.start_load(A, scene.calm_streams());
    let node = crate::write_leases::node(&scene, B);
    restart::request(&node, &restart::Options::default()).expect("restarted");
    scene.await_writes(&load, 30);
    await_ok(&mut scene.cluster);
    assert_eq!(logged(&scene, A, "changes the membership"), 0);

    assert!(scene.cluster.terminate(B).expect("it stops").success());
    scene.await_writes(&load, 60);
    scene.await_membership(A, B, "dropped");
    assert_eq!(logged(&scene, A, "changes the membership"), 1);
    scene.cluster.start(B).expect("it starts again");
    scene.await_membership(A, B, "member");
    scene.stop_load(load);
    scene.await_caught_up(B, A);
    scene.stop_and_compare(A);
}

#[test]
fn a_witness_that_is_half_a_second_away_gives_a_failover() {
    let witness = Witness::started();
    let port = distant_port(&witness, Duration::from_millis(250));
    let mut scene = serving_under(&witness, port, "lease_ms = 2000\n");
    scene.cluster.kill(A).expect("killed");
    scene.promote(B);
    let mut client = scene.open(B, "db");
    client.write_at(0, &[7; 4096], false).expect("written");
}
