//! Limits the background work in flight by the time that the disks need for it.
//!
//! A journal write queues behind everything that its device has been given. So each kind of
//! background work may have only as much in flight as the disks have lately done in a few
//! milliseconds. The kinds are counted apart, so that a hung undo file does not slow the stores.
//!
//! The rate includes the disks' idle time. A cloud's disk is fast for a short burst, and a rate from
//! its busy time alone would promise too much. The limit still rises within a few periods.

use crate::io::{DiskOp, Parts};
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

/// The smallest limit (512 KiB).
const LIMIT_BLOCKS_MIN: u64 = 128;

/// An operation costs as much as the transfer of this many blocks, as on a cloud's ordinary disk.
const OPERATION_BLOCKS: u64 = 8;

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
    work: Work,
    /// The start of a small transfer on idle disks, whose duration is their latency.
    timed_from: Option<Time>,
}

#[derive(Debug, Default)]
pub(crate) struct DiskTime {
    /// The number of operations in flight, including those for clients.
    operations: u32,
    /// The work in flight for each kind of [`Background`].
    blocks: [u64; 4],
    latency_ns: u64,
    period_began: Time,
    /// All work that has ended in the current period, and in the one before it.
    done_blocks: u64,
    done_blocks_before: u64,
}

impl DiskTime {
    /// Whether another operation may start. That is always so if the kind has none in flight.
    pub(crate) fn has_room(&self, kind: Background) -> bool {
        self.blocks[kind as usize] < self.limit_blocks()
    }

    /// The most blocks that one background operation should move. Two such pieces fill the limit,
    /// so the disk works on one while the other is replaced.
    pub(crate) fn piece_blocks(&self) -> u64 {
        self.limit_blocks() / 2
    }

    fn limit_blocks(&self) -> u64 {
        (self.done_blocks.max(self.done_blocks_before) / LIMITS_PER_PERIOD).max(LIMIT_BLOCKS_MIN)
    }

    #[inline]
    pub(super) fn start(&mut self, kind: Option<Background>, work: Work, now: Time) -> Started {
        if let Some(kind) = kind {
            self.end_period_if_due(now);
            self.blocks[kind as usize] += work.blocks_max();
        }
        let is_timed = self.operations == 0 && matches!(work, Work::Transfer(1..=OPERATION_BLOCKS));
        self.operations += 1;
        Started {
            kind,
            work,
            timed_from: is_timed.then_some(now),
        }
    }

    #[inline]
    pub(super) fn end(&mut self, started: Started, now: Time) {
        self.operations -= 1;
        if let Some(kind) = started.kind {
            self.blocks[kind as usize] -= started.work.blocks_max();
        }
        if let Some(began) = started.timed_from {
            // The latency rises slowly, because one stall says little about the next operation.
            let old_ns = self.latency_ns.max(LATENCY_NS_MIN);
            self.latency_ns = old_ns.midpoint(now.since(began)).min(old_ns + old_ns / 4);
        }
        self.end_period_if_due(now);
        self.done_blocks += started.work.blocks_min();
    }

    #[inline]
    fn end_period_if_due(&mut self, now: Time) {
        let period_ns = LIMITS_PER_PERIOD * (DELAY_NS + LATENCIES * self.latency_ns);
        let elapsed_ns = now.since(self.period_began);
        if elapsed_ns >= period_ns {
            self.done_blocks_before = self.done_blocks.saturating_mul(period_ns) / elapsed_ns;
            (self.done_blocks, self.period_began) = (0, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MS: u64 = 1_000_000;

    /// A disk that transfers one block at a time, and answers `latency_ns` later.
    struct Model {
        time: DiskTime,
        now: Time,
        latency_ns: u64,
    }

    impl Model {
        fn new(latency_ns: u64) -> Self {
            let (mut time, mut now) = (DiskTime::default(), Time(0));
            for _ in 0..50 {
                let commit = time.start(None, Work::Transfer(2), now);
                now = now.after(latency_ns);
                time.end(commit, now);
            }
            Self {
                time,
                now,
                latency_ns,
            }
        }

        /// Runs a write-back for 10 s. Returns the disk's busy time in percent, and the longest
        /// queue after the first second, in milliseconds.
        fn write_back(&mut self, mb_per_second: u64) -> (u64, u64) {
            let (began, mut idle_at, mut queue) = (self.now, self.now, VecDeque::new());
            let (mut busy_ns, mut longest_ns) = (0, 0);
            loop {
                while self.time.has_room(Background::Job) && self.now.since(began) < 10_000 * MS {
                    let blocks = self.time.piece_blocks();
                    let ns = blocks * BLOCK_BYTES_U64 * 1000 / mb_per_second;
                    (idle_at, busy_ns) = (idle_at.max(self.now).after(ns), busy_ns + ns);
                    let work = Work::Transfer(blocks);
                    let started = self.time.start(Some(Background::Job), work, self.now);
                    queue.push_back((started, idle_at.after(self.latency_ns)));
                }
                if self.now.since(began) > 1000 * MS {
                    longest_ns = longest_ns.max(idle_at.since(self.now));
                }
                let Some((started, at)) = queue.pop_front() else {
                    return (busy_ns * 100 / self.now.since(began), longest_ns / MS);
                };
                self.now = at;
                self.time.end(started, at);
            }
        }
    }

    #[test]
    fn the_queue_stays_short_and_the_disk_busy_while_its_speed_changes() {
        let mut model = Model::new(MS);
        for mb_per_second in [125, 2000, 40, 500] {
            let (busy_percent, longest_ms) = model.write_back(mb_per_second);
            assert!(busy_percent >= 95, "{mb_per_second}: {busy_percent} %");
            assert!(longest_ms <= 20, "{mb_per_second}: {longest_ms} ms");
        }
    }

    #[test]
    fn a_distant_disk_is_kept_busy() {
        let (busy_percent, _) = Model::new(15 * MS).write_back(250);
        assert!(busy_percent >= 85, "{busy_percent} %");
    }

    #[test]
    fn a_hung_kind_takes_no_room_from_the_others_and_zeroing_raises_no_limit() {
        let mut time = DiskTime::default();
        let erase = time.start(Some(Background::Undo), Work::Zeroing(1 << 20), Time(0));
        assert!(!time.has_room(Background::Undo) && time.has_room(Background::Job));
        time.end(erase, Time(MS));
        assert!(time.has_room(Background::Undo));
        assert_eq!(time.limit_blocks(), LIMIT_BLOCKS_MIN);
    }
}
