//! Detects a closed connection without reading from it.

use std::os::fd::BorrowedFd;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Whether a socket of any family is closed in both directions.
pub fn is_hung_up(socket: BorrowedFd<'_>) -> bool {
    let mut polled = [PollFd::new(socket, PollFlags::empty())];
    let events = poll(&mut polled, PollTimeout::ZERO).map(|_| polled[0].revents());
    matches!(events, Ok(Some(events)) if events.contains(PollFlags::POLLHUP))
}

/// Whether the other side of a socket sends nothing more. Its last bytes may still be unread.
pub fn has_ended(socket: BorrowedFd<'_>) -> bool {
    let ended = PollFlags::from_bits_retain(nix::libc::POLLRDHUP);
    poll(&mut [PollFd::new(socket, ended)], PollTimeout::ZERO) == Ok(1)
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_socket_ends_with_a_half_close_and_not_with_unread_bytes() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        std::io::Write::write_all(&mut theirs, b"x").unwrap();
        assert!(!has_ended(ours.as_fd()));
        theirs.shutdown(Shutdown::Write).unwrap();
        assert!(has_ended(ours.as_fd()));
    }

    #[test]
    fn a_socket_has_hung_up_only_once_both_directions_are_closed() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        for (direction, expected) in [(Shutdown::Write, false), (Shutdown::Both, true)] {
            theirs.shutdown(direction).unwrap();
            assert_eq!(is_hung_up(ours.as_fd()), expected);
        }
    }
}
