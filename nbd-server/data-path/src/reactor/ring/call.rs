//! The system calls that a [`Ring`](super::Ring) passes to its engine.
//!
//! A call only points to its memory. The ring's slot owns that memory and the descriptor until the
//! engine has reported the result.

use std::os::fd::RawFd;

use nix::errno::Errno;
use nix::libc;

/// The result of a system call.
pub(super) type CallResult = Result<u32, Errno>;

/// The index of the slot that owns an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SlotId(pub(super) u32);

/// Memory that the kernel fills.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) start: *mut u8,
    pub(super) bytes: u32,
}

/// The condition under which a receive completes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Until {
    /// Any bytes have arrived.
    Any,
    /// Like `Any`, on a socket that is probably empty. The engine skips the first attempt to read.
    AnyLater,
    /// The room is full, or the connection has ended.
    Full,
}

/// A call that waits until a descriptor is ready.
#[derive(Clone, Copy, Debug)]
pub(super) enum SocketCall {
    Poll {
        events: i16,
    },
    Receive {
        into: Room,
        until: Until,
    },
    Send {
        /// The engine may change the message and its vectors.
        message: *mut libc::msghdr,
        wait_all: bool,
    },
}

/// A call that waits for a disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum DiskCall {
    Read {
        offset: u64,
        into: Room,
    },
    Write {
        offset: u64,
        vectors: *const libc::iovec,
        count: u32,
        /// The flags of `pwritev2`.
        flags: i32,
    },
    Fallocate {
        mode: i32,
        offset: u64,
        length: u64,
    },
    DataSync,
}

// SAFETY: the pointers lead to plain bytes, and only `run` uses them. The reference counts that keep
// those bytes alive stay in the slot, on the ring's thread.
unsafe impl Send for DiskCall {}

impl DiskCall {
    /// Makes the call on this thread, and waits for the disk.
    ///
    /// # Safety
    /// The call's slot must still own `file` and the memory.
    pub(super) unsafe fn run(self, file: RawFd) -> CallResult {
        let signed = |bytes: u64| i64::try_from(bytes).map_err(|_| Errno::EINVAL);
        result_of(match self {
            // SAFETY: the slot has reserved this room for the kernel.
            Self::Read { offset, into } => unsafe {
                libc::pread(
                    file,
                    into.start.cast(),
                    into.bytes as usize,
                    signed(offset)?,
                )
            },
            Self::Write {
                offset,
                vectors,
                count,
                flags,
            } => {
                // SAFETY: the slot has that many vectors, and handles to their memory.
                unsafe {
                    libc::pwritev2(file, vectors, count.cast_signed(), signed(offset)?, flags)
                }
            }
            Self::Fallocate {
                mode,
                offset,
                length,
            } => {
                // SAFETY: this call takes integers only.
                unsafe { libc::fallocate(file, mode, signed(offset)?, signed(length)?) as isize }
            }
            // SAFETY: this call takes an integer only.
            Self::DataSync => unsafe { libc::fdatasync(file) as isize },
        })
    }
}

/// Converts the value that a function of the C library has just returned.
pub(super) fn result_of(returned: isize) -> CallResult {
    u32::try_from(returned).map_err(|_| Errno::last())
}
