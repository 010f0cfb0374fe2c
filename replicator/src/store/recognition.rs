//! Detects whether a store is the one that this node wrote.
//!
//! Devices are renamed by reboots, disks are replaced, and old copies are restored. A store is a
//! raw image and has no label, so samples of its blocks are compared with their recorded checksums.
//! There are three samples:
//!
//! - Both ends of the store, where file systems and partition tables keep their headers.
//! - The most recently changed groups, which an old copy lacks.
//! - Groups spread evenly over the store.
//!
//! A few mismatches are bad blocks, which are repaired from a peer. If a large part of a sample
//! differs, the store is foreign. A volume with very little data has no large sample. Its store is
//! foreign if it has none of that data, and is either blank or holds other data.

use std::ops::Range;

use crate::io::disk::BlockRead;
use crate::journal::batch::Descriptor;
use crate::recover::Recovered;
use crate::store::extents::{ExtentMap, extent_of};
pub use crate::store::strange::Strange;
use crate::store::sums::{BlockSum, GROUP_BLOCKS, LATEST_GROUPS, ends, is_zero, spread};
use crate::types::*;

/// The most mismatching groups in a sample that are still treated as bad blocks.
const BAD_GROUPS_MAX: usize = 2;

/// The verdict on a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Likeness {
    /// The store holds the data that this node wrote.
    Same,
    /// There is no evidence either way, for example because all sampled blocks are zeroes, as
    /// expected.
    Unknown,
    /// The store holds other data.
    Other,
}

/// The blocks that unapplied records change. After a crash, the stores may or may not have these
/// changes.
#[derive(Debug)]
pub struct Unapplied(ExtentMap);

impl Unapplied {
    /// Collects the blocks of `records`, the log's records after the applied floor.
    #[must_use]
    pub fn of(records: &[Descriptor]) -> Self {
        let mut blocks = ExtentMap::with_capacity(2 * records.len());
        let extents = records.iter().filter_map(|r| extent_of(r, 0, Seq(0)));
        extents.for_each(|extent| blocks.insert(extent));
        Self(blocks)
    }

    /// Returns whether an unapplied record changes `block`.
    #[must_use]
    pub fn has(&self, volume: VolumeId, block: u64) -> bool {
        self.0.first_overlap(volume, block, block + 1).is_some()
    }
}

/// The numbers of matching and mismatching groups in a sample. A group that is all zeroes, as
/// expected, counts as neither.
#[derive(Clone, Copy, Default, Debug)]
struct Count {
    good: usize,
    bad: usize,
    /// The mismatching groups that hold data where zeroes are expected. Corruption rarely causes
    /// that.
    filled: usize,
    /// The number of blocks that hold data where zeroes are expected.
    filled_blocks: usize,
    /// The number of blocks that hold zeroes where data is expected.
    emptied_blocks: usize,
    /// Whether any block holds data.
    has_data: bool,
}

impl Count {
    /// Returns whether the sample indicates a foreign store. That takes more than a few mismatches,
    /// and either a quarter of the sample or data where zeroes are expected. If `all` is set, it
    /// takes more than a few mismatches and no match at all.
    fn is_foreign(self, all: bool) -> bool {
        let is_widespread = if all {
            self.good == 0
        } else {
            self.bad * 4 >= self.bad + self.good || self.filled > BAD_GROUPS_MAX
        };
        self.bad > BAD_GROUPS_MAX && is_widespread
    }
}

/// The expected contents of a node's stores, according to its metadata, journal and checksums.
#[derive(Debug)]
pub struct Expected<'a> {
    recovered: &'a Recovered,
    unapplied: Unapplied,
    /// Whether the log is damaged. If so, the stores may hold parts of records that the log has
    /// lost.
    damaged: bool,
}

impl<'a> Expected<'a> {
    /// Derives the expected contents from the result of recovery.
    #[must_use]
    pub fn new(recovered: &'a Recovered) -> Self {
        Self {
            recovered,
            unapplied: Unapplied::of(&recovered.scanned.parts.descriptors),
            damaged: recovered.scanned.damaged_until != RecordId::NONE,
        }
    }

