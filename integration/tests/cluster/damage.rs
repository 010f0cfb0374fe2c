//! Files that were damaged while `repld` was stopped: P6 (no silent corruption) and P9 (bad input
//! never crashes the daemon).
//!
//! The node either refuses to start or repairs itself from its peers. Clients are unaffected, and
//! `replctl dump` locates the damage.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::AtomicBool;

use integration::{BOUND, Scene, small};
use replicator::store::sums::STRIPE_PAGES;
use serde_json::Value;
use tools::cluster::{Finished, Spec, exit};

/// The node whose files are damaged. Node 0 is the Primary.
const VICTIM: usize = 2;

fn flip(path: &Path, offset: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path);
    let file = file.expect("it is there");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("as long");
    file.write_all_at(&[byte[0] ^ 4], offset).expect("written");
}

fn truncate(path: &Path, bytes: u64) {
    let file = OpenOptions::new()
        .write(true)
        .open(path)
        .expect("it is there");
    file.set_len(bytes).expect("shorter");
}

fn file(scene: &Scene, node: usize, name: &str) -> PathBuf {
    scene.cluster.data_dir(node).join(name)
}

/// Runs the victim's `repld`, which must refuse to start. Returns its error message.
fn assert_start_fails(scene: &Scene) -> String {
    let mut command = Command::new(&scene.cluster.programs().repld);
    command.arg("--config").arg(scene.cluster.config());
    command.args(["--node", scene.cluster.name(VICTIM)]);
    let finished = tools::demo::finish(&mut command, BOUND, &AtomicBool::new(false));
    let finished = finished.expect("it runs");
    assert_eq!(finished.code, 1, "{}", finished.message());
    let message = finished
        .stderr
        .lines()
        .find(|line| line.starts_with("repld: "));
    message.expect("the reason").to_owned()
}

fn dump(scene: &Scene, options: &[&str]) -> Finished {
    let verb = [&["dump"], options].concat();
    let finished = scene
        .cluster
        .ctl(VICTIM, &verb, BOUND)
        .expect("replctl runs");
    assert!([0, 1].contains(&finished.code), "{}", finished.message());
    finished
}

/// Returns the file and offset of each damage that `dump` reports.
fn damage(scene: &Scene) -> Vec<(PathBuf, u64)> {
    let finished = dump(scene, &["--json"]);
    let lines = finished.stdout.lines();
    let values = lines.map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let found: Vec<_> = values
        .filter(|value| value["what"] == "damage")
        .map(|v| {
            let path = PathBuf::from(v["path"].as_str().expect("a path"));
            (path, v["offset"].as_u64().expect("an offset"))
        })
        .collect();
    assert_eq!(finished.code == exit::FAILED, !found.is_empty());
    found
}

/// Returns the offset, size and applied flag of each batch in the victim's journal.
fn batches(scene: &Scene) -> Vec<(u64, u64, bool)> {
    let finished = dump(scene, &["--journal", "--json"]);
    let values = finished
        .stdout
        .lines()
        .map(|l| serde_json::from_str::<Value>(l).expect("JSON"));
    values
        .filter(|value| value["what"] == "batch")
        .map(|v| {
            let number = |key: &str| v[key].as_u64().expect("a number");
            (number("offset"), number("bytes"), v["applied"] == true)
        })
        .collect()
}

#[test]
fn damaged_metadata_is_repaired_or_rejected_and_dump_names_the_copy() {
    let mut scene = Scene::serving(small());
    let mut client = scene.open(0, "db");
    client.write_at(0, &[7; 8192], true).expect("written");
    scene.await_caught_up(VICTIM, 0);
    scene.cluster.terminate(VICTIM).expect("stopped");
    let meta = file(&scene, VICTIM, "meta");
    let sound = fs::read(&meta).expect("readable");
    let copy = |number: u64| number * 65_536;
    assert_eq!(damage(&scene), []);

    // Damage one bit, two copies, and half of the file. Two equal copies remain each time, so the
    // node starts and repairs the others.
    let mut assert_repaired = |what: &str, harm: &dyn Fn(), found: &[u64]| {
        fs::write(&meta, &sound).expect("restored");
        harm();
        let named = damage(&scene);
        let named: Vec<u64> = named
            .iter()
            .map(|(path, offset)| {
                assert_eq!(*path, meta);
                *offset
            })
            .collect();
        assert_eq!(named, found, "{what}");
        scene.cluster.start(VICTIM).expect("it starts");
        scene.await_caught_up(VICTIM, 0);
        scene.cluster.terminate(VICTIM).expect("stopped");
        assert_eq!(damage(&scene), [], "{what}: mended");
    };
    assert_repaired("a bit", &|| flip(&meta, copy(1) + 300), &[copy(1)]);
    let two = || [0, 3].into_iter().for_each(|n| flip(&meta, copy(n)));
    assert_repaired("two copies", &two, &[copy(0), copy(3)]);
    let end = 100_000;
    assert_repaired("cut", &|| truncate(&meta, end), &[end, copy(2), copy(3)]);

    // With three copies damaged, nothing proves that the remaining one is the newest.
    fs::write(&meta, &sound).expect("restored");
    [0, 1, 2]
        .into_iter()
        .for_each(|n| flip(&meta, copy(n) + 20));
    let message = assert_start_fails(&scene);
    assert!(message.contains("1 of 4 copies are intact"), "{message}");
    let text = dump(&scene, &["--meta"]).stdout;
    assert!(
        text.contains("no two copies agree") && text.contains("resource     pbx"),
        "{text}"
    );
    truncate(&meta, 0);
    let message = assert_start_fails(&scene);
    assert!(message.contains("not created"), "{message}");
    client
        .write_at(0, &[8; 8192], true)
        .expect("nobody else minds");
}

