//! An NBD client that sends arbitrary bytes, valid or not, and parses the replies.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use integration::BOUND;
use repl_nbd::Cookie;
use repl_nbd::protocol::{CommandFlags, OPTION_MAGIC};
use repl_nbd::wire::{extended_request, request};

pub(crate) const ACK: u32 = 1;
pub(crate) const SERVER: u32 = 2;
pub(crate) const INFO_REPLY: u32 = 3;
pub(crate) const META: u32 = 4;
pub(crate) const UNSUP: u32 = 0x8000_0001;
pub(crate) const POLICY: u32 = 0x8000_0002;
pub(crate) const INVALID: u32 = 0x8000_0003;
pub(crate) const UNKNOWN: u32 = 0x8000_0006;
pub(crate) const EXT_HEADER_REQD: u32 = 0x8000_000a;

pub(crate) const EXPORT_NAME: u32 = 1;
pub(crate) const ABORT: u32 = 2;
pub(crate) const LIST: u32 = 3;
pub(crate) const PEEK_EXPORT: u32 = 4;
pub(crate) const STARTTLS: u32 = 5;
pub(crate) const INFO: u32 = 6;
pub(crate) const GO: u32 = 7;
pub(crate) const STRUCTURED_REPLY: u32 = 8;
pub(crate) const LIST_META: u32 = 9;
pub(crate) const SET_META: u32 = 10;
pub(crate) const EXTENDED_HEADERS: u32 = 11;

pub(crate) const READ: u16 = 0;
pub(crate) const WRITE: u16 = 1;
pub(crate) const DISC: u16 = 2;
pub(crate) const FLUSH: u16 = 3;
pub(crate) const TRIM: u16 = 4;
pub(crate) const CACHE: u16 = 5;
pub(crate) const ZEROES: u16 = 6;
pub(crate) const STATUS: u16 = 7;
pub(crate) const RESIZE: u16 = 8;

pub(crate) const FUA: u16 = 1;
pub(crate) const NO_HOLE: u16 = 2;
pub(crate) const DF: u16 = 4;
pub(crate) const REQ_ONE: u16 = 8;
pub(crate) const FAST_ZERO: u16 = 16;
pub(crate) const PAYLOAD_LEN: u16 = 32;

pub(crate) const PERM: u32 = 1;
pub(crate) const INVAL: u32 = 22;
pub(crate) const NOSPC: u32 = 28;
pub(crate) const OVERFLOW: u32 = 75;

/// A connection, and its partly received replies by cookie.
pub(crate) struct Raw(pub(crate) UnixStream, BTreeMap<u64, PartialReply>);

/// A partly received reply, and its data chunks with their offsets in the requested range.
type PartialReply = (Answer, Vec<(u64, Vec<u8>)>);

/// Encodes a string with a 32-bit length prefix.
pub(crate) fn string(text: &[u8]) -> Vec<u8> {
    [&big_endian(text.len() as u64, 4), text].concat()
}

/// Encodes the data of INFO and GO.
pub(crate) fn query(name: &[u8], infos: &[u16]) -> Vec<u8> {
    let mut data = string(name);
    data.extend(big_endian(infos.len() as u64, 2));
    data.extend(
        infos
            .iter()
            .flat_map(|&info| big_endian(u64::from(info), 2)),
    );
    data
}

/// Encodes the data of LIST_META_CONTEXT and SET_META_CONTEXT.
pub(crate) fn contexts(name: &[u8], queries: &[&[u8]]) -> Vec<u8> {
    let mut data = string(name);
    data.extend(big_endian(queries.len() as u64, 4));
    data.extend(queries.iter().flat_map(|query| string(query)));
    data
}

/// Encodes a number as `bytes` big-endian bytes.
pub(crate) fn big_endian(number: u64, bytes: usize) -> Vec<u8> {
    (0..bytes)
        .rev()
        .map(|at| (number >> (8 * at)) as u8)
        .collect()
}

pub(crate) fn number(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0, |all, &byte| all << 8 | u64::from(byte))
}

/// A complete reply. `error` is 0 on success.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Answer {
    pub(crate) error: u32,
    pub(crate) text: String,
    pub(crate) data: Vec<u8>,
    pub(crate) extents: Vec<(u64, u32)>,
    pub(crate) content_chunks: usize,
    /// The request's offset, which an extended reply header repeats.
    pub(crate) offset: Option<u64>,
}

