//! A stage that fails or hangs during a resync.

use std::time::Duration;

use integration::{BOUND, Disk, FailAt, MIB, Scene, small};
use tools::demo::workload::Running;

use super::disks::{File, await_disk_fault, restart, serving, shorten_disk_timeout};

/// The write delay of the stage. It makes the resync slower than the load, so the test can observe
/// it, and it finishes only after the load stops.
const SLOW: Duration = Duration::from_millis(20);

/// Kills node 2 and writes past the peers' journals, so that its next start needs a resync. Each
/// write to its stage takes `delay`.
fn with_node_past_the_journal(delay: Duration) -> (Scene, Disk, Running) {
    let (mut scene, mut disks) = serving(small(), &[(2, File::Stage)], delay);
    let disk = disks.pop().expect("one was wanted");
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    scene.cluster.kill(2).expect("killed");
    let enough = scene.tally.write_bytes() + 48 * MIB;
    while scene.tally.write_bytes() < enough {
        scene.await_writes(&load, 100);
    }
    (scene, disk, load)
}

/// Waits until node 2 is a resync target and has applied all of its committed records.
fn await_target(scene: &mut Scene) {
    scene.await_status(2, "it is given what it lacks", |status| {
        let peer = status.peer("pbx-a");
        let comes = peer.is_some_and(|p| p.replication.as_deref() == Some("SyncTarget"));
        comes && status.seq.applied.is_some() && status.seq.applied == status.seq.committed
    });
}

/// Stops the load, waits for the end of the resync, and compares all stores.
///
/// An unreadable stage is merged block by block, which is slow. If the load has filled the journal
/// of node 2 meanwhile, the Primary shows it as Outdated until the merge ends, with nothing behind.
fn finish_resync(mut scene: Scene, load: Running) {
    scene.stop_load(load);
    let has_merged = |status: &tools::cluster::Status| {
        let volume = status.volume("db");
        volume.is_some_and(|volume| volume.disk_state == "UpToDate")
    };
    let merged = scene
        .cluster
        .wait_status(2, "it has merged its stage", 5 * BOUND, has_merged);
    merged.expect("the merge ends");
    scene.await_caught_up(2, 0);
    scene.cluster.expect_done(0, &["demote"]).expect("demoted");
    scene.cluster.promote(2, BOUND).expect("promoted");
    scene.verify(2);
    scene.stop_and_compare(2);
}

pub(crate) fn a_stage_that_cannot_be_written_ends_only_the_resync() {
    let (mut scene, disk, load) = with_node_past_the_journal(SLOW);
    let applied = |scene: &Scene| scene.cluster.status(2).expect("it answers").seq.applied;
    scene.cluster.start(2).expect("it starts");
    await_target(&mut scene);
    let before = applied(&scene);
    disk.fail(FailAt::Writing);
    let what = &["Input/output error", "restart repld"];
    await_disk_fault(&mut scene, 2, &disk, "down", what);
    scene.await_writes(&load, 100);
    restart(&mut scene, 2, &disk);
    // The partly staged data must not advance the node's applied position.
    await_target(&mut scene);
    assert_eq!(applied(&scene), before);
    finish_resync(scene, load);
}

pub(crate) fn blocks_of_an_unreadable_stage_come_from_the_peers() {
    let (mut scene, disk, load) = with_node_past_the_journal(Duration::ZERO);
    disk.fail(FailAt::Reading);
    scene.cluster.start(2).expect("it starts");
    // The node first reads the stage when it merges the stage into its stores.
    await_disk_fault(&mut scene, 2, &disk, "degraded", &["reading"]);
    finish_resync(scene, load);
}

pub(crate) fn a_stage_that_hangs_stops_nobody() {
    let (mut scene, disk, load) = with_node_past_the_journal(SLOW);
    scene.cluster.start(2).expect("it starts");
    await_target(&mut scene);
    shorten_disk_timeout(&scene, 2);
    disk.hang();
    await_disk_fault(&mut scene, 2, &disk, "down", &["is not answered"]);
    scene.await_writes(&load, 100);
    disk.resume();
    finish_resync(scene, load);
}
