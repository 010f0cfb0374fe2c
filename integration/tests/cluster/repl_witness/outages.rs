//! Events that must not cost a pair an outage: closed connections, a clean stop of the Secondary,
//! and a witness that is far away. The simulator has the rules; these tests cover the daemons.

use repl_cluster::restart;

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

/// Returns a port that leads to the witness, and the hosts' ends of its connections. The witness
/// never hears that one of them was closed, as behind a router that has lost its state.
fn forgetful_port(witness: &Witness) -> (u16, mpsc::Receiver<TcpStream>) {
    let public = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = public.local_addr().expect("bound").port();
    let (real, (accepted, hosts)) = (witness.port.number(), mpsc::channel());
    let copy = |socket: &TcpStream| socket.try_clone().expect("a descriptor");
    let relay = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    };
    std::thread::spawn(move || {
        let mut kept_open = Vec::new();
        for host in public.incoming().flatten() {
            let Ok(witness) = TcpStream::connect(("127.0.0.1", real)) else {
                return;
            };
            relay(copy(&host), copy(&witness));
            relay(copy(&witness), copy(&host));
            kept_open.push(witness);
            let _ = accepted.send(host);
        }
    });
    (port, hosts)
}

#[test]
fn the_lease_outlasts_a_reset_that_the_witness_does_not_see() {
    let witness = Witness::started();
    let (port, hosts) = forgetful_port(&witness);
    let mut scene = serving_under(&witness, port, "lease_ms = 3000\ndrop_after_ms = 500\n");
    scene.cluster.kill(B).expect("killed");
    let load = scene.start_load(A, scene.calm_streams());
    scene.await_writes(&load, 30);
    let connected = format!("connected to {WITNESS}");
    let before = logged(&scene, A, &connected);
    for host in Vec::from_iter(hosts.try_iter()) {
        let _ = host.shutdown(Shutdown::Both);
    }
    let reconnected = scene.cluster.wait("a new connection", BOUND, |cluster| {
        let count = cluster.log(A).matches(&connected).count();
        Ok((count > before).then_some(()).ok_or_else(String::new))
    });
    reconnected.unwrap_or_else(|error| panic!("{error}"));
    scene.await_writes(&load, 30);
    scene.stop_load(load);
    assert_eq!(logged(&scene, A, "the lease has expired"), 0);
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