impl Raw {
    /// Connects and reads the greeting, without sending anything.
    pub(crate) fn greeted(socket: &Path) -> Self {
        let stream = UnixStream::connect(socket).expect("the socket of a running repld");
        stream.set_read_timeout(Some(BOUND)).expect("a timeout");
        let mut raw = Self(stream, BTreeMap::new());
        assert_eq!(raw.take(18), b"NBDMAGICIHAVEOPT\0\x03");
        raw
    }

    /// Connects and sends the client flags `flags`.
    pub(crate) fn with_flags(socket: &Path, flags: u32) -> Self {
        let mut raw = Self::greeted(socket);
        raw.send(&big_endian(u64::from(flags), 4));
        raw
    }

    /// Connects with the usual client flags, ready to send options.
    pub(crate) fn new(socket: &Path) -> Self {
        Self::with_flags(socket, 3)
    }

    /// Connects and opens an export. With `structured`, it first negotiates structured replies and
    /// `base:allocation`.
    pub(crate) fn open(socket: &Path, name: &[u8], structured: bool) -> Self {
        let mut raw = Self::new(socket);
        if structured {
            assert_eq!(raw.ask(STRUCTURED_REPLY, b""), [ACK]);
            let data = contexts(name, &[b"base:allocation"]);
            assert_eq!(raw.ask(SET_META, &data), [META, ACK]);
        }
        assert_eq!(
            raw.ask(GO, &query(name, &[])),
            [INFO_REPLY, INFO_REPLY, ACK]
        );
        raw
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the server reads");
    }

    pub(crate) fn take(&mut self, bytes: usize) -> Vec<u8> {
        let mut taken = vec![0; bytes];
        self.0.read_exact(&mut taken).expect("the server answers");
        taken
    }

    /// Waits until the server closes the connection. Panics if any data arrives first.
    pub(crate) fn assert_closed(&mut self) {
        let mut byte = [0];
        match self.0.read(&mut byte) {
            Ok(0) => {}
            Ok(_) => panic!("something came before the end"),
            // Closing a socket with unread data causes a reset instead of an end of stream.
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
        }
    }

    pub(crate) fn send_option(&mut self, option: u32, data: &[u8]) {
        self.send(&big_endian(OPTION_MAGIC, 8));
        self.send(&[big_endian(u64::from(option), 4), string(data)].concat());
    }

    /// Reads the next reply to an option. Returns its type and data.
    pub(crate) fn option_reply(&mut self, option: u32) -> (u32, Vec<u8>) {
        let head = self.take(20);
        assert_eq!(number(&head[..8]), 0x0003_e889_0455_65a9);
        assert_eq!(number(&head[8..12]) as u32, option);
        let code = number(&head[12..16]) as u32;
        let data = self.take(number(&head[16..20]) as usize);
        let is_error = code >= 1 << 31;
        assert!(!is_error || (!data.is_empty() && String::from_utf8(data.clone()).is_ok()));
        (code, data)
    }

    /// Sends an option, and returns the types of all its replies.
    pub(crate) fn ask(&mut self, option: u32, data: &[u8]) -> Vec<u32> {
        self.send_option(option, data);
        let mut codes = Vec::new();
        loop {
            let (code, _) = self.option_reply(option);
            codes.push(code);
            if code == ACK || code >= 1 << 31 {
                return codes;
            }
        }
    }

    pub(crate) fn send_request(
        &mut self,
        command: u16,
        flags: u16,
        cookie: u64,
        range: (u64, u32),
    ) {
        let flags = CommandFlags::from_wire(flags);
        self.send(&request(command, flags, Cookie(cookie), range.0, range.1));
    }

    /// Connects and opens an export with extended headers and `base:allocation`.
    pub(crate) fn open_extended(socket: &Path, name: &[u8]) -> Self {
        let mut raw = Self::new(socket);
        assert_eq!(raw.ask(EXTENDED_HEADERS, b""), [ACK]);
        let data = contexts(name, &[b"base:allocation"]);
        assert_eq!(raw.ask(SET_META, &data), [META, ACK]);
        assert_eq!(
            raw.ask(GO, &query(name, &[])),
            [INFO_REPLY, INFO_REPLY, ACK]
        );
        raw
    }

    pub(crate) fn send_extended(
        &mut self,
        (command, flags): (u16, u16),
        cookie: u64,
        range: (u64, u64),
    ) {
        let (flags, cookie) = (CommandFlags::from_wire(flags), Cookie(cookie));
        self.send(&extended_request(command, flags, cookie, range.0, range.1));
    }

