//! A thin, safe layer over io_uring that keeps memory alive while the kernel uses it.
//!
//! Each operation in flight owns a slot with the caller's tag, the file descriptor, the buffer
//! handles and the iovecs. Nothing in a slot is freed or moved until the completion is reaped. Both
//! queues have at least as many entries as there are slots, so neither can overflow. Timers are not
//! operations: [`Ring::enter`] takes a timeout.

#![allow(unsafe_code)]

use std::fmt;
use std::io;
use std::mem;
use std::os::fd::{AsRawFd, OwnedFd};
use std::ptr;
use std::rc::Rc;
use std::time::Duration;

use arrayvec::ArrayVec;
use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{IoUring, Probe, cqueue, opcode, squeue};
use nix::errno::Errno;
use nix::libc;

use super::pool::{Filling, PoolBuffer};

/// A send up to this size usually fits into the socket buffer, and so completes during submission.
const SENT_AT_ONCE_BYTES: usize = 64 << 10;

/// The longest wait while small sends are pending. It limits the delay of other completions if such
/// a send blocks after all.
const SEND_WAIT_MAX: Duration = Duration::from_millis(1);

/// Durable writes to tmpfs up to this size run synchronously on the data thread, to save latency.
/// Only larger ones justify waking a kernel worker.
const SYNC_WRITE_BYTES_MAX: usize = 64 << 10;

/// IORING_RECVSEND_POLL_FIRST, which the library does not export.
const POLL_FIRST: u16 = 1;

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
    /// A block device or a local disk file system. Submission does not wait for the transfer, and
    /// a write with RWF_DSYNC is durable on completion.
    Disk,
    /// tmpfs. A small write is no slower than waking the kernel worker that would perform it.
    Memory,
    /// FUSE and all other file systems. Submission can block, so operations are forced onto a
    /// kernel worker.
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

