use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use nbd_server::admin::{AdminError, to_line};
use nix::sys::socket::{Backlog, listen};
use serde_json::json;

use super::*;

/// Returns the arguments for a resource that has started and is not promoted.
fn started_args(action: Action, timeout_ms: u64) -> OcfArgs {
    OcfArgs {
        action,
        timeout_ms,
        started: true,
        promoted: false,
        starting: false,
        socket: None,
    }
}

/// Returns a status with the given values in the fields that the agent reads.
fn status(role: &str, quorum: bool, disk: &str, peer: &str, fenced: bool) -> Status {
    let value = json!({
        "resource": "pbx", "node": "a", "role": role, "membership": null, "fenced": fenced, "epoch": 3,
        "primary": null, "quorum": quorum, "suspended": "no", "health": "ok", "health_reason": "the disk is gone",
        "seq": {"admitted": 1, "durable": 1, "committed": 1, "applied": 1},
        "volumes": [{"name": "db", "size": 4096, "disk_state": disk, "nbd_clients": 0, "uri": ""}],
        "peers": [{"name": "b", "role": "Secondary", "connection": peer, "replication": "Off",
                   "disk_state": "UpToDate", "membership": null, "durable_seq": null, "applied_seq": null,
                   "behind_bytes": null, "sync_percent": null, "connection_reason": null}],
        "version": "0", "memory_locked": null, "last_progress_ms": null,
        "limits": Limits::default(),
    });
    serde_json::from_value(value).expect("a status")
}

use nbd_server::admin::Limits;

#[test]
fn the_score_follows_the_data() {
    let of = |role, quorum, disk, peer| score(&status(role, quorum, disk, peer, false));
    assert_eq!(of("Primary", true, "UpToDate", "Connecting"), Score::SERVES);
    assert_eq!(
        of("Primary", false, "UpToDate", "Connected"),
        Score::SERVES_NOBODY
    );
    assert_eq!(of("Secondary", true, "UpToDate", "Connected"), Score::BEST);
    assert_eq!(of("Secondary", true, "UpToDate", "Connecting"), Score::GOOD);
    for disk in [
        "Consistent",
        "Outdated",
        "Inconsistent",
        "Diskless",
        "DUnknown",
    ] {
        assert_eq!(
            of("Secondary", true, disk, "Connected"),
            Score::None,
            "{disk}"
        );
    }
    assert_eq!(of("Secondary", false, "UpToDate", "Connected"), Score::None);
    let fenced = status("Secondary", true, "UpToDate", "Connected", true);
    assert_eq!(score(&fenced), Score::None);
}

#[test]
fn every_state_has_its_code() {
    let of =
        |role, disk, started| judge(&status(role, true, disk, "Connected", false), started).code;
    assert_eq!(of("Primary", "UpToDate", true), Code::RunningPromoted);
    // A manual promotion must be reported to the cluster.
    assert_eq!(of("Primary", "UpToDate", false), Code::RunningPromoted);
    assert_eq!(of("Secondary", "UpToDate", true), Code::Success);
    assert_eq!(of("Secondary", "Outdated", true), Code::Success);
    assert_eq!(of("Secondary", "UpToDate", false), Code::NotRunning);
    assert_eq!(of("Witness", "Diskless", true), Code::Success);
    assert_eq!(of("Primary", "Failed", true), Code::FailedPromoted);
    assert_eq!(of("Secondary", "Failed", true), Code::Generic);
    assert_eq!(of("Secondary", "Failed", false), Code::NotRunning);
}

/// Pacemaker never saw a host as down if only its link failed, so it would leave the host fenced.
#[test]
fn who_was_fenced_and_follows_says_so() {
    let of = |role, started, fenced| {
        judge(
            &status(role, true, "UpToDate", "Connected", fenced),
            started,
        )
        .text()
    };
    assert_eq!(of("Secondary", true, true), "score none\nfenced yes\n");
    assert_eq!(of("Secondary", true, false), "score 10000\n");
    assert_eq!(of("Secondary", false, true), "score none\n");
    // A fenced Primary has not stepped down yet, so it must not ask to be unfenced.
    assert_eq!(of("Primary", true, true), "score none\n");
}

