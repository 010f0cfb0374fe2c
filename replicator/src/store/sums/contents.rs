//! What a table knows of the blocks of one page. Where that is the same of all of them, as in what was never written, it takes no memory.
//! A page that was not used lately is on the disk only; what changes in it meanwhile is kept, and made good when it is read back.

use arrayvec::ArrayVec;

use super::{BlockSum, GROUP_SUMS, PAGE_BLOCKS, PAGE_GROUPS};
use crate::types::*;

/// What is known of a page.
#[derive(Clone, Debug)]
pub(super) enum Contents {
    /// Of all blocks and groups the same.
    Uniform {
        changed: Changed,
        sum: BlockSum,
    },
    PerBlock(Box<PerBlock>),
    /// It is on the disk. Until it is read back nothing is known of its blocks.
    Evicted(Evicted),
}

#[derive(Clone, Debug)]
pub(super) struct PerBlock {
    pub(super) changed: [Changed; PAGE_GROUPS],
    pub(super) sums: [BlockSum; PAGE_BLOCKS as usize],
}

/// The last record that changed a group, and its mark, as they are on the disk. Marked, a group of the stores is in doubt, and of one that is
/// staged a part is as it is in the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Changed(pub(super) u64);

impl Changed {
    const MARK: u64 = 1 << 63;

    pub(super) fn new(seq: Seq, is_marked: bool) -> Self {
        Self(seq.0 | if is_marked { Self::MARK } else { 0 })
    }

    pub(super) fn seq(self) -> Seq {
        Seq(self.0 & !Self::MARK)
    }

    pub(super) fn is_marked(self) -> bool {
        self.0 & Self::MARK != 0
    }
}

/// A page that is on the disk only.
#[derive(Clone, Debug)]
pub(super) struct Evicted {
    /// No later record has changed any of its groups. All of them are marked, since they are in doubt.
    changed: Changed,
    pub(super) attempt: Attempt,
    /// What the disk does not know yet, in order. (In a box, since there are many pages and few changes.)
    #[expect(clippy::box_collection)]
    changes: Option<Box<Vec<Change>>>,
}

/// How its next read is to go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Attempt {
    First,
    /// It could not be had. That may pass.
    Second,
    /// Nor then: the slot with the version before is read.
    Older,
}

/// Something that is done to a page.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// A record has written blocks of a group, or all of it. Without a record that is just what they hold.
    Write {
        first: usize,
        sums: ArrayVec<BlockSum, GROUP_SUMS>,
        covers_group: bool,
        seq: Seq,
    },
    /// This record was the last one to change a group.
    Changed {
        group: usize,
        seq: Seq,
    },
    Mark {
        group: usize,
    },
    /// Nothing is known of a group.
    Forget {
        group: usize,
    },
    /// Each group may have changed with any record through this one, and its sums may be old.
    Doubt(Seq),
    /// The groups that a later record than this one changed are in doubt.
    DoubtAfter(Seq),
    /// Nothing is known of them.
    ForgetAfter(Seq),
    /// It is not known since when groups have not changed.
    ForgetChanges,
    /// The volume ended after so many blocks of the page, and there is something new behind that, which changed with a record.
    End {
        blocks: usize,
        unwritten: BlockSum,
        seq: Seq,
    },
}

impl Contents {
    /// Nothing was ever recorded, but that all of it changed with a record.
    pub(super) fn new(sum: BlockSum, seq: Seq) -> Self {
        let changed = Changed::new(seq, false);
        Self::Uniform { changed, sum }
    }

    /// It is on the disk from here on, and no later record has changed any of it.
    pub(super) fn evicted(newest: Seq) -> Self {
        Self::Evicted(Evicted {
            changed: Changed::new(newest, true),
            attempt: Attempt::First,
            changes: None,
        })
    }

    pub(super) fn takes_memory(&self) -> bool {
        matches!(self, Self::PerBlock(_))
    }

