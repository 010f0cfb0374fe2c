//! Tests of the requests to resume the role (protocol W10).

use super::*;

const RESUME: Request = Request::Resume { timeout_ms: 1000 };

fn become_primary(daemon: &Daemon, epoch: u64) {
    daemon.publish(|s| (s.view.role, s.view.epoch) = (Role::Primary, Epoch(epoch)));
    let file = daemon.config.nodes[0].run_dir.join("last-term");
    let began = Instant::now();
    while std::fs::read_to_string(&file).ok() != Some(epoch.to_string()) {
        assert!(began.elapsed() < WAIT, "the term is not recorded");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Returns a Secondary whose last process has ended as Primary of epoch 7.
fn restarted_primary(dir: &TempDir) -> Daemon {
    let config = config(dir, 1);
    become_primary(&Daemon::start(&config, 0), 7);
    let daemon = Daemon::start(&config, 0);
    daemon.publish(|s| s.view.role = Role::Secondary);
    daemon
}

/// Asks the node to resume. Returns the last term of the promotion that it starts, if any.
fn resumed_term(daemon: &Daemon) -> Option<Epoch> {
    let request = send_request(daemon, RESUME);
    while !request.is_finished() {
        if daemon.unread().iter().any(is_command) {
            let (AdminCommand::Resume { after, .. }, answer) = daemon.next_command() else {
                panic!("another command")
            };
            answer.send(Ok(())).unwrap();
            return Some(after);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    None
}

#[test]
fn the_term_of_the_last_process_is_resumed() {
    let dir = TempDir::new().unwrap();
    assert_eq!(resumed_term(&restarted_primary(&dir)), Some(Epoch(7)));
}

#[test]
fn a_term_that_has_ended_in_this_process_is_never_resumed() {
    let dir = TempDir::new().unwrap();
    let daemon = restarted_primary(&dir);
    become_primary(&daemon, 8);
    // The snapshot changes before the control thread gets `Changed`.
    daemon.snapshot.lock().unwrap().view.role = Role::Secondary;
    assert_eq!(resumed_term(&daemon), None);
}

#[test]
fn no_term_is_resumed_while_a_demotion_is_unanswered() {
    let dir = TempDir::new().unwrap();
    let daemon = restarted_primary(&dir);
    let demotion = send_request(&daemon, Request::Demote { force: true });
    let (_, answer) = daemon.next_command();
    let resumed = resumed_term(&daemon);
    answer.send(Ok(())).unwrap();
    demotion.join().unwrap();
    assert_eq!(resumed, None);
}