    /// Samples the store of `volume`. Unreadable groups are ignored, because this node's own disk
    /// may be failing.
    pub fn compare(&self, volume: VolumeId, store: &mut impl BlockRead) -> Likeness {
        let resync = self.recovered.superblock.resync;
        let is_to_be_created = resync.is_some_and(|r| r.moved >> volume.0 & 1 == 1);
        if volume.0 >= self.recovered.sums.volumes() || is_to_be_created {
            return Likeness::Unknown;
        }
        let groups = self.recovered.sums.groups(volume);
        let spread = spread(groups).map(|groups| {
            let from = groups.start;
            let holds_data = groups
                .into_iter()
                .find(|&group| self.holds_data(volume, group));
            holds_data.unwrap_or(from)
        });
        let selections: [Vec<u64>; 3] = [
            ends(groups).collect(),
            self.latest(volume),
            spread.collect(),
        ];
        let counts = selections.map(|groups| self.count(volume, &groups, store));
        let known = counts.iter().any(|c| c.good > 0);
        let filled = counts.iter().any(|c| c.filled_blocks > 1);
        // The records that a damaged log has lost may have zeroed the blocks.
        let is_emptied = !self.damaged
            && counts.iter().all(|c| !c.has_data)
            && counts.iter().any(|c| c.emptied_blocks > BAD_GROUPS_MAX);
        if counts.iter().any(|c| c.is_foreign(self.damaged)) || (filled && !known) || is_emptied {
            Likeness::Other
        } else if known {
            Likeness::Same
        } else {
            Likeness::Unknown
        }
    }

    /// Returns a block's expected checksum. Returns `None` if it is unknown, or if a pending change
    /// makes the block's contents uncertain.
    fn sum(&self, volume: VolumeId, block: u64) -> Option<BlockSum> {
        let Recovered {
            sums,
            staged,
            superblock,
            ..
        } = self.recovered;
        let group = block / GROUP_BLOCKS;
        let later = sums.changed(volume, group) > superblock.applied.id.seq;
        // During a merge or an in-place resync, the store may hold either the old or the resynced
        // data.
        let writes_stores = superblock.resync.is_some_and(|r| r.merging || r.in_place);
        let is_resynced = staged.as_ref().filter(|_| writes_stores).is_some_and(|s| {
            volume.0 < s.volumes() && group < s.groups(volume) && s.changed(volume, group) > Seq(0)
        });
        let sum = sums.sum_for_sure(volume, block);
        // If an unapplied record shrinks or removes the volume, the checksum table may already
        // reflect that.
        let tables = &self.recovered.scanned.parts.tables;
        let stays = tables.iter().all(|t| block < t.volumes.blocks(volume));
        let is_known = sum != BlockSum::UNKNOWN && !later && !is_resynced && stays;
        (is_known && !self.unapplied.has(volume, block)).then_some(sum)
    }

    fn blocks(&self, volume: VolumeId, group: u64) -> Range<u64> {
        let end = self.recovered.sums.blocks(volume);
        group * GROUP_BLOCKS..((group + 1) * GROUP_BLOCKS).min(end)
    }

    fn holds_data(&self, volume: VolumeId, group: u64) -> bool {
        if self.recovered.sums.is_page_zero(volume, group) {
            return false;
        }
        let mut sums = self.blocks(volume, group).map(|b| self.sum(volume, b));
        sums.any(|sum| sum.is_some_and(|sum| sum != BlockSum::ZERO))
    }

    /// Returns the most recently changed groups, up to the applied floor.
    fn latest(&self, volume: VolumeId) -> Vec<u64> {
        let sums = &self.recovered.sums;
        let applied = self.recovered.superblock.applied.id.seq;
        let runs = sums.changes(volume).filter(|(_, seq)| *seq <= applied);
        let mut runs: Vec<_> = runs.map(|(run, seq)| (seq, run.end, run.start)).collect();
        runs.sort_unstable();
        let groups = runs.into_iter().flat_map(|(_, end, start)| start..end);
        groups.rev().take(LATEST_GROUPS).collect()
    }

    fn count(&self, volume: VolumeId, groups: &[u64], store: &mut impl BlockRead) -> Count {
        let mut count = Count::default();
        let mut bytes = [0; GROUP_BLOCKS as usize * BLOCK_BYTES];
        for &group in groups {
            let blocks = self.blocks(volume, group);
            let length = usize::try_from(blocks.end - blocks.start).expect("a group has 16 blocks")
                * BLOCK_BYTES;
            let bytes = &mut bytes[..length];
            if store.read(blocks.start * BLOCK_BYTES_U64, bytes).is_err() {
                continue;
            }
            let (mut good, mut bad, mut filled) = (false, false, 0);
            for (block, bytes) in blocks.zip(bytes.chunks_exact(BLOCK_BYTES)) {
                let Some(sum) = self.sum(volume, block) else {
                    continue;
                };
                let (blank, expects_zero) = (is_zero(bytes), sum == BlockSum::ZERO);
                let differs = if expects_zero {
                    !blank
                } else {
                    !sum.admits(volume, block, bytes)
                };
                bad |= differs;
                filled += usize::from(expects_zero && !blank);
                count.emptied_blocks += usize::from(differs && blank);
                good |= !blank;
            }
            count.has_data |= good;
            if bad {
                count.bad += 1;
                count.filled += usize::from(filled > 0);
                count.filled_blocks += filled;
            } else if good {
                count.good += 1;
            }
        }
        count
    }
}

#[cfg(test)]
mod tests;
