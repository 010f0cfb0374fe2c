//! Limits the background work in flight by the time that the disks need for it.
//!
//! A journal write queues behind everything that its device has been given. So each kind of
//! background work may have only as much in flight as the disks have lately done in a few
//! milliseconds. The kinds are counted apart, so that a hung undo file does not slow the stores.
//!
//! Small operations are also limited to as many as keep the disk busy. More would only queue ahead
//! of the next commit. While clients commit or read, that holds for the blocks of write-back and undo
//! too: their queue is *short*. The disk is then sometimes idle, which costs a copy up to a fifth of
//! its rate.
//!
//! The rate includes the disks' idle time. A cloud's disk is fast for a short burst, and a rate from
//! its busy time alone would promise too much. The limit still rises within a few periods.
//!
//! A store or the stage may be on another device than the journal, such as network storage. That is
//! busy only while it has the work of its own latency. So each of those files also has a limit from
//! its own latency and rate, and the higher limit applies.

use crate::io::{DiskOp, Parts, SideFile};
use crate::journal::log::LARGE_BLOCKS;
use crate::memory::Buffer;
use crate::types::*;
use crate::undo::driver::UndoOp;

/// The limit holds the work of this time, plus that of [`LATENCIES`] latencies. With more, the
/// write-back of one host would hold up a copy while the disk of the other one is idle.
const DELAY_NS: u64 = 4_000_000;

/// A disk behind a network is busy only while it has the work of more than one latency.
const LATENCIES: u64 = 2;

/// The rate is measured over a period that is this many times as long as the limit.
const LIMITS_PER_PERIOD: u64 = 8;

/// One file's rate is measured over a period that is this many times as long as its limit. That rate
/// can double in each period, so a short period lets a copy reach its speed soon.
const FILE_LIMITS_PER_PERIOD: u64 = 2;

/// A file's latency rises only by a transfer that takes this many times as long as the journal's
/// writes. Otherwise the two may share a device, and have waited in the same queue.
const DISTANT_FACTOR: u64 = 2;

/// The journal's longest write is remembered for one or two such periods. A disk at its limit lets
/// many writes pass quickly before the next one waits.
const JOURNAL_PERIOD_NS: u64 = 200_000_000;

/// The smallest limit (512 KiB).
const LIMIT_BLOCKS_MIN: u64 = 128;

/// The smallest limit of a short queue: three operations of 8 KiB, or two pieces of 64 KiB.
const SHORT_LIMIT_BLOCKS_MIN: u64 = 32;

/// The queue stays short for this long after a client's read, or a small write to the journal.
const SHORT_NS: u64 = 200_000_000;

/// The smallest limit of operations. With three, a cloud's ordinary disk is sometimes idle.
const OPERATIONS_MIN: u64 = 4;

/// An operation costs as much as the transfer of this many blocks, as on a cloud's ordinary disk.
pub(crate) const OPERATION_BLOCKS: u64 = 8;

/// The assumed latency of a disk that has not been measured, and the lowest one.
const LATENCY_NS_MIN: u64 = 100_000;

/// A kind of disk work for which no client waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Background {
    /// A write-back, or the merge of a resync.
    Job,
    Undo,
    /// The writes of a resync's target.
    Stage,
    /// The reads for a peer or for a verification.
    Scan,
}

/// A file that has a limit of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DataFile {
    Store(VolumeId),
    Stage,
}

impl DataFile {
    #[inline]
    pub(crate) fn of<B>(op: &DiskOp<B>) -> Option<Self> {
        match op {
            DiskOp::StoreRead { volume, .. }
            | DiskOp::StoreWrite { volume, .. }
            | DiskOp::StoreZero { volume, .. } => Some(Self::Store(*volume)),
            DiskOp::SideRead { file, .. }
            | DiskOp::SideWrite { file, .. }
            | DiskOp::SideDiscard { file, .. } => (*file == SideFile::Stage).then_some(Self::Stage),
            _ => None,
        }
    }

