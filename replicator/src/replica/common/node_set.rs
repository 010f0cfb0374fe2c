//! A set of nodes in one byte.

use std::ops::{BitAnd, BitOr, BitOrAssign, Sub, SubAssign};

use crate::types::{NODES_MAX, NodeId};

/// A set of nodes. `|` is the union, `&` the intersection and `-` the difference.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct NodeSet(u8);

impl NodeSet {
    pub(crate) fn of(node: NodeId) -> Self {
        Self(1 << node.0)
    }

    /// The set as frames and views carry it: bit n stands for node n.
    pub(crate) fn bits(self) -> u8 {
        self.0
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn contains(self, node: NodeId) -> bool {
        self.intersects(Self::of(node))
    }

    pub(crate) fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub(crate) fn insert(&mut self, node: NodeId) {
        *self |= Self::of(node);
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        *self -= Self::of(node);
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = NodeId> {
        let all = (0..).map(NodeId).take(NODES_MAX);
        all.filter(move |node| self.contains(*node))
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        nodes
            .into_iter()
            .fold(Self(0), |set, node| set | Self::of(node))
    }
}

impl BitOr for NodeSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for NodeSet {
    fn bitor_assign(&mut self, other: Self) {
        *self = *self | other;
    }
}

impl BitAnd for NodeSet {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for NodeSet {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl SubAssign for NodeSet {
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}
