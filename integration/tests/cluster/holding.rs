//! Writes that are held for a snapshot: P1 (acknowledged writes are durable), P3 (a store is a
//! point in time) and P10 (a store is the raw image).

use integration::{BOUND, Scene, small};
use repl_cluster::nbd_client::ClientRequest;
use tools::cluster::{Spec, exit};

fn ctl(scene: &Scene, node: usize, verb: &[&str]) -> (i32, String) {
    let finished = scene.cluster.ctl(node, verb, BOUND).expect("replctl runs");
    (finished.code, finished.stderr)
}

fn copies(scene: &Scene, node: usize) -> Vec<Vec<u8>> {
    let store = |name| std::fs::read(scene.cluster.store(node, name)).expect("the store is a file");
    scene.volumes.iter().map(|v| store(&v.name)).collect()
}

#[test]
fn stores_copied_during_a_hold_have_every_acknowledged_write() {
    let mut scene = Scene::serving(small());
    let load = scene.start_load(0, scene.busy_streams());
    for round in 0..3 {
        scene.await_writes(&load, 300 + 150 * round);
        let (code, text) = ctl(&scene, 0, &["suspend-io"]);
        assert!(
            code == exit::DONE && text.contains("or for 30 minutes"),
            "{text}"
        );
        let status = scene.cluster.status(0).expect("answers");
        assert_eq!((&*status.suspended, &*status.health), ("user", "degraded"));
        // During the hold, a plain copy of the stores is the same on every node.
        let images = copies(&scene, 0);
        assert!((1..3).all(|node| copies(&scene, node) == images));
        // Reads are still served, and match the copies.
        for (volume, image) in scene.volumes.iter().zip(&images) {
            let mut read = vec![0; image.len()];
            scene
                .open(0, &volume.name)
                .read_at(0, &mut read)
                .expect("read");
            assert!(read == *image, "{} is not what is served", volume.name);
        }
        assert!(copies(&scene, 0) == images, "the stores rest");
        let now = scene.cluster.status(0).expect("answers");
        assert_eq!(now.seq.admitted, status.seq.admitted);
        assert_eq!(now.seq.applied, status.seq.admitted);
        // The copies must contain every acknowledged write. Check them against a clone of the
        // oracle, because the held writes are still in flight.
        for (volume, image) in scene.volumes.iter().zip(&images) {
            let mut model = volume.oracle().clone();
            let losses = model.settle(0, image);
            assert!(losses.is_empty(), "{}: {}", volume.name, losses[0]);
        }
        assert_eq!(ctl(&scene, 0, &["resume-io"]), (exit::DONE, String::new()));
    }
    scene.await_writes(&load, 200);
    scene.stop_load(load);
    scene.verify(0);
    scene.stop_and_compare(0);
}

#[test]
fn a_job_whose_hold_ended_early_is_told_to_discard_its_copy() {
    let mut scene = Scene::serving(small());
    let done = |scene: &Scene, verb: &str| {
        let (code, text) = ctl(scene, 0, &[verb]);
        assert_eq!(code, exit::DONE, "{verb}: {text}");
    };
    let discards = |scene: &Scene, verb: &[&str]| {
        let (code, text) = ctl(scene, 0, verb);
        assert!(code == exit::FAILED && text.contains("discard"), "{text}");
    };
    // Two jobs overlap. The first resume-io lets writes continue, also if the other job crashed.
    for verb in ["suspend-io", "suspend-io", "resume-io"] {
        done(&scene, verb);
    }
    assert_eq!(scene.cluster.status(0).expect("answers").suspended, "no");
    discards(&scene, &["resume-io"]);

    // repld restarts during a job.
    done(&scene, "suspend-io");
    scene.cluster.kill(0).expect("killed");
    scene.cluster.start(0).expect("started again");
    scene.promote(0);
    discards(&scene, &["resume-io"]);

    // The node is demoted during one job, and a second job starts before the first one ends.
    done(&scene, "suspend-io");
    done(&scene, "demote");
    scene.promote(0);
    done(&scene, "suspend-io");
    discards(&scene, &["resume-io"]);
    assert_eq!(scene.cluster.status(0).expect("answers").suspended, "no");
    discards(&scene, &["resume-io"]);

    // Nothing is outstanding now.
    discards(&scene, &["resume-io"]);
    done(&scene, "suspend-io");
    assert_eq!(
        ctl(&scene, 0, &["resume-io", "--expect-hold"]).0,
        exit::DONE
    );

    // Without a quorum the node cannot know whether another node took writes.
    done(&scene, "suspend-io");
    for peer in [1, 2] {
        scene.cluster.kill(peer).expect("killed");
    }
    scene.await_status(0, "no quorum", |status| status.health == "down");
    discards(&scene, &["resume-io"]);
}

