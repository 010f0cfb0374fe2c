//! Moves the short lines of a lasting connection with plain system calls. Through tokio-uring, each
//! read or write takes two or three turns of the event loop.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, send};
use tokio::net::unix::pipe::Receiver;

/// A further descriptor of the socket. tokio's socket types also wait for room to write, so each read
/// of the other side would wake this thread.
pub(super) struct Direct(Receiver);

impl Direct {
    pub(super) fn new(socket: BorrowedFd<'_>) -> io::Result<Self> {
        Receiver::from_owned_fd_unchecked(socket.try_clone_to_owned()?).map(Self)
    }

    /// Waits for input and returns at most `max` bytes, or none at the end of the stream.
    pub(super) async fn read(&self, max: usize) -> io::Result<Vec<u8>> {
        let (socket, mut bytes) = (self.0.as_raw_fd(), vec![0; max]);
        loop {
            // A client that sends without a pause must not keep the other tasks waiting.
            tokio::task::coop::consume_budget().await;
            self.0.readable().await?;
            let read = || Ok(recv(socket, &mut bytes, MsgFlags::MSG_DONTWAIT)?);
            match self.0.try_io(read) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                count => {
                    bytes.truncate(count?);
                    return Ok(bytes);
                }
            }
        }
    }

    /// Writes as many bytes as the socket takes at once, and returns their number.
    pub(super) fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        match send(self.0.as_raw_fd(), bytes, flags) {
            Err(Errno::EAGAIN) => Ok(0),
            count => Ok(count?),
        }
    }
}
