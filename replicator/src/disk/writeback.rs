//! The write-back policy: how long committed records wait before they are applied.
//!
//! Clients wait for the journal, but never for the stores. An apply therefore starts late: blocks
//! that are overwritten meanwhile are written only once, adjacent blocks become one write, and one
//! flush covers them all.
//!
//! An apply has only a few milliseconds of the disk's work in flight (`env/disk_time.rs`). If that
//! cannot keep up with the clients, `slowdown` slows them.

use crate::types::*;

/// The journal counts as idle when nothing has been committed for this long.
const IDLE_NS: u64 = 200_000_000;

/// An idle journal brings an apply forward only if the backlog has this fraction of its limit: 4 MiB
/// by default. Even the smallest apply writes about 100 KiB and flushes a dozen times, which would
/// wear the disk of a quiet system.
const EARLY_DIVISOR: u64 = 32;

/// The longest that a committed record waits for an apply.
const AGE_NS_MAX: u64 = 5_000_000_000;

/// The longest that the backlog may take to apply, at the measured disk speed. This also limits the
/// replay after a restart.
const APPLY_NS_MAX: u64 = 1_000_000_000;

/// The largest backlog in blocks (128 MiB). An apply starts at this size at the latest.
pub(super) const BLOCKS_MAX: u64 = 32_768;

/// The blocks per record, including its share of the batch header, that do not count against the
/// memory limit. Such small records may be evicted: reading hundreds back at once costs little
/// compared with their scattered store writes.
const SMALL_BLOCKS: u64 = 2;

/// The largest backlog in records. It is reached only on a fast disk.
pub(super) const RECORDS_MAX: u64 = 16384;
const RECORDS_MIN: u64 = 64;

/// The fewest operations that an apply needs to yield a measurement of the disk's speed.
const SAMPLE_MIN: u64 = 64;

/// The committed records that no apply covers yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Backlog {
    pub(super) records: u64,
    /// The size of their batches in the journal.
    pub(super) blocks: u64,
}

#[derive(Debug)]
pub(super) struct Writeback {
    /// The limits of the backlog in memory and in the journal, in blocks.
    memory_blocks: u64,
    journal_blocks: u64,
    /// The number of the first uncommitted entry, and the time of its last change.
    end: u64,
    moved_at: Time,
    /// When the oldest record of the backlog was first seen as committed.
    since: Option<Time>,
    /// The size of the backlog in the journal.
    backlog_blocks: u64,
    /// A moving average of the time per store operation.
    operation_ns: u64,
    /// The store operations that the current apply has started, and the start of the first.
    started: u64,
    first_started_at: Time,
}

impl Writeback {
    /// Creates a policy that limits the backlog to `journal_blocks` blocks, of which at most
    /// `memory_blocks` belong to large records.
    pub(super) fn new(memory_blocks: u64, journal_blocks: u64) -> Self {
        Self {
            memory_blocks: memory_blocks.clamp(1, BLOCKS_MAX),
            journal_blocks: journal_blocks.clamp(1, BLOCKS_MAX),
            end: 0,
            moved_at: Time::default(),
            since: None,
            backlog_blocks: 0,
            operation_ns: APPLY_NS_MAX / (RECORDS_MAX / 4),
            started: 0,
            first_started_at: Time::default(),
        }
    }

    /// Returns the backlog of large records at which an apply starts.
    pub(super) fn large_blocks_due(&self) -> u64 {
        self.memory_blocks.min(self.journal_blocks)
    }

    /// Records that all entries before `end` are committed, of which `backlog` waits for an apply.
    #[inline]
    pub(super) fn note_committed(&mut self, end: u64, backlog: Backlog, now: Time) {
        self.backlog_blocks = backlog.blocks;
        if backlog.records == 0 {
            self.since = None;
            return;
        }
        self.since.get_or_insert(now);
        if self.end != end {
            (self.end, self.moved_at) = (end, now);
        }
    }

    /// Returns whether the backlog is old enough or large enough to be applied.
    #[inline]
    pub(super) fn is_due(&self, backlog: Backlog, now: Time) -> bool {
        self.deadline().is_some_and(|until| until <= now) || self.is_full(backlog)
    }

    /// Returns whether the backlog's oldest record has waited for as long as it may.
    pub(super) fn is_too_old(&self, now: Time) -> bool {
        self.since
            .is_some_and(|since| now.since(since) >= AGE_NS_MAX)
    }

    /// Returns when the oldest record of the backlog was first seen as committed.
    pub(super) fn waiting_since(&self) -> Option<Time> {
        self.since
    }

    /// Returns when the backlog becomes due if nothing more is committed.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Time> {
        let too_old_at = self.since?.after(AGE_NS_MAX);
        if self.backlog_blocks * EARLY_DIVISOR < self.journal_blocks {
            return Some(too_old_at);
        }
        Some(too_old_at.min(self.moved_at.after(IDLE_NS)))
    }

    /// Returns whether the backlog has reached one of its limits.
    #[inline]
    fn is_full(&self, backlog: Backlog) -> bool {
        let records_max = (APPLY_NS_MAX / self.operation_ns).clamp(RECORDS_MIN, RECORDS_MAX);
        backlog.blocks >= self.memory_blocks + SMALL_BLOCKS * backlog.records
            || backlog.blocks >= self.journal_blocks
            || backlog.records >= records_max
    }

    /// Records that an apply has chosen its window. The backlog's age counts from here.
    pub(super) fn begin_window(&mut self, now: Time) {
        self.since = self.since.map(|_| now);
    }

    /// Records that the apply has started an operation.
    pub(super) fn note_started(&mut self, now: Time) {
        if self.started == 0 {
            self.first_started_at = now;
        }
        self.started += 1;
    }

    /// Records that all of the apply's operations have ended, and updates the estimate of the
    /// disk's speed.
    pub(super) fn end_writes(&mut self, now: Time) {
        let started = std::mem::take(&mut self.started);
        if started >= SAMPLE_MIN {
            let sample = now.since(self.first_started_at) / started;
            self.operation_ns = ((3 * self.operation_ns + sample) / 4).max(1);
        }
    }
}

#[cfg(test)]
mod tests;
