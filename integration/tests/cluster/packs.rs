//! The clusters that `integration/real/release/pack.sh` has packed with each release open with all
//! their data. `repl_testing::released` opens the pack of the protected hosts.

use std::path::Path;
use std::process::Command;

use integration::{BOUND, MIB, Scene, has_xz, small};
use repl_cluster::admin::Status;
use repl_cluster::config::Config;
use repl_cluster::node::points::Files;
use replicator::types::VolumeId;
use replicator::undo::catalogue::Catalogue;
use replicator::undo::image::Image;
use replicator::wire::hello::FEATURE_LEVEL;
use tools::cluster::{Spec, exit};
use tools::demo::stop_cleanly;

use crate::repl_witness::{self, Witness};
use crate::rewind::{expect, image};
use crate::write_leases::await_report;

const RELEASES: [&str; 1] = ["0.7.0"];
/// The first version of each feature level, and the last release. `released.rs` has level 0.
const LEVELS: [(&str, u16); 7] = [
    ("0.1.0", 1),
    ("0.2.0", 3),
    ("0.3.0-preview", 5),
    ("0.3.0", 6),
    ("0.4.0", 7),
    ("0.5.0", 8),
    ("0.7.0", 8),
];
const VOLUMES: [&str; 2] = ["db", "recordings"];
const UNDO: &str = "\n[undo]\nsize = \"16MiB\"\n";
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Writes a config with the packs' sizes, and unpacks the nodes' files beside it.
fn unpacked(release: &str, pack: &str, spec: Spec) -> Scene {
    let scene = Scene::configured(Spec {
        volumes: vec![("db".into(), 4 * MIB), ("recordings".into(), 8 * MIB)],
        journal_bytes: 16 * MIB,
        ..spec
    });
    let packs = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/packs");
    let unpacked = Command::new("tar")
        .args(["--no-same-owner", "--exclude=run_dir", "-xJf"])
        .arg(packs.join(format!("{release}/{pack}.tar.xz")))
        .current_dir(scene.cluster.dir())
        .status();
    assert!(unpacked.expect("tar runs").success(), "{release}/{pack}");
    scene
}

/// Returns a volume as its client had written it at a mark, or at "last".
fn written(scene: &Scene, mark: &str, volume: &str) -> Vec<u8> {
    let images = scene.cluster.dir().join("images");
    std::fs::read(images.join(mark).join(volume)).expect("an image")
}

fn store(scene: &Scene, node: usize, volume: &str) -> Vec<u8> {
    std::fs::read(scene.cluster.store(node, volume)).expect("a store")
}

#[track_caller]
fn assert_serves(scene: &Scene, primary: usize, mark: &str) {
    for volume in VOLUMES {
        let is_exact = image(scene, primary, volume) == written(scene, mark, volume);
        assert!(is_exact, "{volume} differs from its image at {mark}");
    }
}

/// Verifies the checksums of all copies, stops the nodes, and compares their stores with a mark.
#[track_caller]
fn assert_stored(mut scene: Scene, primary: usize, mark: &str) {
    for node in (0..scene.cluster.len()).filter(|node| *node != primary) {
        scene.await_caught_up(node, primary);
    }
    expect(&scene, primary, "verify", exit::DONE, "");
    stop_cleanly(&mut scene.cluster, primary).expect("a clean stop");
    for (node, volume) in (0..scene.cluster.len()).flat_map(|n| VOLUMES.map(|v| (n, v))) {
        let is_exact = store(&scene, node, volume) == written(&scene, mark, volume);
        assert!(is_exact, "{volume} of node {node} differs from {mark}");
    }
}

/// Reads a node's volumes at a mark, unless the node lacks that point or is just changing it.
fn at_mark(config: &Config, node: usize, mark: &str) -> Option<Vec<Vec<u8>>> {
    let mut files = Files::open(&config.nodes[node]).ok()?;
    let points = Catalogue::load(&mut files).ok()?.points;
    let point = (points.iter()).find(|p| p.bookmark.is_some_and(|name| name.as_str() == mark))?;
    let read = |(id, volume): (u16, &repl_cluster::config::Volume)| {
        let mut data = vec![0; volume.size_bytes as usize];
        let image = Image::open(&mut files, point, VolumeId(id));
        image.ok()?.read(&mut files, 0, &mut data).ok()?;
        Some(data)
    };
    (0..).zip(&config.volumes).map(read).collect()
}

