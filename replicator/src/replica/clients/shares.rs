//! Limits each stream's share of the uncommitted log, so that a copy does not delay a database's
//! commits. Each volume has two *streams*: its small writes and its large ones.
//!
//! The log has one order, so a write waits for all uncommitted data before it. While another stream
//! is written, a stream therefore gets no further write admitted once it has a *cap* of uncommitted
//! data. The cap is what the cluster commits in a few milliseconds. It follows the measured commit
//! rate, so it is small on a slow link and large on a fast one.

use crate::journal::log::LARGE_BLOCKS;
use crate::types::*;

/// A stream counts as written for this long after its last write arrived. A database that commits
/// every few seconds must not find the log full each time.
const WRITTEN_NS: u64 = 10_000_000_000;

/// The cap holds the data that is committed in this time, plus [`ROUND_TRIPS`] round trips.
const DELAY_NS: u64 = 2_000_000;

/// A write may wait for one journal write and then need its own, which makes two round trips. The
/// third lets the rate rise when more is possible.
const ROUND_TRIPS: u64 = 3;

/// The smallest cap (128 KiB).
const CAP_BLOCKS_MIN: u64 = 32;

/// The rate is measured over at least this much time with uncommitted data.
const SAMPLE_NS_MIN: u64 = 20_000_000;

const STREAMS_MAX: usize = 2 * VOLUMES_MAX;

/// The small or the large writes of one volume, as an index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Stream(usize);

/// The part of the uncommitted log that one write takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    pub(super) volume: VolumeId,
    pub(super) blocks: u32,
}

impl Share {
    pub(super) fn is_small(self) -> bool {
        self.blocks < LARGE_BLOCKS
    }

    fn stream(self) -> Stream {
        Stream(2 * usize::from(self.volume.0) + usize::from(!self.is_small()))
    }
}

#[derive(Debug, Default)]
pub(super) struct Shares {
    uncommitted_blocks: [u64; STREAMS_MAX],
    total_blocks: u64,
    /// The stream and the arrival of the newest write.
    newest: Option<(Stream, Time)>,
    /// The arrival of the newest write in any other stream than that one.
    newest_elsewhere: Option<Time>,
    /// The write that is being timed: the uncommitted blocks up to its end, and its admission.
    timed: Option<(u64, Time)>,
    /// The commit time of a write that has less than the smallest cap ahead of it, or 0 before the
    /// first one.
    round_trip_ns: u64,
    /// The current rate sample: the committed blocks, the time during which there was uncommitted
    /// data, and the end of that time so far.
    sample_blocks: u64,
    sample_ns: u64,
    sampled_until: Time,
    blocks_per_second: u64,
}

impl Shares {
    /// Notes a write of data. Zeroing does not count, because no commit waits for a trim.
    pub(super) fn on_arrival(&mut self, share: Share, now: Time) {
        if let Some((other, at)) = self.newest.replace((share.stream(), now))
            && other != share.stream()
        {
            self.newest_elsewhere = Some(at);
        }
    }

    /// Whether a write may be admitted. The last one that fits may exceed the cap.
    pub(super) fn allows(&self, share: Share, now: Time) -> bool {
        let other_write = match self.newest {
            Some((other, at)) if other != share.stream() => Some(at),
            _ => self.newest_elsewhere,
        };
        other_write.is_none_or(|at| now.since(at) >= WRITTEN_NS)
            || self.uncommitted_blocks[share.stream().0] < self.cap_blocks()
    }

    pub(super) fn has_data_lately(&self, now: Time) -> bool {
        self.newest
            .is_some_and(|(_, at)| now.since(at) < WRITTEN_NS)
    }

    /// The measured time from the admission of a small write to its commit.
    pub(super) fn round_trip_ns(&self) -> u64 {
        self.round_trip_ns
    }

    fn delay_ns(&self) -> u64 {
        DELAY_NS + ROUND_TRIPS * self.round_trip_ns
    }

    fn cap_blocks(&self) -> u64 {
        (self.blocks_per_second.saturating_mul(self.delay_ns()) / 1_000_000_000).max(CAP_BLOCKS_MIN)
    }

    pub(super) fn on_admitted(&mut self, share: Share, now: Time) {
        assert!(share.blocks > 0);
        if self.total_blocks == 0 {
            self.sampled_until = now;
        }
        if self.timed.is_none() && self.total_blocks < CAP_BLOCKS_MIN {
            self.timed = Some((self.total_blocks + u64::from(share.blocks), now));
        }
        self.uncommitted_blocks[share.stream().0] += u64::from(share.blocks);
        self.total_blocks += u64::from(share.blocks);
    }

    /// Notes the commit of the oldest uncommitted write.
    pub(super) fn on_committed(&mut self, share: Share, now: Time) {
        if let Some((blocks, _)) = &mut self.timed {
            *blocks -= u64::from(share.blocks);
        }
        if let Some((_, since)) = self.timed.take_if(|(blocks, _)| *blocks == 0) {
            self.note_round_trip(share, now.since(since));
        }
        // Writes that commit together belong to one sample, so a sample ends only when time moves.
        let elapsed_ns = now.since(std::mem::replace(&mut self.sampled_until, now));
        if elapsed_ns > 0 && self.sample_ns >= SAMPLE_NS_MIN.max(2 * self.delay_ns()) {
            let rate = self.sample_blocks * 1_000_000_000 / self.sample_ns;
            self.blocks_per_second = self.blocks_per_second.midpoint(rate);
            (self.sample_blocks, self.sample_ns) = (0, 0);
        }
        self.sample_ns += elapsed_ns;
        self.sample_blocks += u64::from(share.blocks);
        self.uncommitted_blocks[share.stream().0] -= u64::from(share.blocks);
        self.total_blocks -= u64::from(share.blocks);
    }

    /// Falls fast and rises slowly, because a large write or one stall says little about the next
    /// small write. Only half of a large write's time can raise the value: much of that time is its
    /// own transfer, and more data in flight would only queue behind it.
    fn note_round_trip(&mut self, share: Share, ns: u64) {
        let old = self.round_trip_ns;
        let waited_ns = if share.blocks >= LARGE_BLOCKS {
            ns / 2
        } else {
            ns
        };
        self.round_trip_ns = match old {
            0 => ns,
            _ if ns < old => old.midpoint(ns),
            _ => old + waited_ns.saturating_sub(old).min(old).div_ceil(16),
        };
    }

    /// Forgets the uncommitted writes, and keeps the measurements.
    pub(super) fn clear(&mut self) {
        (self.uncommitted_blocks, self.total_blocks) = ([0; STREAMS_MAX], 0);
        self.timed = None;
    }
}

#[cfg(test)]
mod tests;
