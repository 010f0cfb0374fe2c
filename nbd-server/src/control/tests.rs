//! Tests of the control thread. Each test plays the part of the data thread.

mod fencing;
mod findings;
mod last_term;
mod metrics;
mod notify;
mod operators;
mod remote;
mod sockets;
mod tls;
mod trust;

use std::cell::{RefCell, RefMut};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use data_path::channel::meters::Meters;
use data_path::channel::{self, Admission, AnswerSender, Snapshot, Stream, ToControl, ToData};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::{
    KeepAlive, TcpKeepCount, TcpKeepIdle, TcpKeepInterval, TcpUserTimeout,
};
use repl_cluster::admin::client::{Client, status};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{AdminError, Connection, ExitCode, LINE_BYTES_MAX};
use repl_cluster::config::{Config, NodeRole};
use repl_cluster::host::clock::now as boottime;
use repl_cluster::tls::identity::Identity;
use repl_nbd::Terms;
use replicator::io::{AdminCommand, DropReason};
use replicator::meta::config::Name;
use replicator::meta::volumes::VolumeRecord;
use replicator::types::{Epoch, NodeId, Time};
use replicator::view::{ConnectionState, DiskState, Health, PeerView, Role};
use replicator::wire::hello::{HELLO_BYTES, Hello, WIRE_VERSION};
use replicator::wire::numbers::NodeList;
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::ControlError;
use super::daemon::serve;
use repl_cluster::node::listen::Listeners;

const WAIT: Duration = Duration::from_secs(30);

struct Daemon {
    config: Arc<Config>,
    me: usize,
    from_control: Receiver<ToData>,
    unread: RefCell<Vec<ToData>>,
    to_control: mpsc::UnboundedSender<ToControl>,
    snapshot: Arc<Mutex<Snapshot>>,
    meters: Arc<Meters>,
    thread: Option<JoinHandle<Result<(), ControlError>>>,
}

impl Daemon {
    fn start(config: &Arc<Config>, me: usize) -> Self {
        let listeners = Listeners::bind(&config.nodes[me]).unwrap();
        let (end, control) = channel::connect().unwrap();
        let volumes = config.volumes.iter().map(|v| VolumeRecord {
            name: Name::from(&v.name).unwrap(),
            bytes: v.size_bytes,
        });
        control.snapshot.lock().unwrap().volumes = Arc::new(volumes.collect());
        let (ready_sender, ready) = std::sync::mpsc::channel();
        let shared = Arc::clone(config);
        let identity = Identity::load(config, &config.nodes[me]).unwrap();
        let thread = std::thread::spawn(move || {
            let ready = move || ready_sender.send(()).unwrap();
            serve(None, shared, me, identity, listeners, end, ready).map(drop)
        });
        ready.recv_timeout(WAIT).unwrap();
        Self {
            config: Arc::clone(config),
            me,
            from_control: control.receiver,
            unread: RefCell::default(),
            to_control: control.sender,
            snapshot: control.snapshot,
            meters: control.meters,
            thread: Some(thread),
        }
    }

