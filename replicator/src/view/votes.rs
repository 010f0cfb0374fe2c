//! The part of a node's diagnosis that is about votes.

use arrayvec::ArrayVec;

use crate::types::*;

/// The reasons why votes do not count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Votes {
    /// The forced node that has superseded this node's history. A witness then withholds its vote.
    pub superseded_by: Option<NodeId>,
    /// The connected witnesses that withhold their votes, each with the forced node that it names.
    pub withheld: ArrayVec<(NodeId, NodeId), NODES_MAX>,
    /// A witness of which the data nodes see two copies now.
    pub copied: Option<NodeId>,
    /// A witness that remembers records which no data node has.
    pub ahead: Option<WitnessAhead>,
    /// A connected witness that this node no longer counts, and that a Primary has yet to remove.
    pub distrusted: Option<NodeId>,
}

/// A witness that remembers records which no data node has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WitnessAhead {
    /// The witness.
    pub witness: NodeId,
    /// The newest record of the connected data nodes.
    pub kept: RecordId,
    /// The newest record that the witness has seen.
    pub remembered: RecordId,
}

/// Whether this node needs votes as the only member (O1).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LastHost {
    /// The node has the setting `continue_alone`.
    pub is_wanted: bool,
    /// The node would be exempt as Primary and only member.
    pub is_available: bool,
    /// The node is Primary, and renews its lease without votes.
    pub is_exempt: bool,
}

/// The part of one node's name in the quorum. The node's membership does not always show it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Share {
    /// The name has a vote.
    pub is_voter: bool,
    /// The name's journal counts for commits.
    pub is_member: bool,
    /// Both belong to other disks than the node has now, so they count as lost until `replace`.
    pub has_other_disks: bool,
}
