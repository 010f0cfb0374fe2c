//! Copies bytes between the kernel's NBD client and a server on another host, and encrypts them.
//!
//! The kernel gets one end of a socket pair. Each direction buffers one chunk, and the two
//! directions never wait for each other.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};
use repl_cluster::tls::{Channel, RecordError};

/// The most that is read at once.
const CHUNK_BYTES: usize = 64 << 10;
/// The idle time before, and between, keepalive probes.
const KEEPALIVE_SECONDS: u32 = 1;
/// How long the other host may leave data or probes unacknowledged. TCP would retry for minutes,
/// with growing pauses; a new connection works as soon as the network does.
const SILENCE_MS: u32 = 5000;

/// Relays until either side ends the connection.
pub(super) fn run(
    mut kernel: UnixStream,
    mut server: TcpStream,
    mut tls: Option<Channel>,
) -> io::Result<()> {
    server.set_nodelay(true)?;
    setsockopt(&server, sockopt::KeepAlive, &true)?;
    setsockopt(&server, sockopt::TcpKeepIdle, &KEEPALIVE_SECONDS)?;
    setsockopt(&server, sockopt::TcpKeepInterval, &KEEPALIVE_SECONDS)?;
    setsockopt(&server, sockopt::TcpUserTimeout, &SILENCE_MS)?;
    kernel.set_nonblocking(true)?;
    server.set_nonblocking(true)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let (mut requests, mut replies) = (Pending::default(), Pending::default());
    let mut is_closed = false;
    loop {
        requests.write_to(&mut server)?;
        replies.write_to(&mut kernel)?;
        if is_closed && replies.is_empty() {
            return Ok(());
        }
        let mut polled = [
            PollFd::new(kernel.as_fd(), interest(&requests, &replies)),
            PollFd::new(server.as_fd(), interest(&replies, &requests)),
        ];
        match poll(&mut polled, PollTimeout::NONE) {
            Err(Errno::EINTR) => continue,
            other => other?,
        };
        let ready = polled.map(|fd| fd.revents().unwrap_or(PollFlags::empty()));
        let broken = PollFlags::POLLHUP | PollFlags::POLLERR;
        if ready.iter().any(|events| events.intersects(broken)) {
            return server.take_error()?.map_or(Ok(()), Err);
        }
        let [has_requests, has_replies] = ready.map(|events| events.contains(PollFlags::POLLIN));
        if has_requests && let Some(bytes) = read(&mut kernel, &mut chunk)? {
            match &mut tls {
                _ if bytes.is_empty() => return Ok(()),
                Some(tls) => requests.fill(&tls.seal(bytes).map_err(io::Error::other)?),
                None => requests.fill(bytes),
            }
        }
        if has_replies && let Some(bytes) = read(&mut server, &mut chunk)? {
            is_closed = bytes.is_empty();
            match &mut tls {
                Some(tls) => {
                    match tls.arrived(bytes) {
                        Err(RecordError::Closed) => is_closed = true,
                        other => other.map_err(io::Error::other)?,
                    }
                    replies.fill(&tls.take(usize::MAX));
                }
                None => replies.fill(bytes),
            }
        }
    }
}

/// Returns the events to wait for on a socket, given the bytes that came from it and go to it.
fn interest(from: &Pending, to: &Pending) -> PollFlags {
    let mut events = PollFlags::empty();
    events.set(PollFlags::POLLIN, from.is_empty());
    events.set(PollFlags::POLLOUT, !to.is_empty());
    events
}

/// Returns `None` if no data has arrived, and no bytes at the end of the stream.
fn read<'c>(from: &mut impl Read, chunk: &'c mut [u8]) -> io::Result<Option<&'c [u8]>> {
    match from.read(chunk) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        other => Ok(Some(&chunk[..other?])),
    }
}

/// Bytes that are not written yet.
#[derive(Default)]
struct Pending {
    bytes: Vec<u8>,
    written: usize,
}

impl Pending {
    fn is_empty(&self) -> bool {
        self.written == self.bytes.len()
    }

    fn fill(&mut self, bytes: &[u8]) {
        debug_assert!(self.is_empty());
        self.bytes.clear();
        self.bytes.extend_from_slice(bytes);
        self.written = 0;
    }

    fn write_to(&mut self, to: &mut impl Write) -> io::Result<()> {
        while !self.is_empty() {
            match to.write(&self.bytes[self.written..]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                other => self.written += other?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