#[test]
fn resume_io_fails_if_another_node_was_promoted_during_the_hold() {
    let mut scene = Scene::serving(Spec {
        volumes: vec![("db".into(), 1 << 20)],
        ..small()
    });
    let (code, text) = ctl(&scene, 1, &["suspend-io"]);
    assert_eq!(code, exit::OTHER_PRIMARY, "{text}");
    assert!(text.contains("pbx-a"), "{text}");
    assert_eq!(
        ctl(&scene, 0, &["resume-io"]).0,
        exit::FAILED,
        "nothing is held"
    );

    // An absent peer does not prevent the hold, and is named in the output.
    scene.cluster.kill(2).expect("killed");
    scene.await_peer_down(0, 2);
    let (code, text) = ctl(&scene, 0, &["suspend-io"]);
    assert_eq!(code, exit::DONE, "{text}");
    assert!(text.contains("pbx-c"), "{text}");
    let mut client = scene.open(0, "db");
    let data = [7; 4096];
    let write = ClientRequest::Write {
        offset: 0,
        data: &data,
        fua: false,
    };
    client.submit(&write).expect("sent");

    // Another node is promoted while the holder is frozen. The hold ends when the holder learns of
    // the new Primary.
    scene.cluster.freeze(0).expect("frozen");
    scene.cluster.start(2).expect("started again");
    scene.promote(1);
    scene.cluster.thaw(0).expect("thawed");
    let follows = |status: &tools::cluster::Status| {
        status.role == "Secondary" && status.primary.as_deref() == Some("pbx-b")
    };
    let result = scene.cluster.wait_status(0, "it follows", BOUND, follows);
    assert_eq!(result.expect("by itself").suspended, "no");
    assert!(client.wait().is_err(), "what was held is not answered");
    let (code, text) = ctl(&scene, 0, &["resume-io"]);
    assert_eq!(code, exit::FAILED, "{text}");
    assert!(text.contains("discard"), "{text}");
    assert_eq!(ctl(&scene, 0, &["resume-io"]).0, exit::OTHER_PRIMARY);
    let mut read = [1; 4096];
    scene.open(1, "db").read_at(0, &mut read).expect("read");
    assert_eq!(read, [0; 4096], "it was never admitted");
}

#[test]
fn a_hold_ends_at_its_time_limit_and_its_copy_never_counts_as_good() {
    let mut scene = Scene::serving(small());
    let hold = |scene: &Scene, limit| {
        let held = scene
            .cluster
            .expect_done(0, &["suspend-io", "--max-hold", limit]);
        held.expect("writes are held").stdout.trim().to_owned()
    };
    let discards = |scene: &Scene, verb: &[&str]| {
        let (code, text) = ctl(scene, 0, verb);
        assert!(code == exit::FAILED && text.contains("discard"), "{text}");
    };
    let mut client = scene.open(0, "db");
    let mut run_out = |scene: &mut Scene| {
        let id = hold(scene, "1");
        client
            .write_at(0, &[1; 4096], false)
            .expect("the hold ends");
        id
    };
    run_out(&mut scene);
    discards(&scene, &["resume-io"]);

    // The first job is killed, the second is slow, and the third is in time.
    run_out(&mut scene);
    let slow = run_out(&mut scene);
    let current = hold(&scene, "600");
    discards(&scene, &["resume-io", "--hold", &slow]);
    assert_eq!(scene.cluster.status(0).expect("answers").suspended, "user");
    assert_eq!(
        ctl(&scene, 0, &["resume-io", "--hold", &current]).0,
        exit::DONE
    );
    discards(&scene, &["resume-io", "--hold", &current]);
    client.write_at(0, &[2; 4096], false).expect("written");
}
