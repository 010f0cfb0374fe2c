//! A connected socket with its receive buffer and at most one send in flight.

use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::rc::Rc;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{MsgFlags, Shutdown, send, setsockopt, shutdown, sockopt};
use replicator::memory::Buffer;
use replicator::types::BLOCK_BYTES;

use super::pool::{Pool, PoolBuffer};
use super::ring::{Ring, Segments, is_closed};
use super::sealed::{expect_no_padding, send_record};
use super::stage::Stage;
use super::tag::Tag;
use crate::channel::Stream;
use crate::host::hang_up::{has_ended, is_hung_up};
use crate::tls::kernel::KernelRecords;
use crate::tls::records::{ALERT, CLOSE_ALERT, HANDSHAKE, KEY_UPDATE};
use crate::tls::{Encryption, RecordError};

/// The size of the bulk receive buffer, which takes small requests and frames.
pub const BULK_BLOCKS: u32 = 16;

const BULK_BYTES: usize = BULK_BLOCKS as usize * BLOCK_BYTES;

/// The buffer is compacted when less than this is free at its end.
const ROOM_BYTES_MIN: usize = BULK_BYTES / 2;

/// The size of a bulk receive while large payloads are expected. It is small so that little payload
/// lands in the bulk buffer and has to be copied.
const SHORT_RECEIVE_BYTES: usize = 1024;

/// A bulk receive of less than this has brought a single small request or frame.
const QUIET_BYTES: usize = 2 * BLOCK_BYTES;

/// The reason why a connection ended.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LinkError {
    /// The other side closed the connection.
    #[error("closed by the other side")]
    Closed,
    /// The socket failed.
    #[error("{0}")]
    Socket(Errno),
    /// The TLS session was closed or has failed.
    #[error("{0}")]
    Tls(#[from] RecordError),
}

/// A connected socket, its buffers, and the state of its operations in flight.
#[derive(Debug)]
pub struct Link {
    fd: Rc<OwnedFd>,
    stage: Stage,
    bulk: PoolBuffer,
    /// `bulk[start..end]` is the received plaintext that has not been consumed.
    start: usize,
    end: usize,
    /// `bulk[end..arrived]` is the ciphertext of an incomplete TLS record.
    arrived: usize,
    receiving: bool,
    sending: bool,
    /// Whether a poll for a hang-up is in flight.
    watched: bool,
    /// Whether the other side has closed its sending direction.
    half_closed: bool,
    /// Whether [`Link::close`] has run.
    closed: bool,
    out: Segments,
    /// Whether the last payload was large.
    expect_large: bool,
    /// Whether the last bulk receive was so small that the socket is probably empty.
    is_quiet: bool,
}

/// The state of a send after a completion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sent {
    /// All bytes have been sent.
    All,
    /// The send was short, and the rest has been submitted.
    Part,
}

impl Link {
    /// Takes ownership of a socket and its encryption state. `leftover` is plaintext that was read
    /// during the handshake but not consumed.
    ///
    /// # Errors
    /// Fails if the pool has no memory for another connection, or `leftover` exceeds the buffer.
    pub fn new(
        stream: Stream,
        tls: Option<Encryption>,
        leftover: &[u8],
        pool: &Pool,
    ) -> io::Result<Self> {
        // On a non-blocking socket the ring would return EAGAIN instead of waiting.
        let blocks = match &stream {
            Stream::Unix(socket) => socket.set_nonblocking(false),
            Stream::Tcp(socket) => socket
                .set_nonblocking(false)
                .and_then(|()| socket.set_nodelay(true)),
        };
        let fd = Rc::new(OwnedFd::from(stream));
        let link = blocks.and_then(|()| Self::on(Rc::clone(&fd), tls, leftover, pool));
        link.inspect_err(|_| {
            // The control thread has a duplicate, which would keep the connection open.
            let _ = shutdown(fd.as_raw_fd(), Shutdown::Both);
        })
    }