/// Checks that each node has the images of a mark.
#[track_caller]
fn assert_points(scene: &mut Scene, mark: &str) {
    let config = Config::load(scene.cluster.config()).expect("a config");
    let expected = VOLUMES.map(|volume| written(scene, mark, volume));
    for node in [A, B, C] {
        let read = |_: &mut _| Ok(at_mark(&config, node, mark).ok_or(mark.to_owned()));
        let found = scene.cluster.wait("the point is read", BOUND, read);
        assert!(found.expect("a point") == expected, "{mark} on node {node}");
    }
}

#[test]
fn a_killed_cluster_replays_its_journals_and_keeps_its_points() {
    if !has_xz() {
        return;
    }
    for release in RELEASES {
        let more = UNDO.to_owned();
        let mut scene = unpacked(release, "killed", Spec { more, ..small() });
        for node in [A, B, C] {
            let is_applied = store(&scene, node, "db") == written(&scene, "last", "db");
            assert!(!is_applied, "the pack must have records to replay");
        }
        scene.cluster.start_all().expect("the nodes start");
        scene.promote(C);
        assert_serves(&scene, C, "last");
        for mark in ["trimmed", "overwritten"] {
            assert_points(&mut scene, mark);
        }
        expect(&scene, C, "rewind --yes --to trimmed", 0, "rewound");
        assert_serves(&scene, C, "trimmed");
        assert_stored(scene, C, "trimmed");
    }
}

#[test]
fn a_killed_cluster_of_each_level_keeps_its_data_lease_and_mark_and_gets_the_newest_level() {
    if !has_xz() {
        return;
    }
    for (release, level) in LEVELS {
        let more = if level >= 5 { UNDO } else { "" }.to_owned();
        let mut scene = unpacked(release, "leased", Spec { more, ..small() });
        let is_applied = store(&scene, C, "db") == written(&scene, "last", "db");
        assert!(!is_applied, "{release} must have records to replay");
        scene.cluster.start_all().expect("the nodes start");
        let level_is = |level| move |status: &Status| status.feature_level == Some(level);
        await_report(&mut scene, B, "the stored level", level_is(level));
        scene.promote(B);
        for node in [A, B, C] {
            await_report(
                &mut scene,
                node,
                "the raised level",
                level_is(FEATURE_LEVEL),
            );
        }
        let leases = await_report(&mut scene, B, "a status", |_| true).write_leases;
        let owners = Vec::from_iter(leases.iter().map(|l| (&*l.volume, l.owner.as_deref())));
        let expected = (level >= 2).then_some(("recordings", Some("pbx-a")));
        assert_eq!(owners, expected.as_slice(), "{release}");
        assert_serves(&scene, B, "last");
        if level >= 5 {
            assert_points(&mut scene, "trimmed");
        }
        assert_stored(scene, B, "last");
    }
}

#[test]
fn an_adopted_cluster_has_its_images_on_every_node() {
    if !has_xz() {
        return;
    }
    for release in RELEASES {
        let mut scene = unpacked(release, "adopted", small());
        scene.cluster.start_all().expect("the nodes start");
        scene.promote(B);
        assert_serves(&scene, B, "last");
        // The pack has level 0, which has no write leases.
        crate::write_leases::take(&scene, B, false).expect("a write lease");
        assert_stored(scene, B, "last");
    }
}

#[test]
fn the_witness_remembers_its_cluster_and_the_host_that_lacks_writes() {
    if !has_xz() {
        return;
    }
    for release in RELEASES {
        let mut witness = Witness::stopped();
        let mut scene = unpacked(release, "witness", repl_witness::spec(witness.port()));
        let state = std::fs::read_dir(scene.cluster.dir().join("witness")).expect("a directory");
        for file in state.map(|file| file.expect("an entry")) {
            witness.copy_in(&file.path());
        }
        witness.start();
        assert_eq!(witness.list().len(), 1);
        scene.cluster.start(B).expect("the node starts");
        repl_witness::await_witness(&mut scene, B, "Connected");
        let refused = scene.cluster.ctl(B, &["promote", "--timeout", "2"], BOUND);
        assert_ne!(refused.expect("replctl runs").code, exit::DONE);
        scene.cluster.kill(B).expect("killed");

        // Only the witness's vote can give pbx-a its majority.
        scene.cluster.start(A).expect("the node starts");
        scene.promote(A);
        assert_serves(&scene, A, "last");
        scene.cluster.start(B).expect("the node starts");
        assert_stored(scene, A, "last");
    }
}
