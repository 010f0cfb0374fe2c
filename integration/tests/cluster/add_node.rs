//! Adds hosts to a serving cluster. Each node reloads the new config file without a restart.

use std::fs;

use integration::{BOUND, Scene, roomy};
use tools::cluster::{Spec, exit};

use crate::fencing::fence;

const FIRST: usize = 0;
/// The first node to be added. Its name sorts between the others, so the hosts end up with
/// different node numbers.
const BETWEEN: usize = 1;
const OTHERS: [usize; 2] = [2, 3];
const LAST: usize = 4;

/// Returns the config `all` without the node `name`.
pub(crate) fn without(all: &str, name: &str) -> String {
    let begin = all
        .find(&format!("name = \"{name}\""))
        .expect("it is there");
    let begin = all[..begin].rfind("[[node]]").expect("its table");
    let end = begin + 8 + all[begin + 8..].find("[[").expect("more tables");
    format!("{}{}", &all[..begin], &all[end..])
}

/// Runs `replctl adjust` on a node, and returns its stdout.
#[track_caller]
fn adjust(scene: &Scene, node: usize) -> String {
    let done = scene
        .cluster
        .ctl(node, &["adjust"], BOUND)
        .expect("it answers");
    assert_eq!(done.code, exit::DONE, "{}", done.stderr);
    done.stdout
}

fn await_same_file(scene: &mut Scene, node: usize, same: bool) {
    let what = "which config files the others have";
    let result = scene.cluster.wait(what, BOUND, |cluster| {
        let status = cluster.expect_done(node, &["status"])?.stdout;
        let differs = status.contains("another config file");
        Ok(if differs == same { Err(status) } else { Ok(()) })
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

/// Creates, starts and admits a node that is already in every node's config.
fn join(scene: &mut Scene, node: usize) {
    let name = scene.cluster.name(node).to_owned();
    scene.cluster.create(node).expect("created");
    scene.cluster.start(node).expect("it starts");
    scene.await_status(FIRST, "the new one is connected", |status| {
        let peer = status.peer(&name);
        peer.is_some_and(|p| p.connection.as_deref() == Some("Connected"))
    });
    let answer = scene.ctl_with_input(FIRST, &["replace", &name], &format!("{name}\n"));
    assert_eq!(answer, (exit::DONE, String::new()));
    scene.await_caught_up(node, FIRST);
}

#[test]
fn nodes_are_added_under_load_without_a_restart() {
    let names = ["pbx-a", "pbx-b", "pbx-c", "pbx-d", "pbx-e"];
    let mut scene = Scene::configured(Spec {
        nodes: names.map(String::from).to_vec(),
        ..roomy()
    });
    let config = scene.cluster.config().to_owned();
    let five = fs::read_to_string(&config).expect("readable");
    let four = without(&five, names[LAST]);
    fs::write(&config, without(&four, names[BETWEEN])).expect("written");
    for node in [FIRST, OTHERS[0], OTHERS[1]] {
        scene.cluster.create(node).expect("created");
        scene.cluster.start(node).expect("it starts");
    }
    scene.promote(FIRST);
    let load = scene.start_load(FIRST, scene.calm_streams());
    scene.await_writes(&load, 100);

    fs::write(&config, &four).expect("written");
    for node in OTHERS {
        assert_eq!(adjust(&scene, node), "changed: pbx-b is new\n");
    }
    await_same_file(&mut scene, FIRST, false);
    // A fence must apply to the same node under the old and the new config file.
    assert_eq!(fence(&scene, OTHERS[0], &["fence", "pbx-d"]).0, exit::DONE);
    for node in [FIRST, OTHERS[0]] {
        scene.await_logged(node, "pbx-d is fenced");
        assert!(!scene.cluster.log(node).contains("pbx-c is fenced"));
    }
    scene.await_logged(OTHERS[1], "this node is fenced");
    // A restart with the new file renumbers the nodes on that host.
    scene.cluster.kill(OTHERS[1]).expect("killed");
    scene.cluster.start(OTHERS[1]).expect("it starts");
    scene.await_caught_up(OTHERS[1], FIRST);
    assert_eq!(
        fence(&scene, OTHERS[0], &["unfence", "pbx-d"]).0,
        exit::DONE
    );
    assert_eq!(adjust(&scene, FIRST), "changed: pbx-b is new\n");
    for node in [FIRST, OTHERS[0], OTHERS[1]] {
        await_same_file(&mut scene, node, true);
    }
    join(&mut scene, BETWEEN);

    fs::write(&config, &five).expect("written");
    for node in [FIRST, BETWEEN, OTHERS[0], OTHERS[1]] {
        assert_eq!(adjust(&scene, node), "changed: pbx-e is new\n");
    }
    join(&mut scene, LAST);
    // The original nodes and the added ones must agree on which node is fenced.
    assert_eq!(fence(&scene, LAST, &["fence", "pbx-b"]).0, exit::DONE);
    for node in [FIRST, OTHERS[0], OTHERS[1], LAST] {
        scene.await_logged(node, "pbx-b is fenced");
    }
    assert_eq!(fence(&scene, LAST, &["unfence", "pbx-b"]).0, exit::DONE);
    scene.await_writes(&load, 50);

    // A node that is removed from the file without `drop` still counts as a member that is down.
    fs::write(&config, &four).expect("written");
    let (changed, left) = ("changed: pbx-e is gone\n", "left to do: pbx-e still counts");
    let message = adjust(&scene, FIRST);
    assert!(
        message.starts_with(changed) && message.contains(left),
        "{message}"
    );
    scene.await_status(FIRST, "who still counts is named", |s| {
        s.health_reason.contains("pbx-e still counts")
    });
    let all = scene
        .cluster
        .ctl(FIRST, &["status", "--all", "--json"], BOUND);
    let all = all.expect("it runs").stdout;
    assert!(all.contains("\"not-in-config\""), "{all}");
    assert!(!all.contains("\"may_fail\": 2"), "{all}");
    fs::write(&config, &five).expect("written");
    assert_eq!(adjust(&scene, FIRST), "changed: pbx-e is back\n");
    scene.await_caught_up(LAST, FIRST);
    scene
        .cluster
        .expect_done(FIRST, &["drop", "pbx-e"])
        .expect("dropped");
    fs::write(&config, &four).expect("written");
    assert_eq!(adjust(&scene, FIRST), changed);
    fs::write(&config, &five).expect("written");
    assert_eq!(adjust(&scene, FIRST), "changed: pbx-e is back\n");
    scene
        .cluster
        .expect_done(FIRST, &["return", "pbx-e"])
        .expect("returned");
    scene.await_caught_up(LAST, FIRST);
    drop(scene.kill_under_load(FIRST, load));
    scene.fail_over_and_compare(BETWEEN);
}
