//! Changes the size of a device without depending on any one connection.
//!
//! Since Linux 6.9, a size change waits for all requests while it holds the lock of generic netlink.
//! If the connection ended meanwhile, the kernel could get no new one, and nothing could fail the
//! requests either. So for that time the kernel is connected to a *bridge* in this process, which
//! outlasts its servers: it passes on one request at a time, and repeats it on the next connection.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender, channel};

use repl_nbd::protocol::{Command, PAYLOAD_BYTES_MAX};
use repl_nbd::wire::{RequestHeader, SimpleReplyHeader};
use repl_nbd::{Cookie, NbdError, SIMPLE_REPLY_BYTES, simple_reply};
use zerocopy::{FromZeros, IntoBytes};

use super::connection::never_block_sender;
use super::spawn;

/// The bridge between the kernel and a series of connections.
pub(super) struct Bridge {
    /// The socket for the kernel.
    kernel: UnixStream,
    /// `None` once all requests are to fail.
    servers: Option<Sender<UnixStream>>,
}

impl Bridge {
    pub(super) fn start() -> io::Result<Self> {
        let (kernel, ours) = UnixStream::pair()?;
        never_block_sender(&kernel);
        let (servers, queue) = channel();
        // The only error is the end of the kernel's socket.
        spawn("bridge", move || drop(run(ours, &queue)))?;
        let servers = Some(servers);
        Ok(Self { kernel, servers })
    }

    /// Adds the connection to use once the earlier ones have ended.
    pub(super) fn add(&self, server: BorrowedFd<'_>) -> io::Result<()> {
        let server = UnixStream::from(server.try_clone_to_owned()?);
        if let Some(servers) = &self.servers {
            let _ = servers.send(server);
        }
        Ok(())
    }

    /// Answers all requests with an error once the last connection has ended.
    pub(super) fn fail_requests(&mut self) {
        self.servers = None;
    }
}

impl AsFd for Bridge {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.kernel.as_fd()
    }
}

impl Drop for Bridge {
    /// Ends the socket before the queue, so that an open request is sent again instead of failing.
    fn drop(&mut self) {
        let _ = self.kernel.shutdown(Shutdown::Both);
    }
}

fn run(mut kernel: UnixStream, servers: &Receiver<UnixStream>) -> io::Result<()> {
    let mut server = None;
    loop {
        let mut header = RequestHeader::new_zeroed();
        kernel.read_exact(header.as_mut_bytes())?;
        let command = Command::from_wire(header.command.get());
        if command == Some(Command::Disconnect) {
            return Ok(());
        }
        let mut request = header.as_bytes().to_vec();
        if command == Some(Command::Write) {
            read_payload(&mut kernel, &header, &mut request)?;
        }
        let reply = loop {
            let Some(mut current) = server.take().or_else(|| servers.recv().ok()) else {
                break simple_reply(Cookie(header.cookie.get()), Err(NbdError::Io)).to_vec();
            };
            if let Ok(reply) = exchange(&mut current, &header, &request) {
                server = Some(current);
                break reply;
            }
            // The holder opens the next connection when it sees the end of this one.
            let _ = current.shutdown(Shutdown::Both);
        };
        kernel.write_all(&reply)?;
    }
}

/// Sends a request, and returns its whole reply.
fn exchange(
    server: &mut UnixStream,
    header: &RequestHeader,
    request: &[u8],
) -> io::Result<Vec<u8>> {
    server.write_all(request)?;
    let mut head = SimpleReplyHeader::new_zeroed();
    server.read_exact(head.as_mut_bytes())?;
    if head.cookie != header.cookie {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut reply = Vec::with_capacity(SIMPLE_REPLY_BYTES);
    reply.extend(head.as_bytes());
    if head.error == 0 && Command::from_wire(header.command.get()) == Some(Command::Read) {
        read_payload(server, header, &mut reply)?;
    }
    Ok(reply)
}

/// Appends the data of a read or a write to `message`.
fn read_payload(
    from: &mut UnixStream,
    header: &RequestHeader,
    message: &mut Vec<u8>,
) -> io::Result<()> {
    if header.len.get() > PAYLOAD_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let start = message.len();
    message.resize(start + header.len.get() as usize, 0);
    from.read_exact(&mut message[start..])
}

#[cfg(test)]
mod tests;