#[test]
fn foreign_or_truncated_files_are_rejected_with_the_reason() {
    let mut scene = Scene::serving(small());
    scene.await_caught_up(VICTIM, 0);
    for node in [1, VICTIM] {
        scene.cluster.terminate(node).expect("stopped");
    }
    let (meta, journal) = (
        file(&scene, VICTIM, "meta"),
        file(&scene, VICTIM, "journal"),
    );
    let sound = [&meta, &journal].map(|path| fs::read(path).expect("readable"));
    let restore = || {
        fs::write(&meta, &sound[0]).expect("restored");
        fs::write(&journal, &sound[1]).expect("restored");
    };
    // Use another node's journal, and then its metadata too.
    fs::copy(file(&scene, 1, "journal"), &journal).expect("copied");
    let message = assert_start_fails(&scene);
    assert!(
        message.contains("the journal belongs to another node"),
        "{message}"
    );
    assert_eq!(damage(&scene).first(), Some(&(journal.clone(), 0)));
    fs::copy(file(&scene, 1, "meta"), &meta).expect("copied");
    let message = assert_start_fails(&scene);
    assert!(
        message.contains("belongs to node `pbx-b`, but this is `pbx-c`"),
        "{message}"
    );
    restore();
    // The files belong to another resource than the config.
    let config = scene.cluster.config().to_owned();
    let text = fs::read_to_string(&config).expect("readable");
    fs::write(
        &config,
        text.replace("resource = \"pbx\"", "resource = \"other\""),
    )
    .expect("written");
    let message = assert_start_fails(&scene);
    assert!(
        message.contains("belongs to resource `pbx`, but the config is for `other`"),
        "{message}"
    );
    fs::write(&config, text).expect("restored");
    // The journal has a damaged label, and then is truncated.
    flip(&journal, 17);
    let message = assert_start_fails(&scene);
    assert!(message.contains("has no valid label"), "{message}");
    restore();
    truncate(&journal, 5 << 20);
    let message = assert_start_fails(&scene);
    assert!(
        message.contains("has 5242880 bytes") && message.contains("journal"),
        "{message}"
    );
    assert_eq!(damage(&scene)[0], (journal.clone(), 5 << 20));
    restore();
    let store = scene.cluster.store(VICTIM, "recordings");
    let bytes = fs::metadata(&store).expect("there").len();
    truncate(&store, 4096);
    // A node with an unusable store still starts, and reports the store.
    scene.cluster.start(VICTIM).expect("it runs all the same");
    scene.await_status(VICTIM, "it names the store that is too small", |s| {
        s.health_reason.contains("recordings") && s.health_reason.contains("too small")
    });
    scene.cluster.terminate(VICTIM).expect("stopped");
    truncate(&store, bytes);
    scene.cluster.start(VICTIM).expect("as it was");
    scene.await_caught_up(VICTIM, 0);
}

