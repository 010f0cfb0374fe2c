//! The holder's copy of the socket that the kernel uses.
//!
//! The kernel shuts a dead socket down, which the copy shows. The kernel also replaces only dead
//! sockets, so the holder ends the connection to a frozen server through the copy.

use std::io;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Sender;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};

use repl_base::text::Priority;

use super::servers::Transport;
use super::{Event, relay, say, spawn};

/// A connection for the kernel. Dropping it ends the connection; the end of the process does not
/// end a local one.
pub(super) struct Connection(UnixStream);

impl Connection {
    /// Prepares the socket for the kernel. [`Event::Check`] follows when the connection ends.
    pub(super) fn new(transport: Transport, events: Sender<Event>) -> io::Result<Self> {
        let connection = Self(match transport {
            Transport::Local(socket) => socket,
            Transport::Remote(server, tls) => {
                let (kernel, ours) = UnixStream::pair()?;
                spawn("relay", move || {
                    if let Err(error) = relay::run(ours, server, tls.map(|tls| *tls)) {
                        say(
                            Priority::Warning,
                            &format!("the TCP connection has failed: {error}"),
                        );
                    }
                })?;
                kernel
            }
        });
        never_block_sender(&connection.0);
        let watched = connection.0.try_clone()?;
        spawn("connection", move || {
            while !has_ended(&watched, PollTimeout::NONE) {}
            let _ = events.send(Event::Check);
        })?;
        Ok(connection)
    }

    pub(super) fn has_ended(&self) -> bool {
        has_ended(&self.0, PollTimeout::ZERO)
    }
}

/// Gives a socket room for all requests that the kernel can have in flight.
///
/// A signal interrupts a request only while that waits for room. Since Linux 6.14 the kernel fails
/// such a partly sent request if the connection ends, instead of sending it again. The size is only
/// a limit: the device's queue bounds the memory in use.
pub(super) fn never_block_sender(socket: &UnixStream) {
    /// The kernel doubles this.
    const SEND_BUFFER_BYTES: usize = 512 << 20;
    if let Err(error) = setsockopt(socket, sockopt::SndBufForce, &SEND_BUFFER_BYTES) {
        let _ = setsockopt(socket, sockopt::SndBuf, &SEND_BUFFER_BYTES);
        say(
            Priority::Warning,
            &format!(
                "the holder cannot enlarge the send buffer ({error}), so a write may fail when the \
             connection ends; it needs CAP_NET_ADMIN"
            ),
        );
    }
}

/// Asks for no events, so that the kernel's traffic wakes nobody up.
fn has_ended(socket: &UnixStream, timeout: PollTimeout) -> bool {
    let mut polled = [PollFd::new(socket.as_fd(), PollFlags::empty())];
    poll(&mut polled, timeout) == Ok(1)
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::sync::mpsc::channel;
    use std::time::Duration;

    #[test]
    fn a_connection_ends_with_its_server_and_not_with_traffic() {
        let ((ours, mut server), (sender, events)) = (UnixStream::pair().unwrap(), channel());
        let connection = Connection::new(Transport::Local(ours), sender).unwrap();
        server.write_all(b"reply").unwrap();
        assert!(!connection.has_ended());
        server.shutdown(Shutdown::Both).unwrap();
        assert!(connection.has_ended());
        assert!(matches!(
            events.recv_timeout(Duration::from_secs(60)),
            Ok(Event::Check)
        ));
    }

    #[test]
    fn a_dropped_connection_ends_for_the_kernel_too() {
        let (ours, _server) = UnixStream::pair().unwrap();
        let mut kernel = ours.try_clone().unwrap();
        drop(Connection::new(Transport::Local(ours), channel().0).unwrap());
        kernel.set_nonblocking(true).unwrap();
        assert_eq!(kernel.read(&mut [0]).unwrap(), 0);
        assert!(kernel.write_all(b"request").is_err());
    }
}
