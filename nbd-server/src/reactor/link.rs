//! A connected socket: its receive buffer, and the one send that is in flight.

use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::rc::Rc;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{MsgFlags, Shutdown, send, shutdown};
use replicator::memory::Buffer;
use replicator::types::BLOCK_BYTES;

use super::pool::{Pool, PoolBuffer};
use super::ring::{Ring, Segments, is_closed};
use super::sealed::{expect_no_padding, send_record};
use super::stage::Stage;
use super::tag::Tag;
use crate::handle::Stream;
use crate::tls::kernel::KernelRecords;
use crate::tls::records::{ALERT, CLOSE_ALERT, HANDSHAKE, KEY_UPDATE};
use crate::tls::{Encryption, RecordError};
use crate::unix::is_hung_up;

/// Blocks of the buffer that small requests and frames are received in.
pub const BULK_BLOCKS: u32 = 16;

const BULK_BYTES: usize = BULK_BLOCKS as usize * BLOCK_BYTES;

/// Below this much room at the buffer's end, what is left in it moves to the front.
const ROOM_BYTES_MIN: usize = BULK_BYTES / 2;

/// How much is received at a time when large payloads are expected, which go elsewhere.
const SHORT_RECEIVE_BYTES: usize = 1024;

/// Why a connection ends.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LinkError {
    /// The other side closed it.
    #[error("closed by the other side")]
    Closed,
    /// The socket failed.
    #[error("{0}")]
    Socket(Errno),
    /// Its encryption has ended.
    #[error("{0}")]
    Tls(#[from] RecordError),
}

/// A socket, and what is going on with it.
#[derive(Debug)]
pub struct Link {
    fd: Rc<OwnedFd>,
    stage: Stage,
    bulk: PoolBuffer,
    /// The received bytes that nobody has taken yet.
    start: usize,
    end: usize,
    /// Behind them are those of a record that is not all there, up to here.
    arrived: usize,
    receiving: bool,
    sending: bool,
    /// Whether the kernel is to tell when the other side closes the socket.
    watched: bool,
    /// Whether the other side has closed its sending direction.
    half_closed: bool,
    /// Whether [`Link::close`] has run.
    closed: bool,
    out: Segments,
    /// Whether the last payload was large.
    expect_large: bool,
}

/// What an ended send means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sent {
    /// Everything is out.
    All,
    /// The rest is on its way.
    Part,
}

impl Link {
    /// Takes over a socket, its encryption, and the bytes of it that were read before.
    ///
    /// # Errors
    /// There is no memory for one more connection, or `leftover` is longer than the buffer.
    pub fn new(
        stream: Stream,
        tls: Option<Encryption>,
        leftover: &[u8],
        pool: &Pool,
    ) -> io::Result<Self> {
        // A socket that does not block would make the ring report that nothing is there, instead of waiting.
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
            // Where it is not known, it goes more slowly.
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
        })
    }

    /// Whether a receive is in flight. Then nothing can be looked at.
    pub fn is_receiving(&self) -> bool {
        self.receiving
    }

    /// Whether a send is in flight.
    pub fn is_sending(&self) -> bool {
        self.sending
    }

    /// Whether the kernel still works on this socket.
    pub fn is_busy(&self) -> bool {
        self.receiving || self.sending || self.watched
    }

    /// Asks to be told when the other side closes the socket, also while nothing is received. Over
    /// TCP a close looks like a half-close until a reset arrives or the keepalive probes fail.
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

    /// The end of a [`Link::watch`]: whether the other side has closed the socket.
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

    /// Bytes received and not taken yet.
    pub fn received(&self) -> &[u8] {
        if self.start == self.end {
            return &[];
        }
        &self.bulk.bytes()[self.start..self.end]
    }

    /// Takes the first `bytes` of what was received.
    pub fn consume(&mut self, bytes: usize) {
        self.start = self.end.min(self.start + bytes);
        if self.start == self.arrived {
            (self.start, self.end, self.arrived) = (0, 0, 0);
        }
    }

    /// Moves received bytes to where they belong; how many there were.
    pub fn take_into(&mut self, into: &mut [u8]) -> usize {
        let received = self.received();
        let bytes = received.len().min(into.len());
        into[..bytes].copy_from_slice(&received[..bytes]);
        self.consume(bytes);
        bytes
    }

    /// Notes whether large payloads are to be expected; then little is received in bulk.
    pub fn expect_large(&mut self, large: bool) {
        self.expect_large = large;
    }

    /// Receives whatever comes next.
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
            "what is received is taken before the buffer is full"
        );
        self.receiving = true;
        let into = (self.bulk.clone(), self.arrived, length);
        ring.receive(tag, &self.fd, into, false);
    }

    /// The end of a [`Link::receive`].
    ///
    /// # Errors
    /// The connection is over.
    pub fn received_bulk(&mut self, result: Result<u32, Errno>) -> Result<(), LinkError> {
        let bytes = self.received_direct(result)?;
        let new = self.end..self.arrived + bytes;
        let arrived = self.stage.open(&mut self.bulk.bytes_mut()[new])?;
        self.end += arrived.plain;
        self.arrived = self.end + arrived.sealed;
        if arrived.ended {
            // What came before is taken first; the next receive finds the end, also where the socket stays open.
            let _ = shutdown(self.fd.as_raw_fd(), Shutdown::Read);
        }
        Ok(())
    }

    /// Whether payloads can be received to where they stay.
    pub fn can_receive_directly(&self) -> bool {
        self.stage.is_plain()
    }

    /// Receives to `length` bytes from byte `start` of `buffer` on.
    pub fn receive_directly(
        &mut self,
        ring: &mut Ring<Tag>,
        tag: Tag,
        into: (PoolBuffer, usize, usize),
    ) {
        self.receiving = true;
        ring.receive(tag, &self.fd, into, true);
    }

    /// The end of a [`Link::receive_directly`]: how many bytes came.
    ///
    /// # Errors
    /// The connection is over.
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

    /// Where to put what is sent next. Only while nothing is being sent.
    pub fn outgoing(&mut self) -> &mut Segments {
        debug_assert!(!self.sending, "one send at a time");
        &mut self.out
    }

    /// Sends what is in [`Link::outgoing`].
    ///
    /// # Errors
    /// The connection is over.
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

    /// The end of a send. Sends the rest if it was short.
    ///
    /// # Errors
    /// The connection is over.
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
        let whole = self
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
        self.out.drain(..whole);
        let Some(first) = self.out.first_mut() else {
            return Ok(Sent::All);
        };
        first.start += left;
        first.length -= left;
        self.send(ring, tag)?;
        Ok(Sent::Part)
    }

    /// The end of a send on a connection that is over.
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
        // An error means that the other side is gone or does not read.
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

    /// Ends the connection in both directions. What is in flight ends soon after.
    pub fn shut_down(&self) {
        // It may be gone already, which is as good.
        let _ = shutdown(self.fd.as_raw_fd(), Shutdown::Both);
    }
}

/// Covers connections that are turned away, and those that are open when the daemon stops.
impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests;
