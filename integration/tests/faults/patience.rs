//! Events that must not cost the Primary's host its service: a frozen disk, an outage of the
//! network, and a restart of `repld`.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use integration::{BOUND, Network, Scene, small};
use repl_cluster::manager::node::service_run;
use tools::cluster::{Spec, exit};

use super::idle::shell;

/// Two hosts and a witness.
fn pair(lease_ms: u32) -> Spec {
    let mut spec = small();
    spec.witnesses = vec!["pbx-c".into()];
    spec.policy += &format!("lease_ms = {lease_ms}\n");
    spec
}

/// A pair on its own network. The lease is longer than any wait of a test, so neither it nor a
/// silent connection runs out.
fn with_long_lease() -> (Network, Scene) {
    let network = Network::new(3);
    let hosts = network.hosts();
    (
        network,
        Scene::serving(Spec {
            hosts,
            ..pair(60_000)
        }),
    )
}

fn number(scene: &Scene, node: usize, key: &str) -> u64 {
    let output = scene.cluster.expect_done(node, &["status", "--json"]);
    let status: serde_json::Value =
        serde_json::from_str(&output.expect("answers").stdout).expect("JSON");
    status[key].as_u64().expect("a number")
}

fn await_contact(scene: &Scene, node: usize, is_wanted: bool) {
    let began = Instant::now();
    while (number(scene, node, "majority_contact_ms") > 0) != is_wanted {
        assert!(began.elapsed() < BOUND, "contact is never {is_wanted}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Thaws a file system even if the test fails: a process that waits for it cannot be killed.
struct Frozen<'a>(&'a Path);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        shell("fsfreeze -u \"$1\"", self.0);
    }
}

pub(crate) fn a_frozen_file_system_under_all_nodes_costs_no_term_or_request() {
    let dir = tempfile::tempdir().expect("made");
    let disk = dir.path().join("disk");
    shell(
        "cd \"$1\"; truncate -s 2G image; mkfs.ext4 -q image; mkdir disk; mount -o loop image disk",
        dir.path(),
    );
    let mut scene = Scene::configured(Spec {
        disk_timeout_ms: Some(1000),
        ..pair(4500)
    });
    for node in 0..3 {
        let (link, real) = (scene.cluster.data_dir(node), disk.join(node.to_string()));
        std::fs::create_dir_all(link.parent().expect("a node's")).expect("made");
        std::fs::create_dir(&real).expect("made");
        symlink(real, link).expect("in place of the directory");
    }
    scene.cluster.create_and_start().expect("the nodes start");
    scene.promote(0);
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 100);

    shell("fsfreeze -f \"$1\"", &disk);
    let (frozen, began) = (Frozen(&disk), Instant::now());
    scene.await_logged(0, "is not answered");
    while began.elapsed() < Duration::from_secs(10) {
        for node in 0..3 {
            assert!(number(&scene, node, "lease_left_ms") > 0, "on node {node}");
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    drop(frozen);

    scene.await_writes(&load, 100);
    scene.stop_load(load);
    scene.await_caught_up(1, 0);
    scene.verify(0);
    scene.stop_and_compare(0);
    shell("umount -l \"$1\"", &disk);
}

/// The old connections never carry a packet again, as after a very long back-off.
pub(crate) fn a_connection_that_an_outage_has_left_stuck_is_replaced() {
    let (network, mut scene) = with_long_lease();
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 100);
    await_contact(&scene, 0, true);
    let script =
        "nft 'add table inet old; add chain inet old in { type filter hook input priority 0; }'
        ss -Htn state established | while read -r _ _ own other; do
            nft add rule inet old in tcp sport ${other##*:} tcp dport ${own##*:} drop
        done";
    network.isolate(0);
    let enter = &network.hosts()[0].enter;
    let done = Command::new(&enter[0])
        .args(&enter[1..])
        .args(["sh", "-ec", script])
        .status();
    assert!(done.expect("it starts").success());
    await_contact(&scene, 0, false);
    network.heal();
    await_contact(&scene, 0, true);
    scene.await_writes(&load, 100);
    scene.await_logged(0, "the connection is stuck");
    scene.stop_load(load);
    scene.await_caught_up(1, 0);
    scene.verify(0);
}

pub(crate) fn a_service_keeps_the_lease_through_a_demotion_and_a_restart() {
    let (_network, mut scene) = with_long_lease();
    let socket = scene.cluster.nbd_socket(0);
    let file = service_run::path(socket.parent().expect("run_dir"));
    std::fs::write(&file, "{}").expect("written");
    let ends: [fn(&mut Scene); 3] = [
        |s| {
            drop(
                s.cluster
                    .expect_done(0, &["demote", "--force"])
                    .expect("demoted"),
            )
        },
        |s| {
            assert!(s.cluster.terminate(0).expect("it stops").success());
            s.cluster.start(0).expect("it starts");
        },
        |s| {
            s.cluster.kill(0).expect("it ends");
            s.cluster.start(0).expect("it starts");
        },
    ];
    let promote = |scene: &Scene, node, seconds| {
        let done = scene
            .cluster
            .ctl(node, &["promote", "--timeout", seconds], BOUND);
        done.expect("answers").code
    };
    for end in ends {
        end(&mut scene);
        assert_eq!(promote(&scene, 1, "1"), exit::NO_QUORUM);
        assert_eq!(promote(&scene, 0, "20"), exit::DONE);
        scene.await_caught_up(1, 0);
    }
    std::fs::remove_file(file).expect("removed");
    scene.cluster.expect_done(0, &["demote"]).expect("demoted");
    assert_eq!(promote(&scene, 1, "20"), exit::DONE);
}
