//! An adopted disk gets its checksums without any command (P6).

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use integration::{BOUND, MIB, Scene, small};
use serde_json::Value;
use tools::cluster::{Spec, exit};

const BYTES: u64 = 64 * MIB;
/// Blocks at both ends that are outside the samples of `create --adopt`.
const UNSAMPLED: [u64; 2] = [300, 15_700];

fn block(number: u64) -> Vec<u8> {
    (number + 1).to_le_bytes().repeat(512)
}

fn done(scene: &Scene, node: usize, verb: &[&str]) -> String {
    let done = scene.cluster.expect_done(node, verb);
    done.unwrap_or_else(|error| panic!("{error}")).stdout
}

/// Adopts a disk on the first node, and admits the second, which is created with `options`.
fn adopted(nodes: usize, rate: &str, options: &[&str]) -> Scene {
    let mut spec = Spec {
        volumes: vec![("db".into(), BYTES)],
        more: format!("[scrub]\nevery = \"off\"\nrate = \"{rate}\"\n"),
        ..small()
    };
    spec.nodes.truncate(nodes);
    let mut scene = Scene::configured(spec);
    let image = Vec::from_iter((0..BYTES / 4096).map(block)).concat();
    for node in 0..if options.is_empty() { 1 } else { 2 } {
        fs::create_dir_all(scene.cluster.data_dir(node)).expect("a directory");
        fs::write(scene.cluster.store(node, "db"), &image).expect("an image");
    }
    done(&scene, 0, &["create", "--adopt"]);
    scene.cluster.start(0).expect("it starts");
    scene.promote(0);
    if nodes > 1 {
        done(&scene, 1, &[&["create"], options].concat());
        scene.cluster.start(1).expect("it starts");
        scene.await_membership(0, 1, "out");
        done(&scene, 0, &["replace", "pbx-b", "--confirm", "pbx-b"]);
    }
    scene
}

/// Waits until the first node's status has a value at `pointer`.
fn await_verification(scene: &mut Scene, pointer: &str, is_met: impl Fn(&Value) -> bool) {
    let met = scene.cluster.wait(pointer, BOUND, |cluster| {
        let text = cluster.expect_done(0, &["status", "--json"])?.stdout;
        let status: Value = serde_json::from_str(&text).expect("JSON");
        let found = status["verify"].pointer(pointer).filter(|it| is_met(it));
        Ok(found.map(drop).ok_or(status["verify"].to_string()))
    });
    met.unwrap_or_else(|error| panic!("{error}"));
}

fn await_clean(scene: &mut Scene) {
    await_verification(scene, "/last/clean", |clean| *clean == true);
}

fn rot(scene: &Scene) {
    let store = OpenOptions::new()
        .write(true)
        .open(scene.cluster.store(0, "db"));
    let store = store.expect("the store");
    for number in UNSAMPLED {
        store.write_all_at(b"rot", number * 4096).expect("written");
    }
    store.sync_all().expect("on the disk");
}

/// Returns for each rotten block whether a client gets its good data, or `None` for an I/O error.
fn read_rotten(scene: &Scene) -> [Option<bool>; 2] {
    UNSAMPLED.map(|number| {
        let mut data = vec![0; 4096];
        let read = scene.open(0, "db").read_at(number * 4096, &mut data);
        read.ok().map(|()| data == block(number))
    })
}

#[test]
fn rot_is_repaired_once_a_copied_or_a_seeded_peer_has_caught_up() {
    for options in [&[][..], &["--seed"]] {
        let mut scene = adopted(2, "0", options);
        await_clean(&mut scene);
        rot(&scene);
        assert_eq!(read_rotten(&scene), [Some(true); 2], "{options:?}");
    }
}

#[test]
fn rot_on_the_only_data_node_is_an_io_error() {
    let mut scene = adopted(1, "0", &[]);
    await_clean(&mut scene);
    scene.cluster.terminate(0).expect("stopped");
    scene.cluster.start(0).expect("it starts");
    scene.promote(0);
    // The node finds its checksums complete, and so never verifies for them again.
    let record = scene.cluster.data_dir(0).join("verify.json");
    let noted = scene.cluster.wait("the search ends", BOUND, |_| {
        let text = fs::read_to_string(&record).expect("a record");
        Ok(text
            .contains("\"has_all_sums\": true")
            .then_some(())
            .ok_or(text))
    });
    noted.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(scene.cluster.log(0).matches("have no checksum").count(), 1);
    rot(&scene);
    assert_eq!(read_rotten(&scene), [None; 2]);
}

#[test]
fn the_work_goes_on_after_a_kill_on_a_secondary_and_with_the_records_of_a_released_version() {
    let mut scene = adopted(2, "4MiB", &[]);
    await_verification(&mut scene, "/running/counts/bytes", |bytes| {
        bytes.as_u64() > Some(0)
    });
    scene.cluster.kill(0).expect("killed");
    // Version 0.7.0 records a clean verification also if no peer has taken part.
    let released = r#"{"counts_from": 4000000000, "clean_at": 1700000000, "last": null}"#;
    fs::write(scene.cluster.data_dir(0).join("verify.json"), released).expect("written");
    let text = fs::read_to_string(scene.cluster.config()).expect("a config");
    fs::write(scene.cluster.config(), text.replace("\"4MiB\"", "\"0\"")).expect("written");
    // This rot is older than the node's checksums, so it must not become the correct copy.
    rot(&scene);
    scene.cluster.start(0).expect("it starts");
    scene.promote(1);
    await_clean(&mut scene);
    done(&scene, 1, &["demote"]);
    scene.promote(0);
    assert_eq!(read_rotten(&scene), [Some(true); 2]);
    rot(&scene);
    assert_eq!(read_rotten(&scene), [Some(true); 2]);
}

#[test]
fn an_operators_verification_takes_the_place_of_the_automatic_one() {
    let mut scene = adopted(2, "64KiB", &[]);
    await_verification(&mut scene, "/running/by", Value::is_string);
    let verified = scene.cluster.ctl(0, &["verify"], BOUND).expect("it runs");
    assert_eq!(verified.code, exit::DONE, "{}", verified.message());
    rot(&scene);
    assert_eq!(read_rotten(&scene), [Some(true); 2]);
}
