//! `replctl verify` with real processes. The tests flip bytes directly in the stores. `verify` must
//! report exactly those blocks and repair them, without affecting clients.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use integration::{BOUND, MIB, Scene, small};
use serde_json::Value;
use tools::cluster::{Spec, exit};

fn flip(path: &Path, block: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path);
    let file = file.expect("it is there");
    let (mut byte, at) = ([0], block * 4096 + 1234);
    file.read_exact_at(&mut byte, at).expect("as long");
    file.write_all_at(&[byte[0] ^ 4], at).expect("written");
    file.sync_all().expect("on the disk");
}

/// Runs `replctl verify --json`. Returns the exit code and the result.
fn verify(scene: &Scene, node: usize, options: &[&str]) -> (i32, Value) {
    let verb = [&["verify", "--json"], options].concat();
    let finished = scene.cluster.ctl(node, &verb, BOUND).expect("replctl runs");
    let value = serde_json::from_str(&finished.stdout);
    let value = value.unwrap_or_else(|e| panic!("{e}: {}", finished.message()));
    (finished.code, value)
}

/// Returns the node, volume and number of each bad block, sorted.
fn found(result: &Value) -> Vec<(String, String, u64)> {
    let text = |v: &Value| v.as_str().expect("a text").to_owned();
    let findings = result["findings"].as_array().expect("a list");
    let mut found: Vec<_> = findings
        .iter()
        .map(|f| {
            assert_eq!(f["kind"], "bad", "{f}");
            let block = f["block"].as_u64().expect("a number");
            (text(&f["node"]), text(&f["volume"]), block)
        })
        .collect();
    found.sort();
    found
}

#[test]
fn exactly_the_flipped_blocks_are_reported_and_repaired_under_load() {
    // The load does not write to the last volume.
    let mut volumes = small().volumes;
    volumes.push(("still".into(), 8 * MIB));
    let mut scene = Scene::serving(Spec { volumes, ..small() });
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 400);
    let streams = scene.stop_load(load);
    for node in 1..3 {
        scene.await_caught_up(node, 0);
    }
    let (code, result) = verify(&scene, 1, &[]);
    assert_eq!(
        (code, &result["clean"]),
        (exit::DONE, &Value::Bool(true)),
        "{result}"
    );
    let counts = |what: &str| result["counts"][what].as_u64().expect("a number");
    let (wire, bytes) = (counts("wire_bytes"), counts("bytes"));
    assert!(
        bytes >= 56 * MIB && wire * 500 < bytes,
        "{wire} bytes on the wire for {bytes}"
    );

    // Without load, damage some blocks on a Secondary.
    let names: Vec<String> = (0..3).map(|n| scene.cluster.name(n).to_owned()).collect();
    let mut wrong = Vec::new();
    for block in [0, 3, 700, 4095] {
        flip(&scene.cluster.store(2, "db"), block);
        wrong.push((names[2].clone(), "db".to_owned(), block));
    }
    let (code, result) = verify(&scene, 0, &[]);
    assert_eq!(code, exit::FAILED);
    assert_eq!(found(&result), wrong);
    assert_eq!(result["counts"]["left_blocks"], 4);
    let (code, result) = verify(&scene, 0, &["--repair"]);
    assert_eq!(code, exit::DONE, "{result}");
    assert_eq!(found(&result), wrong);

    // Under load, damage blocks on the Primary and on a Secondary.
    let load = scene.start_load(0, streams);
    scene.await_writes(&load, 100);
    let mut wrong = Vec::new();
    for (node, blocks) in [(0, [5, 900]), (1, [17, 2047])] {
        for block in blocks {
            flip(&scene.cluster.store(node, "still"), block);
            wrong.push((names[node].clone(), "still".to_owned(), block));
        }
    }
    let (code, result) = verify(&scene, 2, &[]);
    assert_eq!(
        (code, found(&result)),
        (exit::FAILED, wrong.clone()),
        "{result}"
    );
    let (code, result) = verify(&scene, 1, &["--repair"]);
    assert_eq!((code, found(&result)), (exit::DONE, wrong), "{result}");
    for node in 0..3 {
        let (code, result) = verify(&scene, node, &[]);
        assert_eq!((code, found(&result)), (exit::DONE, vec![]), "{result}");
        assert_eq!(result["missed"], Value::Array(vec![]));
    }
    scene.await_writes(&load, 100);
    scene.stop_load(load);

    // Every node reports the date of the last clean run, even after a restart.
    scene.cluster.terminate(2).expect("stopped");
    scene.cluster.start(2).expect("started");
    scene.await_caught_up(2, 0);
    for node in 0..3 {
        let status = scene.cluster.expect_done(node, &["status", "--json"]);
        let status: Value = serde_json::from_str(&status.expect("a status").stdout).expect("JSON");
        let verify = &status["verify"];
        assert!(verify["last_clean"].is_string(), "{verify}");
        assert!(verify["next"].is_string(), "{verify}");
        assert_eq!(verify["last"]["clean"], true, "{verify}");
    }
    scene.verify(0);
    scene.stop_and_compare(0);
}

