//! Asynchronous system calls, with their memory kept alive while the kernel uses it.
//!
//! Each operation in flight owns a slot with the caller's tag, the file descriptor, the buffer
//! handles and the iovecs. Nothing in a slot is freed or moved until the completion is reaped. Timers
//! are not operations: [`Ring::enter`] takes a timeout.
//!
//! An *engine* makes the calls: io_uring, or the plain engine where the host lacks or refuses
//! io_uring. Both get the same calls with the same flags, so the code above does not tell them apart.

#![allow(unsafe_code)]

mod call;
mod plain;
mod uring;

use std::fmt;
use std::io;
use std::mem;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::ptr;
use std::rc::Rc;
use std::time::Duration;

use arrayvec::ArrayVec;
use nix::errno::Errno;
use nix::libc;

use self::call::{CallResult, DiskCall, Room, SlotId, SocketCall, Until};
use self::plain::Plain;
use self::uring::Uring;
use super::pool::{Filling, PoolBuffer};
use crate::channel::IoEngine;

/// A send up to this size usually fits into the socket buffer, and so completes during submission.
const SENT_AT_ONCE_BYTES: usize = 64 << 10;

/// The longest wait while small sends are pending. It limits the delay of other completions if such
/// a send blocks after all.
const SEND_WAIT_MAX: Duration = Duration::from_millis(1);

/// Durable writes to tmpfs up to this size run synchronously on the data thread, to save latency.
/// Only larger ones justify waking a worker.
const SYNC_WRITE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of segments in one operation.
pub const SEGMENTS_MAX: usize = 32;

/// A byte range of a buffer, to be sent or written.
#[derive(Clone, Debug)]
pub struct Segment {
    /// The buffer.
    pub buffer: PoolBuffer,
    /// The offset of the range in the buffer.
    pub start: usize,
    /// The length of the range in bytes.
    pub length: usize,
}

/// The segments of one operation.
pub type Segments = ArrayVec<Segment, SEGMENTS_MAX>;

/// The file or device that a disk operation works on.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The open descriptor.
    pub file: &'a Rc<OwnedFd>,
    /// The kind of storage behind the descriptor.
    pub medium: Medium,
}

/// The kind of storage behind a file. It determines how operations are submitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Medium {
    /// A block device or a local disk file system. A write with RWF_DSYNC is durable on completion.
    /// The ring's own thread submits the operations.
    Disk,
    /// tmpfs. A small write is no slower than waking the kernel worker that would perform it.
    Memory,
    /// FUSE and all other file systems, and any target whose submission can sleep. A kernel worker
    /// submits the operations.
    Other,
}

/// The position and the durability of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteAt {
    /// The file offset in bytes.
    pub offset: u64,
    /// Whether the data must be on stable storage when the write completes.
    pub durable: bool,
}

/// The completion of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Completion<T> {
    /// The tag that the operation was submitted with.
    pub tag: T,
    /// The system call's result.
    pub result: Result<u32, Errno>,
}