    fn on(
        fd: Rc<OwnedFd>,
        tls: Option<Encryption>,
        leftover: &[u8],
        pool: &Pool,
    ) -> io::Result<Self> {
        let no_memory = || io::Error::from(io::ErrorKind::OutOfMemory);
        let mut bulk = pool.alloc_connection(BULK_BLOCKS).ok_or_else(no_memory)?;
        let mut room = bulk.bytes_mut();
        let (stage, opened, sealed) = match tls {
            None => (Stage::Plain, Vec::new(), Vec::new()),
            Some(Encryption::Records(channel)) => {
                let (records, opened, sealed) = channel.into_parts();
                let stage = Stage::tls(records, pool).ok_or_else(no_memory)?;
                (stage, opened, sealed)
            }
            Some(Encryption::Kernel(records, opened)) => {
                (Stage::Kernel(records), opened, Vec::new())
            }
        };
        for bytes in [leftover, &opened, &sealed] {
            room.write_all(bytes)?;
        }
        let end = leftover.len() + opened.len();
        if matches!(stage, Stage::Kernel(_)) {
            // Only an optimization: without it the kernel makes an extra copy.
            let _ = expect_no_padding(&fd);
        }
        Ok(Self {
            fd,
            stage,
            bulk,
            start: 0,
            end,
            arrived: end + sealed.len(),
            receiving: false,
            sending: false,
            watched: false,
            half_closed: false,
            closed: false,
            out: Segments::new(),
            expect_large: false,
            is_quiet: false,
        })
    }

    /// Returns whether a receive is in flight. The receive buffer must not be accessed until it
    /// completes.
    pub fn is_receiving(&self) -> bool {
        self.receiving
    }

    /// Returns whether a send is in flight.
    pub fn is_sending(&self) -> bool {
        self.sending
    }

    /// Returns whether any ring operation on this socket is in flight.
    pub fn is_busy(&self) -> bool {
        self.receiving || self.sending || self.watched
    }

    /// Polls for the other side closing the socket, independently of any receive. Over TCP a close
    /// looks like a half-close until a reset arrives or the keepalive probes fail.
    pub fn watch(&mut self, ring: &mut Ring<Tag>, tag: Tag) {
        if !self.half_closed {
            self.watched = true;
            ring.poll_end(tag, &self.fd);
        } else if let Ok(epoll) = self.hang_up_signal() {
            self.watched = true;
            ring.poll_readable(tag, &Rc::new(epoll));
        }
    }

