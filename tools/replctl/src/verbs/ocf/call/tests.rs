use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;

use repl_cluster::admin::{AdminError, to_line};

use super::super::tests::{started_args, status};
use super::*;

/// The agent has a host with the score 5 fenced.
#[test]
fn a_primary_asks_for_its_own_fence_only_if_two_other_voters_could_continue() {
    for (peers, score) in [(1, Score::Keep), (2, Score::SERVES_NOBODY)] {
        let mut status = status("Primary", false, "UpToDate", "Connecting", false);
        status.peers.resize(peers, status.peers[0].clone());
        let call = call(Path::new("/none"), Action::Monitor, false);
        let outcome = call.with_partner(judge(&status, true), &status);
        assert_eq!(outcome.score, score);
    }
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
                Response::Status(Box::new(status))
            } else {
                Response::Error(AdminError::new(ExitCode::Failed, "the disk hangs"))
            };
            let answer = to_line(&answer).expect("a line");
            client.write_all(&answer).expect("it is read");
        }
    })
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