    #[inline]
    fn index(self) -> usize {
        match self {
            Self::Store(volume) => usize::from(volume.0),
            Self::Stage => VOLUMES_MAX,
        }
    }
}

/// The file of an operation, as far as the measurements tell files apart.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    JournalWrite,
    Data(DataFile),
    Other,
}

impl Target {
    #[inline]
    pub(super) fn of<B>(op: &DiskOp<B>) -> Self {
        match op {
            DiskOp::JournalWrite { .. } => Self::JournalWrite,
            _ => DataFile::of(op).map_or(Self::Other, Self::Data),
        }
    }
}

/// The work of one operation, in blocks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    Transfer(u64),
    /// Zeroing may take as long as writing, or no time at all. So it counts in full against the
    /// limit, but says nothing about the rate.
    Zeroing(u64),
}

impl Work {
    #[inline]
    pub(super) fn of<B: Buffer>(op: &DiskOp<B>) -> Self {
        let blocks = |parts: &Parts<B>| parts.iter().map(|part| u64::from(part.blocks())).sum();
        match op {
            DiskOp::JournalWrite { parts, .. }
            | DiskOp::MetaWrite { parts, .. }
            | DiskOp::StoreWrite { parts, .. }
            | DiskOp::SideWrite { parts, .. } => Self::Transfer(blocks(parts)),
            DiskOp::JournalRead { buffer, .. }
            | DiskOp::StoreRead { buffer, .. }
            | DiskOp::SideRead { buffer, .. } => Self::Transfer(buffer.blocks().into()),
            DiskOp::StoreZero { length, .. } | DiskOp::SideDiscard { length, .. } => {
                Self::Zeroing(length / BLOCK_BYTES_U64)
            }
            DiskOp::StoreFlush { .. }
            | DiskOp::SideFlush { .. }
            | DiskOp::MakeRoom { .. }
            | DiskOp::Fit { .. } => Self::Transfer(0),
        }
    }

    pub(crate) fn of_undo<B: Buffer>(op: &UndoOp<B>) -> Self {
        match op {
            UndoOp::Write { buffer, .. } => Self::Transfer(buffer.blocks().into()),
            UndoOp::Erase { length, .. } => Self::Zeroing(length / BLOCK_BYTES_U64),
            UndoOp::Flush => Self::Transfer(0),
        }
    }

    #[inline]
    fn blocks_max(self) -> u64 {
        let (Self::Transfer(blocks) | Self::Zeroing(blocks)) = self;
        OPERATION_BLOCKS + blocks
    }

    #[inline]
    fn blocks_min(self) -> u64 {
        match self {
            Self::Transfer(_) => self.blocks_max(),
            Self::Zeroing(_) => OPERATION_BLOCKS,
        }
    }
}

/// An operation in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Started {
    kind: Option<Background>,
    target: Target,
    work: Work,
    began: Time,
    /// Whether it is a small transfer with nothing ahead of it, so that its duration is a latency.
    is_probe: bool,
}

/// The blocks or the operations that have ended in the current period, and in the one before it.
#[derive(Clone, Copy, Debug, Default)]
struct Done {
    period_began: Time,
    count: u64,
    count_before: u64,
}

impl Done {
    fn per_period(&self) -> u64 {
        self.count.max(self.count_before)
    }

    #[inline]
    fn end_period_if_due(&mut self, period_ns: u64, now: Time) {
        let elapsed_ns = now.since(self.period_began);
        if elapsed_ns >= period_ns {
            self.count_before = self.count.saturating_mul(period_ns) / elapsed_ns;
            (self.count, self.period_began) = (0, now);
        }
    }
}

/// The longest journal write of the current period, and of the one before it.
#[derive(Clone, Copy, Debug, Default)]
struct Longest {
    period_began: Time,
    ns: u64,
    ns_before: u64,
}