#[test]
fn a_node_without_its_checksums_does_not_start_and_prints_the_remedy() {
    let mut scene = Scene::serving(small());
    scene.await_caught_up(VICTIM, 0);
    scene.cluster.terminate(VICTIM).expect("stopped");
    let check_fails = |word: &str| {
        let check = scene.cluster.ctl(VICTIM, &["check"], BOUND);
        let check = check.expect("replctl runs");
        assert_eq!(check.code, exit::FAILED, "{}", check.stdout);
        let wrong = check
            .stdout
            .lines()
            .find(|line| line.starts_with("FAIL") && line.contains(word));
        assert!(wrong.is_some(), "{word}: {}", check.stdout);
    };
    for name in ["sums", "stage"] {
        let path = file(&scene, VICTIM, name);
        let shown = path.display().to_string();
        let kept = path.with_extension("kept");
        fs::rename(&path, &kept).expect("renamed");
        let message = assert_start_fails(&scene);
        let gone = format!("{shown} is missing");
        assert!(
            message.contains(&format!("{shown} is missing")) && message.contains("create --wipe"),
            "{message}"
        );
        check_fails(&gone);
        fs::copy(&kept, &path).expect("copied");
        truncate(&path, 4096);
        let message = assert_start_fails(&scene);
        let short = format!("{shown} is truncated: it has 4096 bytes");
        assert!(
            message.contains(&short) && message.contains("create --wipe"),
            "{message}"
        );
        check_fails(&format!("{shown} has 4096 bytes"));
        fs::rename(&kept, &path).expect("put back");
    }
    scene.cluster.start(VICTIM).expect("as it was");
    scene.await_caught_up(VICTIM, 0);
}

/// Returns the result of `dump --sums --verify` for each volume, by name.
fn verified(scene: &Scene) -> BTreeMap<String, Value> {
    let finished = dump(scene, &["--sums", "--verify", "--json"]);
    let lines = finished.stdout.lines();
    let values = lines.map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let of_volumes = values.filter(|value| value["what"] == "verified");
    of_volumes
        .map(|v| (v["volume"].as_str().expect("a name").to_owned(), v))
        .collect()
}

#[test]
fn dump_reports_blocks_that_were_damaged_at_rest() {
    let mut scene = Scene::serving(small());
    let mut client = scene.open(0, "db");
    let written = [3, 700, 701, 702, 4095];
    for block in written {
        let bytes = [(block % 251) as u8 + 1; 4096];
        client
            .write_at(block * 4096, &bytes, true)
            .expect("written");
    }
    client.disconnect().expect("goodbye");
    scene.await_caught_up(VICTIM, 0);
    // At a stop, the node applies only the records that it has seen committed.
    scene.await_status(VICTIM, "it knows what is committed", |status| {
        status.seq.committed == status.seq.durable
    });
    scene.cluster.terminate(VICTIM).expect("stopped");
    let number = |volume: &Value, key: &str| volume[key].as_u64().expect("a number");
    for volume in verified(&scene).values() {
        assert_eq!(number(volume, "same"), number(volume, "blocks"), "{volume}");
    }
    // Flip one bit each in a single written block, in a block between two written ones, and in a
    // block that was never written.
    let store = scene.cluster.store(VICTIM, "db");
    let rotten: Vec<u64> = [3, 701, 1000].into_iter().map(|b| b * 4096).collect();
    for &offset in &rotten {
        flip(&store, offset + 4000);
    }
    let finished = dump(&scene, &["--sums", "--verify", "--json"]);
    assert_eq!(finished.code, exit::FAILED, "{}", finished.stdout);
    assert!(finished.stderr.contains("3 places"), "{}", finished.stderr);
    let lines = finished.stdout.lines();
    let values = lines.map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let named: Vec<u64> = values
        .filter(|v| v["what"] == "damage")
        .map(|v| {
            assert_eq!(v["path"].as_str(), store.to_str());
            number(&v, "offset")
        })
        .collect();
    assert_eq!(named, rotten);
    assert_eq!(number(&verified(&scene)["db"], "differ"), 3);
    for &offset in &rotten {
        flip(&store, offset + 4000);
    }
    // Damage both versions of a checksum page. Its blocks must count as unknown, not as damaged.
    let sums = file(&scene, VICTIM, "sums");
    let kept = fs::read(&sums).expect("readable");
    for slot in 0..2 {
        flip(&sums, slot * STRIPE_PAGES * 4096 + 100);
    }
    assert_eq!(damage(&scene), [(sums.clone(), 0)]);
    let db = &verified(&scene)["db"];
    assert_eq!((number(db, "unknown"), number(db, "differ")), (896, 0));
    fs::write(&sums, kept).expect("restored");
    assert_eq!(damage(&scene), []);

    // After a crash, `dump` skips the blocks with a newer version in the journal, because the store
    // may hold either version.
    scene.cluster.start(VICTIM).expect("started");
    scene.await_caught_up(VICTIM, 0);
    // The oracle expects the volumes to start as zeroes.
    let mut client = scene.open(0, "db");
    for block in written {
        client
            .write_at(block * 4096, &[0; 4096], true)
            .expect("written");
    }
    client.disconnect().expect("goodbye");
    let mut streams = scene.busy_streams();
    for _ in 0..3 {
        let load = scene.start_load(0, streams);
        scene.await_writes(&load, 150);
        scene.cluster.kill(VICTIM).expect("killed");
        streams = scene.stop_load(load);
        for volume in verified(&scene).values() {
            let newer = number(volume, "skipped");
            let same = number(volume, "same");
            assert_eq!(same + newer, number(volume, "blocks"), "{volume}");
        }
        scene.cluster.start(VICTIM).expect("started");
        scene.await_caught_up(VICTIM, 0);
    }
    scene.cluster.terminate(VICTIM).expect("stopped");
    for volume in verified(&scene).values() {
        assert_eq!(
            number(volume, "differ") + number(volume, "unknown"),
            0,
            "{volume}"
        );
    }
}