#[test]
fn verify_names_absent_nodes_and_can_be_stopped() {
    let mut scene = Scene::serving(small());
    scene.cluster.terminate(2).expect("stopped");
    let (code, result) = verify(&scene, 0, &["--repair"]);
    assert_eq!(code, exit::FAILED);
    assert_eq!(result["missed"], serde_json::json!([scene.cluster.name(2)]));
    assert_eq!(result["finished"], true);
    scene.cluster.start(2).expect("started");
    scene.await_caught_up(2, 0);
    // Only one verification runs at a time. Stopping it makes the waiting command fail.
    let slow = std::thread::scope(|threads| {
        let slow = threads.spawn(|| verify(&scene, 0, &["--rate", "64KiB"]));
        let running = |status: &Value| status["verify"]["running"]["by"].is_string();
        let begun = std::time::Instant::now();
        loop {
            let status = scene.cluster.expect_done(1, &["status", "--json"]);
            let status = serde_json::from_str(&status.expect("a status").stdout).expect("JSON");
            if running(&status) {
                break;
            }
            assert!(begun.elapsed() < BOUND, "{status}");
        }
        let second = scene
            .cluster
            .ctl(1, &["verify"], BOUND)
            .expect("replctl runs");
        assert_eq!(second.code, exit::FAILED);
        assert!(
            second.stderr.contains("is already verifying"),
            "{}",
            second.stderr
        );
        let done = scene.cluster.ctl(0, &["verify", "--stop"], BOUND);
        assert_eq!(done.expect("replctl runs").code, exit::DONE);
        slow.join().expect("it ends")
    });
    assert_eq!(
        (slow.0, &slow.1["finished"]),
        (exit::FAILED, &Value::Bool(false))
    );
    // `--if-primary` lets a timer succeed without work on a Secondary.
    let idle = scene.cluster.ctl(1, &["verify", "--if-primary"], BOUND);
    assert_eq!(idle.expect("replctl runs").code, exit::DONE);
    assert!(scene.cluster.data_dir(1).join("verify.json").exists());
    scene.stop_and_compare(0);
}