    pub(super) fn is_evicted(&self) -> bool {
        matches!(self, Self::Evicted(_))
    }

    pub(super) fn sum(&self, block: usize) -> BlockSum {
        match self {
            Self::Uniform { sum, .. } => *sum,
            Self::PerBlock(per_block) => per_block.sums[block],
            Self::Evicted(_) => BlockSum::UNKNOWN,
        }
    }

    /// Its groups, or one that stands for all of them.
    fn groups(&self) -> &[Changed] {
        match self {
            Self::PerBlock(per_block) => &per_block.changed,
            Self::Uniform { changed, .. } | Self::Evicted(Evicted { changed, .. }) => {
                std::slice::from_ref(changed)
            }
        }
    }

    fn groups_mut(&mut self) -> &mut [Changed] {
        match self {
            Self::PerBlock(per_block) => &mut per_block.changed,
            Self::Uniform { changed, .. } | Self::Evicted(Evicted { changed, .. }) => {
                std::slice::from_mut(changed)
            }
        }
    }

    pub(super) fn group(&self, group: usize) -> Changed {
        let groups = self.groups();
        groups.get(group).copied().unwrap_or(groups[0])
    }

    /// The newest record that changed any of its first groups.
    pub(super) fn newest(&self, groups: usize) -> Seq {
        let first = self.groups().iter().take(groups);
        first.map(|changed| changed.seq()).max().unwrap_or_default()
    }

    /// The first group from one on that a record may have changed.
    pub(super) fn next_changed(&self, from: usize) -> Option<usize> {
        (from..PAGE_GROUPS).find(|group| self.group(*group).seq() > Seq(0))
    }

    /// To be changed block by block.
    pub(super) fn per_block(&mut self) -> &mut PerBlock {
        if let Self::Uniform { changed, sum } = *self {
            *self = Self::PerBlock(Box::new(PerBlock {
                changed: [changed; PAGE_GROUPS],
                sums: [sum; PAGE_BLOCKS as usize],
            }));
        }
        match self {
            Self::PerBlock(per_block) => per_block,
            Self::Uniform { .. } => unreachable!("it was just made"),
            Self::Evicted(_) => {
                panic!("a page has to be read back before its blocks change one by one")
            }
        }
    }

    /// Gives the memory back if the same is known of all by now. What is behind the volume's end counts as well, and is never known to be
    /// otherwise.
    pub(super) fn compact(&mut self) {
        let Self::PerBlock(per_block) = self else {
            return;
        };
        let (changed, sum) = (per_block.changed[0], per_block.sums[0]);
        if per_block.changed.iter().all(|c| *c == changed)
            && per_block.sums.iter().all(|s| *s == sum)
        {
            *self = Self::Uniform { changed, sum };
        }
    }

