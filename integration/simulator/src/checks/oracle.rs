//! What clients may see. Every unit of a volume is a register, and every history of it must be linearizable: a write
//! that was answered is never lost, a value once read is never taken back, nothing appears out of nowhere.
//!
//! The judgement is Gibbons and Korach's (1997) for registers with unique values: all operations of one value span a
//! zone; two forward zones may not overlap, and no backward zone may lie within a forward one. Zeroes are not unique, so
//! a read of zeroes is only compared with what must lie between it and each write of zeroes.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::model::content::{stamp_of, unit_offset};

const NEVER: u64 = u64::MAX;

/// A write, or a zeroing.
#[derive(Debug)]
struct Write {
    volume: usize,
    units: Range<u64>,
    zero: bool,
    asked: u64,
    /// Answered, or decided by a later epoch.
    ended: u64,
    acknowledged: bool,
    /// The epoch in which its outcome became unknown.
    doubt: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Zone {
    /// The earliest end of an operation of this value.
    first_end: u64,
    /// The latest begin of one.
    last_begin: u64,
    asked: u64,
    /// Shown when it is out of place.
    _stamp: u64,
}

/// All that clients did.
#[derive(Default)]
pub(crate) struct Oracle {
    writes: BTreeMap<u64, Write>,
    /// Values read, by volume and unit: stamp, first end and last begin of the reads.
    reads: BTreeMap<(usize, u64), BTreeMap<u64, (u64, u64)>>,
    zero_reads: BTreeMap<(usize, u64), Vec<(u64, u64)>>,
    next: u64,
    /// When a node went on alone with what it had, and the newest write that may be in that.
    forked: Option<(u64, u64)>,
    /// What units are found to have had then.
    bases: BTreeMap<(usize, u64), u64>,
    pub(crate) acknowledged: u64,
    pub(crate) read: u64,
}

/// Writes of a world that has forked are numbered from so much further on.
const FORK_STAMPS: u64 = 1 << 40;

impl Oracle {
    /// The history that begins when a node goes on alone. Which of the writes before are in it is not known here, but that each unit
    /// has one value to begin with.
    pub(crate) fn fork(&self, now: u64) -> Self {
        Self {
            next: self.next + FORK_STAMPS,
            forked: Some((now, self.next)),
            ..Self::default()
        }
    }

    /// A write from before the fork was read; whether that can be.
    fn check_base(&mut self, key: (usize, u64), stamp: u64) -> Result<(), String> {
        let (volume, unit) = key;
        let Some((_, newest)) = self.forked.filter(|(_, newest)| stamp <= *newest) else {
            return Err(format!(
                "unit {unit} of volume {volume} reads as write {stamp}, which never was"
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

    /// A write is asked for; its stamp.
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
        let write = self.writes.get_mut(&stamp).expect("it was asked for");
        write.ended = now;
        write.acknowledged = true;
        self.acknowledged += 1;
    }

    /// The core never saw it.
    pub(crate) fn discard(&mut self, stamp: u64) {
        self.writes.remove(&stamp);
    }

    /// It may have happened, or happen until an epoch above `epoch` begins.
    pub(crate) fn mark_in_doubt(&mut self, stamp: u64, epoch: u64) {
        self.writes.get_mut(&stamp).expect("it was asked for").doubt = Some(epoch);
    }

    /// An epoch serves: whatever older ones left open is decided.
    pub(crate) fn on_new_epoch(&mut self, epoch: u64, now: u64) {
        for write in self.writes.values_mut() {
            if write.doubt.is_some_and(|d| d < epoch) && write.ended == NEVER {
                write.ended = now;
            }
        }
    }

    /// A read was answered with `bytes`.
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

    /// Judges all histories.
    pub(crate) fn check(&self) -> Result<(), String> {
        // All that each unit was written, by its stamps. Sorted, since a map of all units takes several times as long.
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
                    continue; // It need never have happened.
                }
                // What a world began with was there when it did.
                let began = || self.forked.expect("only then there are any").0;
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

/// The largest second number of all pairs whose first is below (or at) some bound, by bound: sorted pairs of bound and maximum.
fn running_maximum(mut pairs: Vec<(u64, u64)>) -> Vec<(u64, u64)> {
    pairs.sort_unstable();
    let mut most = 0;
    for (_, second) in &mut pairs {
        most = most.max(*second);
        *second = most;
    }
    pairs
}

/// Every read of zeroes needs a write of zeroes, or the beginning, that was asked for before the read was answered and after which no
/// other value must have come: none that was written later and was there before the read was asked for.
fn check_zeroes(zones: &[Zone], zeroes: &[&Write], reads: &[(u64, u64)]) -> Result<(), String> {
    let newest_by_end = running_maximum(zones.iter().map(|z| (z.first_end, z.asked)).collect());
    let end_by_asked = running_maximum(zeroes.iter().map(|w| (w.asked, w.ended)).collect());
    for &(asked, answered) in reads {
        let there = newest_by_end.partition_point(|&(end, _)| end < asked);
        let newest = there.checked_sub(1).map_or(0, |i| newest_by_end[i].1);
        let begun = end_by_asked.partition_point(|&(at, _)| at <= answered);
        let zeroed = begun.checked_sub(1).map_or(0, |i| end_by_asked[i].1);
        if newest > zeroed {
            return Err(format!(
                "zeroes read at {asked}..{answered} are older than what was there"
            ));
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
        // Forward zones do not overlap, so the last that begins before this one also ends last of those.
        let before = forward.partition_point(|f| f.first_end < zone.last_begin);
        if let Some(around) = before.checked_sub(1).map(|i| forward[i])
            && zone.first_end < around.last_begin
        {
            return Err(format!("lost: {zone:?} lies within {around:?}"));
        }
    }
    Ok(())
}
