//! Checks that the history of every unit of every volume is linearizable (P1, P5). An acknowledged
//! write is never lost, a value that was read is never taken back, and every value comes from a
//! write.
//!
//! The test is that of Gibbons and Korach (1997) for registers with unique values. All operations
//! on one value span a zone. Two forward zones must not overlap, and no backward zone may lie
//! within a forward one. Zeroes are not unique, so reads of zeroes get a weaker test of their own.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::model::content::{stamp_of, unit_offset};

const NEVER: u64 = u64::MAX;

/// A write of data or of zeroes.
#[derive(Debug)]
struct Write {
    volume: usize,
    units: Range<u64>,
    zero: bool,
    asked: u64,
    /// The time at which the write was acknowledged, or at which a later epoch decided it.
    ended: u64,
    acknowledged: bool,
    /// The epoch in which the write's outcome became unknown.
    doubt: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Zone {
    /// The earliest end of an operation on this value.
    first_end: u64,
    /// The latest start of an operation on this value.
    last_begin: u64,
    asked: u64,
    /// The stamp of the value, for failure messages.
    _stamp: u64,
}

/// The reads and writes of all clients.
#[derive(Default)]
pub(crate) struct Oracle {
    writes: BTreeMap<u64, Write>,
    /// The values read, by volume, unit and stamp: the earliest end and the latest start of their
    /// reads.
    reads: BTreeMap<(usize, u64), BTreeMap<u64, (u64, u64)>>,
    zero_reads: BTreeMap<(usize, u64), Vec<(u64, u64)>>,
    next: u64,
    /// For a forked history, the time of the fork and the newest stamp from before it.
    forked: Option<(u64, u64)>,
    /// The stamp that each unit had at the fork, as reads have revealed it.
    bases: BTreeMap<(usize, u64), u64>,
    pub(crate) acknowledged: u64,
    pub(crate) read: u64,
}

/// The gap that separates the stamps of a forked history from those of its parent.
const FORK_STAMPS: u64 = 1 << 40;

impl Oracle {
    /// Returns the oracle of a history that forks at time `now`. Any earlier write may be part of
    /// that history, but each unit must have a single initial value.
    pub(crate) fn fork(&self, now: u64) -> Self {
        Self {
            next: self.next + FORK_STAMPS,
            forked: Some((now, self.next)),
            ..Self::default()
        }
    }

    /// Checks a read of a stamp that this history did not write. The stamp must predate the fork,
    /// and must be the unit's only initial value.
    fn check_base(&mut self, key: (usize, u64), stamp: u64) -> Result<(), String> {
        let (volume, unit) = key;
        let Some((_, newest)) = self.forked.filter(|(_, newest)| stamp <= *newest) else {
            return Err(format!(
                "unit {unit} of volume {volume} reads as write {stamp}, which does not exist"
            ));
        };
        let base = *self.bases.entry(key).or_insert(stamp);
        if base != stamp {
            return Err(format!(
                "unit {unit} of volume {volume} began as write {base}, and reads as {stamp}, both from before {newest}"
            ));
        }
        Ok(())
    }

    /// Records the start of a write and returns its stamp.
    pub(crate) fn begin_write(
        &mut self,
        volume: usize,
        units: Range<u64>,
        zero: bool,
        now: u64,
    ) -> u64 {
        self.next += 1;
        let write = Write {
            volume,
            units,
            zero,
            asked: now,
            ended: NEVER,
            acknowledged: false,
            doubt: None,
        };
        self.writes.insert(self.next, write);
        self.next
    }

    pub(crate) fn acknowledge(&mut self, stamp: u64, now: u64) {
        let write = self.writes.get_mut(&stamp).expect("the write has begun");
        write.ended = write.ended.min(now);
        write.acknowledged = true;
        self.acknowledged += 1;
    }

    /// Records that a write has taken effect by `now`, if it ever does.
    pub(crate) fn end_by(&mut self, stamp: u64, now: u64) {
        let write = self.writes.get_mut(&stamp).expect("the write has begun");
        write.ended = write.ended.min(now);
    }

    /// Removes a write that cannot have taken effect.
    pub(crate) fn discard(&mut self, stamp: u64) {
        self.writes.remove(&stamp);
    }

    /// Marks the outcome of a write as unknown. The write may take effect until an epoch above
    /// `epoch` is served.
    pub(crate) fn mark_in_doubt(&mut self, stamp: u64, epoch: u64) {
        self.writes
            .get_mut(&stamp)
            .expect("the write has begun")
            .doubt = Some(epoch);
    }

    /// Ends the writes that older epochs left in doubt, because `epoch` is now served.
    pub(crate) fn on_new_epoch(&mut self, epoch: u64, now: u64) {
        for write in self.writes.values_mut() {
            if write.doubt.is_some_and(|d| d < epoch) && write.ended == NEVER {
                write.ended = now;
            }
        }
    }

