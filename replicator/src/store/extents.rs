//! A map from block ranges to the location of their newest data. It serves as the overlay over the
//! stores, and as the plan of an apply.
//!
//! The map is a treap (Aragon and Seidel, 1989) in an arena that is allocated once, so no operation
//! calls the system allocator. A node's priority is a hash of its index, so the same operations
//! give the same tree on every run.

use crate::checksum::mix;
use crate::journal::batch::{Descriptor, Kind};
use crate::types::*;

/// The location of an extent's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// In a batch of the log.
    Batch {
        /// The number of the log's entry.
        entry: u64,
        /// The block of the batch at which the extent begins, where the header is block 0.
        block: u32,
    },
    /// The extent has no data, and reads as zeroes.
    Zero {
        /// Whether the store may deallocate the extent.
        may_deallocate: bool,
    },
}

/// A range of blocks of one volume with one source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    /// The volume.
    pub volume: VolumeId,
    /// The first block.
    pub start: u64,
    /// The number of blocks. Never 0.
    pub blocks: u64,
    /// The record that wrote the extent.
    pub seq: Seq,
    /// The location of the data.
    pub source: Source,
}

impl Extent {
    /// The block after the last.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.start + self.blocks
    }

    /// The part of this extent within `start..end`, which must overlap it.
    #[must_use]
    pub fn within(&self, start: u64, end: u64) -> Self {
        let from = self.start.max(start);
        let to = self.end().min(end);
        assert!(from < to, "the ranges must overlap");
        let skipped =
            u32::try_from(from - self.start).expect("an extent has less than 2^32 blocks");
        let source = match self.source {
            Source::Batch { entry, block } => Source::Batch {
                entry,
                block: block + skipped,
            },
            zero @ Source::Zero { .. } => zero,
        };
        Self {
            start: from,
            blocks: to - from,
            source,
            ..*self
        }
    }

    fn key(&self) -> Key {
        key(self.volume, self.start)
    }
}

/// Returns the extent that record `seq` of log entry `number` changes, or `None` for a control
/// record.
pub(crate) fn extent_of(record: &Descriptor, number: u64, seq: Seq) -> Option<Extent> {
    let source = match record.kind {
        Kind::Write => Source::Batch {
            entry: number,
            block: record.payload,
        },
        Kind::Zero { may_deallocate } => Source::Zero { may_deallocate },
        Kind::Epoch | Kind::Membership | Kind::Demote | Kind::Volumes => return None,
    };
    Some(Extent {
        volume: record.volume,
        start: record.block,
        blocks: u64::from(record.blocks),
        seq,
        source,
    })
}

/// A volume and a block as one number, which compares faster than the pair.
type Key = u128;

fn key(volume: VolumeId, block: u64) -> Key {
    Key::from(volume.0) << u64::BITS | Key::from(block)
}

const NIL: u32 = u32::MAX;

#[derive(Clone, Copy, Debug)]
struct Node {
    extent: Extent,
    left: u32,
    right: u32,
    /// No child has a higher priority than its parent.
    priority: u64,
}

/// A place that holds the index of a subtree.
#[derive(Clone, Copy)]
enum Link {
    Root,
    Left(u32),
    Right(u32),
}

/// Non-overlapping extents, ordered by volume and block.
#[derive(Debug)]
pub struct ExtentMap {
    nodes: Vec<Node>,
    capacity: usize,
    root: u32,
    free: u32,
    used: usize,
}

