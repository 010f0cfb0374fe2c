//! Nodes with different I/O engines form one cluster.

use std::net::Ipv4Addr;

use data_path::channel::IoEngine;
use data_path::reactor::ring::Ring;
use integration::machine::{SANDBOX, has_sandbox};
use integration::{BOUND, Scene, report_skip, small};
use tools::cluster::{Host, Spec};

#[test]
fn each_node_names_its_engine_and_takes_over_from_the_other_one() {
    if Ring::<()>::new(1).expect("a ring").engine() != IoEngine::IoUring {
        return report_skip("needs io_uring");
    }
    if !has_sandbox() {
        return;
    }
    let without_io_uring = [SANDBOX, ["--errno", "ENOSYS"]].concat();
    let hosts = [&SANDBOX[..], &[], &without_io_uring].map(|enter| Host {
        address: Ipv4Addr::LOCALHOST,
        enter: enter.iter().map(|&word| word.to_owned()).collect(),
    });
    let mut scene = Scene::serving(Spec {
        hosts: hosts.into(),
        ..small()
    });
    let mut streams = scene.busy_streams();
    for (node, engine) in ["plain", "io_uring", "plain"].into_iter().enumerate() {
        let text = format!("the I/O engine is {engine}");
        scene.await_logged(node, &text);
        let ask = |verb| {
            scene
                .cluster
                .ctl(node, verb, BOUND)
                .expect("replctl runs")
                .stdout
        };
        let (check, status) = (ask(&["check"]), ask(&["status", "--json"]));
        assert!(check.contains(&text), "{check}");
        let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
        assert_eq!(status["io_engine"], engine);

        let load = scene.start_load(node, streams);
        scene.await_writes(&load, 400);
        streams = scene.kill_under_load(node, load);
        let next = (node + 1) % 3;
        scene.promote(next);
        scene.verify(next);
        scene.cluster.start(node).expect("it starts again");
        scene.await_caught_up(node, next);
    }
    scene.stop_and_compare(0);
}
