//! Tests of the fence-peer handler and of self-fencing.

use repl_cluster::admin::{Health as Verdict, Status, Suspended};
use repl_cluster::config::{FencePeer, Watchdog};
use replicator::view;

use super::*;

/// Creates a handler that saves its environment, waits for the file `go` (or `goN` on its Nth
/// call), and exits with `code`.
fn handler(dir: &TempDir, code: i32) -> FencePeer {
    let (handler, place) = (dir.path().join("handler"), dir.path().display().to_string());
    let script = format!(
        "#!/bin/sh\nenv > {place}/env.new\nmv {place}/env.new {place}/env\necho x >> {place}/calls\n\
         n=$(wc -l < {place}/calls)\n\
         while [ -d {place} ] && [ ! -e {place}/go ] && [ ! -e {place}/go$n ]; do sleep 0.02; done\nexit {code}\n"
    );
    std::fs::write(&handler, script).unwrap();
    std::fs::set_permissions(&handler, std::fs::Permissions::from_mode(0o755)).unwrap();
    FencePeer {
        handler,
        timeout: Duration::from_secs(30),
    }
}

fn with_handler(dir: &TempDir, code: i32) -> Arc<Config> {
    let mut config = Config::clone(&config(dir, 2));
    config.policy.lease_ms = 200;
    config.fence_peer = Some(handler(dir, code));
    Arc::new(config)
}

/// Publishes the state of a Primary that has lost its peer and its lease.
fn lose(daemon: &Daemon) {
    daemon.publish(|snapshot| {
        snapshot.view.role = Role::Primary;
        snapshot.view.serving = true;
        snapshot.view.quorum = false;
        snapshot.view.suspended = view::Suspended::Quorum;
        snapshot.view.health = Health::Down;
        snapshot.view.health_reason = "the other node can not be reached".into();
        snapshot.view.disk_state = DiskState::UpToDate;
        snapshot.view.peers.clear();
        snapshot.view.peers.push(PeerView {
            node: NodeId(1),
            connection: ConnectionState::Connecting,
            membership: view::Membership::Full,
            ..PeerView::default()
        });
    });
}

fn status_of(daemon: &Daemon) -> Status {
    status(&daemon.config.nodes[daemon.me].admin_socket()).unwrap()
}

fn until<T>(what: &str, mut seen: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = seen() {
            return value;
        }
        assert!(began.elapsed() < WAIT, "{what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn calls(dir: &TempDir) -> usize {
    std::fs::read_to_string(dir.path().join("calls")).map_or(0, |text| text.lines().count())
}

#[test]
fn a_peer_that_the_handler_switched_off_is_confirmed_to_be_stopped() {
    let dir = TempDir::new().unwrap();
    let daemon = Daemon::start(&with_handler(&dir, 7), 0);
    lose(&daemon);
    let env = until("the handler is called", || {
        std::fs::read_to_string(dir.path().join("env")).ok()
    });
    for line in [
        "DRBD_RESOURCE=pbx",
        "DRBD_MY_NODE_ID=0",
        "DRBD_PEER_NODE_ID=1",
        "DRBD_NODE_ID_0=a",
        "DRBD_NODE_ID_1=b",
        "DRBD_PEER=b",
        "DRBD_PEER_ADDRESS=127.0.0.1",
        "DRBD_PEER_AF=ipv4",
        "DRBD_CSTATE=Connecting",
        "DRBD_VOLUME=0",
        "UP_TO_DATE_NODES=0x00000001",
    ] {
        assert!(env.lines().any(|l| l == line), "no {line} in {env}");
    }
    assert!(
        !env.contains("CARGO"),
        "our own environment is there: {env}"
    );
    // The status shows that I/O waits for the handler, and no stop is confirmed yet.
    let status = status_of(&daemon);
    assert_eq!(status.suspended, Suspended::Fencing);
    assert!(status.health_reason.contains("handler is running for b"));
    assert!(daemon.has_sent_nothing());

    std::fs::write(dir.path().join("go"), "").unwrap();
    let (command, answer) = daemon.next_command();
    assert_eq!(command, AdminCommand::ConfirmStopped { peer: NodeId(1) });
    answer.send(Ok(())).unwrap();
    until("it is over", || {
        (status_of(&daemon).suspended == Suspended::Quorum).then_some(())
    });
    // A peer that does not count towards the majority is not fenced.
    daemon.publish(|s| s.view.peers[0].connection = ConnectionState::Connected);
    daemon.publish(|snapshot| {
        snapshot.view.peers[0].connection = ConnectionState::Connecting;
        snapshot.view.peers[0].membership = view::Membership::Dropped;
    });
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(calls(&dir), 1);
}

#[test]
fn any_other_exit_code_confirms_nothing_and_is_reported() {
    for (code, text) in [
        (0, "exited with 0 (not a known exit code"),
        (3, "exited with 3 (the peer's data is inconsistent)"),
        (4, "exited with 4 (the peer is outdated)"),
        (5, "exited with 5 (the peer is unreachable)"),
        (6, "exited with 6 (the peer is Primary)"),
        (8, "exited with 8 (not a known exit code"),
    ] {
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("go"), "").unwrap();
        let daemon = Daemon::start(&with_handler(&dir, code), 0);
        lose(&daemon);
        let status = until(text, || {
            let status = status_of(&daemon);
            status.health_reason.contains(text).then_some(status)
        });
        assert_eq!(
            (status.suspended, status.health),
            (Suspended::Quorum, Verdict::Down)
        );
        // The handler runs once for each loss.
        lose(&daemon);
        assert_eq!(calls(&dir), 1);
        daemon.publish(|s| s.view.peers[0].connection = ConnectionState::Connected);
        until("that it is connected is seen", || {
            (!status_of(&daemon).health_reason.contains("exited with")).then_some(())
        });
        lose(&daemon);
        until("it is called again", || (calls(&dir) == 2).then_some(()));
        assert!(daemon.has_sent_nothing());
    }
}

