//! Slows writes gradually while the stores fall behind the journal.
//!
//! Bulk work would otherwise fill the journal, and every write would then wait for a whole
//! write-back. So each write is followed by a pause, which is its size times a *price*. The price
//! grows with the committed writes that the stores lack. The work settles at the rate of the stores,
//! without any measurement of that rate.
//!
//! | those writes fill | the price |
//! |---|---|
//! | half of the journal's blocks or records | begins to grow, and limits the rate to 1 MiB/s shortly before the journal is full |
//! | 3/4 of the memory for a write-back | grows for large writes, to 8 MiB/s when it is full. So nothing is read back from the journal |
//!
//! A pause holds back only the writes of the same volume and [`Pattern`]. So a database's log passes
//! a copy, and also the database's own pages.
//!
//! A Primary parks the write. A Secondary leaves its batch in the stream, and the Primary's shares
//! then keep the queue ahead of a commit short.

use std::ops::Range;

use super::apply::backlog;
use super::writeback::Backlog;
use super::{Disk, UNAPPLIED_MAX};
use crate::env::OPERATION_BLOCKS;
use crate::journal::batch::{self, Kind};
use crate::journal::log::LARGE_BLOCKS;
use crate::memory::Memory;
use crate::types::*;

/// The price of a block once large writes fill the memory (8 MiB/s).
const BLOCK_NS: u64 = 488_000;

/// The highest price of a block (1 MiB/s).
const BLOCK_NS_MAX: u64 = 8 * BLOCK_NS;

/// A wait ends this long before its pauses have passed, so that a late timer does not lower the rate.
const LEAD_NS: u64 = 1_000_000;

/// A write is sequential only if it continues one of this many newest records. A random page of a
/// table often has an older neighbour in the journal.
const RECENT_RECORDS: u64 = 1024;

/// The kinds of write that have pauses of their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pattern {
    /// A small write that repeats or continues a recent one, as in a database's log. The write-back
    /// joins the two.
    Sequential,
    /// Any other small write. It costs the stores an operation.
    Scattered,
    Large,
    /// A Secondary's batch of small writes. No commit can pass it, so its price grows only from 13/16
    /// of the journal. The Primary's backlog stays below that, so with equal disks it does all of the
    /// slowing.
    Received,
}

const PATTERNS: usize = 4;

impl Pattern {
    /// Shorter pauses are added up. Small writes then share a write to the journal, which leaves the
    /// disk's operations to the stores. With longer waits, a commit waits longer for one of the
    /// device's requests, which the parked writes hold.
    fn wait_ns_min(self) -> u64 {
        match self {
            Self::Large => 0,
            _ => 2_000_000,
        }
    }
}

/// The stores' work for a write or a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    volume: VolumeId,
    pattern: Pattern,
    blocks: u64,
}

impl Cost {
    /// The cost of a batch from the Primary, which need not be verified. Control records have none.
    pub(crate) fn of_batch(bytes: &[u8]) -> Option<Self> {
        let header = batch::read_header(bytes).ok()?;
        let first = batch::descriptors(bytes, &header).next()??;
        let (pattern, operations) = match first.kind {
            _ if usize::from(first.volume.0) >= VOLUMES_MAX => return None,
            Kind::Write if first.blocks >= LARGE_BLOCKS => (Pattern::Large, 0),
            Kind::Write | Kind::Zero { .. } => (Pattern::Received, header.records),
            _ => return None,
        };
        Some(Self {
            volume: first.volume,
            pattern,
            blocks: u64::from(header.blocks() - 1) + u64::from(operations) * OPERATION_BLOCKS,
        })
    }
}

/// The pauses of one pattern in one volume.
#[derive(Clone, Copy, Debug, Default)]
struct Pauses {
    /// When the pauses of all admitted writes will have passed.
    paid_at: Time,
    /// The end of the current wait.
    until: Time,
}