    /// Does something to it, or keeps that until it is read back. Whether there was anything to do.
    pub(super) fn apply(&mut self, change: Change) -> bool {
        if let Self::Evicted(page) = self {
            return page.defer(change);
        }
        match change {
            Change::Write {
                first,
                sums,
                covers_group,
                seq,
            } => {
                let group = first / GROUP_SUMS;
                let before = self.group(group);
                let changed =
                    Changed::new(before.seq().max(seq), before.is_marked() && !covers_group);
                let is_same = |(block, sum): (usize, &BlockSum)| self.sum(block) == *sum;
                if changed == before && (first..).zip(&sums).all(is_same) {
                    return false;
                }
                let per_block = self.per_block();
                per_block.changed[group] = changed;
                per_block.sums[first..first + sums.len()].copy_from_slice(&sums);
            }
            Change::Changed { group, seq } => {
                let before = self.group(group);
                if before.seq() != seq {
                    self.per_block().changed[group] = Changed::new(seq, before.is_marked());
                }
                // A resync says so of all groups, one after the other.
                if group + 1 == PAGE_GROUPS {
                    self.compact();
                }
            }
            Change::Mark { group } => {
                let before = self.group(group);
                if before.is_marked() {
                    return false;
                }
                self.per_block().changed[group] = Changed::new(before.seq(), true);
            }
            Change::Forget { group } => self.per_block().forget(group),
            Change::Doubt(seq) => {
                for group in self.groups_mut() {
                    *group = Changed::new(group.seq().max(seq), true);
                }
            }
            Change::DoubtAfter(known) => {
                let mut any = false;
                for group in self.groups_mut().iter_mut().filter(|g| g.seq() > known) {
                    *group = Changed::new(group.seq(), true);
                    any = true;
                }
                return any;
            }
            Change::ForgetAfter(known) => {
                if self.newest(PAGE_GROUPS) <= known {
                    return false;
                }
                if let Self::PerBlock(per_block) = self {
                    for group in 0..PAGE_GROUPS {
                        if per_block.changed[group].seq() > known {
                            per_block.forget(group);
                        }
                    }
                    self.compact();
                } else {
                    *self = Self::new(BlockSum::UNKNOWN, Seq(0));
                }
            }
            Change::ForgetChanges => {
                let any = self.newest(PAGE_GROUPS) > Seq(0);
                for group in self.groups_mut() {
                    *group = Changed::new(Seq(0), group.is_marked());
                }
                return any;
            }
            Change::End {
                blocks,
                unwritten,
                seq,
            } => {
                let first_new = blocks.div_ceil(GROUP_SUMS);
                let per_block = self.per_block();
                per_block.sums[blocks..].fill(unwritten);
                per_block.changed[first_new..].fill(Changed::new(seq, false));
                if !blocks.is_multiple_of(GROUP_SUMS) {
                    let edge = &mut per_block.changed[first_new - 1];
                    *edge = Changed::new(edge.seq().max(seq), edge.is_marked());
                }
                self.compact();
            }
        }
        true
    }
}

impl PerBlock {
    fn forget(&mut self, group: usize) {
        self.changed[group] = Changed::new(Seq(0), false);
        self.sums[group * GROUP_SUMS..][..GROUP_SUMS].fill(BlockSum::UNKNOWN);
    }
}

impl Evicted {
    /// No later record has changed any of it.
    pub(super) fn newest(&self) -> Seq {
        self.changed.seq()
    }

    fn defer(&mut self, change: Change) -> bool {
        let before = self.newest();
        let newest = match &change {
            Change::DoubtAfter(known) | Change::ForgetAfter(known) if before <= *known => {
                return false;
            }
            Change::ForgetChanges if before == Seq(0) => return false,
            Change::ForgetChanges => Seq(0),
            Change::ForgetAfter(known) => *known,
            Change::Write { seq, .. }
            | Change::Changed { seq, .. }
            | Change::Doubt(seq)
            | Change::End { seq, .. } => before.max(*seq),
            Change::Mark { .. } | Change::Forget { .. } | Change::DoubtAfter(_) => before,
        };
        self.changed = Changed::new(newest, true);
        // Often it is the only one, of each of very many pages.
        let changes = self
            .changes
            .get_or_insert_with(|| Box::new(Vec::with_capacity(1)));
        changes.push(change);
        true
    }

    /// What is to be done to the page once it is read back.
    pub(super) fn into_changes(self) -> impl Iterator<Item = Change> {
        self.changes.into_iter().flat_map(|changes| *changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Some changes are about all pages, and nearly all of a large volume are on the disk only.
    #[test]
    fn one_change_of_a_page_on_the_disk_takes_room_for_one() {
        let mut page = Contents::evicted(Seq(7));
        assert!(page.apply(Change::ForgetChanges));
        let Contents::Evicted(page) = page else {
            panic!("it stays there");
        };
        assert_eq!(page.changes.map(|changes| changes.capacity()), Some(1));
    }
}
