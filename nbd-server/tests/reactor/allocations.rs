//! Tests that the data thread never calls the system allocator after warm-up (P8). An allocation
//! could deadlock, because the kernel may be writing memory back to the very disk that the thread
//! serves.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Mutex;
use std::time::Duration;

use data_path::channel::{ToData, UndoParams};
use data_path::reactor::counting_allocator::{Counting, allocations, count_this_thread};
use repl_cluster::admin::client::Client;
use repl_cluster::admin::lease;
use repl_cluster::config::limits::UNDO_BYTES_MIN;
use repl_cluster::nbd_client::claim;
use repl_nbd::protocol::CommandFlags;
use repl_nbd::wire::request;
use repl_nbd::{Cookie, Headers, SIMPLE_REPLY_BYTES, Terms};
use replicator::io::AdminCommand;
use replicator::types::NodeId;
use replicator::undo::driver::UndoView;
use replicator::view::{ConnectionState, Health, PeerView};

use crate::support::{Node, REQUESTS_MAX, VOLUME_BYTES};

/// Serializes the tests, because they share the allocation counter.
static SERIAL: Mutex<()> = Mutex::new(());

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns the lowest allocation count of up to three rounds. On a busy machine an expired lease or
/// a slow disk causes a log message, which allocates, but not in every round.
fn fewest_allocations(mut round: impl FnMut()) -> u64 {
    let mut least = u64::MAX;
    for _ in 0..3 {
        let before = allocations();
        round();
        least = least.min(allocations() - before);
        if least == 0 {
            break;
        }
    }
    least
}

#[test]
fn requests_allocate_nothing() {
    let _one_at_a_time = SERIAL.lock().expect("no other test failed");
    let node = Node::serving_with(REQUESTS_MAX, count_this_thread);
    work_without_allocating(&node);
    work_in_chunks_without_allocating(&node);
    node.stop();
}

/// Like `work_without_allocating`, but with structured replies, errors and BLOCK_STATUS.
fn work_in_chunks_without_allocating(node: &Node) {
    let terms = Terms {
        headers: Headers::Structured,
        allocation: true,
        read_only: false,
    };
    let mut socket = node.client_on(terms, Vec::new());
    let mut payload = vec![7; 3 << 20];
    payload[8192..16_384].fill(0);
    let mut answer = vec![0; payload.len() + 64];
    let mut round = |count: u64| {
        for n in 0..count {
            let length = [512, 4096, 16_384, 50_000, 1 << 20, 3 << 20][n as usize % 6];
            // WRITE, READ, FLUSH, TRIM, CACHE, WRITE_ZEROES, BLOCK_STATUS, and an unknown command.
            for command in [1, 0, 3, 4, 5, 6, 7, 9] {
                let (flags, offset) = (CommandFlags::default(), n * 4096);
                let header = request(command, flags, Cookie(n), offset, length as u32);
                socket.write_all(&header).expect("a request");
                if command == 1 {
                    socket.write_all(&payload[..length]).expect("its data");
                }
                loop {
                    socket.read_exact(&mut answer[..20]).expect("a chunk");
                    let done = answer[5] == 1;
                    let bytes = answer[16..20]
                        .iter()
                        .fold(0, |n, &b| n << 8 | usize::from(b));
                    socket
                        .read_exact(&mut answer[..bytes])
                        .expect("its payload");
                    if done {
                        break;
                    }
                }
            }
            if n % 6 == 5 {
                wait_for_peers(node);
            }
        }
    };
    round(60);
    let during = fewest_allocations(|| round(120));
    assert_eq!(during, 0, "allocations of 960 requests");
}

/// Covers the Primary and both Secondaries.
#[test]
fn replicated_requests_allocate_nothing() {
    let _one_at_a_time = SERIAL.lock().expect("no other test failed");
    let nodes = [0, 1, 2].map(|me| Node::start(3, me, count_this_thread));
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        let id = |n: usize| NodeId(n as u8);
        nodes[a].join(id(a), &nodes[b], id(b));
    }
    let promote = AdminCommand::Promote {
        deadline: crate::support::deadline(),
    };
    nodes[0].command(promote).expect("all nodes are there");
    work_without_allocating(&nodes[0]);
    work_in_chunks_without_allocating(&nodes[0]);
    for node in nodes {
        node.stop();
    }
}

