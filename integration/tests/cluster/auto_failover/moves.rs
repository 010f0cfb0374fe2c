//! `replctl move` puts the service on the chosen node, or refuses before it stops anything.

use repl_cluster::admin::client::Client as Admin;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::Config;
use repl_cluster::manager::admin::service::{Move, ServiceRequest};

use super::*;

/// Kills every `auto-failover` and its service when dropped, even if the test fails.
pub(super) struct Guarded(pub(super) Failover);

impl Drop for Guarded {
    fn drop(&mut self) {
        for node in 0..self.0.processes.len() {
            if std::thread::panicking() {
                eprintln!("{}", self.0.stderr(node));
            }
            let _ = self.0.processes[node].kill();
            let _ = self.0.processes[node].wait();
        }
    }
}

fn service_request(scene: &Scene, from: usize, to: usize, request: ServiceRequest) -> Response {
    let config = Config::load(scene.cluster.config()).expect("the config");
    let client = Admin::connect_remote(&config, &config.nodes[from], &config.nodes[to]);
    let answer = client.and_then(|mut client| client.request(&Request::Service { request }));
    answer.expect("an answer")
}

/// Waits until the service runs on node 0, and every other node could take over.
pub(super) fn await_ready(mut failover: Failover) -> Guarded {
    assert_eq!(failover.await_start(0), A);
    let mut guarded = Guarded(failover);
    let scene = &mut guarded.0.scene;
    for node in 0..3 {
        if node != A {
            scene.await_caught_up(node, A);
        }
        let began = Instant::now();
        while !matches!(
            service_request(scene, A, node, ServiceRequest::Show),
            Response::Service(view) if view.report.is_some()
        ) {
            assert!(began.elapsed() < BOUND, "auto-failover does not report");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    guarded
}

pub(super) fn assert_refused(scene: &Scene, node: usize, verb: &[&str], code: i32, cause: &str) {
    let (found, message) = scene.ctl_with_input(node, verb, "");
    assert!(
        found == code && message.contains(cause),
        "{found}: {message}"
    );
}

#[test]
fn the_service_moves_between_all_pairs_of_nodes_from_any_host() {
    let mut guarded = await_ready(Failover::with_nodes(Scene::serving));
    let failover = &mut guarded.0;
    assert_refused(
        &failover.scene,
        1,
        &["promote"],
        11,
        "run replctl move pbx-b",
    );
    let (_, message) = failover.scene.ctl_with_input(A, &["invalidate"], "pbx\n");
    assert!(message.contains("with replctl move NODE"), "{message}");
    let (_, message) = failover
        .scene
        .ctl_with_input(1, &["promote", "--force"], "pbx\n");
    assert!(message.contains("run replctl move pbx-b"), "{message}");
    let mut expected = vec!["pbx-a".to_owned()];
    let mut from = A;
    for (number, to) in [2, 1, 0, 1, 2, 0].into_iter().enumerate() {
        failover.scene.await_caught_up(to, from);
        let name = failover.scene.cluster.name(to).to_owned();
        let (code, message) = failover
            .scene
            .ctl_with_input(number % 3, &["move", &name], "");
        assert_eq!(code, 0, "{message}");
        expected.push(name);
        assert_eq!(failover.await_start(number + 1), to, "{:?}", failover.log());
        from = to;
    }
    assert_eq!(
        failover.scene.ctl_with_input(1, &["move", "pbx-a"], "").0,
        0
    );
    assert_eq!(failover.starts(), expected);
}

#[test]
fn a_move_is_refused_before_the_service_stops() {
    let mut guarded = await_ready(Failover::with_nodes(Scene::serving));
    let failover = &mut guarded.0;
    assert_refused(
        &failover.scene,
        A,
        &["move", "pbx-x"],
        2,
        "pbx-a, pbx-b, pbx-c",
    );
    failover.processes[1].kill().expect("killed");
    let absent = "auto-failover is not running on pbx-b";
    assert_refused(&failover.scene, A, &["move", "pbx-b"], 1, absent);
    failover.scene.cluster.kill(2).expect("killed");
    assert_refused(
        &failover.scene,
        A,
        &["move", "pbx-c"],
        1,
        "nothing was stopped",
    );
    assert_eq!(failover.log(), ["start pbx-a"]);
}

#[test]
fn another_node_takes_over_when_the_target_dies_during_the_move() {
    let mut guarded = await_ready(Failover::with_nodes(Scene::serving));
    let failover = &mut guarded.0;
    let dir = failover.dir.path().to_owned();
    std::fs::write(dir.join("stubborn"), "").expect("written");
    let mut moving = Command::new(&failover.scene.cluster.programs().replctl)
        .arg("--config")
        .arg(failover.scene.cluster.config())
        .args(["--node", "pbx-a", "move", "pbx-b"])
        .stderr(File::create(dir.join("move.log")).expect("a log"))
        .spawn()
        .expect("replctl starts");
    let message = || std::fs::read_to_string(dir.join("move.log")).expect("a log");
    let began = Instant::now();
    while !message().contains("waiting for pbx-a to stop the service") {
        assert!(began.elapsed() < BOUND, "{}", message());
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_refused(&failover.scene, 2, &["move", "pbx-c"], 1, "is in progress");
    let late = ["move", "pbx-b", "--timeout", "1"];
    assert_refused(
        &failover.scene,
        2,
        &late,
        1,
        "timed out after 1 s waiting for",
    );

    failover.scene.cluster.kill(1).expect("killed");
    std::fs::write(dir.join("end-pbx-a"), "").expect("written");
    assert_eq!(failover.await_start(1), 2);
    assert_eq!(moving.wait().expect("it ends").code(), Some(1));
    assert!(
        message().contains("pbx-c took over instead"),
        "{}",
        message()
    );
}

#[test]
fn a_move_fails_when_the_service_does_not_stay_up_on_the_target() {
    let mut guarded = await_ready(Failover::with_nodes(Scene::serving));
    let failover = &mut guarded.0;
    let end = failover.dir.path().join("end-pbx-c");
    std::fs::write(&end, "").expect("written");
    assert_refused(&failover.scene, A, &["move", "pbx-c"], 1, "failed on pbx-c");
    let next = failover.await_start(2);
    assert_ne!(next, 2);

    // An operator's move overrides the pause after a failure.
    std::fs::remove_file(end).expect("removed");
    failover.scene.await_caught_up(2, next);
    let (code, message) = failover.scene.ctl_with_input(A, &["move", "pbx-c"], "");
    assert_eq!(code, 0, "{message}");
    assert_eq!(failover.await_start(3), 2);
}

#[test]
fn a_witness_moves_nothing_and_other_setups_get_their_own_commands() {
    let scene = Scene::serving(Spec {
        witnesses: vec!["pbx-c".into()],
        ..small()
    });
    assert_refused(&scene, A, &["move", "pbx-c"], 2, "pbx-c is a witness");
    assert_refused(&scene, 2, &["move", "pbx-b"], 2, "may not move");
    let planned = || Move::new("pbx-b", 1);
    let prepared = service_request(&scene, 1, A, ServiceRequest::Prepare(planned()));
    assert!(matches!(prepared, Response::Service(_)), "{prepared:?}");
    let forbidden = [
        (2, ServiceRequest::Prepare(planned())),
        (2, ServiceRequest::Begin(planned())),
        (2, ServiceRequest::Cancel(planned())),
        (1, ServiceRequest::Report(Default::default())),
    ];
    for (from, request) in forbidden {
        let answer = service_request(&scene, from, A, request);
        let is_refusal = matches!(&answer, Response::Error(e) if e.message.contains("on the host"));
        assert!(is_refusal, "{answer:?}");
    }

    let state = TempDir::new().expect("a directory");
    let advice = || {
        let output = Command::new(&scene.cluster.programs().replctl)
            .arg("--config")
            .arg(scene.cluster.config())
            .args(["--node", "pbx-a", "move", "pbx-b"])
            .env("HA_RSCTMP", state.path())
            .env("CIB_file", state.path().join("cib.xml"))
            .output()
            .expect("replctl runs");
        assert!(!output.status.success());
        String::from_utf8(output.stderr).expect("text")
    };
    let began = Instant::now();
    while !advice().contains("replctl demote, then on pbx-b run replctl promote") {
        assert!(began.elapsed() < BOUND, "{}", advice());
    }
    let socket = scene.cluster.nbd_socket(A).with_file_name("admin.sock");
    let pacemaker = [
        (
            "replicator-volume-repl.socket",
            format!("{}\n", socket.display()),
        ),
        ("cib.xml", "<primitive provider=\"replicator\"/>".to_owned()),
    ];
    for (name, text) in pacemaker {
        std::fs::write(state.path().join(name), text).expect("written");
        assert!(advice().contains("crm resource move GROUP pbx-b"), "{name}");
        std::fs::remove_file(state.path().join(name)).expect("removed");
    }
}
