//! A node that was away for longer than the journal reaches back, whose stage fails or hangs while it is given what it lacks.

use std::time::Duration;

use integration::{Disk, FailAt, MIB, Scene, small};
use tools::demo::workload::Running;

use super::disks::{File, await_blame, gives_disks_up_soon, restart, serving};

/// Slow enough that somebody can see the resync in the middle, and to take less than the clients write: it
/// ends once they rest.
const SLOW: Duration = Duration::from_millis(20);

/// Such a node; it is away, and comes back once it is started. Each write to its stage takes `delay`.
fn away(delay: Duration) -> (Scene, Disk, Running) {
    let (mut scene, mut disks) = serving(small(), &[(2, File::Stage)], delay);
    let disk = disks.pop().expect("one was wanted");
    let load = scene.work(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    scene.cluster.kill(2).expect("killed");
    let enough = scene.tally.write_bytes() + 48 * MIB;
    while scene.tally.write_bytes() < enough {
        scene.await_writes(&load, 100);
    }
    (scene, disk, load)
}

/// It is given what it lacks, beside stores that have come to all that it knows.
fn await_target(scene: &mut Scene) {
    scene.await_status(2, "it is given what it lacks", |status| {
        let peer = status.peer("pbx-a");
        let comes = peer.is_some_and(|p| p.replication.as_deref() == Some("SyncTarget"));
        comes && status.seq.applied.is_some() && status.seq.applied == status.seq.committed
    });
}

/// It comes to have all of it, and serves.
fn ends_whole(mut scene: Scene, load: Running) {
    scene.finish(load);
    scene.await_caught_up(2, 0);
    scene.stop_and_compare(0);
}

pub(crate) fn a_stage_that_can_not_be_written_ends_the_resync_and_nothing_else() {
    let (mut scene, disk, load) = away(SLOW);
    let applied = |scene: &Scene| scene.cluster.status(2).expect("it answers").seq.applied;
    scene.cluster.start(2).expect("it starts");
    await_target(&mut scene);
    let before = applied(&scene);
    disk.fail(FailAt::Writing);
    let what = &["Input/output error", "restart repld"];
    await_blame(&mut scene, 2, &disk, "down", what);
    scene.await_writes(&load, 100);
    restart(&mut scene, 2, &disk);
    // What it had staged by then is nothing that it gives away.
    await_target(&mut scene);
    assert_eq!(applied(&scene), before);
    ends_whole(scene, load);
}

pub(crate) fn a_stage_that_can_not_be_read_is_read_at_the_peers() {
    let (mut scene, disk, load) = away(Duration::ZERO);
    disk.fail(FailAt::Reading);
    scene.cluster.start(2).expect("it starts");
    // When it lays what it staged over its stores.
    await_blame(&mut scene, 2, &disk, "degraded", &["reading"]);
    ends_whole(scene, load);
}

pub(crate) fn a_stage_that_hangs_stops_nobody() {
    let (mut scene, disk, load) = away(SLOW);
    scene.cluster.start(2).expect("it starts");
    await_target(&mut scene);
    gives_disks_up_soon(&scene, 2);
    disk.hang();
    await_blame(&mut scene, 2, &disk, "down", &["is not answered"]);
    scene.await_writes(&load, 100);
    disk.wake();
    ends_whole(scene, load);
}