#[derive(Debug)]
pub(super) struct Slowdown {
    /// The lags of large writes at which their price begins to grow, and reaches [`BLOCK_NS`].
    free_blocks: u64,
    memory_blocks: u64,
    ring_blocks: u64,
    pauses: [[Pauses; PATTERNS]; VOLUMES_MAX],
    /// The end of the last wait.
    last_end: Time,
}

impl Slowdown {
    /// `due_blocks` is the backlog at which a write-back starts: two thirds of its memory.
    pub(super) fn new(due_blocks: u64, ring_blocks: u64) -> Self {
        Self {
            free_blocks: due_blocks * 9 / 8,
            memory_blocks: due_blocks * 3 / 2 + 1,
            ring_blocks,
            pauses: Default::default(),
            last_end: Time(0),
        }
    }

    /// The part of the journal that large writes may fill. The rest is kept for commits while a
    /// store hangs.
    fn large_blocks_max(&self) -> u64 {
        self.ring_blocks * 3 / 4
    }

    /// The records that count as a full journal. Trims take hardly any blocks. Without this limit, a
    /// small journal would hold many seconds of their work, and fill up behind them.
    #[inline]
    fn records_max(&self) -> u64 {
        self.ring_blocks.min(UNAPPLIED_MAX as u64)
    }

    /// Returns the price of a block for a lag of large writes.
    fn large_block_ns(&self, lag_blocks: u64) -> u64 {
        let excess = lag_blocks
            .min(self.memory_blocks)
            .saturating_sub(self.free_blocks);
        let room = self.large_blocks_max();
        BLOCK_NS * excess.pow(2) / (self.memory_blocks - self.free_blocks).pow(2)
            + price_ns(lag_blocks, room / 2, room)
    }

    /// Returns the next end of a wait.
    #[inline]
    pub(super) fn timeout(&self, now: Time) -> Option<Time> {
        if self.last_end <= now {
            return None;
        }
        let ends = self.pauses.iter().flatten().map(|pauses| pauses.until);
        ends.filter(|at| *at > now).min()
    }
}

/// Returns the price of a block while `used` of `room` is taken. It is 0 up to `free`.
fn price_ns(used: u64, free: u64, room: u64) -> u64 {
    BLOCK_NS / 2 * used.saturating_sub(free) / room.saturating_sub(used).max(1)
}

impl<M: Memory> Disk<M> {
    /// Returns the cost of a client's write that is not admitted yet, or `None` while no write is
    /// slowed.
    #[inline]
    pub(crate) fn cost_of_write(&self, volume: VolumeId, blocks: Range<u64>) -> Option<Cost> {
        if !self.is_lagging() {
            return None;
        }
        let count = blocks.end - blocks.start;
        let is_recent = |block| {
            let extent = self.overlay.first_overlap(volume, block, block + 1);
            extent.is_some_and(|e| e.seq.0 + RECENT_RECORDS > self.log.tail().id.seq.0)
        };
        let (pattern, blocks) = if count >= u64::from(LARGE_BLOCKS) {
            (Pattern::Large, count)
        } else if is_recent(blocks.start) || blocks.start.checked_sub(1).is_some_and(is_recent) {
            (Pattern::Sequential, count)
        } else {
            (Pattern::Scattered, count + OPERATION_BLOCKS)
        };
        Some(Cost {
            volume,
            pattern,
            blocks,
        })
    }

    /// Whether a write must wait for the end of a pause.
    pub(crate) fn is_paused(&self, cost: Cost, now: Time) -> bool {
        let pauses = self.slowdown.pauses[usize::from(cost.volume.0)][cost.pattern as usize];
        now < pauses.until && self.block_ns(cost.pattern) > 0
    }

    /// Whether a write of `blocks` would take the part of the journal that is kept for small ones.
    pub(crate) fn would_crowd_journal(&self, blocks: u32) -> bool {
        blocks >= LARGE_BLOCKS
            && self.log.large_blocks() + u64::from(blocks) > self.slowdown.large_blocks_max()
    }

