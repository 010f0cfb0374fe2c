//! The state of one disk operation: its progress, its retries, and its fallbacks after errors.

use nix::errno::Errno;
use replicator::io::{DiskError, Parts, SideFile};
use replicator::memory::Buffer;
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64, Ticket, Time};

use crate::channel::meters::{DiskFile, DiskKind};
use crate::reactor::file::DirectFile;
use crate::reactor::pool::PoolBuffer;
use crate::reactor::ring::{Segment, Segments};
use crate::reactor::thin;
use crate::reactor::trouble::{Doing, Operation, is_no_room};

/// The maximum number of consecutive immediate retries of an interrupted operation.
const RETRIES_MAX: u32 = 100;

/// The piece size for zeroing a range without deallocating it. A device may have to write the
/// zeroes, and one long operation would look like a hung disk.
pub(super) const ZERO_PIECE_BYTES: u64 = 1 << 20;

/// The piece size for punching a hole in a device, which may also have to write zeroes. Pieces end
/// at multiples of this size, so that they do not split the device's smaller allocation units.
pub(super) const HOLE_PIECE_BYTES: u64 = 8 << 20;

#[derive(Debug)]
pub(super) struct Active {
    pub(super) ticket: Ticket,
    pub(super) began: Time,
    /// The last time at which the operation made progress.
    pub(super) progressed_at: Time,
    pub(super) file: DirectFile,
    pub(super) offset: u64,
    pub(super) length: u64,
    /// The number of bytes transferred so far.
    pub(super) done: u64,
    pub(super) retries: u32,
    /// The start of the current series of transient errors.
    pub(super) failing_since: Option<Time>,
    /// The time of the next retry. `None` while the operation is in the kernel.
    pub(super) again_at: Option<Time>,
    pub(super) work: Work,
    /// `None` for an operation on the undo file.
    pub(super) counted: Option<Counted>,
}

/// The meter that an operation is counted in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counted {
    pub(super) file: DiskFile,
    pub(super) kind: DiskKind,
}

// The parts of a write are stored inline, so that an operation needs no allocation.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub(super) enum Work {
    Read(PoolBuffer),
    Write {
        parts: Parts<PoolBuffer>,
        durable: bool,
    },
    /// The preferred way to zero a range. `ZeroRange` and `WriteZeroes` are its fallbacks, in
    /// order.
    Deallocate,
    ZeroRange,
    WriteZeroes,
    /// The way to zero thin storage. Once it has a buffer, it alternates between the next two.
    AwaitBuffer,
    FindData(PoolBuffer),
    /// Writes zeroes up to the offset `until`.
    ClearData {
        buffer: PoolBuffer,
        until: u64,
    },
    Flush,
}

impl Active {
    pub(super) fn is_durable(&self) -> bool {
        matches!(self.work, Work::Write { durable: true, .. })
    }

    /// Resets the retry state after a successful step.
    fn reset_retries(&mut self) {
        self.retries = 0;
        self.failing_since = None;
    }

    /// Returns the length of the next step of a zeroing.
    pub(super) fn piece(&self) -> u64 {
        let (at, left) = (self.offset + self.done, self.length - self.done);
        match &self.work {
            Work::Deallocate if self.file.is_device() => {
                left.min(HOLE_PIECE_BYTES - at % HOLE_PIECE_BYTES)
            }
            Work::ZeroRange => left.min(ZERO_PIECE_BYTES),
            Work::FindData(buffer) => left.min(u64::from(buffer.blocks()) * BLOCK_BYTES_U64),
            Work::ClearData { until, .. } => until - at,
            _ => left,
        }
    }

    /// Continues after a step of `FindData` or `ClearData` that has moved that many bytes.
    fn next_sparing(&mut self, moved: u64) -> Next {
        self.reset_retries();
        let at = self.offset + self.done;
        match &self.work {
            Work::FindData(buffer) => match thin::first_data(&buffer.bytes()[..moved as usize], at)
            {
                Some(data) => {
                    let (buffer, until) = (buffer.clone(), data.end);
                    self.done = data.start - self.offset;
                    self.work = Work::ClearData { buffer, until };
                }
                None => self.done += moved,
            },
            Work::ClearData { buffer, until } if at + moved == *until => {
                self.work = Work::FindData(buffer.clone());
                self.done += moved;
            }
            _ => self.done += moved,
        }
        self.next()
    }

