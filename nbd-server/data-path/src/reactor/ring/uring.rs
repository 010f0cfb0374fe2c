//! The default engine, io_uring.
//!
//! Both queues have at least as many entries as the ring has slots, so neither can overflow.

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{IoUring, Probe, opcode, squeue};
use nix::errno::Errno;
use nix::libc;

use super::call::{CallResult, DiskCall, SlotId, SocketCall, Until};
use super::{Medium, RingError, bytes32};

/// IORING_RECVSEND_POLL_FIRST, which the library does not export.
const POLL_FIRST: u16 = 1;

pub(super) struct Uring {
    uring: IoUring,
    pub(super) defers_work: bool,
}

impl Uring {
    pub(super) fn new(operations: u32) -> Result<Self, RingError> {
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
        Ok(Self { uring, defers_work })
    }

    /// # Safety
    /// The slot must own `socket` and the call's memory until its result is reaped.
    // Each caller has one kind of call, so inlining removes the match.
    #[inline(always)]
    pub(super) unsafe fn queue_socket(&mut self, slot: SlotId, socket: RawFd, call: SocketCall) {
        let fd = Fd(socket);
        let entry = match call {
            SocketCall::Poll { events } => opcode::PollAdd::new(fd, events as u32).build(),
            SocketCall::Receive { into, until } => {
                let entry = opcode::Recv::new(fd, into.start, into.bytes);
                match until {
                    Until::Full => entry.flags(libc::MSG_WAITALL),
                    // The flag is older than DEFER_TASKRUN.
                    Until::AnyLater if self.defers_work => entry.ioprio(POLL_FIRST),
                    Until::Any | Until::AnyLater => entry,
                }
                .build()
            }
            SocketCall::Send { message, wait_all } => {
                let flags = libc::MSG_NOSIGNAL | if wait_all { libc::MSG_WAITALL } else { 0 };
                // SAFETY: the message is in the slot.
                let header = unsafe { &*message };
                if header.msg_iovlen == 1 {
                    // SAFETY: the message has one vector, which is in the slot too.
                    let only = unsafe { *header.msg_iov };
                    // The kernel need not copy a message header and its vectors.
                    opcode::Send::new(fd, only.iov_base.cast(), bytes32(only.iov_len))
                        .flags(flags)
                        .build()
                } else {
                    opcode::SendMsg::new(fd, message)
                        .flags(flags as u32)
                        .build()
                }
            }
        };
        // SAFETY: the entry points only to the call's memory.
        unsafe { self.push(slot, entry) };
    }

    /// # Safety
    /// The slot must own `file` and the call's memory until its result is reaped.
    #[inline(always)]
    pub(super) unsafe fn queue_disk(
        &mut self,
        slot: SlotId,
        file: RawFd,
        medium: Medium,
        call: DiskCall,
    ) {
        let fd = Fd(file);
        let mut entry = match call {
            DiskCall::Read { offset, into } => opcode::Read::new(fd, into.start, into.bytes)
                .offset(offset)
                .build(),
            DiskCall::Write {
                offset,
                vectors,
                count,
                flags,
            } => opcode::Writev::new(fd, vectors, count)
                .offset(offset)
                .rw_flags(flags)
                .build(),
            DiskCall::Fallocate {
                mode,
                offset,
                length,
            } => opcode::Fallocate::new(fd, length)
                .offset(offset)
                .mode(mode)
                .build(),
            DiskCall::DataSync => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
        };
        if medium == Medium::Other {
            entry = entry.flags(squeue::Flags::ASYNC);
        }
        // SAFETY: the entry points only to the call's memory.
        unsafe { self.push(slot, entry) };
    }

    /// # Safety
    /// The slot must own the entry's descriptor and memory until its result is reaped.
    unsafe fn push(&mut self, slot: SlotId, entry: squeue::Entry) {
        let entry = entry.user_data(slot.0.into());
        // SAFETY: the caller keeps the descriptor and the memory alive.
        let pushed = unsafe { self.uring.submission().push(&entry) };
        pushed.expect("there are as many entries as slots");
    }

    /// Starts the queued calls.
    pub(super) fn submit(&mut self) -> io::Result<()> {
        check_entered(self.uring.submit())
    }

    /// Starts the queued calls, and waits up to `timeout` for `wanted` results.
    pub(super) fn submit_and_wait(
        &mut self,
        wanted: usize,
        timeout: Option<Duration>,
    ) -> io::Result<()> {
        let (submitter, args) = (self.uring.submitter(), SubmitArgs::new());
        check_entered(match &timeout.map(Timespec::from) {
            Some(spec) => submitter.submit_with_args(wanted, &args.timespec(spec)),
            None => submitter.submit_with_args(wanted, &args),
        })
    }

    /// Passes all available results to `end`. Each call has exactly one.
    pub(super) fn reap(&mut self, mut end: impl FnMut(SlotId, CallResult)) {
        for entry in self.uring.completion() {
            let result = u32::try_from(entry.result())
                .map_err(|_| Errno::from_raw(entry.result().wrapping_neg()));
            end(SlotId(entry.user_data() as u32), result);
        }
    }
}

/// Maps the result of `io_uring_enter` to an error only if the ring is broken.
fn check_entered(entered: io::Result<usize>) -> io::Result<()> {
    match entered.map_err(|error| (error.raw_os_error(), error)) {
        Ok(_) => Ok(()),
        // The next call submits the entries that the kernel did not accept.
        Err((Some(libc::ETIME | libc::EINTR | libc::EAGAIN | libc::EBUSY), _)) => Ok(()),
        Err((_, error)) => Err(error),
    }
}
