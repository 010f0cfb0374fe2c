//! Network links that drop packets silently.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use integration::{BOUND, Network, Scene, await_disconnect, read_until, roomy};
use tools::cluster::{Spec, exit};
use tools::demo::workload::Running;

fn serving() -> (Network, Scene) {
    let network = Network::new(3);
    let spec = Spec {
        hosts: network.hosts(),
        ..roomy()
    };
    (network, Scene::serving(spec))
}

/// Runs the load for longer than a lease, and longer than the timeout of a silent connection.
fn run_past_timeouts(scene: &mut Scene, load: &Running) {
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(4) {
        scene.await_writes(load, 20);
    }
}

pub(crate) fn a_primary_cut_off_answers_nothing_once_another_one_serves() {
    let (network, mut scene) = serving();
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 300);
    let reader = scene.open(0, "db");
    let over = AtomicBool::new(false);
    let streams = std::thread::scope(|scope| {
        let reading = scope.spawn(|| read_until(reader, &over));
        network.isolate(0);
        scene.promote(1);
        let promoted = Instant::now();
        let mut client = scene.open(1, "recordings");
        for _ in 0..20 {
            client.flush().expect("the new Primary serves");
        }
        client.disconnect().expect("goodbye");
        let suspended = scene
            .cluster
            .wait_status(0, "the old Primary suspends", BOUND, |status| {
                status.suspended == "quorum" && status.health == "down"
            });
        let reason = suspended.expect("by its own clock").health_reason;
        assert!(reason.contains("majority"), "{reason}");
        scene.await_logged(0, "the lease has expired");
        over.store(true, Ordering::Relaxed);
        let last = reading.join().expect("the reader");
        assert!(
            last < promoted,
            "a read was answered that was asked for {:?} after another node served",
            last - promoted
        );
        network.heal();
        await_disconnect(load)
    });
    let load = scene.start_load(1, streams);
    scene.await_writes(&load, 200);
    scene.stop_load(load);
    scene.await_caught_up(0, 1);
    scene.verify(1);
    scene.stop_and_compare(1);
}

pub(crate) fn a_secondary_cut_off_cannot_be_promoted_and_disturbs_nobody() {
    let (network, mut scene) = serving();
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    network.isolate(2);
    run_past_timeouts(&mut scene, &load);
    let refused = scene
        .cluster
        .ctl(2, &["promote", "--timeout", "3"], BOUND)
        .expect("answers");
    assert_eq!(refused.code, exit::NO_QUORUM, "{}", refused.message());
    let lonely = scene.cluster.status(2).expect("answers");
    assert_eq!(lonely.health, "down", "{lonely:?}");
    assert!(lonely.health_reason.contains("majority"), "{lonely:?}");
    let degraded = scene
        .cluster
        .wait_status(0, "redundancy is lost", BOUND, |status| {
            status.health == "degraded"
        });
    degraded.expect("it says so");
    network.heal();
    scene.await_writes(&load, 100);
    scene.stop_load(load);
    assert_eq!(scene.cluster.status(0).expect("answers").role, "Primary");
    scene.await_caught_up(2, 0);
    scene.verify(0);
    scene.stop_and_compare(0);
}

pub(crate) fn a_link_that_loses_one_direction_harms_nothing() {
    let (network, mut scene) = serving();
    let load = scene.start_load(0, scene.calm_streams());
    for (from, to) in [(0, 1), (1, 0)] {
        network.cut_one_way(from, to);
        run_past_timeouts(&mut scene, &load);
        network.heal();
        scene.await_writes(&load, 50);
    }
    scene.stop_load(load);
    for node in [1, 2] {
        scene.await_caught_up(node, 0);
    }
    scene.verify(0);
    // The Primary receives from both peers, but its own packets are dropped. Its lease expires, so
    // another node can be promoted.
    network.cut_one_way(0, 1);
    network.cut_one_way(0, 2);
    scene.promote(2);
    scene.verify(2);
    network.heal();
    scene.await_caught_up(0, 2);
    scene.await_caught_up(1, 2);
    scene.stop_and_compare(2);
}

pub(crate) fn a_network_that_drops_large_packets_is_tolerated_and_reported() {
    let network = Network::new(3);
    network.set_mtu(9000);
    let spec = Spec {
        hosts: network.hosts(),
        ..roomy()
    };
    let mut scene = Scene::serving(spec);
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    let message = |verb| {
        let output = scene.cluster.ctl(0, &[verb], BOUND).expect("answers");
        output.stdout
    };
    let lost = "packets of 9000 bytes do not arrive";
    let start = Instant::now();
    for peer in ["pbx-b", "pbx-c"] {
        while !message("status").contains(&format!("{lost} at {peer}")) {
            assert!(start.elapsed() < BOUND, "{}", message("status"));
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    // `check` probes the network itself, so it must run in the host's namespace.
    let enter = &network.hosts()[0].enter;
    let check = Command::new(&enter[0])
        .args(&enter[1..])
        .arg(&scene.cluster.programs().replctl)
        .arg("--config")
        .arg(scene.cluster.config())
        .args(["--node", scene.cluster.name(0), "check"])
        .output();
    let check = String::from_utf8_lossy(&check.expect("nsenter starts").stdout).into_owned();
    assert!(
        check.contains(lost) && check.contains("packets of 1500 bytes do"),
        "{check}"
    );
    // The warning clears after the MTU is corrected.
    network.set_mtu(1500);
    let start = Instant::now();
    while message("status").contains(lost) {
        assert!(start.elapsed() < BOUND);
        std::thread::sleep(Duration::from_millis(200));
    }
    scene.await_writes(&load, 200);
    scene.stop_load(load);
    scene.verify(0);
}
