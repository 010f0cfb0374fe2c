//! Hosts are added while the others serve: each gets the new config file and takes it up, without a restart.

use std::fs;

use integration::{BOUND, Scene, roomy};
use tools::cluster::{Spec, exit};

use crate::fencing::fence;

const FIRST: usize = 0;
/// The name of the one that comes first is between the others, so that numbers of nodes differ from host to host in the end.
const BETWEEN: usize = 1;
const OTHERS: [usize; 2] = [2, 3];
const LAST: usize = 4;

/// A config file without a node.
pub(crate) fn without(all: &str, name: &str) -> String {
    let begin = all
        .find(&format!("name = \"{name}\""))
        .expect("it is there");
    let begin = all[..begin].rfind("[[node]]").expect("its table");
    let end = begin + 8 + all[begin + 8..].find("[[").expect("more tables");
    format!("{}{}", &all[..begin], &all[end..])
}

/// Has a node take up its file; what it says of that.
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

/// A node that all know by now is created, and admitted.
fn join(scene: &mut Scene, node: usize) {
    let name = scene.cluster.name(node).to_owned();
    scene.cluster.create(node).expect("created");
    scene.cluster.start(node).expect("it starts");
    scene.await_status(FIRST, "the new one is connected", |status| {
        let peer = status.peer(&name);
        peer.is_some_and(|p| p.connection.as_deref() == Some("Connected"))
    });
    let answer = scene.confirmed(FIRST, &["replace", &name], &format!("{name}\n"));
    assert_eq!(answer, (exit::DONE, String::new()));
    scene.await_caught_up(node, FIRST);
}

#[test]
fn nodes_are_added_under_load_without_a_restart() {
    let names = ["pbx-a", "pbx-b", "pbx-c", "pbx-d", "pbx-e"];
    let mut scene = Scene::laid_out(Spec {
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
    let load = scene.work(FIRST, scene.calm_streams());
    scene.await_writes(&load, 100);

    fs::write(&config, &four).expect("written");
    for node in OTHERS {
        assert_eq!(adjust(&scene, node), "changed: pbx-b is new\n");
    }
    await_same_file(&mut scene, FIRST, false);
    // A fence is kept by nodes with either file, and is about the same node for all of them.
    assert_eq!(fence(&scene, OTHERS[0], &["fence", "pbx-d"]).0, exit::DONE);
    for node in [FIRST, OTHERS[0]] {
        scene.await_logged(node, "pbx-d is fenced");
        assert!(!scene.cluster.log(node).contains("pbx-c is fenced"));
    }
    scene.await_logged(OTHERS[1], "this node is fenced");
    // One that starts with the file numbers the nodes anew.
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
    // Who was there from the beginning, and who came, agree on who is who.
    assert_eq!(fence(&scene, LAST, &["fence", "pbx-b"]).0, exit::DONE);
    for node in [FIRST, OTHERS[0], OTHERS[1], LAST] {
        scene.await_logged(node, "pbx-b is fenced");
    }
    assert_eq!(fence(&scene, LAST, &["unfence", "pbx-b"]).0, exit::DONE);
    scene.await_writes(&load, 50);

    // One that is taken out of the file before it is dropped is no more than down.
    fs::write(&config, &four).expect("written");
    let (changed, left) = ("changed: pbx-e is gone\n", "left to do: pbx-e still counts");
    let said = adjust(&scene, FIRST);
    assert!(said.starts_with(changed) && said.contains(left), "{said}");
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
    drop(scene.kill_under(FIRST, load));
    scene.ends_with(BETWEEN);
}