#[test]
fn a_scheduled_scrub_starts_automatically() {
    let mut scene = Scene::started(small());
    scene.cluster.terminate_all().expect("stopped");
    let config = scene.cluster.config().to_owned();
    let text = fs::read_to_string(&config).expect("a config");
    fs::write(
        &config,
        format!("{text}\n[scrub]\nevery = \"1s\"\nrate = \"0\"\n"),
    )
    .expect("written");
    // The first scrub starts with the term, and the next one at least a minute later. So the block
    // must be damaged before the promotion.
    flip(&scene.cluster.store(1, "db"), 11);
    scene.cluster.start_all().expect("started");
    scene.promote(0);
    let begun = std::time::Instant::now();
    loop {
        let status = scene.cluster.expect_done(1, &["status", "--json"]);
        let status: Value = serde_json::from_str(&status.expect("a status").stdout).expect("JSON");
        if status["integrity"]["repaired_blocks"] == 1 && status["verify"]["last"]["clean"] == true
        {
            break;
        }
        assert!(begun.elapsed() < BOUND, "{status}");
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    scene.stop_and_compare(0);
}

/// Returns a cluster whose blocks 0 to 7 of `db` hold ones, and of which `lost` are bad on all nodes.
fn with_lost_blocks(lost: &[u64]) -> Scene {
    let mut scene = Scene::serving(small());
    let mut client = scene.open(0, "db");
    client.write_at(0, &[1; 8 * 4096], true).expect("written");
    client.disconnect().expect("detached");
    (1..3).for_each(|node| scene.await_caught_up(node, 0));
    // The hold moves all writes to the stores.
    for verb in ["suspend-io", "resume-io"] {
        scene.cluster.expect_done(0, &[verb]).expect("done");
    }
    for node in 0..3 {
        for block in lost {
            flip(&scene.cluster.store(node, "db"), *block);
        }
    }
    scene
}

#[test]
fn a_block_that_no_node_has_is_an_alarm_until_it_is_zeroed_and_makes_no_node_unfit() {
    let mut scene = with_lost_blocks(&[2, 3]);
    for options in [&[][..], &["--repair"], &["--repair"]] {
        let (code, result) = verify(&scene, 1, options);
        assert_eq!(code, exit::FAILED);
        let run = serde_json::json!({"volume": "db", "block": 2, "blocks": 2});
        assert_eq!(result["lost"], Value::Array(vec![run]));
        for node in 0..3 {
            scene.await_status(node, "it reports the loss", |s| {
                s.health_reason.contains("no node has a good copy")
            });
        }
        scene
            .cluster
            .expect_done(0, &["can-stop"])
            .expect("another node can take over");
    }
    let status = scene.cluster.ctl(0, &["status"], BOUND).expect("it runs");
    assert!(status.stdout.contains("LOST BLOCKS 2"), "{}", status.stdout);

    let zero = |scene: &Scene, node| {
        let verb = ["verify", "--zero-lost", "--confirm", "pbx"];
        scene.cluster.ctl(node, &verb, BOUND).expect("it runs")
    };
    assert!(zero(&scene, 1).message().contains("on pbx-a"));
    // This host cannot see what an NBD client keeps in the blocks.
    let client = scene.open(0, "db");
    assert!(zero(&scene, 0).message().contains("unmount and detach"));
    client.disconnect().expect("detached");
    assert_eq!(zero(&scene, 0).code, exit::DONE);
    for node in 0..3 {
        scene.await_status(node, "it is ok", |s| s.health_reason.is_empty());
    }
    let status = scene.cluster.ctl(0, &["status"], BOUND).expect("it runs");
    assert!(!status.stdout.contains("LOST"), "{}", status.stdout);
}

#[test]
fn a_block_is_zeroed_only_if_it_is_still_lost() {
    use repl_cluster::admin::client::Client;
    use repl_cluster::admin::protocol::{Request, Response};

    let scene = with_lost_blocks(&[1, 2]);
    // Block 0 is intact, 1 is lost, 2 is written again, and 3 has a copy on the other nodes.
    flip(&scene.cluster.store(0, "db"), 3);
    let mut client = scene.open(0, "db");
    client
        .write_at(2 * 4096, &[1; 4096], true)
        .expect("written");
    let config = repl_cluster::config::Config::load(scene.cluster.config()).expect("valid");
    for (block, is_done) in [
        (0, true),
        (1, true),
        (2, true),
        (3, true),
        (u64::MAX, false),
    ] {
        let request = Request::ZeroLostBlock {
            volume: "db".into(),
            block,
            timeout_ms: 60_000,
        };
        let mut admin = Client::connect_to(&config.nodes[0]).expect("it runs");
        let answer = admin.request(&request).expect("an answer");
        assert_eq!(
            matches!(answer, Response::Done { .. }),
            is_done,
            "{answer:?}"
        );
    }
    let (mut found, mut expected) = (vec![0; 8 * 4096], vec![1; 8 * 4096]);
    client.read_at(0, &mut found).expect("no block is lost");
    expected[4096..2 * 4096].fill(0);
    assert!(found == expected);
}