impl Longest {
    #[inline]
    fn note(&mut self, ns: u64, now: Time) {
        let elapsed_ns = now.since(self.period_began);
        if elapsed_ns >= JOURNAL_PERIOD_NS {
            let ns_before = std::mem::take(&mut self.ns);
            self.ns_before = if elapsed_ns < 2 * JOURNAL_PERIOD_NS {
                ns_before
            } else {
                0
            };
            self.period_began = now;
        }
        self.ns = self.ns.max(ns);
    }

    /// An idle journal keeps its last value, which is all that is known of its device.
    fn ns(&self) -> u64 {
        self.ns.max(self.ns_before)
    }
}

/// The measurements of one [`DataFile`].
#[derive(Clone, Copy, Debug, Default)]
struct FileTime {
    operations: u32,
    /// The shorter of the last two probes, because one stall says little about the next operation.
    latency_ns: u64,
    last_probe_ns: Option<u64>,
    done: Done,
}

impl FileTime {
    fn limit_blocks(&self) -> u64 {
        self.done.per_period() / FILE_LIMITS_PER_PERIOD
    }

    #[inline]
    fn end_period_if_due(&mut self, now: Time) {
        let period_ns = FILE_LIMITS_PER_PERIOD * LATENCIES * self.latency_ns.max(LATENCY_NS_MIN);
        self.done.end_period_if_due(period_ns, now);
    }