    fn publish(&self, change: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = self.snapshot.lock().unwrap();
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).unwrap();
        snapshot.at = Time(u64::try_from(now.tv_sec()).unwrap() * 1_000_000_000);
        change(&mut snapshot);
        drop(snapshot);
        self.to_control.send(ToControl::Changed).unwrap();
    }

    fn client(&self) -> Client {
        Client::connect(&self.config.nodes[self.me].admin_socket()).unwrap()
    }

    fn call(&self, request: &Request) -> Response {
        self.client().request(request).unwrap()
    }

    fn error(&self, request: &Request) -> (ExitCode, String) {
        match self.call(request) {
            Response::Error(error) => (error.code, error.message),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the messages that no test has taken yet, without the one that every start sends.
    fn unread(&self) -> RefMut<'_, Vec<ToData>> {
        let mut unread = self.unread.borrow_mut();
        unread.extend(self.from_control.try_iter());
        unread.retain(|message| !matches!(message, ToData::EndReservation));
        unread
    }

    /// Waits for the next command, or for the next other message.
    fn take(&self, command: bool) -> ToData {
        loop {
            let mut unread = self.unread();
            match unread
                .iter()
                .position(|message| is_command(message) == command)
            {
                Some(at) => return unread.remove(at),
                None => unread.push(self.from_control.recv_timeout(WAIT).unwrap()),
            }
        }
    }

    fn next(&self) -> ToData {
        self.take(false)
    }

    fn next_command(&self) -> (AdminCommand, AnswerSender) {
        match self.take(true) {
            ToData::Command { command, answer } => (command, answer),
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether the control thread has sent no further message or command.
    fn has_sent_nothing(&self) -> bool {
        self.unread().is_empty()
    }

    fn peer_reason(&self, peer: usize, fragment: &str) {
        let began = Instant::now();
        let socket = self.config.nodes[self.me].admin_socket();
        loop {
            let status = status(&socket).unwrap();
            let reason = status.peers[peer].connection_reason.clone();
            if reason
                .as_ref()
                .is_some_and(|reason| reason.contains(fragment))
            {
                return;
            }
            assert!(began.elapsed() < WAIT, "{fragment:?} is not in {reason:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Sends a request from another thread, so that the test can play the data thread.
fn send_request(daemon: &Daemon, request: Request) -> JoinHandle<Response> {
    let mut client = daemon.client();
    std::thread::spawn(move || client.request(&request).unwrap())
}

fn is_command(message: &ToData) -> bool {
    matches!(message, ToData::Command { .. })
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.to_control.send(ToControl::Ended { failed: None });
        let ended = self.thread.take().unwrap().join();
        if !std::thread::panicking() {
            ended.unwrap().unwrap();
            assert!(!self.config.nodes[self.me].admin_socket().exists());
        }
    }
}

/// Returns a config whose ports were free a moment ago.
fn config(dir: &TempDir, nodes: usize) -> Arc<Config> {
    let text = config_text(dir, nodes);
    Arc::new(Config::parse(Path::new("pbx.toml"), &text).unwrap())
}

fn config_text(dir: &TempDir, nodes: usize) -> String {
    let held: Vec<_> = (0..2 * nodes)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap())
        .collect();
    let port = |i: usize| held[i].local_addr().unwrap().port();
    let mut text = String::from(
        "resource = \"pbx\"\njournal = { size = \"16MiB\" }\nvolume = [{ name = \"db\", size = \"64MiB\" }]\n",
    );
    for i in 0..nodes {
        let name = ["a", "b", "c"][i];
        text.push_str(&format!(
            "[[node]]\nname = \"{name}\"\naddress = \"127.0.0.1:{}\"\nnbd_listen = \"127.0.0.1:{}\"\n\
             data_dir = \"{dir}/%n\"\nrun_dir = \"{dir}/%n\"\n",
            port(2 * i),
            port(2 * i + 1),
            dir = dir.path().display(),
        ));
    }
    text
}

#[test]
fn status_is_answered_before_the_first_snapshot() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 3);
    let daemon = Daemon::start(&config, 1);
    let Response::Status(status) = daemon.call(&Request::Status) else {
        panic!()
    };
    assert_eq!((status.node.as_str(), status.last_progress_ms), ("b", None));
    assert_eq!(status.health, Health::Down);
    assert_eq!(
        status
            .peers
            .iter()
            .map(|p| p.name.as_str())
            .collect::<Vec<_>>(),
        ["a", "c"]
    );

    daemon.publish(|snapshot| {
        snapshot.view.role = Role::Secondary;
        snapshot.view.health = Health::Ok;
        snapshot.view.primary = Some(NodeId(2));
    });
    let Response::Status(status) = daemon.call(&Request::Status) else {
        panic!()
    };
    assert_eq!(status.health, Health::Ok);
    assert_eq!(status.primary.as_deref(), Some("c"));

    // The data thread hangs.
    daemon.publish(|snapshot| snapshot.at = Time(snapshot.at.0 - 60_000_000_000));
    let Response::Status(status) = daemon.call(&Request::Status) else {
        panic!()
    };
    assert_eq!(status.health, Health::Down);
    assert!(
        status.health_reason.contains("has made no progress for 6"),
        "{}",
        status.health_reason
    );

    for socket in [config.nodes[1].admin_socket(), config.nodes[1].nbd_socket()] {
        let mode = std::fs::metadata(socket).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}

#[test]
fn status_names_the_disk_that_is_at_fault_and_the_remedy() {
    let dir = TempDir::new().unwrap();
    let daemon = Daemon::start(&config(&dir, 1), 0);
    let told = |change: fn(&mut Snapshot)| {
        daemon.publish(change);
        let Response::Status(status) = daemon.call(&Request::Status) else {
            panic!()
        };
        (status.health, status.health_reason.clone())
    };
    // A Primary with a hung disk continues on the other nodes' disks.
    let (health, reason) = told(|snapshot| {
        snapshot.view.serving = true;
        snapshot.view.health = Health::Ok;
        snapshot.trouble.silence = Some("/dev/vg0/j: writing 4096 bytes at byte 0".into());
    });
    assert_eq!(health, Health::Degraded);
    assert_eq!(
        reason,
        "/dev/vg0/j: writing 4096 bytes at byte 0; check that device"
    );
    // A Secondary with a hung disk cannot take over.
    let (health, _) = told(|snapshot| snapshot.view.serving = false);
    assert_eq!(health, Health::Down);
    // A read failed, and its client got an error.
    let (health, reason) = told(|snapshot| {
        snapshot.view.serving = true;
        snapshot.trouble.silence = None;
        snapshot.trouble.failure = Some("/dev/vg0/s: reading failed".into());
        snapshot.trouble.advice = "mend or replace that device";
    });
    assert_eq!(health, Health::Degraded);
    assert_eq!(
        reason,
        "/dev/vg0/s: reading failed; let a cluster manager move the service, or else promote another node, mend or replace that device; restart repld: run systemctl restart repld@pbx"
    );
    // A write failed, and the node has stopped serving.
    let (health, reason) = told(|snapshot| {
        snapshot.view.serving = false;
        snapshot.view.disk_state = DiskState::Failed;
        snapshot.view.failed = true;
        snapshot.view.health = Health::Down;
        snapshot.view.health_reason = "a store can not be written".into();
    });
    assert_eq!(health, Health::Down);
    assert_eq!(
        reason,
        "a store can not be written: /dev/vg0/s: reading failed; mend or replace that device; restart repld: run systemctl restart repld@pbx"
    );
}

#[test]
fn commands_are_forwarded_and_their_refusals_come_back() {
    let dir = TempDir::new().unwrap();
    let daemon = Daemon::start(&config(&dir, 1), 0);
    let socket = daemon.config.nodes[0].admin_socket();
    let earliest = boottime().after(1_234_000_000);
    let asking = std::thread::spawn(move || {
        let mut client = Client::connect(&socket).unwrap();
        client
            .request(&Request::Promote {
                timeout_ms: 1234,
                force: false,
            })
            .unwrap()
    });
    let (command, answer) = daemon.next_command();
    let AdminCommand::Promote { deadline } = command else {
        panic!("{command:?}")
    };
    assert!((earliest..=boottime().after(1_234_000_000)).contains(&deadline));
    let refusal = AdminError::new(ExitCode::OtherPrimary, "node b is Primary");
    answer.send(Err(refusal)).unwrap();
    let Response::Error(error) = asking.join().unwrap() else {
        panic!()
    };
    assert_eq!(
        (error.code, error.message.as_str()),
        (ExitCode::OtherPrimary, "node b is Primary")
    );

    let (code, text) = daemon.error(&Request::Connect {
        peer: "x".to_owned(),
    });
    assert!(
        code == ExitCode::Usage && text.contains("no peer \"x\""),
        "{text}"
    );
}

#[test]
fn a_disconnect_that_loses_the_quorum_has_a_notice() {
    let dir = TempDir::new().unwrap();
    let daemon = Daemon::start(&config(&dir, 3), 0);
    daemon.publish(|snapshot| {
        snapshot.view.quorum = true;
        snapshot.view.peers.push(PeerView {
            node: NodeId(1),
            connection: ConnectionState::Connected,
            ..PeerView::default()
        });
    });
    let socket = daemon.config.nodes[0].admin_socket();
    let asking = std::thread::spawn(move || {
        Client::connect(&socket)
            .unwrap()
            .request(&Request::Disconnect {
                peer: "b".to_owned(),
            })
    });
    let (command, answer) = daemon.next_command();
    assert_eq!(command, AdminCommand::Disconnect { peer: NodeId(1) });
    answer.send(Ok(())).unwrap();
    let Response::Done {
        notice: Some(notice),
        ..
    } = asking.join().unwrap().unwrap()
    else {
        panic!()
    };
    assert!(notice.contains("quorum of 2 is lost"), "{notice}");
}

#[test]
fn an_invalid_request_gets_an_error_and_ends_the_connection() {
    let dir = TempDir::new().unwrap();
    let daemon = Daemon::start(&config(&dir, 1), 0);
    let long = vec![b'x'; LINE_BYTES_MAX];
    for (bytes, fragment) in [
        (&b"hello\n"[..], "cannot read"),
        (b"{\"verb\":\"format\"}\n", "cannot read"),
        (b"\xff\n", "cannot read"),
        (&long, "longer than"),
    ] {
        let mut stream = UnixStream::connect(daemon.config.nodes[0].admin_socket()).unwrap();
        stream.write_all(bytes).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(fragment), "{answer}");
    }
}

#[test]
fn events_begin_with_the_current_state() {
    let dir = TempDir::new().unwrap();
    let daemon = Daemon::start(&config(&dir, 1), 0);
    let mut client = daemon.client();
    client.submit(&Request::Events).unwrap();
    for what in ["exists resource pbx", "exists volume db"] {
        let Response::Event(event) = client.receive(Some(WAIT)).unwrap() else {
            panic!()
        };
        assert!(event.to_string().contains(what), "{event}");
    }
    daemon.publish(|snapshot| snapshot.view.role = Role::Primary);
    let Response::Event(event) = client.receive(Some(WAIT)).unwrap() else {
        panic!()
    };
    assert_eq!(event.changes["role"], "Primary");

    let mut watch = daemon.client();
    watch.submit(&Request::Watch).unwrap();
    for _ in 0..2 {
        assert!(matches!(
            watch.receive(Some(WAIT)).unwrap(),
            Response::Status(_)
        ));
    }
}

#[test]
fn news_come_at_once_then_at_a_change_or_at_the_limit() {
    follow_news(false);
    follow_news(true);
}

fn follow_news(omits_repeats: bool) {
    use repl_cluster::admin::protocol::{Request, Response};
    use repl_cluster::manager::admin::service::ServiceRequest;
    let dir = TempDir::new().unwrap();
    let daemon = Daemon::start(&config(&dir, 2), 0);
    let mut client = daemon.client();
    if omits_repeats {
        let report = repl_cluster::admin::feed::status(&mut client).unwrap();
        client.omit_repeats(&report).unwrap();
    }
    let mut next = |limit_ms| {
        let began = std::time::Instant::now();
        client.submit(&Request::AwaitNews { limit_ms }).unwrap();
        let Response::News {
            waited_ms,
            status,
            view,
        } = client.receive(Some(WAIT)).unwrap()
        else {
            panic!()
        };
        assert!(u128::from(waited_ms) <= began.elapsed().as_millis());
        (status.role, view.awaits_count, waited_ms)
    };
    next(u16::MAX);
    assert!((0..100).any(|_| next(50).2 >= 50), "repld does not wait");
    daemon.publish(|snapshot| snapshot.view.role = Role::Primary);
    assert_eq!(next(u16::MAX).0, Role::Primary);
    let request = ServiceRequest::AwaitCount;
    daemon
        .client()
        .request(&Request::Service { request })
        .unwrap();
    assert!(next(u16::MAX).1);
}

#[test]
fn a_second_daemon_does_not_take_the_sockets() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let daemon = Daemon::start(&config, 0);
    assert!(Listeners::bind(&config.nodes[0]).is_err());
    let mut other = config.nodes[1].clone();
    other.run_dir = config.nodes[0].run_dir.clone();
    let error = Listeners::bind(&other).unwrap_err().to_string();
    assert!(error.contains("another program listens"), "{error}");
    drop(daemon);
    // A daemon that does not accept connections yet also owns its socket.
    let starting = crate::fixtures::full(&other.admin_socket());
    let error = Listeners::bind(&other).unwrap_err().to_string();
    assert!(error.contains("another program listens"), "{error}");
    drop(starting);

    // A stale socket is replaced, but a regular file is not.
    let node = &config.nodes[0];
    drop(std::os::unix::net::UnixListener::bind(node.nbd_socket()).unwrap());
    drop(Listeners::bind(node).unwrap());
    std::fs::remove_file(node.nbd_socket()).unwrap();
    std::fs::write(node.nbd_socket(), "x").unwrap();
    let error = Listeners::bind(node).unwrap_err().to_string();
    assert!(error.contains("is not a socket"), "{error}");
}

/// The client's flags, GO for "db" without information requests, and the first bytes of a request.
const GO: &[u8] = b"\0\0\0\x03IHAVEOPT\0\0\0\x07\0\0\0\x08\0\0\0\x02db\0\0\x25\x60\x95\x13early";

/// Requests an export, and reads until the refusal contains `why`.
fn is_refused(mut client: impl Read + Write, why: &str) {
    client.write_all(&GO[..GO.len() - 9]).unwrap();
    let mut seen = Vec::new();
    let mut buffer = [0; 1024];
    while !String::from_utf8_lossy(&seen).contains(why) {
        let n = client.read(&mut buffer).unwrap();
        assert_ne!(n, 0, "{}", String::from_utf8_lossy(&seen));
        seen.extend_from_slice(&buffer[..n]);
    }
}

#[test]
fn clients_are_refused_or_handed_over_with_what_they_sent_early() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let daemon = Daemon::start(&config, 0);
    daemon.publish(|snapshot| snapshot.view.primary = Some(NodeId(1)));
    let refused = UnixStream::connect(config.nodes[0].nbd_socket()).unwrap();
    refused.set_read_timeout(Some(WAIT)).unwrap();
    is_refused(refused, "b is Primary of pbx");

    let mut buffer = [0; 1024];
    daemon.publish(|snapshot| snapshot.view.serving = true);
    let mut unix = UnixStream::connect(config.nodes[0].nbd_socket()).unwrap();
    unix.write_all(GO).unwrap();
    let mut tcp = TcpStream::connect(config.nodes[0].nbd_listen.unwrap()).unwrap();
    let first = daemon.next();
    tcp.write_all(GO).unwrap();
    for (message, is_tcp) in [(first, false), (daemon.next(), true)] {
        let ToData::Client {
            stream,
            tls: None,
            admission:
                Admission::Plain {
                    volume,
                    client: Some(_),
                },
            terms,
            leftover,
        } = message
        else {
            panic!("{message:?}")
        };
        assert_eq!(volume.0, 0);
        assert_eq!(terms, Terms::default());
        assert_eq!(leftover, b"\x25\x60\x95\x13early");
        // The control thread has left no read in flight that could take these bytes.
        match (stream, is_tcp) {
            (Stream::Unix(mut stream), false) => {
                unix.write_all(b"more").unwrap();
                stream.read_exact(&mut buffer[..4]).unwrap();
            }
            (Stream::Tcp(mut stream), true) => {
                assert!(stream.nodelay().unwrap());
                // Keepalive detects a dead host even on an idle connection.
                let kept = getsockopt(&stream, KeepAlive);
                assert_eq!(kept, Ok(true));
                // The kernel ends an idle connection after this time, whatever the count of probes
                // is.
                let silent = getsockopt(&stream, TcpKeepIdle).unwrap();
                let probes = getsockopt(&stream, TcpKeepCount).unwrap();
                let between = getsockopt(&stream, TcpKeepInterval).unwrap();
                let until = getsockopt(&stream, TcpUserTimeout).unwrap();
                assert_eq!(until, (silent + probes * between) * 1000);
                tcp.write_all(b"more").unwrap();
                stream.read_exact(&mut buffer[..4]).unwrap();
            }
            (other, _) => panic!("{other:?}"),
        }
        assert_eq!(&buffer[..4], b"more");
    }
}

