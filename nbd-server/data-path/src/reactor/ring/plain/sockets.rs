//! Makes socket calls without blocking, and repeats them when epoll reports their socket as ready.
//!
//! The engine cannot see that a socket is closed, and a duplicate of the descriptor would keep its
//! registration alive. So each registration is for one event (EPOLLONESHOT), and is armed only while
//! a call waits for it.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, RawFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use super::Ended;
use crate::reactor::ring::call::{CallResult, SlotId, SocketCall, Until, result_of};

/// The events that end any wait, whether or not it has asked for them.
const FAILURES: EpollFlags = EpollFlags::EPOLLERR.union(EpollFlags::EPOLLHUP);

pub(in crate::reactor::ring) struct Sockets {
    epoll: Epoll,
    /// The calls that have not been tried yet.
    queued: Vec<Pending>,
    /// The calls whose sockets are armed.
    waiting: Vec<Pending>,
    events: Box<[EpollEvent]>,
}

/// A call without a result. Its slot owns the socket and the memory.
#[derive(Clone, Copy)]
struct Pending {
    slot: SlotId,
    socket: RawFd,
    /// The part of the call that is left to do.
    call: SocketCall,
    moved_bytes: u32,
}

impl Sockets {
    pub(super) fn new(operations: usize) -> io::Result<Self> {
        Ok(Self {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            queued: Vec::with_capacity(operations),
            waiting: Vec::with_capacity(operations),
            events: vec![EpollEvent::empty(); operations].into(),
        })
    }

    /// # Safety
    /// The slot must own `socket` and the call's memory until its result is reaped.
    pub(in crate::reactor::ring) unsafe fn queue(
        &mut self,
        slot: SlotId,
        socket: RawFd,
        call: SocketCall,
    ) {
        self.queued.push(Pending {
            slot,
            socket,
            call,
            moved_bytes: 0,
        });
    }

    pub(super) fn start_queued(&mut self, ended: &mut Ended) {
        for index in 0..self.queued.len() {
            let mut pending = self.queued[index];
            if let Some(result) = pending.advance(pending.likely_events()) {
                ended.push((pending.slot, result));
            } else {
                self.waiting.push(pending);
                self.arm(pending.socket, ended);
            }
        }
        self.queued.clear();
    }

    /// Continues the calls whose sockets are ready.
    pub(super) fn continue_ready(&mut self, ended: &mut Ended) -> io::Result<()> {
        let count = match self.epoll.wait(&mut self.events, EpollTimeout::ZERO) {
            Err(Errno::EINTR) => 0,
            count => count?,
        };
        for index in 0..count {
            let event = self.events[index];
            let socket = event.data() as RawFd;
            self.end_calls(socket, ended, |pending| pending.advance(event.events()));
            self.arm(socket, ended);
        }
        Ok(())
    }

    /// Asks for the next event that a call on `socket` waits for. If epoll refuses, the calls fail.
    fn arm(&mut self, socket: RawFd, ended: &mut Ended) {
        let calls = self
            .waiting
            .iter()
            .filter(|pending| pending.socket == socket);
        let Some(awaited) = calls.map(Pending::awaited_events).reduce(EpollFlags::union) else {
            return;
        };
        let mut event = EpollEvent::new(awaited | EpollFlags::EPOLLONESHOT, socket as u64);
        // SAFETY: a call waits on this descriptor, so its slot keeps it open.
        let fd = unsafe { BorrowedFd::borrow_raw(socket) };
        let armed = match self.epoll.modify(fd, &mut event) {
            Err(Errno::ENOENT) => self.epoll.add(fd, event),
            armed => armed,
        };
        if let Err(errno) = armed {
            self.end_calls(socket, ended, |pending| Some(pending.cut_short(Err(errno))));
        }
    }