    fn note_probe(&mut self, ns: u64, journal_ns: u64) {
        if ns < self.latency_ns || ns >= DISTANT_FACTOR * journal_ns {
            self.latency_ns = self
                .last_probe_ns
                .replace(ns)
                .map_or(ns, |last| last.min(ns));
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct DiskTime {
    /// The number of operations in flight, including those for clients.
    operations: u32,
    /// The work in flight for each kind of [`Background`].
    blocks: [u64; 4],
    background_operations: [u64; 4],
    /// The latency of the journal and of the other small files.
    latency_ns: u64,
    journal: Longest,
    /// The work of all files.
    done: Done,
    done_operations: Done,
    files: [FileTime; VOLUMES_MAX + 1],
    short_until: Time,
    /// Whether the queue was short when background work last began on a [`DataFile`].
    is_short: bool,
}

impl DiskTime {
    /// Whether another operation on `file` may start. That is always so if the kind has none in
    /// flight.
    pub(crate) fn has_room(&self, kind: Background, file: DataFile) -> bool {
        self.is_within(self.limit_blocks(), kind, file)
    }

    /// Like [`Self::has_room`], for a resync or a verification. Those have their own throttle, and
    /// never get a short queue.
    pub(crate) fn has_catch_up_room(&self, kind: Background, file: DataFile) -> bool {
        self.is_within(self.long_limit_blocks(), kind, file)
    }

    fn is_within(&self, limit_blocks: u64, kind: Background, file: DataFile) -> bool {
        let blocks = self.blocks[kind as usize];
        let own_blocks = self.files[file.index()].limit_blocks();
        let is_below_operations =
            self.background_operations[kind as usize] < self.limit_operations();
        // The file's latency includes the transfer of a piece, so its limit has one too many.
        let pieces_blocks = own_blocks.saturating_sub(limit_blocks / 2);
        blocks + OPERATION_BLOCKS <= limit_blocks.max(pieces_blocks)
            && (is_below_operations || blocks < own_blocks)
    }

    /// The most blocks that one background operation should move. Two such pieces fill the shared
    /// limit, so the disk works on one while the other is replaced.
    pub(crate) fn piece_blocks(&self) -> u64 {
        self.limit_blocks() / 2
    }

    /// The most blocks for one operation of a catch-up, a resync or a verification. A short queue
    /// does not lower that, or a peer might never gain on the clients.
    pub(crate) fn catch_up_blocks(&self) -> u64 {
        self.long_limit_blocks() / 2
    }

    /// The most blocks of `file` for one step of a job that ends each step before the next.
    pub(crate) fn step_blocks(&self, file: DataFile) -> u64 {
        let own_blocks = self.files[file.index()].limit_blocks();
        self.piece_blocks().max(own_blocks)
    }

    fn limit_blocks(&self) -> u64 {
        if self.is_short {
            let done = self.done.per_period();
            (done * self.latency_ns / self.period_ns()).max(SHORT_LIMIT_BLOCKS_MIN)
        } else {
            self.long_limit_blocks()
        }
    }

    fn long_limit_blocks(&self) -> u64 {
        (self.done.per_period() / LIMITS_PER_PERIOD).max(LIMIT_BLOCKS_MIN)
    }

    /// The operations that the disks have lately done in [`LATENCIES`] latencies.
    fn limit_operations(&self) -> u64 {
        let done = self.done_operations.per_period();
        (done * LATENCIES * self.latency_ns / self.period_ns()).max(OPERATIONS_MIN)
    }

    #[inline]
    fn period_ns(&self) -> u64 {
        LIMITS_PER_PERIOD * (DELAY_NS + LATENCIES * self.latency_ns)
    }

    #[inline]
    pub(super) fn start(
        &mut self,
        kind: Option<Background>,
        target: Target,
        work: Work,
        now: Time,
    ) -> Started {
        if let Some(kind) = kind {
            self.end_period_if_due(now);
            self.blocks[kind as usize] += work.blocks_max();
            self.background_operations[kind as usize] += 1;
        }
        match (kind, target, work) {
            (Some(_), Target::Data(file), _) => {
                // A distant store has its own queue, and a lower limit would only slow it.
                let latency_ns = self.files[file.index()].latency_ns;
                self.is_short =
                    now < self.short_until && latency_ns <= DISTANT_FACTOR * self.latency_ns;
            }
            (None, Target::Data(_), _) => self.short_until = now.after(SHORT_NS),
            (_, Target::JournalWrite, Work::Transfer(blocks)) if blocks <= LARGE_BLOCKS.into() => {
                self.short_until = now.after(SHORT_NS);
            }
            _ => {}
        }
        let (ahead, probe_blocks_max) = match target {
            Target::Data(file) => {
                let file = &mut self.files[file.index()];
                file.end_period_if_due(now);
                file.operations += 1;
                (file.operations - 1, self.piece_blocks())
            }
            Target::JournalWrite | Target::Other => (self.operations, OPERATION_BLOCKS),
        };
        self.operations += 1;
        let is_small = matches!(work, Work::Transfer(blocks @ 1..) if blocks <= probe_blocks_max);
        Started {
            kind,
            target,
            work,
            began: now,
            is_probe: ahead == 0 && is_small,
        }
    }

    #[inline]
    pub(super) fn end(&mut self, started: Started, now: Time) {
        self.operations -= 1;
        if let Some(kind) = started.kind {
            self.blocks[kind as usize] -= started.work.blocks_max();
            self.background_operations[kind as usize] -= 1;
        }
        let (ns, blocks) = (now.since(started.began), started.work.blocks_min());
        if let Target::Data(file) = started.target {
            let file = &mut self.files[file.index()];
            file.operations -= 1;
            if started.is_probe {
                file.note_probe(ns, self.journal.ns());
            }
            file.end_period_if_due(now);
            file.done.count += blocks;
        } else if started.is_probe {
            // The latency rises slowly, because one stall says little about the next operation.
            let old_ns = self.latency_ns.max(LATENCY_NS_MIN);
            self.latency_ns = old_ns.midpoint(ns).min(old_ns + old_ns / 4);
        }
        if matches!(started.target, Target::JournalWrite) {
            self.journal.note(ns, now);
        }
        self.end_period_if_due(now);
        self.done.count += blocks;
        self.done_operations.count += 1;
    }

    #[inline]
    fn end_period_if_due(&mut self, now: Time) {
        let period_ns = self.period_ns();
        self.done.end_period_if_due(period_ns, now);
        self.done_operations.end_period_if_due(period_ns, now);
    }
}

#[cfg(test)]
mod tests;