/// The reason why a ring cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RingError {
    /// The kernel cannot create the ring, for example for lack of memory.
    #[error(
        "cannot create the queues for I/O ({0}): free some memory, or raise the limits on locked \
         memory and open files (LimitMEMLOCK and LimitNOFILE, or ulimit -l and -n)"
    )]
    Unavailable(#[source] io::Error),
    /// The kernel lacks the named feature of io_uring.
    #[error("io_uring of this kernel lacks {0}")]
    Lacks(&'static str),
    /// The engine of a running ring has failed.
    #[error("the I/O engine failed: {0}")]
    Failed(#[source] io::Error),
}

/// Returns whether the result of [`Ring::poll_end`] shows a socket closed in both directions.
pub fn is_closed(result: Result<u32, Errno>) -> bool {
    result.is_ok_and(|events| events & libc::POLLHUP as u32 != 0)
}

/// Returns whether this error from the setup of an io_uring means that the host lacks or forbids it.
/// A lack of memory or descriptors passes, and must not leave a node on the slower engine.
pub fn is_refusal(error: &io::Error) -> bool {
    // The sysctl and seccomp give EPERM, and SELinux gives EACCES.
    matches!(
        error.raw_os_error(),
        Some(libc::ENOSYS | libc::EPERM | libc::EACCES)
    )
}

/// The operations in flight, each identified by a tag of type `T`.
pub struct Ring<T> {
    driver: Driver,
    slots: Box<[Slot<T>]>,
    free: Vec<SlotId>,
    /// The number of unsubmitted sends that are expected to complete during submission.
    sent_at_once: usize,
    /// The writes that the next [`Ring::enter`] performs synchronously.
    sync_writes: Vec<(SlotId, RawFd, DiskCall)>,
    sync_results: Vec<(SlotId, CallResult)>,
}

/// The state of the chosen engine.
enum Driver {
    Uring(Uring),
    Plain {
        plain: Plain,
        /// The reason why io_uring is not used.
        refusal: String,
    },
}

impl Driver {
    /// Chooses the engine by the result of io_uring's setup.
    fn choose(uring: Result<Uring, RingError>, operations: u32) -> Result<Self, RingError> {
        let refusal = match uring {
            Ok(uring) => return Ok(Self::Uring(uring)),
            Err(RingError::Unavailable(error)) if is_refusal(&error) => {
                format!("io_uring is not available: {error}")
            }
            Err(error @ RingError::Lacks(_)) => error.to_string(),
            Err(error) => return Err(error),
        };
        let plain = Plain::new(operations).map_err(RingError::Unavailable)?;
        Ok(Self::Plain { plain, refusal })
    }
}

struct Slot<T> {
    tag: Option<T>,
    file: Option<Rc<OwnedFd>>,
    filled: Option<Filling>,
    held: ArrayVec<PoolBuffer, SEGMENTS_MAX>,
    vectors: [libc::iovec; SEGMENTS_MAX],
    message: libc::msghdr,
}

impl<T> Slot<T> {
    fn new() -> Self {
        let nothing = libc::iovec {
            iov_base: ptr::null_mut(),
            iov_len: 0,
        };
        Self {
            tag: None,
            file: None,
            filled: None,
            held: ArrayVec::new(),
            vectors: [nothing; SEGMENTS_MAX],
            // SAFETY: a msghdr is integers and pointers that may be null.
            message: unsafe { mem::zeroed() },
        }
    }

    /// Releases the slot's resources and returns its tag.
    fn end(&mut self) -> T {
        self.file = None;
        self.filled = None;
        self.held.clear();
        self.tag.take().expect("an operation has one result")
    }

    fn fill(&mut self, (buffer, start, length): (PoolBuffer, usize, usize)) -> Room {
        let filling = self.filled.insert(buffer.fill(start, length));
        Room {
            start: filling.pointer(),
            bytes: bytes32(length),
        }
    }

    fn hold(&mut self, segments: &[Segment]) -> u32 {
        self.held.clear();
        for (vector, segment) in self.vectors.iter_mut().zip(segments) {
            vector.iov_base = segment
                .buffer
                .read_pointer(segment.start, segment.length)
                .cast_mut()
                .cast();
            vector.iov_len = segment.length;
            self.held.push(segment.buffer.clone());
        }
        u32::try_from(segments.len()).expect("an operation has few segments")
    }
}

impl<T: Copy> Ring<T> {
    /// Creates a ring for at most `operations` operations in flight. Only the calling thread may
    /// use it.
    ///
    /// # Errors
    /// Fails if the kernel lacks the memory or the descriptors for it.
    pub fn new(operations: u32) -> Result<Self, RingError> {
        Self::after_setup(Uring::new(operations), operations)
    }

    fn after_setup(uring: Result<Uring, RingError>, operations: u32) -> Result<Self, RingError> {
        Ok(Self {
            driver: Driver::choose(uring, operations)?,
            slots: (0..operations).map(|_| Slot::new()).collect(),
            free: (0..operations).rev().map(SlotId).collect(),
            sent_at_once: 0,
            sync_writes: Vec::new(),
            sync_results: Vec::new(),
        })
    }

    /// Returns the engine.
    pub fn engine(&self) -> IoEngine {
        match self.driver {
            Driver::Uring(_) => IoEngine::IoUring,
            Driver::Plain { .. } => IoEngine::Plain,
        }
    }

    /// Names the engine for the log and for `check`, with the reason if it is not the fastest.
    pub fn describe_engine(&self) -> String {
        let detail = match &self.driver {
            Driver::Uring(uring) if uring.defers_work => "with SINGLE_ISSUER and DEFER_TASKRUN",
            Driver::Uring(_) => "without SINGLE_ISSUER and DEFER_TASKRUN, which this kernel lacks",
            Driver::Plain { refusal, .. } => &format!("on epoll and threads, because {refusal}"),
        };
        format!("the I/O engine is {}, {detail}", self.engine().name())
    }

    /// Returns whether the kernel defers completion work until this thread waits (DEFER_TASKRUN,
    /// Linux 6.1).
    pub fn defers_work(&self) -> bool {
        matches!(&self.driver, Driver::Uring(uring) if uring.defers_work)
    }

    /// Returns the number of operations in flight.
    pub fn in_flight(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Queues a poll that completes when `file` is readable.
    pub fn poll_readable(&mut self, tag: T, file: &Rc<OwnedFd>) {
        self.poll(tag, file, libc::POLLIN);
    }

    /// Queues a poll that completes when the socket is half-closed or closed; [`is_closed`] tells
    /// which. The kernel cannot poll for a full close alone.
    pub fn poll_end(&mut self, tag: T, socket: &Rc<OwnedFd>) {
        self.poll(tag, socket, libc::POLLRDHUP | libc::POLLHUP);
    }

    fn poll(&mut self, tag: T, file: &Rc<OwnedFd>, events: i16) {
        self.queue_socket(tag, file, |_| SocketCall::Poll { events });
    }

    /// Queues a receive into `into`: a buffer, a start offset and a length. With `wait_all` the
    /// kernel tries to fill the whole range. Those blocks must not be accessed until the
    /// completion.
    pub fn receive(
        &mut self,
        tag: T,
        file: &Rc<OwnedFd>,
        into: (PoolBuffer, usize, usize),
        wait_all: bool,
    ) {
        let until = if wait_all { Until::Full } else { Until::Any };
        self.queue_receive(tag, file, into, until);
    }

    /// Like [`Ring::receive`], for a socket that is probably empty. The engine skips the first
    /// attempt to read.
    pub(super) fn receive_when_ready(
        &mut self,
        tag: T,
        file: &Rc<OwnedFd>,
        into: (PoolBuffer, usize, usize),
    ) {
        self.queue_receive(tag, file, into, Until::AnyLater);
    }

    fn queue_receive(
        &mut self,
        tag: T,
        file: &Rc<OwnedFd>,
        into: (PoolBuffer, usize, usize),
        until: Until,
    ) {
        self.queue_socket(tag, file, |slot| SocketCall::Receive {
            into: slot.fill(into),
            until,
        });
    }

    /// Queues a send of `segments`, in order. A connection may have only one send in flight. With
    /// `wait_all` the send completes only when all bytes are sent; kernel TLS does not support
    /// that.
    pub fn send(&mut self, tag: T, file: &Rc<OwnedFd>, segments: &[Segment], wait_all: bool) {
        self.queue_socket(tag, file, |slot| {
            slot.message.msg_iovlen = slot.hold(segments) as _;
            slot.message.msg_iov = slot.vectors.as_mut_ptr();
            let message = &raw mut slot.message;
            SocketCall::Send { message, wait_all }
        });
        let bytes = bytes_of(segments);
        self.sent_at_once += usize::from(bytes <= SENT_AT_ONCE_BYTES);
    }

    /// Queues a read at file offset `offset` into `into`: a buffer, a start offset and a length.
    /// Those blocks must not be accessed until the completion.
    pub fn read(
        &mut self,
        tag: T,
        target: Target<'_>,
        offset: u64,
        into: (PoolBuffer, usize, usize),
    ) {
        self.queue_disk(tag, target, |slot| DiskCall::Read {
            offset,
            into: slot.fill(into),
        });
    }

    /// Queues a write of `segments` to consecutive bytes of a file.
    pub fn write(&mut self, tag: T, target: Target<'_>, at: WriteAt, segments: &[Segment]) {
        let call = |slot: &mut Slot<T>| DiskCall::Write {
            offset: at.offset,
            count: slot.hold(segments),
            vectors: slot.vectors.as_ptr(),
            flags: if at.durable { libc::RWF_DSYNC } else { 0 },
        };
        if target.medium == Medium::Memory
            && at.durable
            && bytes_of(segments) <= SYNC_WRITE_BYTES_MAX
        {
            let (id, slot) = self.take(tag, target.file);
            let call = call(slot);
            self.sync_writes.push((id, target.file.as_raw_fd(), call));
        } else {
            self.queue_disk(tag, target, call);
        }
    }

    /// Queues an `fallocate(2)`.
    pub fn fallocate(
        &mut self,
        tag: T,
        target: Target<'_>,
        mode: i32,
        (offset, length): (u64, u64),
    ) {
        self.queue_disk(tag, target, |_| DiskCall::Fallocate {
            mode,
            offset,
            length,
        });
    }

    /// Queues an `fdatasync(2)`.
    pub fn data_sync(&mut self, tag: T, target: Target<'_>) {
        self.queue_disk(tag, target, |_| DiskCall::DataSync);
    }

    /// Takes a slot, which then does not change until its result is reaped.
    fn take(&mut self, tag: T, file: &Rc<OwnedFd>) -> (SlotId, &mut Slot<T>) {
        let id = self
            .free
            .pop()
            .expect("slots for all connections and the bound of disk operations exist");
        let slot = &mut self.slots[id.0 as usize];
        slot.tag = Some(tag);
        slot.file = Some(Rc::clone(file));
        (id, slot)
    }

    /// Queues the call from `prepare`, which must put all of the call's memory into the slot.
    fn queue_socket(
        &mut self,
        tag: T,
        socket: &Rc<OwnedFd>,
        prepare: impl FnOnce(&mut Slot<T>) -> SocketCall,
    ) {
        let (id, slot) = self.take(tag, socket);
        let (call, socket) = (prepare(slot), socket.as_raw_fd());
        match &mut self.driver {
            // SAFETY: the slot owns the socket and the memory until `reap` gets the result.
            Driver::Uring(uring) => unsafe { uring.queue_socket(id, socket, call) },
            // SAFETY: the slot owns the socket and the memory until `reap` gets the result.
            Driver::Plain { plain, .. } => unsafe { plain.sockets.queue(id, socket, call) },
        }
    }

    /// Queues the call from `prepare`, which must put all of the call's memory into the slot.
    fn queue_disk(
        &mut self,
        tag: T,
        target: Target<'_>,
        prepare: impl FnOnce(&mut Slot<T>) -> DiskCall,
    ) {
        let (id, slot) = self.take(tag, target.file);
        let (call, file) = (prepare(slot), target.file.as_raw_fd());
        match &mut self.driver {
            // SAFETY: the slot owns the file and the memory until `reap` gets the result.
            Driver::Uring(uring) => unsafe { uring.queue_disk(id, file, target.medium, call) },
            // SAFETY: the slot owns the file and the memory until `reap` gets the result.
            Driver::Plain { plain, .. } => unsafe { plain.workers.queue(id, file, call) },
        }
    }

    /// Submits the queued operations and waits up to `timeout` for a completion; `None` waits
    /// without limit. The completion of a small send alone does not end the wait early, because no
    /// request depends on it.
    ///
    /// # Errors
    /// Fails if the ring is broken. Submitted operations are then still in flight.
    pub fn enter(&mut self, timeout: Option<Duration>) -> Result<(), RingError> {
        let sent = std::mem::take(&mut self.sent_at_once);
        if !self.sync_writes.is_empty() {
            // Submit the sends first: a peer needs longer to make the data durable.
            let submitted = match &mut self.driver {
                Driver::Uring(uring) => uring.submit(),
                Driver::Plain { plain, .. } => plain.submit_and_wait(0, None),
            };
            self.run_sync_writes();
            return submitted.map_err(RingError::Failed);
        }
        let timeout = match timeout {
            _ if sent == 0 => timeout,
            Some(timeout) => Some(timeout.min(SEND_WAIT_MAX)),
            None => Some(SEND_WAIT_MAX),
        };
        match &mut self.driver {
            Driver::Uring(uring) => uring.submit_and_wait(1 + sent, timeout),
            Driver::Plain { plain, .. } => plain.submit_and_wait(1 + sent, timeout),
        }
        .map_err(RingError::Failed)
    }

    /// Lets the small sends that are queued end the next wait. If no other completion is near, that
    /// is cheaper than the wake-up after [`SEND_WAIT_MAX`].
    pub(super) fn report_sends_at_once(&mut self) {
        self.sent_at_once = 0;
    }

    fn run_sync_writes(&mut self) {
        for (id, file, call) in self.sync_writes.drain(..) {
            // SAFETY: the slot owns the file and the memory until `reap` gets the result.
            self.sync_results.push((id, unsafe { call.run(file) }));
        }
    }

    /// Appends all available completions to `ended`, and frees their slots.
    pub fn reap(&mut self, ended: &mut Vec<Completion<T>>) {
        let mut end = |id: SlotId, result| {
            let tag = self.slots[id.0 as usize].end();
            self.free.push(id);
            ended.push(Completion { tag, result });
        };
        for (id, result) in self.sync_results.drain(..) {
            end(id, result);
        }
        match &mut self.driver {
            Driver::Uring(uring) => uring.reap(end),
            Driver::Plain { plain, .. } => plain.reap(end),
        }
    }
}

impl<T> Drop for Ring<T> {
    fn drop(&mut self) {
        if self.free.len() < self.slots.len() {
            // Leak the slots: the kernel may still write to their buffers.
            mem::forget(mem::take(&mut self.slots));
        }
    }
}

impl<T> fmt::Debug for Ring<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring")
            .field("slots", &self.slots.len())
            .field("free", &self.free.len())
            .finish_non_exhaustive()
    }
}

fn bytes_of(segments: &[Segment]) -> usize {
    segments.iter().map(|segment| segment.length).sum()
}

fn bytes32(length: usize) -> u32 {
    u32::try_from(length).expect("an operation moves less than 4 GiB")
}

#[cfg(test)]
mod tests;
