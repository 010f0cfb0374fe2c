//! Commands that name one node on a host where another node runs. As in the README's config, all
//! nodes have the same directories.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use integration::{BOUND, Scene, small};
use repl_cluster::config::Config;
use tools::cluster::exit;

/// Writes a copy of the config in which every node has the directories of pbx-b. Returns its path.
fn config_on_host_b(scene: &Scene) -> PathBuf {
    let mut text = std::fs::read_to_string(scene.cluster.config()).expect("readable");
    for other in ["pbx-a", "pbx-c"] {
        for dir in ["data", "run"] {
            text = text.replace(&format!("/{other}/{dir}"), &format!("/pbx-b/{dir}"));
        }
    }
    text += "\n[failover]\ncommand = \"/bin/true\"\n";
    let path = scene.cluster.config().with_extension("b");
    std::fs::write(&path, text).expect("written");
    path
}

/// Runs a program with a line on stdin.
fn run(program: &Path, config: &Path, node: &[&str], verb: &[&str], line: &str) -> Output {
    let mut child = Command::new(program)
        .arg("--config")
        .arg(config)
        .args(node)
        .args(verb)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    // A program that rejects the command exits without reading stdin.
    let _ = writeln!(child.stdin.take().expect("asked for"), "{line}");
    child.wait_with_output().expect("it ends")
}

fn last_line(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    text.lines().next_back().unwrap_or_default().to_owned()
}

#[test]
fn a_command_for_another_node_changes_nothing_here() {
    let mut scene = Scene::serving(small());
    scene.await_caught_up(1, 0);
    let config = config_on_host_b(&scene);
    let programs = scene.cluster.programs().clone();
    let replctl: &[(&[&str], &str)] = &[
        (&["invalidate"], "pbx"),
        (&["invalidate", "--force"], "pbx"),
        (&["promote"], ""),
        (&["promote", "--force"], "pbx"),
        (&["demote", "--force"], ""),
        (&["status"], ""),
        (&["status", "--json"], ""),
        (&["status", "--watch"], ""),
        (&["events"], ""),
        (&["undo"], ""),
        (&["suspend-io"], ""),
        (&["resume-io"], ""),
        (&["verify"], ""),
        (&["verify", "--stop"], ""),
        (&["connect", "pbx-a"], ""),
        (&["disconnect", "pbx-a"], ""),
        (&["drop", "pbx-a"], ""),
        (&["return", "pbx-a"], ""),
        (&["replace", "pbx-a"], "pbx-a"),
        (&["confirm-stopped", "pbx-a"], "pbx-a"),
        (&["resize", "db", "32MiB"], ""),
        (&["add-volume", "more"], ""),
        (&["remove-volume", "db"], "db"),
        (&["attach", "db", "/dev/nbd0"], ""),
        (&["auto-failover"], ""),
        (&["move", "pbx-a"], ""),
        (&["check"], ""),
        (&["create", "--wipe"], ""),
    ];
    let fence: &[(&[&str], &str)] = &[
        (&["fence", "pbx-a"], ""),
        (&["fence", "pbx-a", "--confirmed-off"], ""),
        (&["unfence", "pbx-a"], ""),
        (&["failover"], ""),
        (&["status"], ""),
    ];
    let all = replctl.iter().map(|c| (&programs.replctl, c));
    let fence_program = programs.replctl.with_file_name("repl-fence");
    let all = all.chain(fence.iter().map(|c| (&fence_program, c)));
    for (program, (verb, line)) in all {
        let output = run(program, &config, &["--node", "pbx-c"], verb, line);
        let message = last_line(&output);
        assert_eq!(
            output.status.code(),
            Some(exit::USAGE),
            "{verb:?}: {message}"
        );
        assert!(
            message.contains("pbx-b") && message.contains("pbx-c"),
            "{message}"
        );
        assert!(output.stdout.is_empty(), "{verb:?}");
    }
    // The OCF verbs use Pacemaker's exit codes. They print the reason, and `stop` succeeds because
    // the named node does not run here.
    for (verb, code) in [("monitor", 1), ("stop", 0), ("demote", 1)] {
        let output = run(
            &programs.replctl,
            &config,
            &["--node", "pbx-c"],
            &["ocf", verb],
            "",
        );
        let message = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(code), "{verb}: {message}");
        assert!(
            message.contains("pbx-b") && message.contains("pbx-c"),
            "{message}"
        );
    }
    // Use the config of another resource with the same directories.
    let text = std::fs::read_to_string(&config).expect("readable");
    let other = config.with_extension("other");
    std::fs::write(
        &other,
        text.replace("resource = \"pbx\"", "resource = \"crm\""),
    )
    .expect("written");
    let output = run(
        &programs.replctl,
        &other,
        &["--node", "pbx-b"],
        &["invalidate"],
        "crm",
    );
    let message = last_line(&output);
    assert_eq!(output.status.code(), Some(exit::USAGE), "{message}");
    assert!(
        message.contains("resource pbx") && message.contains("pbx-b of crm"),
        "{message}"
    );

    let output = run(
        &programs.replctl,
        &config,
        &["--node", "pbx-b"],
        &["status"],
        "",
    );
    assert!(output.status.success(), "{}", last_line(&output));
    let status = scene.cluster.status(1).expect("answers");
    assert_eq!(status.role, "Secondary");
    assert!(status.volumes.iter().all(|v| v.disk_state == "UpToDate"));
    scene.stop_and_compare(0);
}

