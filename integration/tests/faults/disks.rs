//! Backing files that fail, hang or are slow, on the Primary and on a Secondary.

use std::time::Duration;

use integration::{BOUND, Disk, FailAt, MIB, Scene, await_disconnect, roomy, small};
use repl_cluster::nbd_client::ClientRequest;
use tools::cluster::{Spec, exit};
use tools::demo::workload::{Job, Pace, Running, Stream};

/// A backing file of a node.
#[derive(Clone, Copy)]
pub(super) enum File {
    Journal,
    Store,
    Sums,
    Meta,
    Stage,
}

/// Starts a cluster with node 0 as Primary. Each file in `faulty` is replaced by a [`Disk`] whose
/// writes take `delay`.
pub(super) fn serving(spec: Spec, faulty: &[(usize, File)], delay: Duration) -> (Scene, Vec<Disk>) {
    let mut scene = Scene::configured(spec);
    for node in 0..scene.cluster.len() {
        scene.cluster.create(node).expect("created");
    }
    let disks = faulty.iter().map(|(node, file)| {
        let path = match file {
            File::Journal => scene.cluster.data_dir(*node).join("journal"),
            File::Store => scene.cluster.store(*node, "db"),
            File::Sums => scene.cluster.data_dir(*node).join("sums"),
            File::Meta => scene.cluster.data_dir(*node).join("meta"),
            File::Stage => scene.cluster.data_dir(*node).join("stage"),
        };
        Disk::replace_file(&path, delay)
    });
    let disks = disks.collect();
    scene.cluster.start_all().expect("all start");
    scene.promote(0);
    (scene, disks)
}

/// Sets a disk timeout of 4 s on one node. The other nodes keep the long timeout, because the disk
/// that all tests share can stall for seconds.
pub(super) fn shorten_disk_timeout(scene: &Scene, node: usize) {
    let path = scene.cluster.config();
    let config = std::fs::read_to_string(path).expect("read");
    let soon = config.replace("disk_timeout_ms = 30000", "disk_timeout_ms = 4000");
    assert_ne!(soon, config);
    std::fs::write(path, soon).expect("written");
    let adjusted = scene.cluster.ctl(node, &["adjust"], BOUND);
    let adjusted = adjusted.expect("answers");
    assert_eq!(adjusted.code, exit::DONE, "{}", adjusted.message());
    std::fs::write(path, config).expect("written");
}

fn with_disk(node: usize, file: File) -> (Scene, Disk) {
    let (scene, mut disks) = serving(roomy(), &[(node, file)], Duration::ZERO);
    (scene, disks.pop().expect("one was wanted"))
}

/// Waits until a node reports `health` with the disk's path. Checks that the reason contains every
/// string in `what`, and that the log names the disk too.
pub(super) fn await_disk_fault(
    scene: &mut Scene,
    node: usize,
    disk: &Disk,
    health: &str,
    what: &[&str],
) {
    let path = disk.path().display().to_string();
    let name = scene.cluster.name(node).to_owned();
    let told = scene.cluster.wait_status(
        node,
        &format!("status of {name} blames {path}"),
        BOUND,
        |status| status.health == health && status.health_reason.contains(&path),
    );
    let reason = told.expect("it says so").health_reason;
    for part in what {
        assert!(reason.contains(part), "no {part:?} in {reason:?}");
    }
    scene.await_logged(node, &path);
}

/// Clears the disk's faults and restarts the node.
pub(super) fn restart(scene: &mut Scene, node: usize, disk: &Disk) {
    disk.clear_faults();
    scene
        .cluster
        .kill(node)
        .expect("it still runs, and says why it does nothing");
    scene.cluster.start(node).expect("started again");
}

/// Like [`fail_on_the_primary`], and then checks the stores after the failed node has restarted.
fn fail_on_the_primary_and_restart(file: File) {
    let (mut scene, disk, _) = fail_on_the_primary(file);
    restart(&mut scene, 0, &disk);
    scene.await_caught_up(0, 1);
    scene.stop_and_compare(1);
}

/// Makes writes to a file of the Primary fail, and checks that node 1 takes over with all data.
fn fail_on_the_primary(file: File) -> (Scene, Disk, Vec<Stream>) {
    let (mut scene, disk) = with_disk(0, file);
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    disk.fail(FailAt::Writing);
    let streams = await_disconnect(load);
    await_disk_fault(
        &mut scene,
        0,
        &disk,
        "down",
        &["Input/output error", "restart repld"],
    );
    let refused = scene.cluster.ctl(0, &["promote"], BOUND).expect("answers");
    assert_eq!(refused.code, exit::FAILED, "{}", refused.message());
    scene.promote(1);
    scene.verify(1);
    (scene, disk, streams)
}