    /// A descriptor that becomes readable when the socket hangs up. A poll of the ring would end at
    /// once on a half-closed socket, whatever events it asks for; epoll reports only the hang-up.
    fn hang_up_signal(&self) -> nix::Result<OwnedFd> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(&*self.fd, EpollEvent::new(EpollFlags::EPOLLHUP, 0))?;
        Ok(epoll.0)
    }

    /// Handles the completion of [`Link::watch`]. Returns whether the socket is fully closed.
    pub fn watch_ended(&mut self, result: Result<u32, Errno>) -> bool {
        self.watched = false;
        is_closed(result) || is_hung_up(self.fd.as_fd())
    }

    /// Continues a watch that a half-close has ended: the other side may still wait for replies.
    pub(super) fn watch_after_half_close(&mut self, ring: &mut Ring<Tag>, tag: Tag) {
        if !std::mem::replace(&mut self.half_closed, true) {
            self.watch(ring, tag);
        }
    }

    /// Whether the other side has closed at least its sending direction.
    pub(super) fn has_ended(&self) -> bool {
        has_ended(self.fd.as_fd())
    }

    pub(super) fn socket_inode(&self) -> Option<u64> {
        Some(nix::sys::stat::fstat(&*self.fd).ok()?.st_ino)
    }

    /// Sends TCP keepalive probes after each idle second. A host that has given the connection up
    /// answers with a reset. A silent host has as much time as before, by `TCP_USER_TIMEOUT`.
    pub(super) fn probe(&self) {
        // A Unix socket refuses the option, and its end is never lost.
        let _ = setsockopt(&*self.fd, sockopt::TcpKeepIdle, &1);
    }

    /// Returns the received plaintext that has not been consumed.
    pub fn received(&self) -> &[u8] {
        if self.start == self.end {
            return &[];
        }
        &self.bulk.bytes()[self.start..self.end]
    }

    /// Consumes the first `bytes` of [`Link::received`].
    pub fn consume(&mut self, bytes: usize) {
        self.start = self.end.min(self.start + bytes);
        if self.start == self.arrived {
            (self.start, self.end, self.arrived) = (0, 0, 0);
        }
    }

    /// Moves as many received bytes as fit to `into`, and returns their number.
    pub fn take_into(&mut self, into: &mut [u8]) -> usize {
        let received = self.received();
        let bytes = received.len().min(into.len());
        into[..bytes].copy_from_slice(&received[..bytes]);
        self.consume(bytes);
        bytes
    }

    /// Sets whether large payloads are expected. If so, bulk receives are kept short.
    pub fn expect_large(&mut self, large: bool) {
        self.expect_large = large;
    }

    /// Submits a receive into the bulk buffer.
    pub fn receive(&mut self, ring: &mut Ring<Tag>, tag: Tag) {
        if BULK_BYTES - self.arrived < ROOM_BYTES_MIN && self.start > 0 {
            let bytes = self.start..self.arrived;
            (self.end, self.arrived) = (self.end - self.start, self.arrived - self.start);
            self.start = 0;
            self.bulk.bytes_mut().copy_within(bytes, 0);
        }
        let room = BULK_BYTES - self.arrived;
        let length = if self.expect_large && self.start == self.arrived && self.stage.is_plain() {
            room.min(SHORT_RECEIVE_BYTES)
        } else {
            room
        };
        debug_assert!(
            length > 0,
            "received data is consumed before the buffer is full"
        );
        self.receiving = true;
        let into = (self.bulk.clone(), self.arrived, length);
        if self.is_quiet && !self.expect_large {
            ring.receive_when_ready(tag, &self.fd, into);
        } else {
            ring.receive(tag, &self.fd, into, false);
        }
    }

    /// Handles the completion of [`Link::receive`], and decrypts the complete records.
    ///
    /// # Errors
    /// Any error means that the connection must be closed.
    pub fn received_bulk(&mut self, result: Result<u32, Errno>) -> Result<(), LinkError> {
        let bytes = self.received_direct(result)?;
        // Kernel TLS also ends a receive at a control record.
        self.is_quiet = bytes < QUIET_BYTES && !matches!(self.stage, Stage::Kernel(_));
        let new = self.end..self.arrived + bytes;
        let arrived = self.stage.open(&mut self.bulk.bytes_mut()[new])?;
        self.end += arrived.plain;
        self.arrived = self.end + arrived.sealed;
        if arrived.ended {
            // The caller first consumes the data before the close_notify. The shutdown makes the
            // next receive return end-of-file, even if the other side keeps the socket open.
            let _ = shutdown(self.fd.as_raw_fd(), Shutdown::Read);
        }
        Ok(())
    }

    /// Returns whether payloads can be received straight into their final buffer.
    pub fn can_receive_directly(&self) -> bool {
        self.stage.is_plain()
    }

    /// Submits a receive that fills `into`: a buffer, a start offset and a length.
    pub fn receive_directly(
        &mut self,
        ring: &mut Ring<Tag>,
        tag: Tag,
        into: (PoolBuffer, usize, usize),
    ) {
        self.receiving = true;
        ring.receive(tag, &self.fd, into, true);
    }

    /// Handles the completion of [`Link::receive_directly`]. Returns the number of bytes received,
    /// which is 0 after an interruption or a TLS key update.
    ///
    /// # Errors
    /// Any error means that the connection must be closed.
    pub fn received_direct(&mut self, result: Result<u32, Errno>) -> Result<usize, LinkError> {
        self.receiving = false;
        match result {
            Ok(0) => Err(LinkError::Closed),
            Ok(bytes) => Ok(bytes as usize),
            Err(Errno::EINTR | Errno::EAGAIN) => Ok(0),
            Err(errno) => match &mut self.stage {
                Stage::Kernel(records) if KernelRecords::explains(errno) => {
                    records.failed(&self.fd, errno)?;
                    Ok(0)
                }
                _ => Err(LinkError::Socket(errno)),
            },
        }
    }

    /// Returns the segment list for the next send. Must not be called while a send is in flight.
    pub fn outgoing(&mut self) -> &mut Segments {
        debug_assert!(!self.sending, "one send at a time");
        &mut self.out
    }

    /// Submits a send of the segments in [`Link::outgoing`].
    ///
    /// # Errors
    /// Any error means that the connection must be closed.
    pub fn send(&mut self, ring: &mut Ring<Tag>, tag: Tag) -> Result<(), LinkError> {
        match &mut self.stage {
            Stage::Plain => ring.send(tag, &self.fd, &self.out, true),
            Stage::Tls(tls) => ring.send(tag, &self.fd, &[tls.next(&mut self.out)?], true),
            Stage::Kernel(records) => {
                let bytes = self.out.iter().map(|segment| segment.length).sum();
                if records.sends(bytes, self.out.len())
                    && send_record(&self.fd, HANDSHAKE, &KEY_UPDATE).is_ok()
                {
                    records.renew(&self.fd)?;
                }
                ring.send(tag, &self.fd, &self.out, false);
            }
        }
        self.sending = true;
        Ok(())
    }

    /// Handles the completion of a send, and submits the rest if it was short.
    ///
    /// # Errors
    /// Any error means that the connection must be closed.
    pub fn sent(
        &mut self,
        ring: &mut Ring<Tag>,
        tag: Tag,
        result: Result<u32, Errno>,
    ) -> Result<Sent, LinkError> {
        self.sending = false;
        let mut left = match result {
            Ok(bytes) => bytes as usize,
            Err(Errno::EINTR | Errno::EAGAIN) => 0,
            Err(errno) => {
                self.out.clear();
                return Err(LinkError::Socket(errno));
            }
        };
        if let Stage::Tls(tls) = &mut self.stage {
            tls.sent(left);
            if tls.is_sent() && self.out.is_empty() {
                return Ok(Sent::All);
            }
            self.send(ring, tag)?;
            return Ok(Sent::Part);
        }
        let fully_sent = self
            .out
            .iter()
            .take_while(|segment| {
                let is_out = segment.length <= left;
                if is_out {
                    left -= segment.length;
                }
                is_out
            })
            .count();
        self.out.drain(..fully_sent);
        let Some(first) = self.out.first_mut() else {
            return Ok(Sent::All);
        };
        first.start += left;
        first.length -= left;
        self.send(ring, tag)?;
        Ok(Sent::Part)
    }

    /// Handles the completion of a send on a closed connection. Discards the unsent data.
    pub fn abandon_send(&mut self) {
        self.sending = false;
        self.out.clear();
        if let Stage::Tls(tls) = &mut self.stage {
            tls.forget();
        }
    }

    /// Sends close_notify if the connection is encrypted, and shuts it down. There is no alert
    /// during a send, because the stream is then cut short, and no wait for room in the socket.
    pub(super) fn close(&mut self) {
        if std::mem::replace(&mut self.closed, true) {
            return;
        }
        // An error means that the other side is gone or is not reading.
        let _ = match &mut self.stage {
            Stage::Tls(tls) if !self.sending && tls.is_sent() => {
                let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
                send(self.fd.as_raw_fd(), &tls.close(), flags).map(drop)
            }
            Stage::Kernel(_) if !self.sending => send_record(&self.fd, ALERT, &CLOSE_ALERT),
            _ => Ok(()),
        };
        self.shut_down();
    }

    /// Shuts the socket down in both directions, which completes the operations in flight.
    pub fn shut_down(&self) {
        // An error means that the socket is already disconnected.
        let _ = shutdown(self.fd.as_raw_fd(), Shutdown::Both);
    }
}

/// Closes rejected connections, and those that are still open when the daemon stops.
impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests;
