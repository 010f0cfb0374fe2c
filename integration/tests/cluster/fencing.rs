//! `repl-fence` against a dead and a busy Primary: P1 (acknowledged writes are durable) and P4 (one
//! writer). The tests check its messages and exit codes, as a command and as a fence agent.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use integration::{BOUND, Scene, roomy, small};

fn repl_fence(scene: &Scene) -> PathBuf {
    scene.cluster.programs().repld.with_file_name("repl-fence")
}

/// Runs `repl-fence` on a node. Returns the exit code and all output.
pub(crate) fn fence(scene: &Scene, node: usize, verb: &[&str]) -> (i32, String) {
    let output = Command::new(repl_fence(scene))
        .arg("--config")
        .arg(scene.cluster.config())
        .args(["--node", scene.cluster.name(node)])
        .args(verb)
        .output()
        .expect("repl-fence runs");
    let message = [output.stdout, output.stderr].concat();
    let message = String::from_utf8(message).expect("text");
    (output.status.code().expect("an exit code"), message)
}

#[track_caller]
fn assert_fence_prints(scene: &Scene, node: usize, verb: &[&str], message: &str) {
    let (code, text) = fence(scene, node, verb);
    assert_eq!(code, 0, "{text}");
    assert!(text.contains(message), "{text}");
}

/// Runs the fence agent as Pacemaker does: options on stdin.
pub(crate) fn agent(scene: &Scene, node: usize, lines: &str) -> (i32, String) {
    let link = scene.cluster.dir().join("fence_repl");
    if !link.exists() {
        std::os::unix::fs::symlink(repl_fence(scene), &link).expect("a link");
    }
    let mut child = Command::new(&link)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the agent starts");
    let config = scene.cluster.config().display();
    let local = scene.cluster.name(node);
    let text = format!("config={config}\nlocal_node={local}\n{lines}");
    let mut stdin = child.stdin.take().expect("it was asked for");
    stdin.write_all(text.as_bytes()).expect("it listens");
    drop(stdin);
    let output = child.wait_with_output().expect("it ends");
    let message = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    (output.status.code().expect("an exit code"), message)
}

#[test]
fn a_failover_from_a_dead_primary_loses_nothing_and_keeps_it_out() {
    let mut scene = Scene::serving(small());
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 300);
    scene.kill_under_load(0, load);
    assert_fence_prints(&scene, 1, &["failover"], "pbx-a is fenced; pbx-");
    let status = scene.cluster.status(1).expect("it answers");
    let primary = if status.primary.as_deref() == Some("pbx-b") {
        1
    } else {
        2
    };
    scene.verify(primary);

    scene.cluster.start(0).expect("it starts again");
    scene.await_caught_up(0, primary);
    let refused = scene
        .cluster
        .ctl(0, &["promote", "--timeout", "2"], BOUND)
        .expect("answers");
    assert_ne!(refused.code, 0);
    scene
        .cluster
        .expect_done(primary, &["demote"])
        .expect("done");
    let refused = scene
        .cluster
        .ctl(0, &["promote", "--timeout", "2"], BOUND)
        .expect("answers");
    assert_eq!(refused.code, 10, "{}", refused.message());
    assert!(refused.message().contains("repl-fence unfence pbx-a"));
    assert_fence_prints(&scene, 0, &["unfence", "pbx-a"], "pbx-a is not fenced");
    scene.promote(0);
    scene.verify(0);
    scene.stop_and_compare(0);
}

