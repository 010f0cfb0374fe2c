//! Whether a store is the one that this node wrote. Devices get other names after a reboot, disks are replaced, and old copies are put
//! back; a store is a raw image and carries no label. So what was recorded of some of its blocks is compared with what is there: of its
//! two ends, where file systems and partition tables begin and end, of what changed last, which an old copy does not have, and of places
//! all over it.
//!
//! A few blocks that differ are bad blocks, and a peer's copy mends them. Where much of what was looked at differs it is another disk.

use std::collections::BinaryHeap;
use std::ops::Range;

use crate::io::disk::BlockRead;
use crate::journal::batch::Descriptor;
use crate::recover::Recovered;
use crate::store::extents::{ExtentMap, extent_of};
use crate::store::sums::{BlockSum, GROUP_BLOCKS, LATEST_GROUPS, ends, is_zero, spread};
use crate::types::*;

/// So many groups that differ can still be bad blocks.
const BAD_GROUPS_MAX: usize = 2;

/// Which stores of a node are not those that it wrote: a bit for each place in the table of volumes. Nothing is read from them or written
/// to them before an operator says so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Strange {
    /// Something else is there.
    pub other: u16,
    /// Nothing is there.
    pub missing: u16,
}

impl Strange {
    /// Whether there are any.
    #[must_use]
    pub fn any(self) -> bool {
        self != Self::default()
    }
}

/// What a store is found to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Likeness {
    /// It holds what this node wrote.
    Same,
    /// Nothing speaks against it, and nothing for it: where anything was looked at, there were zeroes, as there should be.
    Unknown,
    /// It holds something else.
    Other,
}

/// The blocks that records in the journal are about, which the stores may have or not.
#[derive(Debug)]
pub struct Unapplied(ExtentMap);

impl Unapplied {
    /// Those of the log's records that begins at the applied floor.
    #[must_use]
    pub fn of(records: &[Descriptor]) -> Self {
        let mut blocks = ExtentMap::with_capacity(2 * records.len());
        let extents = records.iter().filter_map(|r| extent_of(r, 0, Seq(0)));
        extents.for_each(|extent| blocks.insert(extent));
        Self(blocks)
    }

    /// Whether a block is among them.
    #[must_use]
    pub fn has(&self, volume: VolumeId, block: u64) -> bool {
        self.0.first_overlap(volume, block, block + 1).is_some()
    }
}

/// How many groups of a selection held what they should, and how many did not. Zeroes where there should be zeroes are neither.
#[derive(Clone, Copy, Default, Debug)]
struct Count {
    good: usize,
    bad: usize,
    /// Those of the bad ones that hold something where there should be zeroes. Rot seldom does that.
    filled: usize,
    /// How many blocks that are.
    filled_blocks: usize,
}

impl Count {
    /// Whether that is another disk's: not a few bad blocks, but a good part of what was looked at, or something that somebody else wrote.
    /// With `all` only if nothing at all is as it should be.
    fn is_foreign(self, all: bool) -> bool {
        let is_widespread = if all {
            self.good == 0
        } else {
            self.bad * 4 >= self.bad + self.good || self.filled > BAD_GROUPS_MAX
        };
        self.bad > BAD_GROUPS_MAX && is_widespread
    }
}

/// What the stores of a node should hold, by what was found on its other disks.
#[derive(Debug)]
pub struct Expected<'a> {
    recovered: &'a Recovered,
    unapplied: Unapplied,
    /// The log is damaged: the stores may have parts of records that nobody here knows of.
    damaged: bool,
}

impl<'a> Expected<'a> {
    /// From what was recovered.
    #[must_use]
    pub fn new(recovered: &'a Recovered) -> Self {
        Self {
            recovered,
            unapplied: Unapplied::of(&recovered.scanned.parts.descriptors),
            damaged: recovered.scanned.damaged_until != RecordId::NONE,
        }
    }

    /// Looks at the store of a volume. What can not be read says nothing: a disk may be bad and this node's.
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
        if counts.iter().any(|c| c.is_foreign(self.damaged)) || (filled && !known) {
            Likeness::Other
        } else if known {
            Likeness::Same
        } else {
            Likeness::Unknown
        }
    }

    /// What a block should hold, if the store has the last word on it and that is known.
    fn sum(&self, volume: VolumeId, block: u64) -> Option<BlockSum> {
        let Recovered {
            sums,
            staged,
            superblock,
            ..
        } = self.recovered;
        let group = block / GROUP_BLOCKS;
        let later = sums.changed(volume, group) > superblock.applied.id.seq;
        // What a resync has brought is in the stores already, or on its way there.
        let writes_stores = superblock.resync.is_some_and(|r| r.merging || r.in_place);
        let is_resynced = staged.as_ref().filter(|_| writes_stores).is_some_and(|s| {
            volume.0 < s.volumes() && group < s.groups(volume) && s.changed(volume, group) > Seq(0)
        });
        let sum = sums.sum_for_sure(volume, block);
        // Where a record takes something away, the table may be that of after it already.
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
        let mut sums = self.blocks(volume, group).map(|b| self.sum(volume, b));
        sums.any(|sum| sum.is_some_and(|sum| sum != BlockSum::ZERO))
    }

    /// The groups that changed last.
    fn latest(&self, volume: VolumeId) -> Vec<u64> {
        let sums = &self.recovered.sums;
        let applied = self.recovered.superblock.applied.id.seq;
        let mut latest = BinaryHeap::with_capacity(LATEST_GROUPS + 1);
        for (group, changed) in sums.changed_groups(volume) {
            if changed <= applied {
                latest.push(std::cmp::Reverse((changed, group)));
                if latest.len() > LATEST_GROUPS {
                    latest.pop();
                }
            }
        }
        latest.into_iter().map(|entry| entry.0.1).collect()
    }

    fn count(&self, volume: VolumeId, groups: &[u64], store: &mut impl BlockRead) -> Count {
        let mut count = Count::default();
        let mut bytes = [0; GROUP_BLOCKS as usize * BLOCK_BYTES];
        for &group in groups {
            let blocks = self.blocks(volume, group);
            let length = usize::try_from(blocks.end - blocks.start).expect("16") * BLOCK_BYTES;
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
                bad |= if expects_zero {
                    !blank
                } else {
                    !sum.admits(volume, block, bytes)
                };
                filled += usize::from(expects_zero && !blank);
                good |= !blank;
            }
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
