use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use replicator::memory::Buffer;

use super::*;
use crate::reactor::pool::{Pool, PoolSizes};

const SEND: u8 = 1;
const RECEIVE: u8 = 2;

/// The wait for a completion that must come, and for one that must not.
const BOUND: Duration = Duration::from_secs(20);
const GLANCE: Duration = Duration::from_millis(20);

/// A ring, a socket, and the other end of that socket.
struct Bench {
    ring: Ring<u8>,
    pool: Pool,
    socket: Rc<OwnedFd>,
    peer: UnixStream,
}

impl Bench {
    fn new(ring: Ring<u8>) -> Self {
        let (socket, peer) = UnixStream::pair().unwrap();
        Self {
            ring,
            pool: Pool::new(&PoolSizes::ONES).unwrap(),
            socket: Rc::new(socket.into()),
            peer,
        }
    }

    fn send(&mut self) {
        let buffer = self.pool.alloc_connection(1).unwrap();
        let length = 4096;
        let segment = Segment {
            buffer,
            start: 0,
            length,
        };
        self.ring.send(SEND, &self.socket, &[segment], true);
    }

    fn receive(&mut self) {
        let buffer = self.pool.alloc_connection(1).unwrap();
        self.ring
            .receive(RECEIVE, &self.socket, (buffer, 0, 1), false);
    }

    /// Enters the ring once, and returns the sorted tags of the completions.
    fn enter(&mut self) -> Vec<u8> {
        self.ring.enter(Some(BOUND)).unwrap();
        let mut ended = Vec::new();
        self.ring.reap(&mut ended);
        let mut tags: Vec<u8> = ended.iter().map(|completion| completion.tag).collect();
        tags.sort_unstable();
        tags
    }

    /// Returns the results that arrive within `timeout`.
    fn results(&mut self, timeout: Duration) -> Vec<CallResult> {
        let (began, mut ended) = (Instant::now(), Vec::new());
        while ended.is_empty() && began.elapsed() < timeout {
            self.ring.enter(Some(timeout)).unwrap();
            self.ring.reap(&mut ended);
        }
        ended.iter().map(|completion| completion.result).collect()
    }
}

fn ring_after(errno: Errno) -> Result<Ring<u8>, RingError> {
    Ring::after_setup(Err(RingError::Unavailable(errno.into())), 8)
}

/// The engine that this host allows, and the plain one.
fn both_engines() -> [Bench; 2] {
    [Ring::new(8), ring_after(Errno::EPERM)].map(|ring| Bench::new(ring.unwrap()))
}

#[test]
fn only_the_absence_or_refusal_of_io_uring_selects_the_plain_engine() {
    for errno in [Errno::ENOSYS, Errno::EPERM, Errno::EACCES] {
        assert_eq!(ring_after(errno).unwrap().engine(), IoEngine::Plain);
    }
    for errno in [Errno::ENOMEM, Errno::EMFILE, Errno::ENFILE, Errno::EAGAIN] {
        assert!(ring_after(errno).is_err(), "{errno}");
    }
}

#[test]
fn a_full_receive_joins_its_pieces_and_ends_with_the_stream() {
    for mut bench in both_engines() {
        let buffer = bench.pool.alloc_connection(1).unwrap();
        let into = |start| (buffer.clone(), start, 4);
        bench.ring.receive(RECEIVE, &bench.socket, into(0), true);
        bench.peer.write_all(b"ab").unwrap();
        assert_eq!(bench.results(GLANCE), []);
        bench.peer.write_all(b"cde").unwrap();
        assert_eq!(bench.results(BOUND), [Ok(4)]);
        bench.ring.receive(RECEIVE, &bench.socket, into(4), true);
        assert_eq!(bench.results(GLANCE), []);
        bench.peer.shutdown(Shutdown::Write).unwrap();
        assert_eq!(bench.results(BOUND), [Ok(1)]);
        assert_eq!(&buffer.bytes()[..5], b"abcde");
    }
}

#[test]
fn a_send_beyond_the_socket_buffer_arrives_whole_and_in_order() {
    for mut bench in both_engines() {
        let mut buffer = bench.pool.alloc_connection(16).unwrap();
        for (at, byte) in buffer.bytes_mut().iter_mut().enumerate() {
            *byte = (at % 251) as u8;
        }
        let segment = |start| Segment {
            buffer: buffer.clone(),
            start,
            length: 60_001,
        };
        let segments = Segments::from_iter((0..SEGMENTS_MAX).map(segment));
        let sent = Vec::from_iter(
            segments
                .iter()
                .map(|s| &s.buffer.bytes()[s.start..][..s.length]),
        )
        .concat();
        bench.ring.send(SEND, &bench.socket, &segments, true);
        assert_eq!(bench.results(GLANCE), []);
        let (mut peer, mut arrived) = (bench.peer.try_clone().unwrap(), vec![0; sent.len()]);
        let reader = std::thread::spawn(move || peer.read_exact(&mut arrived).map(|()| arrived));
        assert_eq!(bench.results(BOUND), [Ok(bytes32(sent.len()))]);
        assert!(reader.join().unwrap().unwrap() == sent);
    }
}