#[test]
fn a_damaged_journal_is_reported_and_repaired_from_the_peers() {
    // The peers' journals must cover the victim's absence.
    let journal_bytes = 128 << 20;
    let mut scene = Scene::serving(Spec {
        journal_bytes,
        ..small()
    });
    let mut streams = scene.busy_streams();
    let mut harmed = 0;
    for round in 0..4 {
        let load = scene.start_load(0, streams);
        scene.await_writes(&load, 150);
        scene.cluster.kill(VICTIM).expect("killed");
        // Stop the load before it overruns the peers' journals.
        streams = scene.stop_load(load);
        let journal = file(&scene, VICTIM, "journal");
        let batches = batches(&scene);
        let unapplied = batches.iter().filter(|(_, _, applied)| !applied);
        // Damage a batch that is not the last one. Each round picks an older batch, and alternates
        // between header and payload.
        if let Some(&(offset, bytes, _)) = unapplied.rev().nth(1 + round) {
            let payload = round % 2 == 1 && bytes > 4096;
            flip(&journal, offset + if payload { 4096 + 99 } else { 200 });
            harmed += 1;
            let named = damage(&scene);
            let before = scene.cluster.log(VICTIM).len();
            scene.cluster.start(VICTIM).expect("started");
            scene.await_caught_up(VICTIM, 0);
            // The node truncates a tail that it never acknowledged. It reports any other loss as
            // damage, and `dump` must agree. The log line may appear shortly after the node has
            // started.
            let place = (journal, offset);
            let what = format!("its log agrees with {named:?}");
            let agrees = scene.cluster.wait(&what, BOUND, |cluster| {
                let log = cluster.log(VICTIM);
                let start = log.get(before..).unwrap_or_default();
                let lost = start.contains("are damaged or missing");
                let same = named.first() == lost.then_some(&place);
                Ok(if start.contains("the log was recovered") && same {
                    Ok(())
                } else {
                    Err(start.to_owned())
                })
            });
            agrees.unwrap_or_else(|error| panic!("{error}"));
        } else {
            scene.cluster.start(VICTIM).expect("started");
            scene.await_caught_up(VICTIM, 0);
        }
    }
    assert!(harmed > 0, "there was never anything to harm");
    scene.verify(0);
    scene.stop_and_compare(0);
}

#[test]
fn a_node_of_another_resource_is_rejected_and_reported() {
    // Recreate the cluster, and then give one node its old files back.
    let mut scene = Scene::serving(small());
    let old = scene.cluster.data_dir(VICTIM).with_extension("old");
    scene.cluster.terminate_all().expect("stopped");
    fs::create_dir(&old).expect("made");
    for name in ["meta", "journal"] {
        fs::copy(file(&scene, VICTIM, name), old.join(name)).expect("kept");
    }
    for node in 0..3 {
        let name = scene.cluster.name(node).to_owned();
        scene
            .cluster
            .expect_done(node, &["create", "--wipe", "--confirm", &name])
            .expect("created");
    }
    scene.cluster.start_all().expect("started");
    scene.promote(0);
    scene.cluster.terminate(VICTIM).expect("stopped");
    for name in ["meta", "journal"] {
        fs::copy(old.join(name), file(&scene, VICTIM, name)).expect("put back");
    }
    scene.cluster.start(VICTIM).expect("started");
    let alone = scene
        .cluster
        .wait_status(0, "it is StandAlone", BOUND, |status| {
            let peer = status
                .peer("pbx-c")
                .and_then(|peer| peer.connection.as_deref());
            peer == Some("StandAlone")
        });
    assert!(alone.expect("status says so").serves());
    scene.await_logged(0, "belongs to another resource");
    scene
        .open(0, "db")
        .write_at(0, &[1; 4096], true)
        .expect("two are a majority");
}