pub(crate) fn a_journal_that_fails_on_the_primary_ends_its_term() {
    let (mut scene, disk, streams) = fail_on_the_primary(File::Journal);
    let load = scene.start_load(1, streams);
    scene.await_writes(&load, 200);
    restart(&mut scene, 0, &disk);
    scene.await_writes(&load, 100);
    scene.stop_load(load);
    scene.await_caught_up(0, 1);
    scene.verify(1);
    scene.stop_and_compare(1);
}

pub(crate) fn a_store_that_fails_on_the_primary_ends_its_term() {
    fail_on_the_primary_and_restart(File::Store);
}

pub(crate) fn a_checksum_file_that_fails_on_the_primary_ends_its_term() {
    fail_on_the_primary_and_restart(File::Sums);
}

pub(crate) fn metadata_that_fails_on_the_primary_ends_its_term() {
    fail_on_the_primary_and_restart(File::Meta);
}

pub(crate) fn a_journal_that_fails_on_a_secondary_fails_no_client() {
    let (mut scene, disk) = with_disk(1, File::Journal);
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    disk.fail(FailAt::Writing);
    await_disk_fault(
        &mut scene,
        1,
        &disk,
        "down",
        &["Input/output error", "restart repld"],
    );
    scene.await_writes(&load, 200);
    restart(&mut scene, 1, &disk);
    scene.await_writes(&load, 100);
    scene.stop_load(load);
    scene.await_caught_up(1, 0);
    scene.verify(0);
    scene.stop_and_compare(0);
}

pub(crate) fn an_unreadable_store_is_reported_and_reads_come_from_the_peers() {
    let (mut scene, disk) = with_disk(0, File::Store);
    let mut client = scene.open(0, "db");
    scene.write(&mut client, "db", 0..MIB, true);
    // Only applied blocks are read from the store.
    let applied = scene
        .cluster
        .wait_status(0, "all is applied", BOUND, |status| {
            status.seq.applied.is_some() && status.seq.applied == status.seq.committed
        });
    applied.expect("soon");
    disk.fail(FailAt::Reading);
    for _ in 0..5 {
        scene.verify_range(&mut client, "db", 0..4096);
    }
    scene.verify_range(&mut client, "db", 0..MIB);
    // A partial write must read the rest of its block.
    scene.write(&mut client, "db", 5000..5100, true);
    scene.verify_range(&mut client, "db", 4096..8192);
    await_disk_fault(
        &mut scene,
        0,
        &disk,
        "degraded",
        &["reading", "promote another node"],
    );
    client.disconnect().expect("the connection lived on");
    let done = scene.cluster.ctl(0, &["demote"], BOUND).expect("answers");
    assert_eq!(done.code, exit::DONE, "{}", done.message());
    scene.promote(1);
    scene.verify(1);
}

pub(crate) fn a_journal_that_hangs_on_the_primary_stops_nobody() {
    let (mut scene, disk) = with_disk(0, File::Journal);
    let load = scene.start_load(0, vec![commits(&scene)]);
    scene.await_writes(&load, 100);
    disk.hang();
    // The peers are a majority without this journal, as long as the Primary has memory for the
    // unwritten batches.
    scene.await_writes(&load, 50);
    await_disk_fault(&mut scene, 0, &disk, "degraded", &["is not answered"]);
    let message = |verb: &[&str]| scene.cluster.ctl(0, verb, BOUND).expect("it ends").stdout;
    let all = message(&["status", "--all", "--json"]);
    assert!(all.contains("\"may_fail\": 0"), "{all}");
    let check = message(&["check"]);
    assert!(check.contains("[disk-hangs]"), "{check}");
    scene.await_writes(&load, 50);
    disk.resume();
    let well = scene
        .cluster
        .wait_status(0, "all is well", BOUND, |status| status.health == "ok");
    well.expect("the disk is back");
    scene.await_writes(&load, 50);
    scene.stop_load(load);
    scene.verify(0);
    scene.stop_and_compare(0);
}

/// Returns a light stream of database commits.
fn commits(scene: &Scene) -> Stream {
    let pace = Pace {
        depth: 4,
        burst: 4,
        every: Duration::from_millis(20),
    };
    Stream::new(
        1,
        &scene.volumes[0],
        0..16 * MIB,
        Job::Commit { page: 8192 },
        pace,
    )
}

