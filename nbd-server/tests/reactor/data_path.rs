//! Tests the reactor with real sockets and files.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use data_path::channel::ToControl;
use data_path::reactor::client::JOBS_MAX;
use repl_cluster::admin::ExitCode;
use repl_nbd::protocol::CommandFlags;
use repl_nbd::wire::request;
use repl_nbd::{Cookie, SIMPLE_REPLY_BYTES};
use replicator::io::AdminCommand;
use replicator::types::*;

use crate::support::{Node, VOLUME_BYTES};

const READ: u16 = 0;
const WRITE: u16 = 1;
const DISCONNECT: u16 = 2;
const FLUSH: u16 = 3;
const TRIM: u16 = 4;
const WRITE_ZEROES: u16 = 6;

fn header(command: u16, cookie: u64, offset: u64, length: usize) -> [u8; 28] {
    let length = u32::try_from(length).unwrap();
    request(
        command,
        CommandFlags::default(),
        Cookie(cookie),
        offset,
        length,
    )
}

fn reply(socket: &mut UnixStream) -> (u64, u32) {
    let mut bytes = [0; SIMPLE_REPLY_BYTES];
    socket.read_exact(&mut bytes).expect("a reply");
    assert_eq!(bytes[..4], [0x67, 0x44, 0x66, 0x98]);
    let number = |range: std::ops::Range<usize>| {
        bytes[range]
            .iter()
            .fold(0_u64, |n, b| n << 8 | u64::from(*b))
    };
    (number(8..16), number(4..8) as u32)
}

fn pattern(seed: u64, bytes: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    (0..bytes)
        .map(|_| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 56) as u8
        })
        .collect()
}

fn write(socket: &mut UnixStream, cookie: u64, offset: u64, data: &[u8]) {
    socket
        .write_all(&header(WRITE, cookie, offset, data.len()))
        .unwrap();
    socket.write_all(data).unwrap();
    assert_eq!(reply(socket), (cookie, 0));
}

fn read(socket: &mut UnixStream, cookie: u64, offset: u64, length: usize) -> Vec<u8> {
    socket
        .write_all(&header(READ, cookie, offset, length))
        .unwrap();
    assert_eq!(reply(socket), (cookie, 0));
    let mut data = vec![0; length];
    socket.read_exact(&mut data).unwrap();
    data
}

#[test]
fn written_data_is_read_back_at_any_size_and_alignment() {
    let node = Node::serving();
    let mut socket = node.client();
    const MIB: usize = 1 << 20;
    let cases = [
        (0, 1),
        (4095, 2),
        (4096, 4096),
        (123, 16 << 10),
        (8192, (16 << 10) + 1),
        (4097, 64 << 10),
        (1, 300_001),
        (0, MIB),
        (4095, MIB),
        (777, MIB + 1),
        (MIB as u64 - 1, 3 * MIB + 7),
        (5, 32 * MIB),
        (VOLUME_BYTES - 70_001, 70_001),
    ];
    for (cookie, (offset, length)) in (0_u64..).zip(cases) {
        let data = pattern(cookie, length);
        write(&mut socket, cookie, offset, &data);
        assert!(
            read(&mut socket, cookie, offset, length) == data,
            "{length} bytes at {offset}"
        );
    }
    drop(socket);
    let snapshot = node.wait_for(|snapshot| snapshot.nbd_clients[0] == 0);
    assert!(snapshot.memory_bytes >= 64 << 20);
    node.stop();
}

#[test]
fn many_requests_at_once_are_all_answered() {
    for requests_max in [1, 7, 256] {
        let node = Node::serving_with(requests_max, || {});
        let clients: Vec<_> = (0..4_u64)
            .map(|number| {
                let socket = node.client();
                std::thread::spawn(move || pipelined(socket, number))
            })
            .collect();
        for client in clients {
            client.join().expect("no panic");
        }
        node.wait_for(|s| s.nbd_clients[0] == 0);
        node.await_free_memory();
        node.stop();
    }
}