    /// Sends a request with an extended header and `payload`, and returns the reply. Checks that
    /// the reply repeats the offset.
    pub(crate) fn call_extended(
        &mut self,
        request: (u16, u16),
        (offset, len): (u64, u64),
        payload: &[u8],
    ) -> Answer {
        self.send_extended(request, 79, (offset, len));
        self.send(payload);
        let want = if request.0 == READ { len as u32 } else { 0 };
        let (cookie, answer) = self.reply(|_| (offset, want));
        assert_eq!((cookie, answer.offset), (79, Some(offset)));
        answer
    }

    /// Sends a request without a payload, and returns the reply.
    pub(crate) fn call(&mut self, command: u16, flags: u16, (offset, len): (u64, u32)) -> Answer {
        self.send_request(command, flags, 77, (offset, len));
        let want = if command == READ { len } else { 0 };
        let (cookie, answer) = self.reply(|_| (offset, want));
        assert_eq!(cookie, 77);
        answer
    }

    pub(crate) fn write(&mut self, flags: u16, offset: u64, data: &[u8]) -> Answer {
        self.send_request(WRITE, flags, 78, (offset, data.len() as u32));
        self.send(data);
        let (cookie, answer) = self.reply(|_| (0, 0));
        assert_eq!(cookie, 78);
        answer
    }

    /// Reads the next complete reply, simple or structured, and returns it with its cookie. Chunks
    /// of different replies may be interleaved.
    ///
    /// `range` returns the offset and length of the READ with a given cookie. The length must be 0
    /// for other commands.
    pub(crate) fn reply(&mut self, range: impl Fn(u64) -> (u64, u32)) -> (u64, Answer) {
        let mut magic = number(&self.take(4));
        if magic == 0x6744_6698 {
            let rest = self.take(12);
            let cookie = number(&rest[4..]);
            let mut answer = Answer {
                error: number(&rest[..4]) as u32,
                ..Answer::default()
            };
            if answer.error == 0 {
                answer.data = self.take(range(cookie).1 as usize);
            }
            return (cookie, answer);
        }
        let (cookie, mut answer, mut seen) = loop {
            let (mut repeated, mut head) = (None, self.take(16));
            if magic == 0x6e8a_278c {
                head.extend(self.take(12));
                repeated = Some(number(&head[12..20]));
                assert_eq!(head[20..24], [0; 4]);
                head.drain(12..24);
            } else {
                assert_eq!(magic, 0x668e_33ef);
            }
            let cookie = number(&head[4..12]);
            let (mut answer, mut seen) = self.1.remove(&cookie).unwrap_or_default();
            answer.offset = repeated;
            let (offset, len) = range(cookie);
            let payload = self.take(number(&head[12..16]) as usize);
            let done = head[1] == 1;
            match number(&head[2..4]) {
                0 => assert!(done && payload.is_empty()),
                code @ (1 | 2) => {
                    let at = number(&payload[..8])
                        .checked_sub(offset)
                        .expect("in the range");
                    let data = if code == 1 {
                        payload[8..].to_vec()
                    } else {
                        vec![0; number(&payload[8..12]) as usize]
                    };
                    assert!(!data.is_empty() && at + data.len() as u64 <= u64::from(len));
                    answer.content_chunks += 1;
                    seen.push((at, data));
                }
                5 => {
                    assert_eq!(number(&payload[..4]), 1);
                    let pair = |e: &[u8]| (number(&e[..4]), number(&e[4..]) as u32);
                    answer.extents = payload[4..].chunks_exact(8).map(pair).collect();
                }
                6 => {
                    assert_eq!(number(&payload[..4]), 1);
                    let pair = |e: &[u8]| (number(&e[..8]), number(&e[8..]) as u32);
                    answer.extents = payload[8..].chunks_exact(16).map(pair).collect();
                    assert_eq!(number(&payload[4..8]) as usize, answer.extents.len());
                    assert!(answer.offset.is_some());
                }
                0x8001 => {
                    answer.error = number(&payload[..4]) as u32;
                    let text = payload[6..].to_vec();
                    assert_eq!(number(&payload[4..6]) as usize, text.len());
                    answer.text = String::from_utf8(text).expect("UTF-8");
                    assert!(answer.error != 0 && !answer.text.is_empty());
                }
                other => panic!("a chunk of type {other:#x}"),
            }
            if done {
                break (cookie, answer, seen);
            }
            self.1.insert(cookie, (answer, seen));
            magic = number(&self.take(4));
        };
        seen.sort_by_key(|(at, _)| *at);
        for (at, data) in seen {
            assert_eq!(at, answer.data.len() as u64, "chunks cover the range once");
            answer.data.extend(data);
        }
        if answer.error == 0 {
            assert_eq!(answer.data.len(), range(cookie).1 as usize);
        }
        (cookie, answer)
    }
}