pub(crate) fn a_store_that_hangs_on_the_primary_moves_the_service() {
    let (mut scene, mut disks) = serving(roomy(), &[(0, File::Store)], Duration::ZERO);
    shorten_disk_timeout(&scene, 0);
    let disk = disks.pop().expect("one was wanted");
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    let mut reader = scene.open(0, "db");
    disk.hang();
    // Reads depend on this disk, so the node demotes itself after the disk timeout.
    let streams = await_disconnect(load);
    for page in 0..8 {
        // The node may already have closed this connection.
        let offset = page * MIB;
        let _ = reader.submit(&ClientRequest::Read { offset, len: 4096 });
    }
    await_disk_fault(
        &mut scene,
        0,
        &disk,
        "down",
        &["is not answered", "check that device"],
    );
    scene.await_logged(0, "demoting");
    let refused = scene.cluster.ctl(0, &["promote", "--timeout", "2"], BOUND);
    let refused = refused.expect("answers");
    assert_eq!(refused.code, exit::NO_DATA, "{}", refused.message());
    scene.promote(1);
    scene.verify(1);
    let load = scene.start_load(1, streams);
    scene.await_writes(&load, 200);
    disk.resume();
    scene.await_writes(&load, 100);
    scene.stop_load(load);
    scene.await_caught_up(0, 1);
    let well = scene
        .cluster
        .wait_status(0, "all is well", BOUND, |status| status.health == "ok");
    well.expect("the disk is back");
    scene.verify(1);
    scene.stop_and_compare(1);
}

pub(crate) fn a_journal_that_hangs_until_memory_is_full_moves_the_service() {
    let (mut scene, mut disks) = serving(roomy(), &[(0, File::Journal)], Duration::ZERO);
    shorten_disk_timeout(&scene, 0);
    let disk = disks.pop().expect("one was wanted");
    let pages = Job::Commit { page: 128 << 10 };
    let stream = Stream::new(
        1,
        &scene.volumes[0],
        0..16 * MIB,
        pages,
        Pace::unbounded(16),
    );
    let load = scene.start_load(0, vec![stream]);
    scene.await_writes(&load, 20);
    disk.hang();
    let streams = await_disconnect(load);
    scene.await_logged(0, "demoting");
    scene.promote(1);
    scene.verify(1);
    let load = scene.start_load(1, streams);
    scene.await_writes(&load, 20);
    scene.stop_load(load);
    disk.resume();
    // The old Primary truncates its uncommitted records and catches up.
    scene.await_caught_up(0, 1);
    scene.verify(1);
    scene.stop_and_compare(1);
}

/// Starts a load and hangs a file of node 2. Returns when that node reports the disk.
fn with_hanging_disk_at_a_secondary(file: File, ack: &str) -> (Scene, Disk, Running) {
    let spec = Spec {
        ack: Some(ack.into()),
        ..roomy()
    };
    let (mut scene, mut disks) = serving(spec, &[(2, file)], Duration::ZERO);
    shorten_disk_timeout(&scene, 2);
    let disk = disks.pop().expect("one was wanted");
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    disk.hang();
    scene.await_writes(&load, 100);
    await_disk_fault(&mut scene, 2, &disk, "down", &["is not answered"]);
    (scene, disk, load)
}

pub(crate) fn a_journal_that_hangs_on_a_secondary_stops_nobody_even_with_ack_all() {
    let (mut scene, disk, load) = with_hanging_disk_at_a_secondary(File::Journal, "all");
    // The Primary and the node itself both report the disk as Failed.
    await_disk_state(&mut scene, "Failed");
    let own = scene.cluster.status(2).expect("it answers");
    let state = &own.volume("db").expect("a volume").disk_state;
    assert_eq!(state, "Failed");
    let refused = scene.cluster.ctl(2, &["promote", "--timeout", "1"], BOUND);
    assert_ne!(refused.expect("answers").code, exit::DONE);
    scene.await_writes(&load, 100);
    disk.resume();
    scene.await_writes(&load, 100);
    await_disk_state(&mut scene, "UpToDate");
    scene.stop_load(load);
    scene.await_caught_up(2, 0);
    scene.verify(0);
    scene.stop_and_compare(0);
}

/// The node's journal and metadata would allow a promotion, but its clients would wait for the
/// store.
pub(crate) fn a_node_whose_store_hangs_does_not_take_over_from_a_frozen_primary() {
    let (mut scene, disk, load) = with_hanging_disk_at_a_secondary(File::Store, "majority");
    let promote = |scene: &Scene, seconds| {
        let answer = scene
            .cluster
            .ctl(2, &["promote", "--timeout", seconds], BOUND);
        let answer = answer.expect("answers");
        (answer.code, answer.message())
    };
    let (code, message) = promote(&scene, "1");
    assert_eq!(code, exit::OTHER_PRIMARY, "{message}");
    scene.cluster.freeze(0).expect("frozen");
    let (code, message) = promote(&scene, "8");
    assert_eq!(code, exit::NO_DATA, "{message}");
    scene.promote(1);
    scene.cluster.thaw(0).expect("thawed");
    let streams = await_disconnect(load);
    disk.resume();
    let load = scene.start_load(1, streams);
    scene.await_writes(&load, 100);
    scene.stop_load(load);
    scene.await_caught_up(2, 1);
    scene.verify(1);
    scene.stop_and_compare(1);
}

