//! Tests the reactor with the real core and the minimum amount of memory.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use data_path::channel::Snapshot;
use data_path::reactor::CLIENTS_MAX;
use repl_nbd::protocol::CommandFlags;
use repl_nbd::wire::request;
use repl_nbd::{Cookie, SIMPLE_REPLY_BYTES};
use replicator::io::AdminCommand;

use crate::concurrent_reads::{KINDS, PipelinedClient};
use crate::support::Node;

const READ: u16 = 0;
const WRITE: u16 = 1;
const LENGTH: u32 = 1 << 20;
/// The number of concurrent writers. Their payloads together exceed the client memory.
const CLIENTS: u64 = 24;
/// The number of clients that never read a reply or send a payload. Together with one working
/// client they reach the connection limit.
const IDLE_CLIENTS: u64 = CLIENTS_MAX as u64 - 1;
const READS: u64 = 64;

#[test]
fn concurrent_large_writes_all_complete() {
    let node = Node::start(1, 0, || {});
    let writes = start_stalled_writes(&node);
    finish_writes(writes);
    node.stop();
}

#[test]
fn unread_replies_do_not_block_writes_that_have_started() {
    let node = Node::start(1, 0, || {});
    let writes = start_stalled_writes(&node);
    // This client never reads its replies.
    let mut idle = node.client();
    for n in 0..READS {
        let header = request(READ, CommandFlags::default(), Cookie(n), 0, LENGTH / 4);
        idle.write_all(&header).unwrap();
    }
    node.wait_for(|s| s.queues.read_answers.used > 0);
    finish_writes(writes);
    drop(idle);
    node.stop();
}

/// Starts large writes without sending their payloads, and waits until each has allocated a buffer.
fn start_stalled_writes(node: &Node) -> Vec<UnixStream> {
    let promote = AdminCommand::Promote {
        deadline: crate::support::deadline(),
    };
    node.command(promote).unwrap();
    node.wait_for(|s| s.view.serving);
    let clients = (0..CLIENTS).map(|n| {
        let mut client = node.client();
        let offset = n % 8 * u64::from(LENGTH);
        let header = request(WRITE, CommandFlags::default(), Cookie(n), offset, LENGTH);
        client.write_all(&header).unwrap();
        client
    });
    let clients: Vec<_> = clients.collect();
    // No piece is smaller than 16 blocks.
    node.wait_for(|s| u64::from(s.queues.memory[0].used) >= 16 * CLIENTS);
    clients
}

fn finish_writes(writes: Vec<UnixStream>) {
    let writes = writes.into_iter().map(|mut client| {
        std::thread::spawn(move || {
            let within = Some(Duration::from_secs(60));
            client.set_write_timeout(within).unwrap();
            client.set_read_timeout(within).unwrap();
            client
                .write_all(&vec![7; LENGTH as usize])
                .expect("the server accepts the data");
            let mut reply = [0; SIMPLE_REPLY_BYTES];
            client.read_exact(&mut reply).expect("a reply arrives");
            assert_eq!(reply[4..8], [0; 4], "the request succeeds");
        })
    });
    let writes: Vec<_> = writes.collect();
    for write in writes {
        write.join().unwrap();
    }
}

#[test]
fn idle_clients_cannot_starve_a_working_client() {
    // Vary the read size, so that the idle clients fill their budget in one step or in many.
    for read_bytes in [LENGTH, 32 << 10, 4096] {
        let node = Node::start(1, 0, || {});
        let promote = AdminCommand::Promote {
            deadline: crate::support::deadline(),
        };
        node.command(promote).unwrap();
        node.wait_for(|s| s.view.serving);
        let idle = idle_clients(&node, read_bytes);
        let mut client = node.client();
        let within = Some(Duration::from_secs(20));
        client.set_read_timeout(within).unwrap();
        client.set_write_timeout(within).unwrap();
        // The idle clients keep taking freed memory during these reads.
        for n in 0..500 {
            let length = [4096, 4096, 65_536, 100_000, LENGTH, 4 * LENGTH][n % 6];
            let header = request(READ, CommandFlags::default(), Cookie(0), 4095, length);
            client.write_all(&header).unwrap();
            let mut reply = vec![0; SIMPLE_REPLY_BYTES + length as usize];
            let answered = client.read_exact(&mut reply);
            answered.unwrap_or_else(|e| panic!("{length} bytes beside {read_bytes}: {e}"));
            assert_eq!(reply[4..8], [0; 4], "the request succeeds");
        }
        let payload = vec![5; 8 * LENGTH as usize];
        for n in 0..20 {
            let length = payload.len() as u32;
            let header = request(WRITE, CommandFlags::default(), Cookie(n), 0, length);
            client.write_all(&header).unwrap();
            client
                .write_all(&payload)
                .expect("the server accepts the data");
            let mut reply = [0; SIMPLE_REPLY_BYTES];
            client.read_exact(&mut reply).expect("a reply arrives");
            assert_eq!(reply[4..8], [0; 4], "the request succeeds");
        }
        drop(idle);
        node.stop();
    }
}

#[test]
fn reads_complete_during_a_held_write_when_memory_is_short() {
    let node = Node::holding();
    let idle = idle_clients(&node, LENGTH);
    for headers in KINDS {
        node.wait_for(|s| u64::from(s.queues.nbd_connections.used) == IDLE_CLIENTS);
        let mut client = PipelinedClient::new(&node, headers);
        client.write(0, 0, &[1; 4096]);
        for _ in 0..50 {
            let lengths = [4096, 65_536, 4096, 100_000, 4096, 4 << 20, 65_536, 1 << 20];
            for (cookie, length) in (1..).zip(lengths) {
                client.read(cookie, 4095, length);
            }
            for _ in lengths {
                client.answer();
            }
        }
    }
    drop(idle);
    node.stop();
}

/// Connects the idle clients, and waits until their memory usage has stopped growing.
fn idle_clients(node: &Node, read_bytes: u32) -> Vec<UnixStream> {
    let clients = (0..IDLE_CLIENTS).map(|number| {
        let is_writer = number % 2 == 0 && read_bytes == LENGTH;
        idle_client(node, is_writer, read_bytes)
    });
    let clients = clients.collect();
    let taken = |s: &Snapshot| (s.queues.read_answers.used, s.queues.memory[0].used);
    let (mut before, mut since) = (taken(&node.handle.snapshot()), Instant::now());
    node.wait_for(|s| {
        if taken(s) != before {
            (before, since) = (taken(s), Instant::now());
        }
        let answers = s.queues.read_answers;
        answers.used * 2 > answers.limit && since.elapsed() > Duration::from_millis(500)
    });
    clients
}

/// Connects a client that announces a write and sends no payload, or that sends many reads and
/// receives no reply.
fn idle_client(node: &Node, is_writer: bool, read_bytes: u32) -> UnixStream {
    let mut client = node.client();
    if is_writer {
        let header = request(WRITE, CommandFlags::default(), Cookie(0), 0, 32 * LENGTH);
        client.write_all(&header).unwrap();
        return client;
    }
    client.set_nonblocking(true).unwrap();
    for n in 0..1000 {
        let offset = n % 8 * u64::from(LENGTH);
        let header = request(READ, CommandFlags::default(), Cookie(n), offset, read_bytes);
        if client.write_all(&header).is_err() {
            break;
        }
    }
    client
}