    /// Starts the pause after a write.
    pub(crate) fn pause_after(&mut self, cost: Cost, now: Time) {
        let pause_ns = cost.blocks * self.block_ns(cost.pattern);
        let slowdown = &mut self.slowdown;
        let pauses = &mut slowdown.pauses[usize::from(cost.volume.0)][cost.pattern as usize];
        pauses.paid_at = now.max(pauses.paid_at).after(pause_ns);
        let wait_ns = pauses.paid_at.since(now).saturating_sub(LEAD_NS);
        if wait_ns > cost.pattern.wait_ns_min() {
            pauses.until = now.after(wait_ns);
            slowdown.last_end = slowdown.last_end.max(pauses.until);
        }
    }

    /// Returns the end of the last wait, which may have passed.
    #[inline]
    pub(crate) fn slowed_until(&self) -> Time {
        self.slowdown.last_end
    }

    /// Whether any writes are slowed, so that clients wait for the write-back.
    #[inline]
    pub(crate) fn is_lagging(&self) -> bool {
        let (log, slowdown) = (&self.log, &self.slowdown);
        let may_lag = log.large_blocks() > slowdown.free_blocks
            || log.unapplied().len() as u64 > slowdown.records_max() / 2
            || log.used_bytes() > log.ring_bytes() / 2;
        // No price is higher than that of large writes.
        may_lag && self.block_ns(Pattern::Large) > 0
    }

    /// Returns the most records for the next write-back. Room returns only at its end, so a long one
    /// would drive the backlog up to where a Secondary slows commits too. An ordinary write-back
    /// takes a quarter of the journal, and is not divided.
    pub(super) fn window_records_max(&self) -> usize {
        let (lag, slowdown) = (self.lag(), &self.slowdown);
        if lag.records <= slowdown.records_max() / 3 && lag.blocks <= slowdown.ring_blocks / 3 {
            return usize::MAX;
        }
        usize::try_from(slowdown.records_max() / 16).expect("below UNAPPLIED_MAX")
    }

    /// Returns the committed records that the stores lack.
    fn lag(&self) -> Backlog {
        let end = self.committed_number(self.committed);
        backlog(&self.log, self.log.applied_number(), end)
    }

    /// Returns the price of a block.
    fn block_ns(&self, pattern: Pattern) -> u64 {
        let (log, lag) = (&self.log, self.lag());
        let free_sixteenths = if pattern == Pattern::Received { 13 } else { 8 };
        let price = |used, room| price_ns(used, room * free_sixteenths / 16, room);
        let mut ns = price(lag.records, self.slowdown.records_max())
            .max(price(lag.blocks, self.slowdown.ring_blocks));
        if pattern == Pattern::Large {
            let end = self.committed_number(self.committed);
            let uncommitted_blocks = log.tail().position - log.tail_before(end).position;
            let handled_blocks = uncommitted_blocks + self.applier.handled_large_blocks();
            let lag_blocks = log.large_blocks().saturating_sub(handled_blocks);
            ns = ns.max(self.slowdown.large_block_ns(lag_blocks));
        }
        ns.min(BLOCK_NS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_price_of_large_writes_grows_without_a_jump() {
        for (due_blocks, ring_blocks) in [(3400, 1 << 18), (1023, 4095), (32_768, 1 << 30)] {
            let slowdown = Slowdown::new(due_blocks, ring_blocks);
            let price = |lag| slowdown.large_block_ns(lag).min(BLOCK_NS_MAX);
            assert_eq!(price(due_blocks), 0);
            for lag in 0..ring_blocks.min(1 << 18) {
                let ns = price(lag);
                assert!((ns..ns + BLOCK_NS / 10).contains(&price(lag + 1)), "{lag}");
            }
            assert_eq!(price(slowdown.large_blocks_max()), BLOCK_NS_MAX);
        }
    }
}