#[test]
fn two_nodes_connect_and_reconnect() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let a = Daemon::start(&config, 0);
    a.peer_reason(0, "refused");
    let b = Daemon::start(&config, 1);
    let meet = || {
        let ToData::Peer {
            stream: Stream::Tcp(mut at_a),
            peer,
            ..
        } = a.next()
        else {
            panic!()
        };
        assert_eq!(peer, NodeId(1));
        let ToData::Peer {
            stream: Stream::Tcp(mut at_b),
            peer,
            ..
        } = b.next()
        else {
            panic!()
        };
        assert_eq!(peer, NodeId(0));
        at_a.write_all(b"frame").unwrap();
        let mut frame = [0; 5];
        at_b.read_exact(&mut frame).unwrap();
        assert_eq!(&frame, b"frame");
    };
    meet();
    a.to_control
        .send(ToControl::PeerDown {
            peer: NodeId(1),
            given: 1,
        })
        .unwrap();
    meet();
    // A late report about the first connection must not affect the second.
    let first = ToControl::PeerDown {
        peer: NodeId(1),
        given: 1,
    };
    a.to_control.send(first).unwrap();

    // A disconnected node gives that as its reason to the peer that dials.
    b.to_control
        .send(ToControl::Reach {
            peer: NodeId(0),
            wanted: false,
        })
        .unwrap();
    let status = || status(&config.nodes[1].admin_socket()).unwrap();
    let began = Instant::now();
    while status().peers[0].connection != Connection::StandAlone {
        assert!(began.elapsed() < WAIT);
    }
    a.to_control
        .send(ToControl::PeerDown {
            peer: NodeId(1),
            given: 2,
        })
        .unwrap();
    a.peer_reason(
        0,
        "the peer refused: b is disconnected from a; run replctl connect a on b",
    );
    assert!(b.has_sent_nothing());
    b.to_control
        .send(ToControl::Reach {
            peer: NodeId(0),
            wanted: true,
        })
        .unwrap();
    meet();

    // The status keeps the reason for StandAlone until an operator connects again.
    let why = DropReason::Unrelated("they went on without each other");
    b.to_control
        .send(ToControl::StandAlone {
            peer: NodeId(0),
            why,
        })
        .unwrap();
    b.peer_reason(
        0,
        "the peer's data is unrelated: they went on without each other; after you have fixed that, run replctl connect",
    );
    b.to_control
        .send(ToControl::Reach {
            peer: NodeId(0),
            wanted: true,
        })
        .unwrap();
    a.to_control
        .send(ToControl::PeerDown {
            peer: NodeId(1),
            given: 3,
        })
        .unwrap();
    meet();
}