#[test]
fn a_handler_that_cannot_run_or_times_out_is_reported() {
    let dir = TempDir::new().unwrap();
    let mut config = Config::clone(&with_handler(&dir, 7));
    config.fence_peer.as_mut().unwrap().timeout = Duration::from_millis(100);
    let daemon = Daemon::start(&Arc::new(config), 0);
    lose(&daemon);
    until("that it was killed is told", || {
        status_of(&daemon)
            .health_reason
            .contains("did not exit within")
            .then_some(())
    });
    drop(daemon);

    let mut config = Config::clone(&with_handler(&dir, 7));
    config.fence_peer.as_mut().unwrap().handler = dir.path().join("nothing");
    let daemon = Daemon::start(&Arc::new(config), 0);
    lose(&daemon);
    until("that it is not there is told", || {
        status_of(&daemon)
            .health_reason
            .contains("cannot be run")
            .then_some(())
    });
    assert!(daemon.has_sent_nothing());
}

#[test]
fn the_result_of_a_handler_is_ignored_after_the_peer_reconnected() {
    let dir = TempDir::new().unwrap();
    let config = with_handler(&dir, 7);
    let a = Daemon::start(&config, 0);
    lose(&a);
    until("the handler is called", || (calls(&dir) == 1).then_some(()));
    // The peer reconnects, and is lost again.
    let b = Daemon::start(&config, 1);
    assert!(matches!(a.next(), ToData::Peer { .. }));
    drop(b);
    a.to_control
        .send(ToControl::PeerDown {
            peer: NodeId(1),
            given: 1,
        })
        .unwrap();
    std::fs::write(dir.path().join("go1"), "").unwrap();
    // The first result is for the earlier loss, so the handler runs again.
    until("it is called again", || (calls(&dir) == 2).then_some(()));
    for message in a.unread().drain(..) {
        assert!(matches!(message, ToData::Peer { .. }), "{message:?}");
    }
    std::fs::write(dir.path().join("go2"), "").unwrap();
    let (command, _) = a.next_command();
    assert_eq!(command, AdminCommand::ConfirmStopped { peer: NodeId(1) });
}

#[test]
fn a_promotion_calls_the_handler_when_the_other_node_does_not_come() {
    let dir = TempDir::new().unwrap();
    std::fs::write(dir.path().join("go"), "").unwrap();
    let daemon = Daemon::start(&with_handler(&dir, 5), 0);
    lose(&daemon);
    daemon.publish(|snapshot| {
        snapshot.view.role = Role::Secondary;
        snapshot.view.serving = false;
        snapshot.view.suspended = view::Suspended::No;
        snapshot.view.disk_state = DiskState::Consistent;
    });
    for count in 1..=2 {
        let socket = daemon.config.nodes[0].admin_socket();
        let asking = std::thread::spawn(move || {
            let request = Request::Promote {
                timeout_ms: 5000,
                force: false,
            };
            Client::connect(&socket).unwrap().request(&request).unwrap()
        });
        let (command, answer) = daemon.next_command();
        assert!(matches!(command, AdminCommand::Promote { .. }));
        until("it is called", || (calls(&dir) >= count).then_some(()));
        until("it has ended", || {
            status_of(&daemon)
                .health_reason
                .contains("exited with 5")
                .then_some(())
        });
        let refusal = AdminError::new(ExitCode::NoQuorum, "1 of 2 voters");
        answer.send(Err(refusal)).unwrap();
        let Response::Error(error) = asking.join().unwrap() else {
            panic!()
        };
        assert!(
            error
                .message
                .contains("1 of 2 voters; the fence-peer handler exited with 5")
        );
        assert_eq!(calls(&dir), count);
    }
}