#[test]
fn a_node_without_a_config_does_not_run_and_is_stopped() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("pbx.toml");
    let (code, reason) = configured(&file, None).expect_err("it is not there");
    assert_eq!(code, Code::NotInstalled);
    assert!(reason.contains("pbx.toml"));
    std::fs::write(&file, "nonsense = 1\n").expect("written");
    let (code, _) = configured(&file, None).expect_err("it is wrong");
    assert_eq!(code, Code::Arguments);
    let call = |action, started| {
        let args = OcfArgs {
            started,
            ..started_args(action, 1000)
        };
        run(&dir.path().join("none.toml"), None, &args)
    };
    assert_eq!(call(Action::Monitor, false), 7);
    assert_eq!(call(Action::Stop, true), 0);
    assert_eq!(call(Action::Notify, true), 0);
    assert_eq!(call(Action::Start, false), 5);
}

#[test]
fn a_mistake_in_the_config_does_not_keep_the_agent_from_looking() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("pbx.toml");
    std::fs::write(&file, "resorce = 1\n").expect("written");
    let call = |action, started, socket: Option<&str>| {
        let args = OcfArgs {
            started,
            socket: socket.map(|name| dir.path().join(name)),
            ..started_args(action, 1000)
        };
        run(&file, None, &args)
    };
    // Nothing listens on the socket, so the resource is not running, despite the broken config.
    assert_eq!(call(Action::Monitor, true, Some("admin.sock")), 7);
    assert_eq!(call(Action::Stop, true, Some("admin.sock")), 0);
    assert_eq!(call(Action::Monitor, true, None), 2);
    assert_eq!(call(Action::ValidateAll, true, Some("admin.sock")), 2);
    // The remembered socket is used only for a resource that was started.
    assert_eq!(call(Action::Start, false, Some("admin.sock")), 2);
}

/// Writes a config file, and returns its path and its `run_dir`.
fn config_in(dir: &Path) -> (PathBuf, PathBuf) {
    let (file, run_dir) = (dir.join("pbx.toml"), dir.join("new"));
    let text = format!(
        "resource = \"pbx\"\njournal = {{ size = \"16MiB\" }}\nvolume = [{{ name = \"db\", size = \"64MiB\" }}]\n\
         [[node]]\nname = \"a\"\naddress = \"127.0.0.1:7001\"\ndata_dir = \"{}\"\nrun_dir = \"{}\"\n",
        dir.display(),
        run_dir.display()
    );
    std::fs::write(&file, text).expect("written");
    (file, run_dir)
}

#[test]
fn a_run_dir_that_counts_from_the_next_start_on_ends_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, _) = config_in(dir.path());
    let monitor = || {
        let args = OcfArgs {
            starting: true,
            ..started_args(Action::Monitor, 1000)
        };
        run(&file, Some("a".to_owned()), &args)
    };
    std::os::unix::fs::symlink(dir.path(), dir.path().join("run_dir")).expect("a link");
    let repld = UnixListener::bind(dir.path().join("admin.sock")).expect("it listens");
    assert_eq!(monitor(), Code::Success as u8);
    drop(repld);
    assert_eq!(monitor(), Code::NotRunning as u8);
}

/// The agent has a host with the score 5 fenced.
#[test]
fn a_primary_asks_for_its_own_fence_only_if_two_other_voters_could_continue() {
    for (peers, score) in [(1, Score::Keep), (2, Score::SERVES_NOBODY)] {
        let mut status = status("Primary", false, "UpToDate", "Connecting", false);
        status.peers.resize(peers, status.peers[0].clone());
        let call = call(Path::new("/none"), Action::Monitor, false);
        let outcome = call.with_partner(judge(&status, true), &Report::from(status));
        assert_eq!(outcome.score, score);
    }
}

#[test]
fn the_shell_gets_one_line_each() {
    let outcome = Outcome::because(Code::Generic, Score::BEST, "a\nb  c");
    assert_eq!(outcome.text(), "score 10000\nreason a b c\n");
    assert_eq!(
        Outcome::new(Code::Success, Score::None).text(),
        "score none\n"
    );
}

/// Returns a call that uses an admin socket in `dir`. Nothing listens on that socket yet.
fn call(dir: &Path, action: Action, starting: bool) -> Call {
    let args = OcfArgs {
        starting,
        ..started_args(action, 60_000)
    };
    Call::new(dir.join("admin.sock"), &args)
}

