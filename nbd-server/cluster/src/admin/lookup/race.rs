//! Connects to the first of several addresses that answers, without a thread.
//!
//! The connections carry only small packets, in both directions. Replication falls back to those if
//! a network loses large ones, and a query is too short to gain from anything larger.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};

use super::Choice;
use crate::host::net::SMALL_SEGMENT_BYTES;
use crate::host::threads::lock;

/// The head start of each address over the next one.
const HEAD_START: Duration = Duration::from_millis(100);
/// For how long this process tries an address last after it has failed.
const DEMOTION: Duration = Duration::from_secs(30);

static FAILED: Mutex<BTreeMap<SocketAddr, Instant>> = Mutex::new(BTreeMap::new());

fn failed() -> MutexGuard<'static, BTreeMap<SocketAddr, Instant>> {
    let mut failed = lock(&FAILED);
    failed.retain(|_, at| at.elapsed() < DEMOTION);
    failed
}

/// Records that this address has not answered in time, so that it is tried last.
pub fn note_stall(address: SocketAddr) {
    failed().insert(address, Instant::now());
}

/// Starts a connection without waiting for it.
fn begin(address: SocketAddr) -> io::Result<TcpStream> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket::socket(family, SockType::Stream, flags, None)?;
    if !address.ip().is_loopback() {
        socket::setsockopt(&fd, sockopt::TcpMaxSeg, &SMALL_SEGMENT_BYTES)?;
    }
    match socket::connect(fd.as_raw_fd(), &SockaddrStorage::from(address)) {
        Ok(()) | Err(Errno::EINPROGRESS) => Ok(fd.into()),
        Err(errno) => Err(errno.into()),
    }
}

/// Waits until an attempt has succeeded or failed, and returns its index.
fn await_any(open: &[(SocketAddr, TcpStream)], until: Instant) -> io::Result<Option<usize>> {
    let mut fds = Vec::from_iter(
        open.iter()
            .map(|(_, stream)| PollFd::new(stream.as_fd(), PollFlags::POLLOUT)),
    );
    // `poll` counts whole milliseconds.
    let left = until.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
    match poll(
        &mut fds,
        PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX),
    ) {
        Ok(_) | Err(Errno::EINTR) => Ok(fds.iter().position(|fd| fd.any() == Some(true))),
        Err(errno) => Err(errno.into()),
    }
}

/// Tries the addresses in turn, each after the previous one has failed or had its head start. The
/// path of replication comes first, unless it has just stalled, and a faulty one comes last.
///
/// # Errors
/// Without a connection, a refusal is the error, because it shows that the host runs. Otherwise it
/// is the error of the first address.
pub fn connect(
    addresses: &[SocketAddr],
    choice: &Choice,
    timeout: Duration,
) -> io::Result<TcpStream> {
    let (mut waiting, failed) = (addresses.to_vec(), failed().clone());
    waiting.sort_by_key(|address| {
        let rank = choice.rank(*address);
        (rank.is_faulty, failed.get(address), rank.is_unused)
    });
    let (mut waiting, mut open, mut errors) = (waiting.into_iter(), Vec::new(), Vec::new());
    let (mut next_at, mut deadline) = (Instant::now(), Instant::now() + timeout);
    while Instant::now() < deadline && waiting.len() + open.len() > 0 {
        if Instant::now() >= next_at
            && let Some(address) = waiting.next()
        {
            match begin(address) {
                Ok(stream) => {
                    open.push((address, stream));
                    next_at = Instant::now() + HEAD_START;
                }
                Err(error) => errors.push((address, error)),
            }
            continue;
        }
        let until = if waiting.len() > 0 {
            next_at.min(deadline)
        } else {
            deadline
        };
        let Some(index) = await_any(&open, until)? else {
            continue;
        };
        let (address, stream) = open.remove(index);
        let Some(error) = stream.take_error()? else {
            open[..index]
                .iter()
                .for_each(|(overtaken, _)| note_stall(*overtaken));
            stream.set_nonblocking(false)?;
            return Ok(stream);
        };
        next_at = Instant::now();
        if error.kind() == ErrorKind::ConnectionRefused {
            // The program is probably down, and a dead path must not delay that news for long.
            deadline = deadline.min(next_at + timeout / 4);
        }
        errors.push((address, error));
    }
    let refused = errors
        .iter()
        .position(|(_, error)| error.kind() == ErrorKind::ConnectionRefused);
    let first = || {
        errors
            .iter()
            .position(|(address, _)| addresses.first() == Some(address))
    };
    Err(match refused.or_else(first) {
        Some(index) => errors.swap_remove(index).1,
        None => ErrorKind::TimedOut.into(),
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use nix::sys::socket::Backlog;

    use super::*;
    use crate::admin::lookup::choice::Rank;
    use crate::host::net;

    const WAIT: Duration = Duration::from_secs(30);

    /// A bound socket refuses connections, and keeps its port from other tests.
    fn closed() -> (TcpListener, SocketAddr) {
        let socket = TcpListener::from(net::bind(([127, 0, 0, 1], 0).into()).unwrap());
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    fn open(backlog: i32) -> (TcpListener, SocketAddr) {
        let (socket, address) = closed();
        socket::listen(&socket, Backlog::new(backlog).unwrap()).unwrap();
        (socket, address)
    }

    #[test]
    fn the_path_in_use_comes_first_until_it_stalls_and_a_faulty_one_comes_last() {
        let [(_a, faulty), (_b, idle), (_c, used)] = [8; 3].map(open);
        let all = [faulty, idle, used];
        let choice = Choice(Vec::from(all.map(|address| {
            (
                Some(address),
                Rank {
                    is_faulty: address == faulty,
                    is_unused: address != used,
                },
            )
        })));
        for expected in [used, idle, used] {
            let stream = connect(&all, &choice, WAIT).unwrap();
            assert_eq!(stream.peer_addr().unwrap(), expected);
            note_stall(expected);
        }
    }

    #[test]
    fn a_silent_or_closed_address_is_passed_over_and_a_stalled_one_is_tried_last() {
        let ((_silent, silent), (_closed, closed)) = (open(0), closed());
        // The kernel ignores connections to a full queue.
        let _queued = TcpStream::connect(silent).unwrap();
        let ((_first, first), (_second, second)) = (open(8), open(8));
        let reached = |all: &[SocketAddr]| {
            connect(all, &Choice::default(), WAIT)
                .unwrap()
                .peer_addr()
                .unwrap()
        };
        assert_eq!(reached(&[silent, closed, first, second]), first);
        note_stall(first);
        assert_eq!(reached(&[first, second]), second);
        assert_eq!(reached(&[first, closed]), first);
        let error = connect(
            &[silent, closed],
            &Choice::default(),
            Duration::from_secs(1),
        )
        .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    }
}
