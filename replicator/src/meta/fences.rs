//! Fence marks, which record for each node whether it is fenced (protocol F1). Marks only increase,
//! so a node keeps the higher of two marks, in whatever order they arrive.

use crate::meta::config::Name;
use crate::types::*;
use crate::wire::numbers::Numbers;

/// A counter that rises with each fence and each unfence of a node. An odd value means fenced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct FenceMark(u64);

impl FenceMark {
    /// Validates a mark from wire or disk. Returns `None` if it exceeds [`NUMBER_MAX`].
    #[must_use]
    pub fn checked(n: u64) -> Option<Self> {
        (n <= NUMBER_MAX).then_some(Self(n))
    }

    /// Whether the node is fenced.
    #[must_use]
    pub fn is_fenced(self) -> bool {
        self.0 % 2 == 1
    }

    /// The low 16 bits of the counter.
    pub(crate) fn low_bits(self) -> u16 {
        self.0 as u16
    }

    /// Returns the mark for a new fence: the next odd value above this one.
    #[must_use]
    pub fn fenced_anew(self) -> Self {
        Self((self.0 + 1) | 1)
    }

    /// Returns the mark that lifts this fence. An unfenced mark is returned unchanged.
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
    /// Returns the mark of `node`.
    ///
    /// # Panics
    /// If the node number is [`NODES_MAX`] or higher.
    #[must_use]
    pub fn of(&self, node: NodeId) -> FenceMark {
        self.0[usize::from(node.0)]
    }

    /// Adopts `mark` for `node` if it is newer, and returns whether it was.
    ///
    /// # Panics
    /// If the node number is [`NODES_MAX`] or higher.
    pub fn learn(&mut self, node: NodeId, mark: FenceMark) -> bool {
        let known = &mut self.0[usize::from(node.0)];
        let newer = mark > *known;
        *known = mark.max(*known);
        newer
    }

    /// Returns all marks with their node numbers.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, FenceMark)> {
        (0..).map(NodeId).zip(self.0)
    }

    /// Translates a peer's marks to this node's numbering. Marks of nodes that are not in this
    /// node's config are dropped.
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

    /// Converts the marks to their on-disk form. `nodes` gives the name for each node number.
    pub(crate) fn to_store(self, nodes: &[Name]) -> StoredMarks {
        let mut stored = StoredMarks::default();
        for (slot, (name, (_, mark))) in stored.iter_mut().zip(nodes.iter().zip(self.iter())) {
            *slot = StoredMark::new(name, mark);
        }
        stored
    }

    /// Converts marks from their on-disk form. `nodes` gives the name for each node number.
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

/// The on-disk form of a mark. It identifies the node by the checksum of its name, because node
/// numbers may change when nodes are added.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoredMark {
    /// The CRC32 of the node's name.
    pub name_crc: u32,
    /// The node's mark.
    pub mark: FenceMark,
}

/// The marks of all nodes, as stored in the superblock. Unused entries have the mark 0.
pub type StoredMarks = [StoredMark; NODES_MAX];

layout!(StoredMark: 12 { name_crc: 0, mark: 4 });

impl StoredMark {
    /// Creates the stored mark for the node `name`.
    #[must_use]
    pub fn new(name: &str, mark: FenceMark) -> Self {
        Self {
            name_crc: crc32fast::hash(name.as_bytes()),
            mark,
        }
    }

    /// Returns whether the mark belongs to the node `name`.
    #[must_use]
    pub fn is_of(&self, name: &str) -> bool {
        self.name_crc == crc32fast::hash(name.as_bytes())
    }
}

#[cfg(test)]
mod tests;
