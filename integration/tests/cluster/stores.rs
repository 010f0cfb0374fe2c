//! Foreign and missing stores (P11). The node runs and reports the problem with its remedy. It does
//! not write to the store until an operator allows it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use integration::{BOUND, Scene, small};
use tools::cluster::exit;

/// The node whose store is replaced. Node 0 is the Primary.
const VICTIM: usize = 2;

fn run_load(scene: &mut Scene) {
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 400);
    scene.stop_load(load);
}

/// Writes to all volumes, lets the victim catch up, and stops it. Returns the cluster and the
/// victim's first store.
fn with_stopped_victim() -> (Scene, PathBuf) {
    let mut scene = Scene::serving(small());
    run_load(&mut scene);
    scene.await_caught_up(VICTIM, 0);
    scene.cluster.terminate(VICTIM).expect("stopped");
    let store = scene.cluster.store(VICTIM, &scene.cluster.volumes()[0].0);
    (scene, store)
}

/// Replaces a store by a sparse file of the same size.
fn replace_by_blank(store: &Path) {
    let bytes = fs::metadata(store).expect("it is there").len();
    fs::remove_file(store).expect("removed");
    let blank = File::create(store).expect("made");
    blank.set_len(bytes).expect("as long");
}

fn check_finds(scene: &Scene, store: &Path) {
    let check = scene.cluster.ctl(VICTIM, &["check"], BOUND);
    let check = check.expect("replctl runs");
    assert_eq!(check.code, exit::FAILED, "{}", check.stdout);
    let path = store.display().to_string();
    let mut lines = check.stdout.lines();
    let found = lines.any(|l| l.starts_with("FAIL") && l.contains(&path));
    assert!(found, "{}", check.stdout);
}

fn await_inconsistent(scene: &mut Scene, store: &Path) {
    let path = store.display().to_string();
    scene.await_status(VICTIM, "it is Inconsistent, and says why", |s| {
        let says_why = s.health_reason.starts_with("Inconsistent");
        says_why && s.health_reason.contains(&path) && s.primary.is_some()
    });
}

#[test]
fn a_replaced_disk_is_not_written_until_the_node_is_invalidated() {
    let (mut scene, store) = with_stopped_victim();
    replace_by_blank(&store);
    check_finds(&scene, &store);
    scene.cluster.start(VICTIM).expect("it runs all the same");
    await_inconsistent(&mut scene, &store);
    run_load(&mut scene);
    let promoted = scene
        .cluster
        .ctl(VICTIM, &["promote", "--timeout", "2"], BOUND);
    assert_eq!(promoted.expect("replctl runs").code, exit::NO_DATA);
    let written = fs::metadata(&store).expect("it is there").blocks();
    assert_eq!(written, 0, "nothing was written to it");
    let (code, message) = scene.ctl_with_input(VICTIM, &["invalidate"], "pbx\n");
    assert_eq!(code, 0, "{message}");
    scene.await_caught_up(VICTIM, 0);
    scene.stop_and_compare(0);
}

#[test]
fn a_node_with_a_missing_store_catches_up_when_the_store_returns() {
    let (mut scene, store) = with_stopped_victim();
    let elsewhere = store.with_extension("unmounted");
    fs::rename(&store, &elsewhere).expect("renamed");
    check_finds(&scene, &store);
    scene.cluster.start(VICTIM).expect("it runs all the same");
    await_inconsistent(&mut scene, &store);
    let (code, message) = scene.ctl_with_input(VICTIM, &["invalidate"], "pbx\n");
    assert_eq!(code, exit::FAILED, "{message}");
    assert!(!store.exists(), "nothing was made in its place");
    scene.cluster.terminate(VICTIM).expect("stopped");
    fs::rename(&elsewhere, &store).expect("back");
    scene.cluster.start(VICTIM).expect("as it was");
    scene.await_caught_up(VICTIM, 0);
    scene.stop_and_compare(0);
}

/// Returns the number of checksum pages that the victim read at its last start.
fn pages_read(scene: &mut Scene) -> u64 {
    scene.await_caught_up(VICTIM, 0);
    let log = scene.cluster.log(VICTIM);
    let message = log.lines().rev().find_map(|line| {
        let (before, _) = line.split_once(" checksum pages")?;
        before.split(' ').next_back()?.parse().ok()
    });
    message.expect("it says so")
}

/// Waits for the victim's write-back. Its next start would otherwise change more pages.
fn await_applied(scene: &mut Scene) {
    scene.await_caught_up(VICTIM, 0);
    scene.await_status(VICTIM, "its stores have it", |s| {
        s.seq.durable.is_some() && s.seq.applied == s.seq.durable
    });
}

#[test]
fn a_start_after_a_crash_reads_only_the_checksum_pages_changed_since_the_last_stop() {
    let mut scene = Scene::serving(small());
    run_load(&mut scene);
    await_applied(&mut scene);
    scene.cluster.terminate(VICTIM).expect("stopped");
    scene.cluster.start(VICTIM).expect("it starts again");
    assert_eq!(pages_read(&mut scene), 0);
    let mut streams = scene.busy_streams();
    streams.truncate(1);
    let load = scene.start_load(0, streams);
    scene.await_writes(&load, 10);
    scene.stop_load(load);
    await_applied(&mut scene);
    scene.cluster.kill(VICTIM).expect("killed");
    scene.cluster.start(VICTIM).expect("it starts again");
    let since = pages_read(&mut scene);

    scene.cluster.terminate(VICTIM).expect("stopped");
    for name in ["sums.summary", "sums.previous"] {
        fs::remove_file(scene.cluster.data_dir(VICTIM).join(name)).expect("it is there");
    }
    scene.cluster.start(VICTIM).expect("it starts again");
    let all = pages_read(&mut scene);
    assert!((1..all).contains(&since), "{since} of {all}");
    scene.stop_and_compare(0);
}

#[test]
fn a_start_after_a_crash_reads_few_checksum_pages_after_writes_all_over_a_large_volume() {
    const PAGES: u64 = 9000;
    const PAGE_BYTES: u64 = replicator::store::sums::PAGE_BLOCKS * 4096;
    let mut spec = small();
    spec.volumes[1].1 = PAGES * PAGE_BYTES;
    let mut scene = Scene::serving(spec);
    let mut client = scene.open(0, "recordings");
    for page in (0..PAGES).step_by(10) {
        client
            .write_at(page * PAGE_BYTES, &[1; 4096], false)
            .expect("written");
    }
    await_applied(&mut scene);
    let config = repl_cluster::config::Config::load(scene.cluster.config()).expect("valid");
    scene.await_status(VICTIM, "a summary covers the writes", |_| {
        let summary =
            repl_cluster::startup::superblock(&config.nodes[VICTIM]).and_then(|s| s.summary);
        let regions = summary.map(|at| at.written.to_raw().map(|word| word.get().count_ones()));
        regions.is_some_and(|regions| regions.iter().sum::<u32>() < 450)
    });
    scene.cluster.kill(VICTIM).expect("killed");
    scene.cluster.start(VICTIM).expect("it starts again");
    assert!(pages_read(&mut scene) < 450);
}
