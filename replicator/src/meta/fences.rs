//! Who is fenced (protocol F1): a mark for each node of the resource. Marks only ever rise, so that whoever hears of two takes
//! the higher one, in whatever order they come.

use crate::meta::config::Name;
use crate::types::*;
use crate::wire::numbers::Numbers;

/// Whether a node is fenced, as a number that rises by one with each fence and each end of one: odd is fenced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct FenceMark(u64);

impl FenceMark {
    /// One from wire or disk; `None` if no node can have made it.
    #[must_use]
    pub fn checked(n: u64) -> Option<Self> {
        (n <= NUMBER_MAX).then_some(Self(n))
    }

    /// Whether the node is fenced.
    #[must_use]
    pub fn is_fenced(self) -> bool {
        self.0 % 2 == 1
    }

    /// The next fence, above all that was heard of so far.
    #[must_use]
    pub fn fenced_anew(self) -> Self {
        Self((self.0 + 1) | 1)
    }

    /// The end of this fence.
    #[must_use]
    pub fn unfenced(self) -> Self {
        Self(self.0 + self.0 % 2)
    }
}

/// The marks of all nodes of a resource, by node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FenceMarks([FenceMark; NODES_MAX]);

newtypes! {
    FenceMark: Self::checked,
    FenceMarks: |marks| Some(Self(marks)),
}

impl FenceMarks {
    /// A node's.
    ///
    /// # Panics
    /// If no resource has so many nodes.
    #[must_use]
    pub fn of(&self, node: NodeId) -> FenceMark {
        self.0[usize::from(node.0)]
    }

    /// Takes a mark if it is newer; whether it was.
    ///
    /// # Panics
    /// If no resource has so many nodes.
    pub fn learn(&mut self, node: NodeId, mark: FenceMark) -> bool {
        let known = &mut self.0[usize::from(node.0)];
        let newer = mark > *known;
        *known = mark.max(*known);
        newer
    }

    /// All of them, with their nodes.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, FenceMark)> {
        (0..).map(NodeId).zip(self.0)
    }

    /// Those of a peer, by this node's numbers. Nodes that this one does not know have none.
    #[must_use]
    pub fn renumbered(&self, numbers: &Numbers) -> Self {
        let mut marks = Self::default();
        for (node, mark) in self.iter() {
            if let Some(node) = numbers.of(node) {
                marks.learn(node, mark);
            }
        }
        marks
    }

    /// As they are kept on a disk, where nodes go by these names.
    pub(crate) fn to_store(self, nodes: &[Name]) -> StoredMarks {
        let mut stored = StoredMarks::default();
        for (slot, (name, (_, mark))) in stored.iter_mut().zip(nodes.iter().zip(self.iter())) {
            *slot = StoredMark::new(name, mark);
        }
        stored
    }

    /// And back.
    pub(crate) fn from_store(stored: &StoredMarks, nodes: &[Name]) -> Self {
        let mut marks = Self::default();
        for (node, name) in (0..).map(NodeId).zip(nodes) {
            for mark in stored.iter().filter(|m| m.is_of(name)) {
                marks.learn(node, mark.mark);
            }
        }
        marks
    }
}

/// A mark on a disk, where a node goes by the checksum of its name: its number may change when nodes are added.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoredMark {
    /// The CRC32 of the node's name.
    pub name_crc: u32,
    /// Its mark.
    pub mark: FenceMark,
}

/// The marks of all nodes, as they are kept in the superblock; unused places have the lowest mark.
pub type StoredMarks = [StoredMark; NODES_MAX];

layout!(StoredMark: 12 { name_crc: 0, mark: 4 });

impl StoredMark {
    /// The mark of the node with this name.
    #[must_use]
    pub fn new(name: &str, mark: FenceMark) -> Self {
        Self {
            name_crc: crc32fast::hash(name.as_bytes()),
            mark,
        }
    }

    /// Whether it is that of the node with this name.
    #[must_use]
    pub fn is_of(&self, name: &str) -> bool {
        self.name_crc == crc32fast::hash(name.as_bytes())
    }
}

#[cfg(test)]
mod tests;