/// Pacemaker promotes no node until all starts have finished. A `repld` that reads a long journal
/// must not delay the other nodes.
#[test]
fn a_start_does_not_wait_for_a_repld_that_gives_no_answer_yet() {
    let dir = tempfile::tempdir().expect("a directory");
    let _silent = UnixListener::bind(dir.path().join("admin.sock")).expect("it listens");
    let start = call(dir.path(), Action::Start, false);
    let outcome = start.act(Action::Start);
    assert_eq!(outcome.text(), "score none\nstarting yes\n");
    assert_eq!(outcome.code, Code::Success);
    assert!(start.left() > COMES_UP_WITHIN, "it waited");
    // No answer is not a failure while `repld` is starting. If it has answered before, it is hung.
    let monitor = |starting| call(dir.path(), Action::Monitor, starting).monitor();
    assert_eq!(monitor(true), Outcome::starting());
    assert_eq!(monitor(false).code, Code::Generic);
    let notify = call(dir.path(), Action::Notify, true);
    assert_eq!(notify.act(Action::Notify).text(), "score keep\n");
    assert!(notify.began.elapsed() < SHORT_LOOK, "it waited");
}

/// While `repld` reads its journal it accepts no connections, so the agent's calls fill its listen
/// queue.
#[test]
fn a_repld_whose_queue_is_full_keeps_no_action_waiting() {
    let dir = tempfile::tempdir().expect("a directory");
    let (config, run_dir) = config_in(dir.path());
    std::fs::create_dir(&run_dir).expect("a directory");
    let socket = run_dir.join("admin.sock");
    let repld = UnixListener::bind(&socket).expect("it listens");
    let none = Backlog::new(0).expect("a length");
    listen(&repld, none).expect("it listens");
    drop(UnixStream::connect(&socket).expect("the first finds room"));
    let actions = [Action::Start, Action::Monitor, Action::Notify, Action::Stop];
    for action in actions {
        let args = OcfArgs {
            starting: true,
            socket: Some(socket.clone()),
            ..started_args(action, 20_000)
        };
        let (tell, told) = std::sync::mpsc::channel();
        let config = config.clone();
        std::thread::spawn(move || tell.send(run(&config, Some("a".to_owned()), &args)));
        let code = told.recv_timeout(COMES_UP_WITHIN);
        assert_eq!(code, Ok(Code::Success as u8), "{action:?}");
    }
}

/// Starts a mock Primary that refuses to be demoted. It answers one request per connection.
fn stubborn(dir: &Path, connections: usize) -> std::thread::JoinHandle<()> {
    let listener = UnixListener::bind(dir.join("admin.sock")).expect("it listens");
    std::thread::spawn(move || {
        for _ in 0..connections {
            let (mut client, _) = listener.accept().expect("a client");
            let mut line = String::new();
            let mut lines = BufReader::new(client.try_clone().expect("the same"));
            lines.read_line(&mut line).expect("a request");
            let answer = if line.contains("status") {
                let status = status("Primary", true, "UpToDate", "Connected", false);
                Response::Status(Box::new(status.into()))
            } else {
                Response::Error(AdminError::new(ExitCode::Failed, "the disk hangs"))
            };
            let answer = to_line(&answer).expect("a line");
            client.write_all(&answer).expect("it is read");
        }
    })
}

#[test]
fn a_finding_is_logged_and_changes_neither_the_exit_code_nor_the_score() {
    for role in ["Primary", "Secondary"] {
        let mut status = status(role, true, "UpToDate", "Connected", false);
        let healthy = with_health(judge(&status, true), &status);
        assert_eq!(healthy.warning, None);
        (status.health, status.health_reason) = (Health::Down, "a mount is dead".into());
        let faulty = with_health(judge(&status, true), &status);
        assert_eq!((faulty.code, faulty.score), (healthy.code, healthy.score));
        assert!(faulty.text().contains("is down: a mount is dead"));
    }
}

#[test]
fn a_stop_that_leaves_a_primary_is_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let repld = stubborn(dir.path(), 3);
    let outcome = call(dir.path(), Action::Stop, false).act(Action::Stop);
    assert_eq!(outcome.code, Code::Generic);
    let reason = outcome.reason.expect("a reason");
    assert!(reason.contains("still Primary"), "{reason}");
    assert!(reason.contains("the disk hangs"), "{reason}");
    repld.join().expect("it was asked for all of it");
    // Nothing listens any more, and a `repld` that is not running counts as stopped.
    let outcome = call(dir.path(), Action::Stop, false).act(Action::Stop);
    assert_eq!(outcome, Outcome::new(Code::Success, Score::None));
}

fn announce_restart(dir: &Path, reserved: bool) {
    let restart = Restart::new(u64::MAX, reserved, 3, 1, 1000);
    restart.write(dir).expect("written");
}

