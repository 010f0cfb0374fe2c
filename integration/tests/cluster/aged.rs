//! Clusters with a past, and the costs that a new one hides.

use std::fs;
use std::process::Command;

use integration::past::{Replctl, Scratch, age, fill_points};
use integration::{BOUND, MIB, Scene, small};
use repl_cluster::nbd_client::Uri;
use serde_json::Value;
use tools::cluster::Spec;

const VOLUME_BYTES: u64 = 64 * MIB;

fn scene(nodes: usize, undo_mib: u64) -> Scene {
    let mut spec = Spec {
        volumes: vec![("db".into(), VOLUME_BYTES)],
        more: format!("[undo]\nsize = \"{undo_mib}MiB\"\n"),
        ..small()
    };
    spec.nodes.truncate(nodes);
    Scene::serving(spec)
}

fn scratch(scene: &Scene, seed: u64) -> Scratch {
    let uri = Uri::unix("db", scene.cluster.nbd_socket(0));
    Scratch::export(&uri).expect("connected").with_seed(seed)
}

fn ctl(scene: &Scene, node: usize, verb: &[&str]) -> String {
    let done = scene.cluster.expect_done(node, verb);
    done.unwrap_or_else(|error| panic!("{error}")).stdout
}

/// Runs a verb on node 0, and returns the bytes that it has read from disks.
fn reads_of(scene: &Scene, verb: &[&str]) -> u64 {
    // The counters of a process include the children that it has waited for.
    let script = "\"$@\" >&2 && sed -n 's/^read_bytes: //p' /proc/$$/io";
    let mut shell = Command::new("sh");
    shell.args(["-c", script, "sh"]);
    shell.args(Replctl::of(&scene.cluster, 0).0).args(verb);
    let ended = shell.output().expect("sh runs");
    assert!(ended.status.success(), "{ended:?}");
    let text = String::from_utf8_lossy(&ended.stdout);
    text.trim().parse().expect("a number")
}

#[test]
fn an_aged_node_has_overwritten_its_first_batch_and_its_first_point() {
    let mut scene = scene(2, 16);
    let first_write = *b"the first write ";
    let block = first_write.repeat(256);
    (scene.open(0, "db").write_at(0, &block, true)).expect("written");
    ctl(&scene, 0, &["mark", "youth"]);
    let is_young = |scene: &Scene, node| {
        let journal = fs::read(scene.cluster.data_dir(node).join("journal")).expect("a journal");
        let points = scene.cluster.ctl(node, &["points", "--json"], BOUND);
        let points: Value = serde_json::from_str(&points.expect("ended").stdout).expect("JSON");
        [
            journal.chunks(4096).any(|found| found == block),
            points.to_string().contains("youth"),
        ]
    };
    assert_eq!(is_young(&scene, 0), [true; 2]);

    age(&Replctl::of(&scene.cluster, 0), scratch(&scene, 1)).expect("aged");
    assert_eq!([0, 1].map(|node| is_young(&scene, node)), [[false; 2]; 2]);
    scene.cluster.terminate_all().expect("stopped");
    let [a, b] = [0, 1].map(|node| fs::read(scene.cluster.store(node, "db")).expect("a store"));
    assert!(a == b && a[..4096] != block);
}

/// A database changes single pages all over the volume, and the service is down during a rewind.
#[test]
fn a_rewind_of_scattered_blocks_reads_little_more_than_those() {
    const BLOCKS: u64 = 512;
    let scene = scene(1, 32);
    let contents = || {
        let (mut client, mut all) = (scene.open(0, "db"), vec![0; 4096 * BLOCKS as usize]);
        for (number, block) in (0..).zip(all.chunks_mut(4096)) {
            let offset = number * VOLUME_BYTES / BLOCKS;
            client.read_at(offset, block).expect("read");
        }
        all
    };
    scratch(&scene, 1).overwrite(BLOCKS, 4096).expect("written");
    let before = contents();
    ctl(&scene, 0, &["mark", "before"]);
    scratch(&scene, 2).overwrite(BLOCKS, 4096).expect("written");
    assert!(contents() != before);

    let read_bytes = reads_of(&scene, &["rewind", "--to", "before", "--yes"]);
    assert!(contents() == before);
    // It must read each block as it was, and as it is.
    let needed_bytes = 2 * BLOCKS * 4096;
    assert!(read_bytes < 2 * needed_bytes, "{read_bytes}");
}

/// Each backup and each rewind sets a mark, and polls the undo file until that is a point.
#[test]
fn a_mark_does_not_read_the_table_of_recent_points() {
    let mut scene = scene(1, 256);
    ctl(&scene, 0, &["mark", "first"]);
    scene.cluster.terminate_all().expect("stopped");
    let points = fill_points(&scene.cluster.data_dir(0).join("undo.rings")).expect("added");
    scene.cluster.start(0).expect("started");
    scene.promote(0);
    // A slow write-back takes more polls, so the cheapest mark counts.
    let reads = Vec::from_iter((0..3).map(|_| reads_of(&scene, &["mark", "cheap"])));
    assert!(reads.iter().any(|bytes| *bytes < points * 512), "{reads:?}");
    let status: Value = serde_json::from_str(&ctl(&scene, 0, &["status", "--json"])).expect("JSON");
    assert_eq!(status["undo"]["rings"][0]["points"], points);
}
