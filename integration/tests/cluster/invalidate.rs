//! Ways for a node to get new data: `invalidate`, a seed image, rejoining after a forced promotion,
//! and adopting an existing image. P1 (acknowledged writes are durable) holds under load.

use integration::{BOUND, MIB, Scene, roomy, small};
use tools::cluster::exit;
use tools::demo::stop_cleanly;

fn invalidate(scene: &Scene, node: usize, more: &[&str], line: &str) -> (i32, String) {
    let mut verb = vec!["invalidate", "--timeout", "60"];
    verb.extend(more);
    scene.ctl_with_input(node, &verb, line)
}

#[test]
fn an_invalidated_node_resyncs_under_load() {
    let mut scene = Scene::serving(roomy());
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    let (code, message) = invalidate(&scene, 2, &[], "yes\n");
    assert_eq!(code, exit::USAGE, "{message}");
    let (code, message) = invalidate(&scene, 0, &[], "pbx\n");
    assert_eq!(code, exit::FAILED, "{message}");
    let (code, message) = invalidate(&scene, 2, &[], "pbx\n");
    assert_eq!((code, message.as_str()), (exit::DONE, ""));
    scene.stop_load(load);
    scene.await_caught_up(2, 0);
    scene.stop_and_compare(0);
}

#[test]
fn an_invalidated_node_starts_after_a_volume_was_resized() {
    let scene = &mut Scene::serving(small());
    // After the resize, the volume's size differs from the config file.
    let smaller = ["resize", "db", "8MiB", "--force"];
    let (code, message) = scene.ctl_with_input(0, &smaller, "db\n");
    assert_eq!(code, exit::DONE, "{message}");
    let demoted = scene.cluster.ctl(0, &["demote"], BOUND).expect("answers");
    assert_eq!(demoted.code, exit::DONE);
    let (code, message) = invalidate(scene, 2, &["--force"], "pbx\n");
    assert_eq!(code, exit::DONE, "{message}");
    scene.cluster.kill(2).expect("killed");
    scene.cluster.start(2).expect("it starts");
    scene.await_status(2, "it says what it is", |status| {
        status.health_reason.contains("Inconsistent")
    });
}

#[test]
fn a_node_joins_with_a_copied_image_as_its_seed() {
    let mut scene = Scene::serving(roomy());
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 200);
    // The copy is taken under load, so it is inconsistent. The resync must find every block that
    // differs.
    scene.cluster.kill(2).expect("killed");
    let (from, to) = (scene.cluster.data_dir(1), scene.cluster.data_dir(2));
    std::fs::remove_dir_all(to).expect("wiped");
    std::fs::create_dir_all(to).expect("a directory");
    for store in ["db.img", "recordings.img"] {
        std::fs::copy(from.join(store), to.join(store)).expect("carried");
    }
    let created = scene.cluster.ctl(2, &["create", "--seed"], BOUND);
    let created = created.expect("answers");
    assert_eq!(created.code, exit::DONE, "{}", created.message());
    scene.cluster.start(2).expect("it starts");
    scene.await_status(2, "it says what it is", |status| {
        status.health == "down" && status.health_reason.contains("Inconsistent")
    });
    let refused = scene.cluster.ctl(2, &["promote", "--timeout", "1"], BOUND);
    assert_eq!(refused.expect("answers").code, exit::NO_DATA);
    scene.await_membership(0, 2, "out");
    let (code, message) = scene.ctl_with_input(0, &["replace", "pbx-c"], "pbx-c\n");
    assert_eq!((code, message.as_str()), (exit::DONE, ""));
    scene.stop_load(load);
    scene.await_caught_up(2, 0);
    scene.stop_and_compare(0);
}

#[test]
fn the_first_promotion_is_rejected_while_a_node_has_a_seed() {
    let mut scene = Scene::configured(small());
    for node in [0, 1] {
        scene.cluster.create(node).expect("created");
    }
    let store = scene.cluster.data_dir(2).join("db.img");
    std::fs::create_dir_all(scene.cluster.data_dir(2)).expect("a directory");
    std::fs::write(&store, vec![7; 1 << 20]).expect("a seed");
    let created = scene.cluster.ctl(2, &["create", "--seed"], BOUND);
    assert_eq!(created.expect("answers").code, exit::DONE);
    for node in 0..3 {
        scene.cluster.start(node).expect("it starts");
    }
    // The advice appears once pbx-c has connected.
    let advised = scene
        .cluster
        .wait("promote advises --adopt", BOUND, |cluster| {
            let refused = cluster.ctl(0, &["promote", "--timeout", "1"], BOUND)?;
            assert_ne!(refused.code, exit::DONE);
            let advises = refused.code == exit::NO_DATA && refused.message().contains("--adopt");
            Ok(advises.then_some(()).ok_or(refused.stderr))
        });
    advised.unwrap_or_else(|error| panic!("{error}"));
    // A file that is larger than its volume is rejected as a seed.
    scene.cluster.kill(2).expect("killed");
    let file = std::fs::File::create(&store).expect("a seed");
    file.set_len(17 * MIB).expect("it grows");
    let refused = scene.cluster.ctl(2, &["create", "--seed", "--wipe"], BOUND);
    assert_eq!(refused.expect("answers").code, exit::FAILED);
}