    /// Records a read that returned `bytes`. Fails if no write can have produced them.
    pub(crate) fn record_read(
        &mut self,
        volume: usize,
        units: Range<u64>,
        bytes: &[u8],
        asked: u64,
        now: u64,
    ) -> Result<(), String> {
        let begin = unit_offset(units.start);
        self.read += 1;
        for unit in units {
            let at = usize::try_from(unit_offset(unit) - begin).expect("1 MiB");
            let end = usize::try_from(unit_offset(unit + 1) - begin).expect("1 MiB");
            let stamp = stamp_of(&bytes[at..end], unit)?;
            if stamp == 0 {
                let reads = self.zero_reads.entry((volume, unit)).or_default();
                reads.push((asked, now));
                continue;
            }
            let write = self
                .writes
                .get(&stamp)
                .filter(|w| w.volume == volume && w.units.contains(&unit));
            if write.is_none() {
                self.check_base((volume, unit), stamp)?;
            }
            let reads = self.reads.entry((volume, unit)).or_default();
            let zone = reads.entry(stamp).or_insert((now, asked));
            *zone = (zone.0.min(now), zone.1.max(asked));
        }
        Ok(())
    }

    /// Checks the histories of all units.
    pub(crate) fn check(&self) -> Result<(), String> {
        // The writes are grouped by unit through sorting, because a map of all units is several
        // times slower.
        let mut all: Vec<(usize, u64, u64, Option<&Write>)> = Vec::new();
        for (&stamp, write) in &self.writes {
            let units = write.units.clone();
            all.extend(units.map(|unit| (write.volume, unit, stamp, Some(write))));
        }
        let bases = self.bases.iter();
        all.extend(bases.map(|(&(volume, unit), &stamp)| (volume, unit, stamp, None)));
        all.sort_unstable_by_key(|&(volume, unit, stamp, _)| (volume, unit, stamp));
        let (mut zones, mut zeroes) = (Vec::new(), Vec::new());
        for written in all.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
            let (volume, unit, ..) = written[0];
            zones.clear();
            zeroes.clear();
            let reads = self.reads.get(&(volume, unit));
            for &(.., stamp, write) in written {
                let read = reads.and_then(|r| r.get(&stamp)).copied();
                zeroes.extend(write.filter(|w| w.zero));
                if read.is_none() && write.is_some_and(|w| !w.acknowledged) {
                    continue; // The write need not have taken effect.
                }
                // The initial value of a forked history counts as written before the fork.
                let began = || self.forked.expect("only a fork has initial values").0;
                let (asked, ended) = write.map_or_else(|| (1, began()), |w| (w.asked, w.ended));
                let (end, begin) = read.unwrap_or((NEVER, 0));
                zones.push(Zone {
                    first_end: end.min(ended),
                    last_begin: begin.max(asked),
                    asked,
                    _stamp: stamp,
                });
            }
            check_zones(&zones).map_err(|e| format!("volume {volume} unit {unit}: {e}"))?;
            if let Some(reads) = self.zero_reads.get(&(volume, unit)) {
                check_zeroes(&zones, &zeroes, reads)
                    .map_err(|e| format!("volume {volume} unit {unit}: {e}: {zones:?}"))?;
            }
        }
        Ok(())
    }
}

/// Sorts pairs, and replaces each second number with the largest one up to that pair.
fn running_maximum(mut pairs: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    pairs.sort_unstable();
    let mut most = 0;
    for (_, second) in &mut pairs {
        most = most.max(*second);
        *second = most;
    }
    pairs
}

/// Checks the reads of zeroes.
///
/// Each read needs a source: the initial state, or a write of zeroes that began before the read
/// ended. No other value may have been written after that source ended and before the read began.
fn check_zeroes(zones: &[Zone], zeroes: &[&Write], reads: &[(u64, u64)]) -> Result<(), String> {
    let newest_by_end = running_maximum(zones.iter().map(|z| (z.first_end, z.asked)).collect());
    let end_by_asked = running_maximum(zeroes.iter().map(|w| (w.asked, w.ended)).collect());
    for &(asked, answered) in reads {
        let there = newest_by_end.partition_point(|&(end, _)| end < asked);
        let newest = there.checked_sub(1).map_or(0, |i| newest_by_end[i].1);
        let begun = end_by_asked.partition_point(|&(at, _)| at <= answered);
        let zeroed = begun.checked_sub(1).map_or(0, |i| end_by_asked[i].1);
        if newest > zeroed {
            return Err(format!("zeroes read at {asked}..{answered} are stale"));
        }
    }
    Ok(())
}

fn check_zones(zones: &[Zone]) -> Result<(), String> {
    let mut forward: Vec<Zone> = zones
        .iter()
        .copied()
        .filter(|z| z.first_end < z.last_begin)
        .collect();
    forward.sort_by_key(|z| z.first_end);
    for pair in forward.windows(2) {
        if pair[1].first_end < pair[0].last_begin {
            return Err(format!("a value came back: {pair:?}"));
        }
    }
    for zone in zones {
        if zone.first_end < zone.asked {
            return Err(format!("read before it was written: {zone:?}"));
        }
        if zone.first_end < zone.last_begin {
            continue;
        }
        // Forward zones do not overlap, so only the last one that starts before this zone can
        // contain it.
        let before = forward.partition_point(|f| f.first_end < zone.last_begin);
        if let Some(around) = before.checked_sub(1).map(|i| forward[i])
            && zone.first_end < around.last_begin
        {
            return Err(format!("lost: {zone:?} lies within {around:?}"));
        }
    }
    Ok(())
}
