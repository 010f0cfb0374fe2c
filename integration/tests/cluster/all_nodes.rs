//! `replctl status --all` shows the status of all nodes, from any host.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;

use integration::{BOUND, Scene, small};
use serde_json::Value;
use tools::cluster::exit;

#[test]
fn status_all_works_on_any_host_even_without_a_local_daemon() {
    let mut scene = Scene::serving(small());
    scene.await_status(0, "all are well", |status| status.health == "ok");
    let ask = |scene: &Scene, verb: &[&str]| scene.cluster.ctl(2, verb, BOUND).expect("it runs");
    let all = ask(&scene, &["status", "--all"]);
    assert_eq!(all.code, exit::DONE, "{}", all.message());
    let first = all.stdout.lines().next().expect("a verdict");
    let verdict = "pbx is ok: pbx-a serves; the disk survives the loss of any one node; failover needs replctl promote";
    assert_eq!(first, verdict, "{}", all.stdout);
    let rows = all.stdout.lines().filter(|l| l.starts_with("  pbx-"));
    assert_eq!(rows.count(), 3, "{}", all.stdout);

    // Watch from the host whose own daemon is about to be killed.
    let mut watching = Command::new(&scene.cluster.programs().replctl)
        .arg("--config")
        .arg(scene.cluster.config())
        .args(["--node", "pbx-c", "status", "--all", "--json", "--watch"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("it runs");
    let stdout = BufReader::new(watching.stdout.take().expect("a pipe"));
    let (sender, lines) = channel();
    let reader = std::thread::spawn(move || {
        let lines = stdout.lines().map_while(Result::ok);
        lines
            .take_while(|line| sender.send(line.clone()).is_ok())
            .for_each(drop);
    });
    let next = |what: &str, is: &dyn Fn(&Value) -> bool| loop {
        let line = lines.recv_timeout(BOUND).expect(what);
        let all: Value = serde_json::from_str(&line).expect("an object a line");
        if is(&all) {
            break all;
        }
    };
    next("one may fail", &|all| all["verdict"]["may_fail"] == 1);
    scene.cluster.kill(2).expect("killed");
    let all = next("none may fail", &|all| {
        let error = all["nodes"][2]["error"].as_str().unwrap_or_default();
        all["verdict"]["may_fail"] == 0
            && error.contains("connection refused: repld is not running there")
    });
    watching.kill().expect("it still ran");
    watching.wait().expect("it ended");
    drop(lines);
    reader.join().expect("it has read all");
    assert_eq!(all["verdict"]["health"], "degraded");
    assert_eq!(all["verdict"]["serves"], "pbx-a");
    assert_eq!(all["nodes"][0]["node"], "pbx-a");
    assert_eq!(all["nodes"][0]["status"]["role"], "Primary");
    assert!(all["nodes"][0]["status"]["codes"].is_array(), "{all}");
    assert!(all["nodes"][2]["status"].is_null(), "{all}");

    let all = ask(&scene, &["status", "--all"]);
    assert_eq!(all.code, exit::DONE, "{}", all.message());
    assert!(
        all.stdout
            .contains("if another node fails now, I/O stops: pbx-c is down"),
        "{}",
        all.stdout
    );
    for node in [0, 1] {
        scene.cluster.kill(node).expect("killed");
    }
    for verb in [&["status", "--all"][..], &["status", "--all", "--watch"]] {
        let none = ask(&scene, verb);
        assert_eq!((none.code, none.stdout.as_str()), (exit::UNREACHABLE, ""));
        assert!(
            none.stderr.contains("no node of pbx answers"),
            "{}",
            none.stderr
        );
    }
}