#[test]
fn invalidated_nodes_rejoin_after_a_forced_promotion() {
    let mut scene = Scene::serving(small());
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 300);
    let streams = scene.stop_load(load);
    for node in [1, 2] {
        scene.await_caught_up(node, 0);
    }
    for node in [0, 1] {
        scene.cluster.kill(node).expect("killed");
    }
    for node in [0, 1] {
        scene.await_peer_down(2, node);
    }
    let forced = scene.ctl_with_input(2, &["promote", "--force"], "pbx\n");
    assert_eq!(forced, (exit::DONE, String::new()));
    let load = scene.start_load(2, streams);
    scene.await_writes(&load, 100);
    for node in [0, 1] {
        scene.cluster.start(node).expect("it starts again");
        let apart = scene
            .cluster
            .wait_status(node, "it is left behind", BOUND, |status| {
                status.health_reason.contains("another history")
                    || status
                        .peer("pbx-c")
                        .is_some_and(|p| p.connection.as_deref() == Some("StandAlone"))
            });
        apart.unwrap_or_else(|error| panic!("{error}"));
        if node == 1 {
            // Node 0 has already joined the new history, so it must reject node 1 too.
            scene.await_status(0, "it is left behind", |status| {
                let peer = status.peer("pbx-b");
                peer.is_some_and(|p| p.connection.as_deref() == Some("StandAlone"))
            });
        }
        // `invalidate` times out, because the node has not been admitted yet.
        let (code, message) =
            scene.ctl_with_input(node, &["invalidate", "--timeout", "1"], "pbx\n");
        assert_eq!(code, exit::FAILED, "{message}");
        assert!(message.contains("replctl replace"), "{message}");
        let name = scene.cluster.name(node).to_owned();
        let connected = scene.cluster.expect_done(2, &["connect", &name]);
        connected.unwrap_or_else(|error| panic!("{error}"));
        let mut replaced = (exit::FAILED, String::new());
        for _ in 0..300 {
            // `replace` fails until the node has connected.
            replaced = scene.ctl_with_input(2, &["replace", &name], &format!("{name}\n"));
            if replaced.0 == exit::DONE {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        assert_eq!(replaced, (exit::DONE, String::new()));
        scene.await_caught_up(node, 2);
    }
    scene.stop_load(load);
    scene.cluster.kill(2).expect("killed");
    scene.promote(0);
    scene.verify(0);
    scene.cluster.start(2).expect("it starts again");
    scene.await_caught_up(1, 0);
    scene.await_caught_up(2, 0);
    scene.stop_and_compare(0);
}

#[test]
fn an_adopted_image_becomes_the_data_of_a_new_resource() {
    let mut scene = Scene::serving(roomy());
    let load = scene.start_load(0, scene.calm_streams());
    scene.await_writes(&load, 300);
    let streams = scene.stop_load(load);
    stop_cleanly(&mut scene.cluster, 0).unwrap_or_else(|error| panic!("{error}"));
    // Keep only the images of node 0, as if another product had written them.
    for node in 0..3 {
        for entry in std::fs::read_dir(scene.cluster.data_dir(node)).expect("it is there") {
            let path = entry.expect("an entry").path();
            if node != 0 || path.extension().is_none_or(|e| e != "img") {
                std::fs::remove_file(&path).expect("a file");
            }
        }
    }
    let adopt = ["create", "--adopt"];
    let nothing = scene.cluster.ctl(1, &adopt, BOUND).expect("answers");
    assert_eq!(nothing.code, exit::FAILED);
    assert!(nothing.message().contains("nothing to adopt"));
    let adopted = scene.cluster.ctl(0, &adopt, BOUND).expect("answers");
    assert_eq!(adopted.code, exit::DONE, "{}", adopted.message());
    // No journal has the record that stands for the image.
    let dumped = scene.cluster.ctl(0, &["dump"], BOUND).expect("answers");
    assert_eq!(dumped.code, exit::DONE, "{}", dumped.message());
    for node in [1, 2] {
        scene.cluster.create(node).expect("created");
    }
    for node in 0..3 {
        scene.cluster.start(node).expect("it starts");
    }
    // The blank nodes cannot be promoted while a peer has an adopted image.
    let refused = scene.cluster.ctl(1, &["promote", "--timeout", "3"], BOUND);
    assert_eq!(refused.expect("answers").code, exit::NO_DATA);
    // Node 0 serves at once, and the other nodes resync in the background.
    scene.promote(0);
    scene.verify(0);
    let load = scene.start_load(0, streams);
    for (node, name) in [(1, "pbx-b"), (2, "pbx-c")] {
        scene.await_membership(0, node, "out");
        let answer = scene.ctl_with_input(0, &["replace", name], &format!("{name}\n"));
        assert_eq!(answer, (exit::DONE, String::new()));
    }
    scene.await_writes(&load, 100);
    for node in [1, 2] {
        scene.await_caught_up(node, 0);
    }
    drop(scene.kill_under_load(0, load));
    scene.fail_over_and_compare(2);
}