#[test]
fn nodes_with_different_configs_do_not_connect() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let mut other = Config::clone(&config);
    other.nodes[0].role = NodeRole::Witness;
    let a = Daemon::start(&config, 0);
    let b = Daemon::start(&Arc::new(other), 1);
    a.peer_reason(0, "the peer refused: the peer's config has different nodes");
    b.peer_reason(0, "the peer's config has different nodes");
    assert!(a.has_sent_nothing() && b.has_sent_nothing());

    // A client that is not a node gets an explanation, and changes nothing.
    let mut stranger = TcpStream::connect(config.nodes[1].address).unwrap();
    stranger.write_all(&[b'x'; 512]).unwrap();
    let mut answer = Vec::new();
    stranger.read_to_end(&mut answer).unwrap();
    assert!(String::from_utf8_lossy(&answer).contains("is not a repld node"));
}

#[test]
fn a_failed_node_refuses_connections_with_the_reason() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 3);
    // b accepts a, and dials c.
    let b = Daemon::start(&config, 1);
    b.publish(|snapshot| snapshot.view.failed = true);
    let others = [0, 2].map(|me| Daemon::start(&config, me));
    // The first argument is the index in the node's list of peers.
    others[0].peer_reason(0, "b has stopped replicating");
    others[1].peer_reason(1, "b has stopped replicating");
    b.peer_reason(1, "b has stopped replicating");
    assert!(b.has_sent_nothing());
}