/// Pipelines writes and reads of mixed sizes from one thread, and checks the replies on another.
fn pipelined(socket: UnixStream, number: u64) {
    const COUNT: u64 = 300;
    let base = number * (VOLUME_BYTES / 4);
    let sizes = [512, 4096, 40_000, 4096, 16_384, 200_000, 8192, 1_100_000];
    let place = move |n: u64| (base + (n % 8) * 1_200_000 + n % 3, sizes[n as usize % 8]);
    let mut sender = socket.try_clone().unwrap();
    let sending = std::thread::spawn(move || {
        for n in 0..COUNT {
            let (offset, length) = place(n);
            if n % 16 < 8 {
                sender.write_all(&header(WRITE, n, offset, length)).unwrap();
                sender.write_all(&pattern(n % 8, length)).unwrap();
            } else {
                sender.write_all(&header(READ, n, offset, length)).unwrap();
            }
        }
        sender.write_all(&header(DISCONNECT, 0, 0, 0)).unwrap();
    });
    let mut socket = socket;
    let mut seen = vec![false; COUNT as usize];
    for _ in 0..COUNT {
        let (cookie, error) = reply(&mut socket);
        assert_eq!(error, 0);
        assert!(!std::mem::replace(&mut seen[cookie as usize], true));
        if cookie % 16 >= 8 {
            let (_, length) = place(cookie);
            let mut data = vec![0; length];
            socket.read_exact(&mut data).unwrap();
        }
    }
    sending.join().unwrap();
    assert_eq!(socket.read(&mut [0; 1]).unwrap(), 0, "closed after DISC");
}

#[test]
fn zeroes_flushes_and_refusals_are_answered() {
    let node = Node::serving();
    let mut socket = node.client();
    write(&mut socket, 1, 0, &pattern(1, 300_000));
    for (command, offset, length) in [
        (TRIM, 10, 100),
        (WRITE_ZEROES, 4096, 70_000),
        (FLUSH, 0, 0),
        (TRIM, 0, VOLUME_BYTES as usize),
    ] {
        socket
            .write_all(&header(command, 2, offset, length))
            .unwrap();
        assert_eq!(reply(&mut socket), (2, 0));
    }
    assert_eq!(read(&mut socket, 3, 0, 300_000), vec![0; 300_000]);
    // A write past the end is rejected, and its payload is skipped.
    socket
        .write_all(&header(WRITE, 4, VOLUME_BYTES, 5000))
        .unwrap();
    socket.write_all(&[1; 5000]).unwrap();
    assert_eq!(reply(&mut socket).0, 4);
    socket.write_all(&header(READ, 5, VOLUME_BYTES, 1)).unwrap();
    assert_eq!(reply(&mut socket), (5, 22));
    socket.write_all(&header(99, 6, 0, 1)).unwrap();
    assert_eq!(reply(&mut socket), (6, 22));
    assert_eq!(read(&mut socket, 7, 0, 10), vec![0; 10]);
    // An invalid request header closes the connection.
    socket.write_all(&[0x55; 28]).unwrap();
    assert_eq!(socket.read(&mut [0; 1]).unwrap(), 0);
    node.stop();
}

#[test]
fn bytes_that_came_with_the_negotiation_are_the_first_request() {
    let node = Node::serving();
    let mut leftover = header(WRITE, 1, 5, 20_000).to_vec();
    let data = pattern(3, 20_000);
    leftover.extend_from_slice(&data[..9000]);
    let mut socket = node.client_with(leftover);
    socket.write_all(&data[9000..]).unwrap();
    assert_eq!(reply(&mut socket), (1, 0));
    assert!(read(&mut socket, 2, 5, 20_000) == data);
    node.stop();
}

