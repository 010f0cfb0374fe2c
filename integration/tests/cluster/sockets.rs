//! `run_dir` is deleted under a running Primary.

use integration::{BOUND, Scene, small};
use repl_cluster::nbd_client::{Client, Uri};
use tools::cluster::{Spec, exit};

const OCF_NOT_RUNNING: i32 = 7;
const OCF_RUNNING_PROMOTED: i32 = 8;

#[test]
fn pacemaker_is_never_told_that_a_repld_without_sockets_is_stopped() {
    let mut scene = Scene::serving(Spec {
        nodes: vec!["pbx-a".into()],
        ..small()
    });
    let mut client = scene.open(0, "db");
    let socket = scene.cluster.nbd_socket(0);
    let monitor = |scene: &Scene| {
        let verb = ["ocf", "monitor", "--started", "--promoted"];
        scene.cluster.ctl(0, &verb, BOUND).expect("it ends").code
    };
    // A frozen process cannot create its sockets, which keeps the gap open.
    scene.cluster.freeze(0).expect("frozen");
    std::fs::remove_dir_all(socket.parent().expect("run_dir")).expect("deleted");
    assert_ne!(monitor(&scene), OCF_NOT_RUNNING);
    scene.cluster.thaw(0).expect("thawed");
    scene.await_status(0, "it answers again", |status| status.role == "Primary");
    assert_eq!(monitor(&scene), OCF_RUNNING_PROMOTED);
    client
        .write_at(0, &[1; 4096], false)
        .expect("it is still served");
    drop(client);
    let demoted = scene.cluster.ctl(0, &["demote", "--force"], BOUND);
    assert_eq!(demoted.expect("it ends").code, exit::DONE);
    scene.cluster.terminate(0).expect("stopped");
    assert_eq!(monitor(&scene), OCF_NOT_RUNNING);
}

#[test]
fn a_client_above_the_limit_is_told_why_it_is_refused() {
    let mut scene = Scene::serving(small());
    let mut clients = Vec::from_iter((0..64).map(|_| scene.open(0, "db")));
    scene.await_status(0, "all are served", |s| {
        s.volumes[0].nbd_clients == Some(64)
    });
    let refusal = Client::connect(&Uri::unix("db", scene.cluster.nbd_socket(0))).err();
    let refusal = refusal.expect("a refusal").to_string();
    assert!(refusal.contains("limit of 64 connections"), "{refusal}");
    clients.pop();
    scene.await_status(0, "one has left", |s| s.volumes[0].nbd_clients == Some(63));
    clients.push(scene.open(0, "db"));
}