#[test]
fn a_node_that_is_not_dialled_reports_the_reason() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    // b has a new address, but a's config still has the old one.
    let mut moved = Config::clone(&config);
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    moved.nodes[1].address = free.local_addr().unwrap();
    drop(free);
    let b = Daemon::start(&Arc::new(moved), 1);
    b.peer_reason(0, "refused");
    let a = Daemon::start(&config, 0);
    a.peer_reason(0, "refused");
    b.peer_reason(
        0,
        "the peer's config has different nodes, roles or addresses",
    );
    a.peer_reason(
        0,
        "its incoming connection failed: the peer's config has different nodes, roles or addresses",
    );
    assert!(a.has_sent_nothing() && b.has_sent_nothing());
}

#[test]
fn a_query_does_not_change_the_connection_reason() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 2);
    let b = Daemon::start(&config, 1);
    let name = |text: &str| Name::from(text).unwrap();
    let question = Hello {
        version: WIRE_VERSION,
        level: replicator::wire::hello::FEATURE_LEVEL,
        encrypts: false,
        digest: config.digest(),
        resource: name("pbx"),
        from: name("a"),
        to: name("b"),
        nodes: NodeList::default(),
        refusal: None,
    };
    let mut asking = TcpStream::connect(config.nodes[1].address).unwrap();
    asking
        .write_all(&question.refuse("replctl check only looks").encode())
        .unwrap();
    let mut answer = [0; HELLO_BYTES];
    asking.read_exact(&mut answer).unwrap();
    let answer = Hello::decode(&answer).unwrap();
    assert_eq!(
        (answer.from.as_str(), answer.digest),
        ("b", config.digest())
    );
    assert!(answer.refusal.unwrap().contains("replctl check only looks"));
    let reason = status(&config.nodes[1].admin_socket()).unwrap().peers[0]
        .connection_reason
        .clone();
    assert!(reason.is_none_or(|text| !text.contains("only looks")));
    assert!(b.has_sent_nothing());
}