#[test]
fn a_restart_keeps_the_role_and_the_score_although_repld_is_gone() {
    let dir = tempfile::tempdir().expect("a directory");
    let monitor = || call(dir.path(), Action::Monitor, false).monitor();
    assert_eq!(monitor().code, Code::NotRunning);
    announce_restart(dir.path(), false);
    assert_eq!(monitor(), Outcome::new(Code::Success, Score::Keep));
    announce_restart(dir.path(), true);
    assert_eq!(monitor(), Outcome::new(Code::RunningPromoted, Score::Keep));
    let expired = Restart::new(0, true, 3, 1, 1000);
    expired.write(dir.path()).expect("written");
    assert_eq!(monitor().code, Code::NotRunning);
}

#[test]
fn a_primary_that_restarts_is_neither_stopped_nor_demoted() {
    let dir = tempfile::tempdir().expect("a directory");
    announce_restart(dir.path(), true);
    for action in [Action::Stop, Action::Demote, Action::Start] {
        let mut call = call(dir.path(), action, false);
        call.deadline = call.began + 2 * PAUSE;
        let expected = Outcome::because(Code::Generic, Score::Keep, STILL_RESTARTS);
        assert_eq!(call.act(action), expected, "{action:?}");
    }
}

#[test]
fn every_volume_and_every_peer_counts() {
    let mut two_peers = repl_testing::example_status();
    two_peers.role = Role::Secondary;
    assert_eq!(score(&two_peers), Score::GOOD);
    for (state, code) in [
        (DiskState::Outdated, Code::Success),
        (DiskState::Failed, Code::Generic),
    ] {
        let mut status = two_peers.clone();
        repl_testing::add_volume(&mut status, state);
        let outcome = judge(&status, true);
        assert_eq!((outcome.code, outcome.score), (code, Score::None));
    }
}

#[test]
fn a_node_without_volumes_or_a_known_quorum_is_not_promoted() {
    let best = status("Secondary", true, "UpToDate", "Connected", false);
    assert_eq!(
        score(&Status {
            quorum: None,
            ..best.clone()
        }),
        Score::None
    );
    assert_eq!(
        score(&Status {
            volumes: Vec::new(),
            ..best
        }),
        Score::None
    );
}

#[test]
fn the_health_of_a_stopped_resource_is_not_logged() {
    let stopped = Outcome::new(Code::NotRunning, Score::None);
    assert_eq!(
        with_health(stopped.clone(), &repl_testing::example_status()),
        stopped
    );
}

#[test]
fn a_restart_neither_starts_a_stopped_resource_nor_ends_a_start() {
    let restart = Restart::new(u64::MAX, false, 3, 1, 1000);
    let mut call = call(Path::new("unused"), Action::Monitor, true);
    assert_eq!(call.restarting(&restart), Outcome::starting());
    (call.starting, call.started) = (false, false);
    assert_eq!(
        call.restarting(&restart),
        Outcome::new(Code::NotRunning, Score::None)
    );
}

#[test]
fn an_action_leaves_a_margin_of_its_timeout_and_keeps_a_minimum() {
    for (action, timeout_ms, time_ms, look) in [
        (Action::Monitor, 20_000, 19_500, LOOK),
        (Action::Notify, 100, 500, SHORT_LOOK),
    ] {
        let args = started_args(action, timeout_ms);
        let call = Call::new(PathBuf::new(), &args);
        assert_eq!(
            ((call.deadline - call.began).as_millis(), call.look),
            (time_ms, look)
        );
    }
}

#[test]
fn each_action_sends_only_the_command_that_changes_the_role() {
    let site = repl_testing::Site::new("a");
    let repld = site.mock_repld();
    for (action, commands, code, score) in [
        (Action::ReloadAgent, 0, Code::Success, Score::SERVES),
        (Action::Demote, 1, Code::Success, Score::GOOD),
        (Action::Demote, 0, Code::Success, Score::GOOD),
        (Action::Stop, 0, Code::Success, Score::None),
        (Action::Promote, 1, Code::RunningPromoted, Score::SERVES),
        (Action::Promote, 0, Code::RunningPromoted, Score::SERVES),
        (Action::Start, 1, Code::Success, Score::GOOD),
    ] {
        let mut call = call(&site.path("a"), action, false);
        call.look = Duration::from_secs(30);
        let (outcome, sent) = (call.act(action), repld.take_commands());
        assert_eq!(
            (sent.len(), outcome.code, outcome.score),
            (commands, code, score),
            "{action:?}"
        );
        assert!(
            sent.iter().all(|request| matches!(
                request,
                Request::Demote { force: true } | Request::Promote { force: false, .. }
            )),
            "{sent:?}"
        );
    }
}