/// Only the resize waits for the hung store. Replication continues on every node.
pub(crate) fn a_store_that_hangs_while_volumes_change_stops_no_node() {
    let (mut scene, disk, load) = with_hanging_disk_at_a_secondary(File::Store, "majority");
    let durable = |scene: &Scene| {
        let status = scene.cluster.status(0).expect("it answers");
        status.peer("pbx-c").and_then(|p| p.durable_seq)
    };
    let before = durable(&scene).expect("it is connected");
    let resize = ["resize", "recordings", "40MiB", "--timeout", "5"];
    let refused = scene.cluster.ctl(0, &resize, BOUND).expect("answers");
    assert_eq!(refused.code, exit::FAILED, "{}", refused.message());
    let waits = "timed out waiting for pbx-c to allocate space";
    assert!(refused.message().contains(waits), "{}", refused.message());
    // The node's journal is on a healthy disk, so it keeps acknowledging records.
    scene.await_status(0, "pbx-c acknowledges", |status| {
        let peer = status.peer("pbx-c");
        peer.is_some_and(|p| p.durable_seq.is_some_and(|seq| seq > before))
    });
    scene.await_writes(&load, 100);
    disk.resume();
    scene.stop_load(load);
    scene.await_caught_up(2, 0);
    scene.verify(0);
    scene.stop_and_compare(0);
}

/// Waits until the Primary reports `state` for the disk of node 2.
fn await_disk_state(scene: &mut Scene, state: &str) {
    let what = format!("its disk is {state} to the Primary");
    let shown = scene.cluster.wait_status(0, &what, BOUND, |status| {
        let peer = status.peer("pbx-c");
        peer.is_some_and(|p| p.disk_state.as_deref() == Some(state))
    });
    shown.unwrap_or_else(|error| panic!("{error}"));
}

pub(crate) fn metadata_that_hangs_on_the_primary_moves_the_service() {
    let (mut scene, mut disks) = serving(small(), &[(0, File::Meta)], Duration::ZERO);
    shorten_disk_timeout(&scene, 0);
    let disk = disks.pop().expect("one was wanted");
    let pages = Job::Commit { page: 128 << 10 };
    let pace = Pace::unbounded(16);
    let stream = Stream::new(1, &scene.volumes[0], 0..16 * MIB, pages, pace);
    let load = scene.start_load(0, vec![stream]);
    scene.await_writes(&load, 20);
    disk.hang();
    // The node cannot record its applied position, so the journal fills and the node demotes
    // itself.
    let streams = await_disconnect(load);
    scene.await_logged(0, "demoting");
    scene.promote(1);
    scene.verify(1);
    let load = scene.start_load(1, streams);
    scene.await_writes(&load, 20);
    scene.stop_load(load);
    disk.resume();
    scene.await_caught_up(0, 1);
    scene.verify(1);
    scene.stop_and_compare(1);
}

pub(crate) fn a_full_journal_slows_clients_down_without_errors() {
    let faulty = [(0, File::Store), (1, File::Store), (2, File::Store)];
    let spec = Spec {
        // Every node's store hangs, so a failover would not help.
        disk_timeout_ms: Some(3_600_000),
        ..small()
    };
    let (mut scene, disks) = serving(spec, &faulty, Duration::from_millis(50));
    // Write whole blocks, because a partial write would have to read from the hung store.
    let write = Job::Commit { page: 128 << 10 };
    let stream = Stream::new(1, &scene.volumes[0], 0..16 * MIB, write, Pace::unbounded(8));
    let load = scene.start_load(0, vec![stream]);
    scene.await_writes(&load, 10);
    for disk in &disks {
        disk.hang();
    }
    let full = scene
        .cluster
        .wait_status(0, "the journal is full", BOUND, |status| {
            status.journal_used().is_some_and(|bytes| bytes > 12 * MIB)
        });
    let full = full.expect("nothing is applied");
    assert_eq!(
        (full.role.as_str(), full.suspended.as_str()),
        ("Primary", "no")
    );
    await_disk_fault(&mut scene, 0, &disks[0], "degraded", &["is not answered"]);
    for disk in &disks {
        disk.resume();
    }
    // Write more than twice the journal's size, at the speed of the slow stores.
    while scene.tally.write_bytes() < 40 * MIB {
        scene.await_writes(&load, 10);
    }
    scene.stop_load(load);
    scene.verify(0);
    scene.stop_and_compare(0);
}