/// The file is so small that the recent ring also drops points.
#[test]
fn saving_old_blocks_allocates_nothing() {
    let _one_at_a_time = SERIAL.lock().expect("no other test failed");
    let dir = tempfile::tempdir().expect("made");
    let node = Node::start(1, 0, count_this_thread);
    let deadline = crate::support::deadline();
    node.command(AdminCommand::Promote { deadline })
        .expect("it is alone");
    let file = UndoParams {
        path: dir.path().join("undo"),
        bytes: UNDO_BYTES_MIN,
        keep_ms: 3_600_000,
    };
    assert!(node.handle.send(ToData::Undo(Some(file))));
    node.wait_for(|snapshot| matches!(snapshot.undo, UndoView::Saving(_)));

    let (mut socket, payload) = (node.client(), vec![7; 1 << 20]);
    let mut round = || {
        for n in 0..VOLUME_BYTES >> 20 {
            let header = request(1, CommandFlags::default(), Cookie(n), n << 20, 1 << 20);
            socket.write_all(&header).expect("a write");
            socket.write_all(&payload).expect("its data");
            socket
                .read_exact(&mut [0; SIMPLE_REPLY_BYTES])
                .expect("its reply");
        }
    };
    round();
    assert_eq!(fewest_allocations(round), 0);
    node.wait_for(|snapshot| match snapshot.undo {
        UndoView::Saving(view) => view.rings.iter().any(|r| r.written_bytes > r.bytes),
        _ => false,
    });
    node.stop();
}

#[test]
fn requests_under_a_write_lease_allocate_nothing() {
    let _one_at_a_time = SERIAL.lock().expect("no other test failed");
    let (dir, bound) = (tempfile::tempdir().expect("made"), Duration::from_secs(60));
    let node = Node::with_sockets(dir.path(), count_this_thread);
    let deadline = crate::support::deadline();
    node.command(AdminCommand::Promote { deadline })
        .expect("it is alone");
    let mut admin = Client::connect(&dir.path().join("admin.sock")).expect("it listens");
    let lease = lease::take(&mut admin, "", false, bound).expect("granted");
    let opened = claim::open_local(&dir.path().join("nbd.sock"), &lease.export, bound);
    work_on(&node, opened.expect("served").stream);
    node.stop();
}

/// With a peer missing, the health status has a reason to report in every turn.
#[test]
fn requests_without_a_peer_allocate_nothing() {
    let _one_at_a_time = SERIAL.lock().expect("no other test failed");
    let [a, b, c] = [0, 1, 2].map(|me| Node::start(3, me, count_this_thread));
    a.join(NodeId(0), &b, NodeId(1));
    a.join(NodeId(0), &c, NodeId(2));
    let promote = AdminCommand::Promote {
        deadline: crate::support::deadline(),
    };
    a.command(promote).expect("all nodes are there");
    c.stop();
    a.wait_for(|snapshot| snapshot.view.health == Health::Degraded);
    work_without_allocating(&a);
    a.stop();
    b.stop();
}

/// Waits until the peers have caught up. On a busy machine a peer could otherwise fall out of the
/// journal, and the log message about that would allocate.
fn wait_for_peers(node: &Node) {
    let has_all = |peer: &PeerView| {
        peer.behind_bytes == Some(0) || peer.connection != ConnectionState::Connected
    };
    node.wait_for(|snapshot| snapshot.view.peers.iter().all(has_all));
}

fn work_without_allocating(node: &Node) {
    work_on(node, node.client());
}

fn work_on(node: &Node, mut socket: UnixStream) {
    let payload = vec![7; 3 << 20];
    let mut answer = vec![0; payload.len() + SIMPLE_REPLY_BYTES];
    let mut round = |count: u64| {
        for n in 0..count {
            let length = [512, 4096, 16_384, 50_000, 1 << 20, 3 << 20][n as usize % 6];
            let header = |command| {
                let flags = CommandFlags::default();
                request(command, flags, Cookie(n), n * 4096, length as u32)
            };
            socket.write_all(&header(1)).expect("a write");
            socket.write_all(&payload[..length]).expect("its data");
            socket
                .read_exact(&mut answer[..SIMPLE_REPLY_BYTES])
                .expect("its reply");
            socket.write_all(&header(0)).expect("a read");
            socket
                .read_exact(&mut answer[..SIMPLE_REPLY_BYTES + length])
                .expect("its data");
            for command in [3, 4, 6] {
                socket.write_all(&header(command)).expect("a request");
                socket
                    .read_exact(&mut answer[..SIMPLE_REPLY_BYTES])
                    .expect("its reply");
            }
            if n % 6 == 5 {
                wait_for_peers(node);
            }
        }
    };
    round(60);
    assert!(allocations() > 0, "the counter counts");
    let during = fewest_allocations(|| round(300));
    assert_eq!(during, 0, "allocations of 1500 requests");
}
