//! Connects to Unix sockets with a timeout.
//!
//! A `repld` that is reading its journal accepts no connections, possibly for minutes. Its listen
//! backlog also keeps clients that have given up. Once the backlog is full, a blocking `connect`
//! waits indefinitely.

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr};

/// The pause between attempts.
const PAUSE: Duration = Duration::from_millis(10);

/// Connects to a socket. While its backlog is full, retries for `timeout`, or indefinitely if that
/// is `None`.
///
/// # Errors
/// Returns [`io::ErrorKind::WouldBlock`] if the backlog stays full, or else the system's error.
pub fn connect(path: &Path, timeout: Option<Duration>) -> io::Result<UnixStream> {
    let address = UnixAddr::new(path)?;
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let made = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    let began = Instant::now();
    loop {
        match socket::connect(made.as_raw_fd(), &address) {
            Err(Errno::EAGAIN) if timeout.is_none_or(|most| began.elapsed() < most) => {
                sleep(PAUSE);
            }
            connected => {
                connected?;
                let stream = UnixStream::from(made);
                stream.set_nonblocking(false)?;
                return Ok(stream);
            }
        }
    }
}

/// Whether a process listens on the socket, even if it is stopped or not accepting yet. Does not
/// block.
#[must_use]
pub fn listens(path: &Path) -> bool {
    match connect(path, Some(Duration::ZERO)) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    }
}

/// Whether a process listens on a socket that it created at this path. The kernel still lists such
/// a socket after its file has been deleted.
#[must_use]
pub fn is_bound(path: &Path) -> bool {
    const LISTENING: &str = "00010000";
    let ending = format!(" {}", path.display());
    let sockets = crate::host::lossy::read("/proc/net/unix").unwrap_or_default();
    let mut named = sockets
        .lines()
        .filter_map(|line| line.strip_suffix(&ending));
    named.any(|fields| {
        let fields: Vec<_> = fields.split_whitespace().collect();
        matches!(fields[..], [_, _, _, LISTENING, _, _, _])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::full;

    #[test]
    fn a_full_backlog_blocks_no_longer_than_the_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sock");
        assert!(!listens(&path));
        let listener = full(&path);
        assert!(listens(&path));
        let error = connect(&path, Some(PAUSE)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        // A waiting client connects as soon as the backlog has room.
        let waits = std::thread::spawn({
            let path = path.clone();
            move || connect(&path, None)
        });
        drop(listener.accept().unwrap());
        waits.join().unwrap().unwrap();
        drop(listener);
        assert!(!listens(&path));
    }
}