    fn next(&mut self) -> Next {
        if self.done < self.length {
            return Next::Continue;
        }
        if self.is_durable() && !self.file.syncs_writes() {
            self.work = Work::Flush;
            return Next::Continue;
        }
        Next::Ended(Ok(()))
    }

    /// Returns whether the core handles this error itself. If the stage runs out of space, the
    /// resync pauses and reports that, so it is not a disk failure. Nor is a failed undo file.
    pub(super) fn is_handled_by_core(&self, error: DiskError) -> bool {
        self.counted
            .is_none_or(|c| c.file == DiskFile::Side(SideFile::Stage) && is_no_room(error))
    }

    /// Returns whether the operation has failed for lack of space in a sparse file, and may be
    /// repeated. A failed flush may have discarded earlier writes, so it is never repeated.
    pub(super) fn may_wait_for_room(&self, errno: Errno) -> bool {
        let is_sparse =
            |c: Counted| matches!(c.file, DiskFile::Store(_) | DiskFile::Side(SideFile::Sums));
        is_no_room(DiskError::Os(errno as i32))
            && self.counted.is_some_and(is_sparse)
            && !self.is_durable()
            && !matches!(self.work, Work::Flush)
    }

    pub(super) fn operation(&self) -> Operation<'_> {
        Operation {
            path: &self.file.path,
            doing: match self.work {
                Work::Read(_) => Doing::Reading,
                Work::Write { .. } => Doing::Writing,
                Work::Deallocate | Work::ZeroRange | Work::WriteZeroes => Doing::Zeroing,
                Work::AwaitBuffer | Work::FindData(_) | Work::ClearData { .. } => Doing::Zeroing,
                Work::Flush => Doing::Flushing,
            },
            offset: self.offset,
            length: self.length,
            began: self.progressed_at,
        }
    }
}

/// The next step of an operation after a completion.
pub(super) enum Next {
    Continue,
    /// Retry after a delay.
    RetryLater(Errno),
    Ended(Result<(), DiskError>),
}

/// Applies the result of a completion to the operation, and returns the next step.
pub(super) fn next_step(active: &mut Active, result: Result<u32, Errno>) -> Next {
    match (result, &active.work) {
        // ECANCELED means that the kernel could not start a worker thread for the operation.
        (Err(Errno::EINTR | Errno::EAGAIN | Errno::ECANCELED), _)
            if active.retries < RETRIES_MAX =>
        {
            active.retries += 1;
            Next::Continue
        }
        // The block layer returns these errors when it is short of memory or of queue space.
        (
            Err(
                errno @ (Errno::EINTR
                | Errno::EAGAIN
                | Errno::ECANCELED
                | Errno::EBUSY
                | Errno::ENOMEM),
            ),
            _,
        ) => Next::RetryLater(errno),
        (Err(Errno::EOPNOTSUPP | Errno::ENOSYS | Errno::EINVAL), Work::Deallocate) => {
            active.work = Work::ZeroRange;
            Next::Continue
        }
        (Err(Errno::EOPNOTSUPP | Errno::ENOSYS | Errno::EINVAL), Work::ZeroRange) => {
            active.work = Work::WriteZeroes;
            Next::Continue
        }
        // A write can repair a sector that cannot be read.
        (Err(_), Work::FindData(buffer)) => {
            let (buffer, until) = (buffer.clone(), active.offset + active.done + active.piece());
            active.work = Work::ClearData { buffer, until };
            Next::Continue
        }
        (Err(errno), _) => Next::Ended(Err(DiskError::Os(errno as i32))),
        (Ok(_), Work::Flush) => Next::Ended(Ok(())),
        (Ok(_), Work::Deallocate | Work::ZeroRange) => {
            active.reset_retries();
            active.done += active.piece();
            active.next()
        }
        (Ok(0), _) => Next::Ended(Err(DiskError::Short)),
        (Ok(moved), Work::FindData(_) | Work::ClearData { .. }) => {
            active.next_sparing(moved.into())
        }
        (Ok(moved), _) => {
            active.reset_retries();
            active.done += u64::from(moved);
            active.next()
        }
    }
}

/// Returns the segments of `parts` that remain after the first `done` bytes.
pub(super) fn segments_after(parts: &Parts<PoolBuffer>, done: usize) -> Segments {
    let (mut segments, mut skip) = (Segments::new(), done);
    for part in parts {
        let length = part.blocks() as usize * BLOCK_BYTES;
        if skip >= length {
            skip -= length;
            continue;
        }
        segments.push(Segment {
            buffer: part.clone(),
            start: skip,
            length: length - skip,
        });
        skip = 0;
    }
    segments
}