    /// Ends each waiting call on `socket` for which `result` returns one.
    fn end_calls(
        &mut self,
        socket: RawFd,
        ended: &mut Ended,
        result: impl Fn(&mut Pending) -> Option<CallResult>,
    ) {
        self.waiting.retain_mut(|pending| {
            if pending.socket == socket
                && let Some(result) = result(pending)
            {
                ended.push((pending.slot, result));
                return false;
            }
            true
        });
    }
}

/// The descriptor is readable while [`Sockets::continue_ready`] has work.
impl AsFd for Sockets {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.0.as_fd()
    }
}

impl Pending {
    fn awaited_events(&self) -> EpollFlags {
        FAILURES
            | match self.call {
                // poll and epoll use the same bits.
                SocketCall::Poll { events } => EpollFlags::from_bits_retain(events.into()),
                SocketCall::Receive { .. } => EpollFlags::EPOLLIN,
                SocketCall::Send { .. } => EpollFlags::EPOLLOUT,
            }
    }

    /// The events that a new call assumes without asking epoll.
    fn likely_events(&self) -> EpollFlags {
        match self.call {
            SocketCall::Poll { .. }
            | SocketCall::Receive {
                until: Until::AnyLater,
                ..
            } => EpollFlags::empty(),
            SocketCall::Receive { .. } | SocketCall::Send { .. } => self.awaited_events(),
        }
    }

    /// Makes one attempt if `events` concern this call. Returns `None` if the call must wait.
    fn advance(&mut self, events: EpollFlags) -> Option<CallResult> {
        let events = events & self.awaited_events();
        if events.is_empty() {
            return None;
        }
        let returned = match self.call {
            SocketCall::Poll { .. } => return Some(Ok(events.bits().cast_unsigned())),
            // SAFETY: the slot has reserved this room for the kernel.
            SocketCall::Receive { into, .. } => unsafe {
                libc::recv(
                    self.socket,
                    into.start.cast(),
                    into.bytes as usize,
                    libc::MSG_DONTWAIT,
                )
            },
            // SAFETY: the slot has the message, its vectors, and handles to their memory.
            SocketCall::Send { message, .. } => unsafe {
                libc::sendmsg(
                    self.socket,
                    message,
                    libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL,
                )
            },
        };
        match result_of(returned) {
            Err(Errno::EAGAIN | Errno::EINTR) => None,
            end @ (Ok(0) | Err(_)) => Some(self.cut_short(end)),
            Ok(bytes) => self.consume(bytes).then_some(Ok(self.moved_bytes)),
        }
    }

    /// Removes the `bytes` that were moved from the call. Returns whether it is complete.
    fn consume(&mut self, bytes: u32) -> bool {
        self.moved_bytes += bytes;
        match &mut self.call {
            SocketCall::Receive {
                into,
                until: Until::Full,
            } => {
                into.start = into.start.wrapping_add(bytes as usize);
                into.bytes -= bytes;
                into.bytes == 0
            }
            SocketCall::Send {
                message,
                wait_all: true,
            } => {
                // SAFETY: the message is in the slot, which nothing else uses during the call.
                let message = unsafe { &**message };
                // SAFETY: the slot also has that many vectors.
                let vectors = unsafe {
                    std::slice::from_raw_parts_mut(message.msg_iov, message.msg_iovlen as _)
                };
                let mut left = bytes as usize;
                for vector in &mut *vectors {
                    let sent = left.min(vector.iov_len);
                    vector.iov_base = vector.iov_base.wrapping_byte_add(sent);
                    vector.iov_len -= sent;
                    left -= sent;
                }
                vectors.iter().all(|vector| vector.iov_len == 0)
            }
            _ => true,
        }
    }

    /// The result of a call that has met an error or the end of the stream. As with io_uring, it
    /// reports the bytes that it has moved before, and the next call meets the end again.
    fn cut_short(&self, end: CallResult) -> CallResult {
        if self.moved_bytes > 0 {
            Ok(self.moved_bytes)
        } else {
            end
        }
    }
}