impl ExtentMap {
    /// Creates an empty map that can hold `capacity` extents.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        assert!(capacity < NIL as usize, "fewer than 2^32 - 1 extents");
        Self {
            nodes: Vec::with_capacity(capacity),
            capacity,
            root: NIL,
            free: NIL,
            used: 0,
        }
    }

    /// Returns the number of extents.
    #[must_use]
    pub fn len(&self) -> usize {
        self.used
    }

    /// Returns whether the map is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// Returns how many more extents fit. An insertion adds at most two.
    #[must_use]
    pub fn room(&self) -> usize {
        self.capacity - self.used
    }

    /// Removes all extents.
    pub fn clear(&mut self) {
        self.nodes.clear();
        self.root = NIL;
        self.free = NIL;
        self.used = 0;
    }

    /// Inserts an extent, replacing all data in its range.
    ///
    /// # Panics
    /// If there is no room for two more extents.
    pub fn insert(&mut self, extent: Extent) {
        self.carve(&extent, |_| true);
        self.add(extent);
    }

    /// Removes the data in the range of `extent` that is not newer than `extent.seq`.
    pub fn remove_not_newer(&mut self, extent: &Extent) {
        self.carve(extent, |seq| seq <= extent.seq);
    }

    /// Removes all data that is not newer than record `seq`, in one pass over the map.
    pub(crate) fn remove_through(&mut self, seq: Seq) {
        self.root = self.prune(self.root, seq);
    }

    /// Returns the tree `at` without the extents that are not newer than `seq`.
    fn prune(&mut self, at: u32, seq: Seq) -> u32 {
        let Some(&Node { left, right, .. }) = self.node(at) else {
            return NIL;
        };
        let (left, right) = (self.prune(left, seq), self.prune(right, seq));
        let node = &mut self.nodes[at as usize];
        if node.extent.seq > seq {
            (node.left, node.right) = (left, right);
            return at;
        }
        self.release(at);
        self.merge(left, right)
    }

    /// Calls `visit` for each extent, in order.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&Extent)) {
        self.walk(self.root, &mut visit);
    }

    fn walk(&self, mut at: u32, visit: &mut impl FnMut(&Extent)) {
        while let Some(node) = self.node(at) {
            self.walk(node.left, visit);
            visit(&node.extent);
            at = node.right;
        }
    }

    fn carve(&mut self, hole: &Extent, should_remove: impl Fn(Seq) -> bool) {
        let (start, end) = (hole.start, hole.end());
        let mut from = start;
        while let Some(found) = self.first_overlap(hole.volume, from, end) {
            from = found.end();
            if should_remove(found.seq) {
                self.delete(found.key());
                if found.start < start {
                    self.add(found.within(found.start, start));
                }
                if found.end() > end {
                    self.add(found.within(end, found.end()));
                }
            }
            if from >= end {
                break;
            }
        }
    }

    /// Returns the first extent that overlaps `start..end` of a volume. The extent is not clipped
    /// to the range.
    #[must_use]
    pub fn first_overlap(&self, volume: VolumeId, start: u64, end: u64) -> Option<Extent> {
        // The candidate is the last extent that begins at or before `start`, else the first one
        // after it.
        let (mut at, mut before, mut after) = (self.root, NIL, NIL);
        while let Some(node) = self.node(at) {
            if node.extent.key() <= key(volume, start) {
                before = at;
                at = node.right;
            } else {
                after = at;
                at = node.left;
            }
        }
        let overlaps = |e: &&Extent| e.volume == volume && e.start < end && e.end() > start;
        let candidate = |at| self.node(at).map(|node| &node.extent).filter(overlaps);
        candidate(before).or_else(|| candidate(after)).copied()
    }

    /// Returns the first extent that starts at or after (`volume`, `block`).
    #[must_use]
    pub fn next_from(&self, volume: VolumeId, block: u64) -> Option<Extent> {
        let (mut at, mut found) = (self.root, NIL);
        while let Some(node) = self.node(at) {
            if node.extent.key() >= key(volume, block) {
                (found, at) = (at, node.left);
            } else {
                at = node.right;
            }
        }
        self.node(found).map(|node| node.extent)
    }

    /// Returns `None` for [`NIL`].
    fn node(&self, index: u32) -> Option<&Node> {
        self.nodes.get(index as usize)
    }

    fn set(&mut self, link: Link, subtree: u32) {
        match link {
            Link::Root => self.root = subtree,
            Link::Left(parent) => self.nodes[parent as usize].left = subtree,
            Link::Right(parent) => self.nodes[parent as usize].right = subtree,
        }
    }

    /// Descends towards `key` while `passes` holds. Returns the subtree there, and its link.
    fn descend(&self, key: Key, passes: impl Fn(&Node) -> bool) -> (Link, u32) {
        let (mut link, mut at) = (Link::Root, self.root);
        while let Some(node) = self.node(at).filter(|node| passes(node)) {
            (link, at) = if key < node.extent.key() {
                (Link::Left(at), node.left)
            } else {
                (Link::Right(at), node.right)
            };
        }
        (link, at)
    }

    fn add(&mut self, extent: Extent) {
        assert!(
            self.used < self.capacity,
            "the caller keeps room for two more extents"
        );
        let index = match self.free {
            NIL => u32::try_from(self.nodes.len()).expect("the capacity is below 2^32"),
            free => free,
        };
        let priority = priority(index);
        let (link, below) = self.descend(extent.key(), |node| node.priority > priority);
        let (left, right) = self.split(below, extent.key());
        let node = Node {
            extent,
            left,
            right,
            priority,
        };
        match self.nodes.get_mut(index as usize) {
            Some(unused) => self.free = std::mem::replace(unused, node).left,
            None => self.nodes.push(node),
        }
        self.used += 1;
        self.set(link, index);
    }

    fn delete(&mut self, key: Key) {
        let (link, index) = self.descend(key, |node| node.extent.key() != key);
        let Node { left, right, .. } = *self.node(index).expect("the extent is in the map");
        let joined = self.merge(left, right);
        self.set(link, joined);
        self.release(index);
    }

    /// Frees a node that is no longer in the tree.
    fn release(&mut self, index: u32) {
        self.nodes[index as usize].left = self.free;
        self.free = index;
        self.used -= 1;
    }

    /// Splits a tree into the nodes below `key` and the rest.
    fn split(&mut self, at: u32, key: Key) -> (u32, u32) {
        if at == NIL {
            return (NIL, NIL);
        }
        let node = self.nodes[at as usize];
        if node.extent.key() < key {
            let (low, high) = self.split(node.right, key);
            self.nodes[at as usize].right = low;
            (at, high)
        } else {
            let (low, high) = self.split(node.left, key);
            self.nodes[at as usize].left = high;
            (low, at)
        }
    }

    /// Joins two trees; everything in `low` is below everything in `high`.
    fn merge(&mut self, low: u32, high: u32) -> u32 {
        if low == NIL {
            return high;
        }
        if high == NIL {
            return low;
        }
        if self.nodes[low as usize].priority > self.nodes[high as usize].priority {
            let right = self.nodes[low as usize].right;
            self.nodes[low as usize].right = self.merge(right, high);
            low
        } else {
            let left = self.nodes[high as usize].left;
            self.nodes[high as usize].left = self.merge(low, left);
            high
        }
    }
}

/// A hash of the index, so that the tree is balanced and yet the same on every run.
fn priority(index: u32) -> u64 {
    mix(u64::from(index) + 1)
}

#[cfg(test)]
mod tests;
