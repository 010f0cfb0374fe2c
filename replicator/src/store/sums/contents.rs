//! The in-memory contents of one page of a checksum table.
//!
//! A page whose entries are all equal, such as one that was never written, needs no heap memory. A
//! page that has not been used recently is evicted. Changes to an evicted page are queued, and
//! replayed when it is loaded.

use arrayvec::ArrayVec;

use super::{BlockSum, GROUP_SUMS, PAGE_BLOCKS, PAGE_GROUPS};
use crate::types::*;

/// The contents of a page.
#[derive(Clone, Debug)]
pub(super) enum Contents {
    /// All blocks have the same checksum, and all groups the same last-changed record.
    Uniform {
        changed: Changed,
        sum: BlockSum,
    },
    PerBlock(Box<PerBlock>),
    /// The page is only on disk. Its checksums read as unknown until it is loaded.
    Evicted(Evicted),
}

#[derive(Clone, Debug)]
pub(super) struct PerBlock {
    pub(super) changed: [Changed; PAGE_GROUPS],
    pub(super) sums: [BlockSum; PAGE_BLOCKS as usize],
}

/// A group's last-changed record and its mark, in their on-disk encoding.
/// [`SumTable::is_marked`](super::SumTable::is_marked) explains the mark.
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

/// A page that is only on disk.
#[derive(Clone, Debug)]
pub(super) struct Evicted {
    /// An upper bound on the last-changed records of the page's groups. It is always marked,
    /// because an evicted page is in doubt.
    changed: Changed,
    pub(super) attempt: Attempt,
    /// The changes to replay after loading, in order. Boxed, because few of the many evicted pages
    /// have any.
    #[expect(clippy::box_collection)]
    changes: Option<Box<Vec<Change>>>,
}

/// The next attempt to read an evicted page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Attempt {
    First,
    /// The first read failed. The fault may be transient, so read the same slot again.
    Second,
    /// The second read failed too. Read the other slot, which holds the previous version.
    Older,
}

/// A change to a page.
#[derive(Clone, Debug)]
pub(super) enum Change {
    /// Sets checksums within one group, and raises the group's last-changed record to `seq`. A
    /// write that covers the group also clears its mark.
    Write {
        first: usize,
        sums: ArrayVec<BlockSum, GROUP_SUMS>,
        covers_group: bool,
        seq: Seq,
    },
    /// Sets a group's last-changed record.
    Changed {
        group: usize,
        seq: Seq,
    },
    Mark {
        group: usize,
    },
    /// Forgets a group's checksums and its last-changed record.
    Forget {
        group: usize,
    },
    /// Marks all groups as in doubt, and raises their last-changed records to this one.
    Doubt(Seq),
    /// Marks the groups that changed after this record as in doubt.
    DoubtAfter(Seq),
    /// Forgets the groups that changed after this record.
    ForgetAfter(Seq),
    /// Resets the last-changed record of every group to 0.
    ForgetChanges,
    /// Keeps the first `blocks` blocks of the page, and resets the rest to `unwritten`, as changed
    /// by record `seq`. Used when a volume is resized.
    End {
        blocks: usize,
        unwritten: BlockSum,
        seq: Seq,
    },
}

impl Contents {
    /// Creates a uniform page in which every block has the checksum `sum`, and every group was last
    /// changed by `seq`.
    pub(super) fn new(sum: BlockSum, seq: Seq) -> Self {
        let changed = Changed::new(seq, false);
        Self::Uniform { changed, sum }
    }

    /// Creates an evicted page whose groups were last changed by `newest` or earlier.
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

    /// Returns the entries of all groups, or a single entry that stands for all of them.
    pub(super) fn groups(&self) -> &[Changed] {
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

    /// Returns the newest last-changed record among the first `groups` groups.
    pub(super) fn newest(&self, groups: usize) -> Seq {
        let first = self.groups().iter().take(groups);
        first.map(|changed| changed.seq()).max().unwrap_or_default()
    }

    /// Returns the oldest last-changed record among the first `groups` groups.
    pub(super) fn oldest(&self, groups: usize) -> Seq {
        let first = self.groups().iter().take(groups);
        first.map(|changed| changed.seq()).min().unwrap_or_default()
    }

    /// Returns the first marked group at or after `from`.
    pub(super) fn next_marked(&self, from: usize) -> Option<usize> {
        match self.groups() {
            [all] => all.is_marked().then_some(from),
            each => (from..PAGE_GROUPS).find(|group| each[*group].is_marked()),
        }
    }

    /// Whether the page is uniform, has the checksum `wanted`, and has no mark.
    pub(super) fn has_only(&self, wanted: BlockSum) -> bool {
        matches!(self, Self::Uniform { changed, sum } if *sum == wanted && !changed.is_marked())
    }

    /// Returns the per-block form of the page, expanding a uniform page first. Panics if the page
    /// is evicted.
    pub(super) fn per_block(&mut self) -> &mut PerBlock {
        if let Self::Uniform { changed, sum } = *self {
            *self = Self::PerBlock(Box::new(PerBlock {
                changed: [changed; PAGE_GROUPS],
                sums: [sum; PAGE_BLOCKS as usize],
            }));
        }
        match self {
            Self::PerBlock(per_block) => per_block,
            Self::Uniform { .. } => unreachable!("the page was just expanded"),
            Self::Evicted(_) => {
                panic!("a page has to be read back before its blocks change one by one")
            }
        }
    }

    /// Converts the page to the uniform form if all its entries are equal, which frees its memory.
    /// Entries beyond the volume's end are compared too.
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

    /// Applies a change, or queues it if the page is evicted. Returns whether the page may have
    /// changed.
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
                // A resync sets all groups in order, so the page may be uniform after the last one.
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
    /// Returns an upper bound on the last-changed records of the page's groups.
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
        // Reserve room for only one change: often each of very many pages gets a single change.
        let changes = self
            .changes
            .get_or_insert_with(|| Box::new(Vec::with_capacity(1)));
        changes.push(change);
        true
    }

    /// Returns the changes to replay after the page is loaded.
    pub(super) fn into_changes(self) -> impl Iterator<Item = Change> {
        self.changes.into_iter().flat_map(|changes| *changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Some changes affect all pages, and nearly all pages of a large volume are evicted.
    #[test]
    fn one_change_to_an_evicted_page_allocates_room_for_only_one() {
        let mut page = Contents::evicted(Seq(7));
        assert!(page.apply(Change::ForgetChanges));
        let Contents::Evicted(page) = page else {
            panic!("the page stays evicted");
        };
        assert_eq!(page.changes.map(|changes| changes.capacity()), Some(1));
    }
}