#[test]
fn clients_of_a_primary_without_a_majority_are_disconnected_after_a_while() {
    let dir = TempDir::new().unwrap();
    let mut config = Config::clone(&config(&dir, 3));
    config.policy.disconnect_clients_after_ms = 300;
    let daemon = Daemon::start(&Arc::new(config), 0);
    let until_ns = |seconds: u64| {
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).unwrap();
        Time((u64::try_from(now.tv_sec()).unwrap() + seconds) * 1_000_000_000)
    };
    daemon.publish(|snapshot| {
        snapshot.view.role = Role::Primary;
        snapshot.view.serving = true;
        snapshot.view.lease_until = until_ns(3600);
        snapshot.nbd_clients[0] = 1;
    });
    let opens = || {
        let mut stream = UnixStream::connect(daemon.config.nodes[0].nbd_socket()).unwrap();
        stream.set_read_timeout(Some(WAIT)).unwrap();
        stream.write_all(&GO[..GO.len() - 9]).unwrap();
        let mut seen = Vec::new();
        let mut buffer = [0; 1024];
        loop {
            let n = stream.read(&mut buffer).unwrap();
            seen.extend_from_slice(&buffer[..n]);
            if n == 0 || seen.len() > 18 {
                return String::from_utf8_lossy(&seen).into_owned();
            }
        }
    };
    // While the lease is valid, a client is admitted.
    assert!(!opens().contains("has no quorum"));
    assert!(matches!(daemon.next(), ToData::Client { .. }));

    let began = Instant::now();
    daemon.publish(|snapshot| snapshot.view.lease_until = until_ns(0));
    assert!(matches!(daemon.next(), ToData::DropClients));
    assert!(began.elapsed() >= Duration::from_millis(300));
    until("clients are turned away", || {
        opens().contains("has no quorum").then_some(())
    });
    // The lease is renewed.
    daemon.publish(|snapshot| {
        snapshot.view.lease_until = until_ns(3600);
        snapshot.nbd_clients[0] = 0;
    });
    until("clients are served again", || {
        (!opens().contains("has no quorum")).then_some(())
    });
}

#[test]
fn the_watchdog_is_fed_and_disarmed_only_while_the_node_is_healthy() {
    let dir = TempDir::new().unwrap();
    let device = dir.path().join("watchdog");
    std::fs::write(&device, "").unwrap();
    let mut config = Config::clone(&config(&dir, 3));
    config.watchdog = Some(Watchdog {
        device: device.clone(),
        after: Duration::from_millis(200),
    });
    let config = Arc::new(config);
    let fed = || std::fs::read(&device).unwrap();
    let fed_more = |than: usize| until("it is fed", || (fed().len() > than).then(|| fed().len()));
    let well = |daemon: &Daemon| {
        daemon.publish(|snapshot| {
            snapshot.view.role = Role::Secondary;
            snapshot.at = Time(u64::MAX / 2);
        });
    };
    // A Secondary feeds the watchdog, and a stop disarms it.
    let daemon = Daemon::start(&config, 0);
    well(&daemon);
    fed_more(fed_more(0));
    drop(daemon);
    assert_eq!(fed().last(), Some(&b'V'));

    // A Primary without a lease stops feeding it, and a stop leaves it armed.
    let daemon = Daemon::start(&config, 0);
    well(&daemon);
    fed_more(fed().len());
    daemon.publish(|snapshot| snapshot.view.role = Role::Primary);
    until("it is fed no more", || {
        let before = fed().len();
        std::thread::sleep(2 * crate::control::selffence::FEED);
        (fed().len() == before).then_some(())
    });
    let left = fed().len();
    drop(daemon);
    assert_eq!(fed().len(), left);
    assert_ne!(fed().last(), Some(&b'V'));

    // The daemon does not start if the configured watchdog is missing.
    let mut other = Config::clone(&config);
    other.watchdog.as_mut().unwrap().device = dir.path().join("nothing");
    let listeners = Listeners::bind(&other.nodes[0]).unwrap();
    let (end, _data_end) = channel::connect().unwrap();
    let error = serve(None, Arc::new(other), 0, None, listeners, end, || {
        panic!("it starts")
    });
    let error = error.unwrap_err().to_string();
    assert!(error.contains("[watchdog] device"), "{error}");
}
