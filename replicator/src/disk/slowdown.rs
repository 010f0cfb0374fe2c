//! Slows large writes gradually while the stores fall behind the journal.
//!
//! A copy would otherwise fill the journal, and every write would then wait for a whole write-back.
//! So each large write is followed by a pause, which grows with the *lag*: the committed large writes
//! that the write-back still has to handle. The copy settles at the rate of the stores, without any
//! measurement of that rate.
//!
//! | lag | a volume's large writes |
//! |---|---|
//! | up to 3/4 of the memory for a write-back | are not slowed |
//! | up to all of that memory | fall to 8 MiB/s, so that nothing is read back from the journal |
//! | up to 3/4 of the journal | fall to 1 MiB/s |
//! | more | wait, and leave the rest of the journal to small writes |
//!
//! A Primary parks the write. A Secondary leaves its batch in the stream, and the Primary's shares
//! then keep the queue ahead of a commit short.

use super::Disk;
use crate::journal::log::LARGE_BLOCKS;
use crate::memory::Memory;
use crate::types::*;

/// The pause for each block once the lag fills the memory (8 MiB/s).
const BLOCK_NS: u64 = 488_000;

/// A filling journal makes that pause up to this many times longer.
const FACTOR_MAX: u64 = 8;

/// Shorter pauses are added up, because each wait costs a timer and a turn.
const WAIT_NS_MIN: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Slowdown {
    /// The lags at which the first three rows of the table end.
    free_blocks: u64,
    memory_blocks: u64,
    journal_blocks: u64,
    /// The end of each volume's pause. A database's large write does not queue behind a copy to
    /// another volume.
    paused_until: [Time; VOLUMES_MAX],
    /// The latest of those times.
    last_end: Time,
}

impl Slowdown {
    /// `due_blocks` is the backlog at which a write-back starts: two thirds of its memory.
    pub(super) fn new(due_blocks: u64, ring_blocks: u64) -> Self {
        Self {
            free_blocks: due_blocks * 9 / 8,
            memory_blocks: due_blocks * 3 / 2 + 1,
            journal_blocks: ring_blocks * 3 / 4,
            paused_until: [Time(0); VOLUMES_MAX],
            last_end: Time(0),
        }
    }

    /// Returns the pause for each block of a large write.
    fn block_ns(&self, lag_blocks: u64) -> u64 {
        if lag_blocks <= self.memory_blocks {
            let excess = lag_blocks.saturating_sub(self.free_blocks);
            return BLOCK_NS * excess.pow(2) / (self.memory_blocks - self.free_blocks).pow(2);
        }
        let room = |blocks| self.journal_blocks.saturating_sub(blocks).max(1);
        (BLOCK_NS * room(self.memory_blocks) / room(lag_blocks)).min(FACTOR_MAX * BLOCK_NS)
    }

    /// Returns the next end of a pause.
    #[inline]
    pub(super) fn timeout(&self, now: Time) -> Option<Time> {
        if self.last_end <= now {
            return None;
        }
        self.paused_until.into_iter().filter(|at| *at > now).min()
    }
}

impl<M: Memory> Disk<M> {
    /// Whether a write of `blocks` must wait for the end of a pause.
    pub(crate) fn is_write_paused(&self, volume: VolumeId, blocks: u32, now: Time) -> bool {
        // A peer's batch is not verified yet, and may name any volume.
        let until = self.slowdown.paused_until.get(usize::from(volume.0));
        blocks >= LARGE_BLOCKS
            && until.is_some_and(|at| at.since(now) > WAIT_NS_MIN)
            && self.is_lagging()
    }

    /// Whether a write of `blocks` would take the part of the journal that is kept for small ones.
    pub(crate) fn would_crowd_journal(&self, blocks: u32) -> bool {
        blocks >= LARGE_BLOCKS
            && self.log.large_blocks() + u64::from(blocks) > self.slowdown.journal_blocks
    }

    /// Starts the pause after a write of `blocks`.
    pub(crate) fn pause_after_write(&mut self, volume: VolumeId, blocks: u32, now: Time) {
        if blocks < LARGE_BLOCKS || !self.is_lagging() {
            return;
        }
        let pause_ns = u64::from(blocks) * self.slowdown.block_ns(self.lag_blocks());
        if let Some(until) = self.slowdown.paused_until.get_mut(usize::from(volume.0)) {
            *until = now.max(*until).after(pause_ns);
            self.slowdown.last_end = self.slowdown.last_end.max(*until);
        }
    }

    /// Whether large writes are slowed, so that clients wait for the write-back.
    #[inline]
    pub(super) fn is_lagging(&self) -> bool {
        let free_blocks = self.slowdown.free_blocks;
        self.log.large_blocks() > free_blocks && self.lag_blocks() > free_blocks
    }

    fn lag_blocks(&self) -> u64 {
        let log = &self.log;
        let committed = log.tail_before(self.committed_number(self.committed));
        let uncommitted_blocks = log.tail().position - committed.position;
        log.large_blocks()
            .saturating_sub(uncommitted_blocks + self.applier.handled_large_blocks())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_lag_without_a_jump_and_has_a_limit() {
        for (due_blocks, ring_blocks) in [(3400, 1 << 18), (1023, 4095), (32_768, 1 << 30)] {
            let slowdown = Slowdown::new(due_blocks, ring_blocks);
            assert_eq!(slowdown.block_ns(due_blocks), 0);
            for lag in 0..ring_blocks.min(1 << 18) {
                let (ns, next_ns) = (slowdown.block_ns(lag), slowdown.block_ns(lag + 1));
                assert!((ns..ns + BLOCK_NS / 10).contains(&next_ns), "{lag}");
            }
            assert_eq!(slowdown.block_ns(ring_blocks), FACTOR_MAX * BLOCK_NS);
        }
    }
}