#[test]
fn a_busy_primary_is_fenced_and_a_fence_without_a_quorum_fails() {
    let mut scene = Scene::serving(roomy());
    let load = scene.start_load(0, scene.busy_streams());
    scene.await_writes(&load, 300);

    // A node that is cut off cannot confirm a fence.
    for peer in ["pbx-a", "pbx-b"] {
        let cut = scene.cluster.expect_done(2, &["disconnect", peer]);
        cut.expect("cut off");
    }
    let (code, message) = fence(&scene, 2, &["fence", "pbx-a", "--timeout", "2"]);
    assert_eq!(code, 1, "{message}");
    assert!(message.contains("1 of 3 voters"), "{message}");
    let (code, message) = fence(&scene, 2, &["status"]);
    assert_eq!(code, 1, "{message}");
    for peer in ["pbx-a", "pbx-b"] {
        let back = scene.cluster.expect_done(2, &["connect", peer]);
        back.expect("back");
    }
    for (verb, code) in [
        (&["fence", "pbx-x"][..], 2),
        (&["fence", "pbx-b"], 1),
        (&["fence"], 2),
        (&[], 2),
    ] {
        let (found, message) = fence(&scene, 1, verb);
        assert_eq!(found, code, "{verb:?}: {message}");
    }
    scene.await_writes(&load, 200);

    assert_fence_prints(&scene, 1, &["fence", "pbx-a"], "pbx-a is fenced");
    let before = scene.tally.writes();
    scene.await_disconnect_since(before, load);
    assert_fence_prints(&scene, 1, &["status"], "FENCED");
    assert_fence_prints(&scene, 1, &["status", "--json"], "\"pbx-a\": true");
    assert_fence_prints(&scene, 1, &["failover"], "is Primary of epoch");
    let primary = scene.cluster.status(1).expect("it answers").primary;
    assert_ne!(primary.as_deref(), Some("pbx-a"));
    let primary = if primary.as_deref() == Some("pbx-b") {
        1
    } else {
        2
    };
    scene.verify(primary);
    scene.await_caught_up(0, primary);
    scene.stop_and_compare(primary);
}

#[test]
fn the_fence_agent_implements_pacemakers_actions() {
    let mut scene = Scene::serving(small());
    let (code, message) = agent(&scene, 1, "action=metadata\n");
    assert_eq!(code, 0, "{message}");
    assert!(message.contains("<resource-agent name=\"fence_repl\""));
    for (action, code) in [("monitor", 0), ("validate-all", 0), ("list", 0)] {
        let (found, message) = agent(&scene, 1, &format!("action={action}\n"));
        assert_eq!(found, code, "{action}: {message}");
        assert!(
            action != "list" || message == "pbx-a,\npbx-b,\npbx-c,\n",
            "{message}"
        );
    }
    let ask = |scene: &Scene, action: &str, expected: i32| {
        let lines = format!("action={action}\nnodename=x\nport=pbx-a\n");
        let (code, message) = agent(scene, 1, &lines);
        assert_eq!(code, expected, "{action}: {message}");
        message
    };
    ask(&scene, "status", 0);
    ask(&scene, "reboot", 1);
    scene.cluster.kill(0).expect("killed");
    ask(&scene, "off", 0);
    ask(&scene, "status", 2);
    let (_, message) = agent(&scene, 2, "action=list-status\n");
    assert_eq!(message, "pbx-a,,off\npbx-b,,on\npbx-c,,on\n");
    // `off` is idempotent.
    ask(&scene, "off", 0);
    ask(&scene, "on", 0);
    ask(&scene, "status", 0);

    // Without a quorum the agent fails, and reports neither on nor off.
    scene.cluster.kill(2).expect("killed");
    let alone = |status: &tools::cluster::Status| status.quorum == Some(false);
    let waited = scene.cluster.wait_status(1, "it is alone", BOUND, alone);
    waited.unwrap_or_else(|error| panic!("{error}"));
    ask(&scene, "status", 1);
    let lines = "action=off\nport=pbx-a\npower_timeout=1\n";
    let (code, message) = agent(&scene, 1, lines);
    assert_eq!(code, 1, "{message}");
    scene.cluster.kill(1).expect("killed");
    let (code, message) = agent(&scene, 1, "action=monitor\n");
    assert_eq!(code, 1, "{message}");
}