#[test]
fn status_without_a_node_name_shows_the_node_that_runs_here() {
    let scene = Scene::started(small());
    let host = nix::unistd::gethostname().expect("a name");
    let host = host.to_string_lossy();
    let config = config_on_host_b(&scene);
    let text = std::fs::read_to_string(&config).expect("readable");
    std::fs::write(&config, text.replace("\"pbx-c\"", &format!("\"{host}\""))).expect("written");
    Config::load(&config).expect("the host's name can be that of a node");
    let replctl = &scene.cluster.programs().replctl;
    let output = run(replctl, &config, &[], &["status", "--json"], "");
    let message = last_line(&output);
    assert!(output.status.success(), "{message}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("\"node\": \"pbx-b\""));
    assert!(
        message.contains(&*host) && message.contains("--node pbx-b"),
        "{message}"
    );
    let output = run(replctl, &config, &[], &["demote"], "");
    assert_eq!(output.status.code(), Some(exit::USAGE));
}

/// Runs `replctl` on a terminal and types `line`. Returns the exit code and all output.
fn on_a_terminal(scene: &Scene, node: usize, verb: &str, line: &str) -> (Option<i32>, String) {
    let command = format!(
        "{} --config {} --node {} {verb}",
        scene.cluster.programs().replctl.display(),
        scene.cluster.config().display(),
        scene.cluster.name(node)
    );
    let mut child = Command::new("script")
        .args(["-qec", &command, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("script starts");
    let mut stdin = child.stdin.take().expect("asked for");
    writeln!(stdin, "{line}").expect("typed");
    let output = child.wait_with_output().expect("it ends");
    drop(stdin);
    let message = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.code(), message)
}

#[test]
fn a_disconnect_that_loses_the_quorum_prompts_on_a_terminal() {
    let mut scene = Scene::serving(small());
    scene.await_caught_up(1, 0);
    scene.await_caught_up(2, 0);
    // A majority remains, so there is no prompt.
    let (code, message) = on_a_terminal(&scene, 0, "disconnect pbx-c", "");
    assert_eq!(
        (code, message.contains("Type the name")),
        (Some(0), false),
        "{message}"
    );
    scene.await_status(0, "pbx-c is disconnected", |status| {
        let peer = status.peer("pbx-c");
        peer.is_some_and(|p| p.connection.as_deref() == Some("StandAlone"))
    });
    let (code, message) = on_a_terminal(&scene, 0, "disconnect pbx-b", "no");
    assert_eq!(code, Some(exit::USAGE), "{message}");
    assert!(
        message.contains("Type the name") && message.contains("replctl connect pbx-b"),
        "{message}"
    );
    assert_eq!(scene.cluster.status(0).expect("answers").quorum, Some(true));
    let (code, message) = on_a_terminal(&scene, 0, "disconnect pbx-b", "pbx-b");
    assert_eq!(code, Some(exit::DONE), "{message}");
    scene.await_status(0, "the quorum is lost", |status| {
        status.quorum == Some(false)
    });
    // Without a terminal there is no prompt, and the output explains how to undo the command.
    scene
        .cluster
        .ctl(0, &["connect", "pbx-b"], BOUND)
        .expect("runs");
    scene.await_status(0, "the quorum is back", |status| {
        status.quorum == Some(true)
    });
    let done = scene
        .cluster
        .ctl(0, &["disconnect", "pbx-b"], BOUND)
        .expect("runs");
    assert_eq!(done.code, exit::DONE, "{}", done.stderr);
    assert!(
        done.stderr.contains("replctl connect pbx-b"),
        "{}",
        done.stderr
    );
}

#[test]
fn the_last_line_says_why_repld_ended() {
    let mut scene = Scene::configured(small());
    let repld = scene.cluster.programs().repld.clone();
    let config = scene.cluster.config().to_owned();
    let ends = |node: &str, args: &[&str]| run(&repld, &config, &["--node", node], args, "");
    // A separate thread writes the log. Repeat an immediate failure to catch a log line after the error.
    for _ in 0..10 {
        let message = last_line(&ends("pbx-a", &[]));
        assert!(
            message.contains("was never created, run `replctl create`"),
            "{message}"
        );
    }
    scene.cluster.create(0).expect("created");
    scene.cluster.start(0).expect("starts");
    let output = ends("pbx-a", &[]);
    let message = last_line(&output);
    assert!(
        output.status.code() == Some(exit::FAILED) && message.contains("is locked by"),
        "{message}"
    );
    let output = ends("pbx-a", &["--no-such-option"]);
    let message = last_line(&output);
    assert!(
        output.status.code() == Some(exit::USAGE) && message.contains("--no-such-option"),
        "{message}"
    );
}
