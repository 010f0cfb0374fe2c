//! Faults outside the data path. Every report names the cause and the host, and none shows `ok`.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use integration::{BOUND, Scene, small};
use serde_json::Value;
use tools::cluster::exit;

fn run(scene: &Scene, node: usize, verb: &[&str]) -> (i32, String) {
    let finished = scene.cluster.ctl(node, verb, BOUND).expect("replctl runs");
    (finished.code, finished.stdout + &finished.stderr)
}

fn verdict(scene: &Scene, node: usize) -> Value {
    let (_, text) = run(scene, node, &["status", "--all", "--json"]);
    let all: Value = serde_json::from_str(&text).expect("JSON");
    all["verdict"].clone()
}

fn await_ok(scene: &mut Scene, node: usize) {
    scene.await_status(node, "it is ok", |status| status.health == "ok");
}

/// Waits until a node's status reports a fault. Checks that `check` and the verdict report it too.
fn await_fault(scene: &mut Scene, node: usize, words: &str, code: &str) {
    scene.await_status(node, words, |status| {
        status.health == "degraded" && status.health_reason.contains(words)
    });
    let (_, status) = run(scene, node, &["status"]);
    let hint = status.lines().last().expect("a hint");
    assert!(
        hint.contains("what to do") && hint.contains(code),
        "{status}"
    );
    let (exit_code, check) = run(scene, node, &["check"]);
    assert_eq!(exit_code, exit::FAILED, "{check}");
    assert!(check.contains(words) && check.contains(code), "{check}");
    let verdict = verdict(scene, (node + 1) % 3);
    assert_eq!(verdict["health"], "degraded");
    assert!(verdict["text"].to_string().contains(words), "{verdict}");
}

#[test]
fn files_that_disappear_under_a_running_node_are_reported_and_the_advice_works() {
    let mut scene = Scene::serving(small());
    await_ok(&mut scene, 0);
    let dir = scene.cluster.data_dir(1).to_owned();
    for name in ["journal", "meta", "sums", "db.img", "lock"] {
        let (file, aside) = (dir.join(name), dir.join("aside"));
        fs::rename(&file, &aside).expect("moved");
        let words = format!("{name} was deleted or moved");
        scene.await_status(1, &words, |s| s.health_reason.contains(&words));
        fs::rename(&aside, &file).expect("moved back");
    }
    await_ok(&mut scene, 1);

    fs::remove_dir_all(&dir).expect("deleted");
    await_fault(&mut scene, 1, "on pbx-b, data_dir", "files-gone");
    scene.cluster.kill(1).expect("killed");
    scene.cluster.create(1).expect("created");
    scene.cluster.start(1).expect("started");
    scene.await_status(0, "it asks for replace", |s| {
        s.health_reason.contains("was recreated")
    });
    let (code, text) = scene.ctl_with_input(0, &["replace", "pbx-b"], "pbx-b\n");
    assert_eq!(code, exit::DONE, "{text}");
    await_ok(&mut scene, 1);
}

#[test]
fn damaged_blocks_degrade_their_node_across_a_restart_until_they_are_repaired() {
    let mut scene = Scene::serving(small());
    await_ok(&mut scene, 0);
    let store = OpenOptions::new()
        .write(true)
        .open(scene.cluster.store(2, "db"));
    let store = store.expect("a store");
    store.write_all_at(b"rot", 5 * 4096).expect("written");
    store.sync_all().expect("on the disk");
    assert_eq!(run(&scene, 0, &["verify"]).0, exit::FAILED);
    let words = "verify found damaged blocks on pbx-c";
    await_fault(&mut scene, 2, words, "damaged-blocks");
    scene.await_status(0, "the verifier names it", |s| {
        s.health_reason.contains(words)
    });
    await_ok(&mut scene, 1);

    let file = scene.cluster.data_dir(2).join("verify.json");
    scene.await_status(2, "it is saved", |_| {
        fs::read_to_string(&file).is_ok_and(|text| text.contains("\"pbx-c\""))
    });
    scene.cluster.kill(2).expect("killed");
    scene.cluster.start(2).expect("started");
    scene.await_caught_up(2, 0);
    scene.await_status(2, "it is still known", |s| s.health_reason.contains(words));
    assert_eq!(run(&scene, 1, &["verify", "--repair"]).0, exit::DONE);
    for node in 0..3 {
        await_ok(&mut scene, node);
    }
}

#[test]
fn after_a_forced_promotion_nobody_is_advised_to_return_the_other_nodes() {
    let mut scene = Scene::serving(small());
    await_ok(&mut scene, 0);
    for node in [0, 2] {
        scene.cluster.kill(node).expect("killed");
    }
    scene.await_status(1, "it is alone", |status| status.primary.is_none());
    let (code, text) = scene.ctl_with_input(1, &["promote", "--force"], "pbx\n");
    assert_eq!(code, exit::DONE, "{text}");
    let reason = scene.cluster.status(1).expect("a status").health_reason;
    assert!(
        reason.contains("forced promotion") && !reason.contains("return"),
        "{reason}"
    );
}

#[test]
fn a_secondary_shows_the_other_secondary_as_the_primary_sees_it() {
    let mut scene = Scene::serving(small());
    for (node, other) in [(1, "pbx-c"), (2, "pbx-b")] {
        scene.await_status(node, "the other one is up to date", |status| {
            let mut peers = status.peers.iter().filter(|peer| peer.name == other);
            peers.any(|p| {
                (p.disk_state.as_deref(), p.replication.as_deref())
                    == (Some("UpToDate"), Some("Established"))
            })
        });
    }
    scene.cluster.kill(0).expect("killed");
    scene.await_status(1, "nobody can vouch for it", |status| {
        status
            .peers
            .iter()
            .all(|peer| peer.disk_state.as_deref() != Some("UpToDate"))
    });
}

#[test]
fn a_dropped_node_and_a_witness_name_the_node_that_has_the_data() {
    let mut scene = Scene::serving(crate::membership::with_witness());
    await_ok(&mut scene, 0);
    scene.cluster.kill(1).expect("killed");
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 5);
    scene.stop_load(load);
    scene.cluster.kill(0).expect("killed");
    scene.cluster.start(1).expect("started");
    let words = "the newest data may be only on pbx-a";
    for node in [1, 2] {
        scene.await_status(node, words, |s| {
            s.health != "ok" && s.health_reason.contains(words)
        });
    }
    let (_, status) = run(&scene, 1, &["status"]);
    assert!(
        status.contains("Outdated") && !status.contains("replctl promote"),
        "{status}"
    );
    let text = verdict(&scene, 1)["text"].to_string();
    assert!(
        text.contains(words) && !text.contains("replctl promote"),
        "{text}"
    );
    let (code, refusal) = run(&scene, 1, &["promote", "--timeout", "1"]);
    assert!(code != exit::DONE && refusal.contains(words), "{refusal}");
}