#[test]
fn a_poll_for_the_end_ignores_data_and_the_former_socket_of_its_descriptor() {
    const END: u8 = 3;
    for mut bench in both_engines() {
        bench.ring.poll_end(END, &bench.socket);
        bench.receive();
        assert_eq!(bench.results(GLANCE), []);
        bench.peer.write_all(b"xy").unwrap();
        assert_eq!(bench.results(BOUND), [Ok(1)]);
        bench.peer.shutdown(Shutdown::Write).unwrap();
        assert!(!is_closed(bench.results(BOUND)[0]));

        // The duplicate keeps the half-closed socket registered under the same number.
        let _duplicate = bench.socket.try_clone().unwrap();
        let (socket, peer) = UnixStream::pair().unwrap();
        nix::unistd::dup2(socket, Rc::get_mut(&mut bench.socket).unwrap()).unwrap();
        bench.ring.poll_end(END, &bench.socket);
        assert_eq!(bench.results(GLANCE), []);
        drop(peer);
        assert!(is_closed(bench.results(BOUND)[0]));
    }
}

#[test]
fn a_small_send_is_reaped_together_with_the_next_completion() {
    for mut bench in both_engines() {
        bench.peer.write_all(b"x").unwrap();
        bench.receive();
        bench.send();
        assert_eq!(bench.enter(), [SEND, RECEIVE]);
        // Without other completions, the send is reported after a short timeout.
        bench.send();
        assert_eq!(bench.enter(), [SEND]);
    }
}

#[test]
fn a_blocked_send_does_not_delay_other_completions() {
    for mut bench in both_engines() {
        let mut sent = 0;
        loop {
            bench.send();
            if bench.enter().is_empty() {
                break;
            }
            sent += 1;
        }
        bench.receive();
        bench.peer.write_all(b"x").unwrap();
        assert_eq!(bench.enter(), [RECEIVE]);
        let mut bytes = vec![0; sent * 4096];
        bench.peer.read_exact(&mut bytes).unwrap();
        assert_eq!(bench.enter(), [SEND]);
    }
}

#[test]
fn a_durable_write_to_tmpfs_completes_in_the_same_call_as_a_send() {
    const WRITE: u8 = 3;
    for mut bench in both_engines() {
        let file = tempfile::tempfile().unwrap();
        let kept = file.try_clone().unwrap();
        let file = Rc::new(OwnedFd::from(file));
        let mut buffer = bench.pool.alloc_connection(2).unwrap();
        buffer.bytes_mut().fill(7);
        let segments = [(0, 4096), (4096, 100)].map(|(start, length)| Segment {
            buffer: buffer.clone(),
            start,
            length,
        });
        let target = Target {
            file: &file,
            medium: Medium::Memory,
        };
        for durable in [true, false] {
            let offset = if durable { 512 } else { 8192 };
            let at = WriteAt { offset, durable };
            bench.ring.write(WRITE, target, at, &segments);
            bench.send();
            let mut ended = bench.enter();
            // A non-durable write runs on a worker, and may complete later.
            while !durable && ended.len() < 2 {
                ended.extend(bench.enter());
            }
            ended.sort_unstable();
            assert_eq!(ended, [SEND, WRITE]);
            assert_eq!(bench.ring.in_flight(), 0);
            let mut written = [0; 4196];
            std::os::unix::fs::FileExt::read_exact_at(&kept, &mut written, offset).unwrap();
            assert_eq!(written, [7; 4196]);
        }
        // The error of a synchronous write is reported as an ordinary completion.
        let (read_only, _end) = nix::unistd::pipe().unwrap();
        let read_only = Rc::new(read_only);
        let target = Target {
            file: &read_only,
            medium: Medium::Memory,
        };
        let at = WriteAt {
            offset: 0,
            durable: true,
        };
        bench.ring.write(WRITE, target, at, &segments);
        bench.ring.enter(None).unwrap();
        let mut ended = Vec::new();
        bench.ring.reap(&mut ended);
        let result = ended.pop().map(|completion| completion.result);
        assert_eq!(result, Some(Err(Errno::ESPIPE)));
    }
}