#[test]
fn a_request_that_arrives_byte_by_byte_is_served() {
    let node = Node::serving();
    let mut socket = node.client();
    let data = pattern(9, 40);
    for byte in header(WRITE, 1, 77, data.len()).iter().chain(&data) {
        socket.write_all(&[*byte]).unwrap();
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(reply(&mut socket), (1, 0));
    assert_eq!(read(&mut socket, 2, 77, 40), data);
    node.stop();
}

#[test]
fn a_failed_read_is_an_error_or_the_end_of_the_connection() {
    const MIB: u64 = 1 << 20;
    let node = Node::serving();
    let mut socket = node.client();
    write(&mut socket, 0, 0, &pattern(0, 6 << 20));
    node.damage(MIB);
    socket.write_all(&header(READ, 1, MIB, 4096)).unwrap();
    assert_eq!(reply(&mut socket), (1, 5));
    // The first piece fails, so an error reply is still possible.
    socket.write_all(&header(READ, 2, MIB, 5 << 20)).unwrap();
    assert_eq!(reply(&mut socket), (2, 5));
    assert_eq!(read(&mut socket, 3, 0, 4096).len(), 4096);
    // A later piece fails after the success header was sent, so the connection must close.
    socket.write_all(&header(READ, 4, 0, 5 << 20)).unwrap();
    let mut rest = Vec::new();
    let _ = socket.read_to_end(&mut rest);
    assert!(rest.len() < 5 << 20);
    node.stop();
}

#[test]
fn a_demotion_drops_clients_and_rejects_new_ones() {
    let node = Node::serving();
    let mut socket = node.client();
    write(&mut socket, 1, 0, &pattern(1, 100));
    let refused = node.command(AdminCommand::Demote);
    assert_eq!(refused.unwrap_err().code, ExitCode::InUse);
    node.force_demote();
    let snapshot = node.handle.snapshot();
    assert!(
        !snapshot.view.serving,
        "the answer comes after the snapshot"
    );
    assert_eq!(snapshot.nbd_clients[0], 0);
    assert_eq!(socket.read(&mut [0; 1]).unwrap(), 0);
    let mut late = node.client();
    assert_eq!(late.read(&mut [0; 1]).unwrap(), 0);
    node.stop();
}

#[test]
fn an_invalid_frame_closes_the_connection_and_is_reported_once() {
    let mut node = Node::start(2, 0, || {});
    let mut socket = node.peer(NodeId(1));
    socket.write_all(&[7; 64]).unwrap();
    socket.read_to_end(&mut Vec::new()).unwrap();
    // The answer follows the turn that has closed the connection.
    node.command(AdminCommand::Demote).unwrap();
    let mut downs = 0;
    while let Ok(event) = node.events.try_recv() {
        downs +=
            usize::from(matches!(event, ToControl::PeerDown { peer, .. } if peer == NodeId(1)));
    }
    assert_eq!(downs, 1);
    node.stop();
}

#[test]
fn an_idle_node_keeps_publishing_snapshots() {
    let node = Node::serving();
    let first = node.handle.snapshot().at;
    let started = Instant::now();
    node.wait_for(|s| s.at.since(first) > 500_000_000);
    assert!(started.elapsed() < Duration::from_secs(20));
    let a = node.handle.snapshot().at;
    node.wait_for(|s| s.at > a);
    node.stop();
}

#[test]
fn a_client_that_does_not_read_does_not_block_others() {
    let node = Node::serving();
    let stuck = node.client();
    let mut sender = stuck.try_clone().unwrap();
    sender
        .set_write_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    for n in 0..2000_u64 {
        if sender.write_all(&header(READ, n, 0, 65_536)).is_err() {
            break;
        }
    }
    let mut socket = node.client();
    for n in 0..50 {
        let data = pattern(n, 50_000);
        write(&mut socket, n, n * 50_000, &data);
        assert!(read(&mut socket, n, n * 50_000, 50_000) == data);
    }
    drop((stuck, sender));
    drop(socket);
    node.wait_for(|s| s.nbd_clients[0] == 0);
    node.await_free_memory();
    node.stop();
}

#[test]
fn a_client_that_hangs_up_while_its_writes_wait_is_not_attached_any_more() {
    let node = Node::holding();
    // The first client sends DISC. The second sends more requests than a connection accepts at
    // once.
    for (writes, last) in [(1, DISCONNECT), (JOBS_MAX as u64 + 1, READ)] {
        let mut client = node.client();
        for n in 0..writes {
            client.write_all(&header(WRITE, n, n * 4096, 4096)).unwrap();
            client.write_all(&[1; 4096]).unwrap();
        }
        client.write_all(&header(last, writes, 0, 0)).unwrap();
        node.wait_for(|s| s.nbd_clients[0] == 1 && s.queues.memory[0].used >= writes as u32);
        drop(client);
        node.wait_for(|s| s.nbd_clients[0] == 0);
    }
    node.command(AdminCommand::Demote).unwrap();
    node.stop();
}

#[test]
fn a_client_that_half_closes_and_hangs_up_later_is_not_attached_any_more() {
    let node = Node::holding();
    let mut client = node.client();
    client.write_all(&header(WRITE, 0, 0, 4096)).unwrap();
    client.write_all(&[1; 4096]).unwrap();
    client.write_all(&header(DISCONNECT, 1, 0, 0)).unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    node.wait_for(|s| s.nbd_clients[0] == 1 && s.queues.memory[0].used >= 1);
    // The client still waits for its reply. The command also gives the half-close time to arrive.
    let refused = node.command(AdminCommand::Demote);
    assert_eq!(refused.unwrap_err().code, ExitCode::InUse);
    drop(client);
    node.wait_for(|s| s.nbd_clients[0] == 0);
    node.stop();
}