#[test]
fn a_socket_with_a_dropped_read_is_never_handed_on() {
    let (ours, mut theirs) = UnixStream::pair().unwrap();
    let runtime = super::runtime::Runtime::new().unwrap();
    let handed_on = runtime.block_on(async {
        let socket = super::runtime::Socket::new(Stream::Unix(ours)).unwrap();
        let late = tokio::time::timeout(Duration::from_millis(10), socket.read(16)).await;
        assert!(late.is_err());
        socket.into_parts()
    });
    assert!(handed_on.is_none());
    theirs.set_read_timeout(Some(WAIT)).unwrap();
    assert_eq!(
        theirs.read(&mut [0; 16]).unwrap(),
        0,
        "it has to be shut down"
    );
}

#[test]
fn clients_that_never_choose_are_bounded() {
    let dir = TempDir::new().unwrap();
    let config = config(&dir, 1);
    let _daemon = Daemon::start(&config, 0);
    let greeted = || {
        let mut stream = UnixStream::connect(config.nodes[0].nbd_socket()).unwrap();
        stream.set_read_timeout(Some(WAIT)).unwrap();
        let bytes = stream.read(&mut [0; 18]).unwrap();
        (bytes > 0).then_some(stream)
    };
    let held: Vec<_> = (0..super::NBD_NEGOTIATING_MAX)
        .map(|_| greeted().unwrap())
        .collect();
    // One more client evicts the oldest. A new client is never locked out.
    let more = greeted().unwrap();
    let ends = |stream: &UnixStream| matches!((&mut &*stream).read(&mut [0; 16]), Ok(0));
    assert!(ends(&held[0]));
    drop(held);
    let again: Vec<_> = (0..3 * super::NBD_NEGOTIATING_MAX)
        .map(|_| greeted().unwrap())
        .collect();
    assert!(ends(&more) && ends(&again[0]));
    greeted().unwrap();
}