/// The reason why io_uring cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RingError {
    /// The kernel has no io_uring, or denies access to it.
    #[error(
        "io_uring is not available ({0}): repld needs Linux 6.1 or RHEL 9.3 or later, `sysctl \
         kernel.io_uring_disabled` set to 0, and a seccomp profile that allows io_uring_setup, \
         io_uring_enter and io_uring_register"
    )]
    Unavailable(#[source] io::Error),
    /// The kernel lacks the named feature of io_uring.
    #[error("io_uring of this kernel lacks {0}: Linux 6.1 or later is needed")]
    Lacks(&'static str),
    /// `io_uring_enter` failed on a running ring.
    #[error("io_uring failed: {0}")]
    Failed(#[source] io::Error),
}

/// Returns whether the result of [`Ring::poll_end`] shows a socket closed in both directions.
pub fn is_closed(result: Result<u32, Errno>) -> bool {
    result.is_ok_and(|events| events & libc::POLLHUP as u32 != 0)
}

/// An io_uring and its operations in flight, each identified by a tag of type `T`.
pub struct Ring<T> {
    uring: IoUring,
    slots: Box<[Slot<T>]>,
    free: Vec<u32>,
    /// The number of unsubmitted sends that are expected to complete during submission.
    sent_at_once: usize,
    /// The writes that the next [`Ring::enter`] performs synchronously.
    sync_writes: Vec<(u32, WriteAt)>,
    sync_results: Vec<(u32, Result<u32, Errno>)>,
    defers_work: bool,
}

struct Slot<T> {
    generation: u32,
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
            generation: 0,
            tag: None,
            file: None,
            filled: None,
            held: ArrayVec::new(),
            vectors: [nothing; SEGMENTS_MAX],
            // SAFETY: a msghdr is integers and pointers that may be null.
            message: unsafe { mem::zeroed() },
        }
    }

    /// Releases the slot's resources and returns its tag, or `None` if the slot was idle.
    fn end(&mut self) -> Option<T> {
        let tag = self.tag.take()?;
        self.generation = self.generation.wrapping_add(1);
        self.file = None;
        self.filled = None;
        self.held.clear();
        Some(tag)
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

impl Target<'_> {
    /// Forces the operation onto a kernel worker if its submission `may_block`.
    pub(super) fn on_worker_if(self, may_block: bool) -> Self {
        let medium = if may_block {
            Medium::Other
        } else {
            self.medium
        };
        Self { medium, ..self }
    }

    fn flagged(&self, entry: squeue::Entry) -> squeue::Entry {
        if self.medium == Medium::Other {
            entry.flags(squeue::Flags::ASYNC)
        } else {
            entry
        }
    }
}

impl<T: Copy> Ring<T> {
    /// Creates a ring for at most `operations` operations in flight. Only the calling thread may
    /// use it.
    ///
    /// # Errors
    /// Fails if io_uring is missing, denied, or lacks a required feature.
    pub fn new(operations: u32) -> Result<Self, RingError> {
        let entries = operations.next_power_of_two();
        let deferring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_submit_all()
            .setup_cqsize(entries * 2)
            .build(entries);
        let (uring, defers_work) = match deferring {
            Ok(uring) => (uring, true),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                let plain = IoUring::builder().setup_cqsize(entries * 2).build(entries);
                (plain.map_err(RingError::Unavailable)?, false)
            }
            Err(error) => return Err(RingError::Unavailable(error)),
        };
        if !uring.params().is_feature_ext_arg() {
            return Err(RingError::Lacks("timeouts on waiting (EXT_ARG)"));
        }
        if !uring.params().is_feature_nodrop() || !uring.params().is_feature_submit_stable() {
            return Err(RingError::Lacks("lossless completions"));
        }
        let mut probe = Probe::new();
        uring
            .submitter()
            .register_probe(&mut probe)
            .map_err(RingError::Unavailable)?;
        for (code, name) in [
            (opcode::Recv::CODE, "RECV"),
            (opcode::Send::CODE, "SEND"),
            (opcode::SendMsg::CODE, "SENDMSG"),
            (opcode::Read::CODE, "READ"),
            (opcode::Writev::CODE, "WRITEV"),
            (opcode::Fallocate::CODE, "FALLOCATE"),
            (opcode::Fsync::CODE, "FSYNC"),
            (opcode::PollAdd::CODE, "POLL_ADD"),
        ] {
            if !probe.is_supported(code) {
                return Err(RingError::Lacks(name));
            }
        }
        // Allow one kernel worker for each operation. With the small default limit, a hung disk
        // could occupy all workers and block the other disks. Before Linux 5.15 this call fails,
        // and the default stays.
        let _ = uring
            .submitter()
            .register_iowq_max_workers(&mut [operations, 0]);
        Ok(Self {
            uring,
            slots: (0..operations).map(|_| Slot::new()).collect(),
            free: (0..operations).rev().collect(),
            sent_at_once: 0,
            sync_writes: Vec::new(),
            sync_results: Vec::new(),
            defers_work,
        })
    }

    /// Returns whether the kernel defers completion work until this thread waits (DEFER_TASKRUN,
    /// Linux 6.1).
    pub fn defers_work(&self) -> bool {
        self.defers_work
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
        let (slot, fd) = self.take(tag, file);
        self.push(slot, opcode::PollAdd::new(fd, events as u32).build());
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
        let flags = if wait_all { libc::MSG_WAITALL } else { 0 };
        self.queue_receive(tag, file, into, |entry| entry.flags(flags));
    }

    /// Like [`Ring::receive`], for a socket that is probably empty. The kernel skips the first
    /// attempt to read.
    pub(super) fn receive_when_ready(
        &mut self,
        tag: T,
        file: &Rc<OwnedFd>,
        into: (PoolBuffer, usize, usize),
    ) {
        // The flag is older than DEFER_TASKRUN.
        let flags = if self.defers_work { POLL_FIRST } else { 0 };
        self.queue_receive(tag, file, into, |entry| entry.ioprio(flags));
    }

    fn queue_receive(
        &mut self,
        tag: T,
        file: &Rc<OwnedFd>,
        (buffer, start, length): (PoolBuffer, usize, usize),
        with_flags: impl FnOnce(opcode::Recv) -> opcode::Recv,
    ) {
        let (slot, fd) = self.take(tag, file);
        let filling = buffer.fill(start, length);
        let entry = with_flags(opcode::Recv::new(fd, filling.pointer(), bytes32(length)));
        self.slots[slot as usize].filled = Some(filling);
        self.push(slot, entry.build());
    }

    /// Queues a send of `segments`, in order. A connection may have only one send in flight. With
    /// `wait_all` the send completes only when all bytes are sent; kernel TLS does not support
    /// that.
    pub fn send(&mut self, tag: T, file: &Rc<OwnedFd>, segments: &[Segment], wait_all: bool) {
        let (index, fd) = self.take(tag, file);
        let slot = &mut self.slots[index as usize];
        let count = slot.hold(segments);
        let flags = libc::MSG_NOSIGNAL | if wait_all { libc::MSG_WAITALL } else { 0 };
        let entry = if let [segment] = segments {
            // The kernel need not copy a message header and its vectors.
            let from = slot.vectors[0].iov_base.cast_const().cast();
            opcode::Send::new(fd, from, bytes32(segment.length))
                .flags(flags)
                .build()
        } else {
            slot.message.msg_iov = slot.vectors.as_mut_ptr();
            slot.message.msg_iovlen = count as _;
            opcode::SendMsg::new(fd, &raw const slot.message)
                .flags(flags as u32)
                .build()
        };
        self.push(index, entry);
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
        let (slot, fd) = self.take(tag, target.file);
        let (buffer, start, length) = into;
        let filling = buffer.fill(start, length);
        let entry = opcode::Read::new(fd, filling.pointer(), bytes32(length)).offset(offset);
        self.slots[slot as usize].filled = Some(filling);
        self.push(slot, target.flagged(entry.build()));
    }

    /// Queues a write of `segments` to consecutive bytes of a file.
    pub fn write(&mut self, tag: T, target: Target<'_>, at: WriteAt, segments: &[Segment]) {
        let (index, fd) = self.take(tag, target.file);
        let slot = &mut self.slots[index as usize];
        let count = slot.hold(segments);
        let bytes = bytes_of(segments);
        if target.medium == Medium::Memory && at.durable && bytes <= SYNC_WRITE_BYTES_MAX {
            self.sync_writes.push((index, at));
            return;
        }
        let flags = if at.durable { libc::RWF_DSYNC } else { 0 };
        let entry = opcode::Writev::new(fd, slot.vectors.as_ptr(), count)
            .offset(at.offset)
            .rw_flags(flags);
        self.push(index, target.flagged(entry.build()));
    }

    /// Queues an `fallocate(2)`.
    pub fn fallocate(
        &mut self,
        tag: T,
        target: Target<'_>,
        mode: i32,
        (offset, length): (u64, u64),
    ) {
        let (slot, fd) = self.take(tag, target.file);
        let entry = opcode::Fallocate::new(fd, length).offset(offset).mode(mode);
        self.push(slot, target.flagged(entry.build()));
    }

    /// Queues an `fdatasync(2)`.
    pub fn data_sync(&mut self, tag: T, target: Target<'_>) {
        let (slot, fd) = self.take(tag, target.file);
        let entry = opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC);
        self.push(slot, target.flagged(entry.build()));
    }

    fn take(&mut self, tag: T, file: &Rc<OwnedFd>) -> (u32, Fd) {
        let index = self
            .free
            .pop()
            .expect("slots for all connections and the bound of disk operations exist");
        let slot = &mut self.slots[index as usize];
        slot.tag = Some(tag);
        slot.file = Some(Rc::clone(file));
        (index, Fd(file.as_raw_fd()))
    }

    fn push(&mut self, index: u32, entry: squeue::Entry) {
        let generation = self.slots[index as usize].generation;
        let entry = entry.user_data(u64::from(generation) << 32 | u64::from(index));
        // SAFETY: all memory that the entry points to is in the slot or is kept alive by handles in
        // the slot, and so is the file descriptor. The slot does not change until the completion is
        // reaped.
        let pushed = unsafe { self.uring.submission().push(&entry) };
        pushed.expect("there are as many entries as slots");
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
            let submitted = check_entered(self.uring.submit());
            self.run_sync_writes();
            return submitted;
        }
        let timeout = match timeout {
            _ if sent == 0 => timeout,
            Some(timeout) => Some(timeout.min(SEND_WAIT_MAX)),
            None => Some(SEND_WAIT_MAX),
        };
        let spec = timeout.map(Timespec::from);
        let args = SubmitArgs::new();
        let entered = match &spec {
            Some(spec) => self
                .uring
                .submitter()
                .submit_with_args(1 + sent, &args.timespec(spec)),
            None => self.uring.submitter().submit_with_args(1, &args),
        };
        check_entered(entered)
    }

    fn run_sync_writes(&mut self) {
        for (index, at) in self.sync_writes.drain(..) {
            let slot = &self.slots[index as usize];
            let file = slot
                .file
                .as_ref()
                .expect("a queued write has a file")
                .as_raw_fd();
            let (vectors, count) = (slot.vectors.as_ptr(), slot.held.len());
            let count = i32::try_from(count).expect("an operation has few segments");
            let offset = i64::try_from(at.offset).expect("file offsets fit into an i64");
            // SAFETY: the slot has that many vectors, and handles to the memory that they describe.
            let written = unsafe { libc::pwritev(file, vectors, count, offset) };
            let result = u32::try_from(written).map_err(|_| Errno::last());
            self.sync_results.push((index, result));
        }
    }

    /// Appends all available completions to `ended`, and frees their slots.
    pub fn reap(&mut self, ended: &mut Vec<Completion<T>>) {
        for (index, result) in self.sync_results.drain(..) {
            let slot = &mut self.slots[index as usize];
            ended.extend(slot.end().map(|tag| Completion { tag, result }));
            self.free.push(index);
        }
        for entry in self.uring.completion() {
            let index = entry.user_data() as u32;
            let generation = (entry.user_data() >> 32) as u32;
            let Some(slot) = self.slots.get_mut(index as usize) else {
                continue;
            };
            if slot.generation != generation || cqueue::more(entry.flags()) {
                continue;
            }
            let Some(tag) = slot.end() else { continue };
            self.free.push(index);
            let result = u32::try_from(entry.result())
                .map_err(|_| Errno::from_raw(entry.result().wrapping_neg()));
            ended.push(Completion { tag, result });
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
            .field("defers_work", &self.defers_work)
            .finish()
    }
}

/// Maps the result of `io_uring_enter` to an error only if the ring is broken.
fn check_entered(entered: io::Result<usize>) -> Result<(), RingError> {
    match entered.map_err(|error| (error.raw_os_error(), error)) {
        Ok(_) => Ok(()),
        // The next call submits the entries that the kernel did not accept.
        Err((Some(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY), _)) => Ok(()),
        Err((_, error)) => Err(RingError::Failed(error)),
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
