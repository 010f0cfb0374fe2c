//! Tests reads that run concurrently with other requests on their connection, with simple and with
//! structured replies.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use repl_nbd::protocol::CommandFlags;
use repl_nbd::wire::request;
use repl_nbd::{Cookie, Headers, SIMPLE_REPLY_BYTES, Terms};
use replicator::io::AdminCommand;

use crate::support::{Node, VOLUME_BYTES};

const READ: u16 = 0;
const WRITE: u16 = 1;
const FLUSH: u16 = 3;
const MIB: usize = 1 << 20;

/// The reply formats under test.
pub(crate) const KINDS: [Headers; 2] = [Headers::Simple, Headers::Structured];

/// A client that pipelines requests and reassembles the replies.
pub(crate) struct PipelinedClient {
    socket: UnixStream,
    headers: Headers,
    /// The pending requests by cookie: offset, expected data length, and the data received so far.
    asked: BTreeMap<u64, (u64, usize, Vec<u8>)>,
}

impl PipelinedClient {
    pub(crate) fn new(node: &Node, headers: Headers) -> Self {
        let terms = Terms {
            headers,
            ..Terms::default()
        };
        Self {
            socket: node.client_on(terms, Vec::new()),
            headers,
            asked: BTreeMap::new(),
        }
    }

    fn ask(&mut self, command: u16, cookie: u64, offset: u64, length: usize) {
        let (flags, bytes) = (CommandFlags::default(), u32::try_from(length).unwrap());
        let header = request(command, flags, Cookie(cookie), offset, bytes);
        self.socket
            .write_all(&header)
            .expect("the server accepts the data");
        let length = if command == READ { length } else { 0 };
        let earlier = self.asked.insert(cookie, (offset, length, Vec::new()));
        assert!(earlier.is_none());
    }

    pub(crate) fn read(&mut self, cookie: u64, offset: u64, length: usize) {
        self.ask(READ, cookie, offset, length);
    }

    pub(crate) fn write(&mut self, cookie: u64, offset: u64, data: &[u8]) {
        self.ask(WRITE, cookie, offset, data.len());
        self.socket
            .write_all(data)
            .expect("the server accepts the data");
    }

    fn number(&mut self, bytes: usize) -> u64 {
        let mut number = [0; 8];
        let into = &mut number[8 - bytes..];
        self.socket.read_exact(into).expect("an answer");
        number.iter().fold(0, |all, &b| all << 8 | u64::from(b))
    }

    /// Waits for the next complete reply, and returns its cookie and data.
    pub(crate) fn answer(&mut self) -> (u64, Vec<u8>) {
        loop {
            let (cookie, is_last) = if self.headers.has_chunks() {
                self.chunk()
            } else {
                assert_eq!(self.number(4), 0x6744_6698, "the head of a reply");
                assert_eq!(self.number(4), 0, "no error");
                let cookie = self.number(8);
                let (_, length, data) = self.asked.get_mut(&cookie).expect("the cookie is pending");
                data.resize(*length, 0);
                self.socket.read_exact(data).expect("the data of the read");
                (cookie, true)
            };
            if is_last {
                let (_, length, data) = self.asked.remove(&cookie).expect("answered once");
                assert_eq!(data.len(), length);
                return (cookie, data);
            }
        }
    }

    fn chunk(&mut self) -> (u64, bool) {
        assert_eq!(self.number(4), 0x668e_33ef, "the head of a chunk");
        let (is_last, kind, cookie) = (self.number(2) == 1, self.number(2), self.number(8));
        let payload = self.number(4) as usize;
        if kind == 0 {
            return (cookie, is_last);
        }
        let at = self.number(8);
        let (bytes, is_hole) = match kind {
            1 => (payload - 8, false),
            2 => (self.number(4) as usize, true),
            other => panic!("a chunk of type {other:#x}"),
        };
        let (offset, _, data) = self.asked.get_mut(&cookie).expect("the cookie is pending");
        let before = data.len();
        assert_eq!(at, *offset + before as u64);
        data.resize(before + bytes, 0);
        if !is_hole {
            let into = &mut data[before..];
            self.socket.read_exact(into).expect("the data of the read");
        }
        (cookie, is_last)
    }
}

#[test]
fn reads_of_any_size_are_answered_while_a_write_is_held() {
    let node = Node::holding();
    for headers in KINDS {
        let mut client = PipelinedClient::new(&node, headers);
        client.write(0, 0, &[1; 4096]);
        for (cookie, length) in (1..).zip([4096, MIB, MIB + 4096, 32 * MIB, 4096]) {
            client.read(cookie, 0, length);
            assert_eq!(client.answer(), (cookie, vec![0; length]));
        }
        client.ask(FLUSH, 9, 0, 0);
        assert_eq!(client.answer().0, 9);
        node.command(AdminCommand::ResumeIo).unwrap();
        assert_eq!(client.answer().0, 0);
        client.write(0, 0, &[0; 4096]);
        assert_eq!(client.answer().0, 0);
        node.hold();
    }
    node.stop();
}

#[test]
fn replies_during_a_large_read_keep_the_stream_valid() {
    for headers in KINDS {
        let node = Node::serving();
        let mut client = PipelinedClient::new(&node, headers);
        // The first half holds data with runs of zeroes. Later writes go to the second half.
        let half = VOLUME_BYTES as usize / 2;
        let model: Vec<u8> = (0..half)
            .map(|at| (at / 5000 % 3 * (at / 7 + 1)) as u8)
            .collect();
        client.write(0, 0, &model);
        client.answer();
        let place = |n: u64| {
            let length = [3 * MIB + 5, 4096, 100, MIB, 9 * MIB, 70_000][n as usize % 6];
            (n * 12_345 % (half - length) as u64, length)
        };
        for round in 0..10 {
            let cookies = round * 30..round * 30 + 30;
            for n in cookies.clone() {
                if n % 5 < 3 {
                    client.write(n, half as u64 + n * 5000, &[7; 2000]);
                } else {
                    let (offset, length) = place(n);
                    client.read(n, offset, length);
                }
            }
            for _ in cookies {
                let (n, data) = client.answer();
                if n % 5 >= 3 {
                    let (offset, length) = place(n);
                    let expected = &model[offset as usize..][..length];
                    assert!(data == expected, "{length} bytes at {offset}");
                }
            }
        }
        node.stop();
    }
}

#[test]
fn a_disconnect_during_a_large_read_frees_all_its_memory() {
    let node = Node::serving();
    for headers in KINDS.repeat(10) {
        let mut client = PipelinedClient::new(&node, headers);
        client.write(0, 0, &vec![1; 32 * MIB]);
        client.answer();
        for n in 0..20 {
            client.write(n, n * 4096, &[2; 4096]);
        }
        client.read(20, 0, 32 * MIB);
        let mut some = vec![0; 20 * SIMPLE_REPLY_BYTES + MIB];
        client.socket.read_exact(&mut some).expect("a part of it");
        drop(client);
        node.wait_for(|s| s.nbd_clients[0] == 0 && s.queues.read_answers.used == 0);
        node.await_free_memory();
    }
    node.stop();
}
