//! The part of the operator's configuration that the core needs.

use crate::meta::config::Name;
use crate::types::*;

/// The policy for client I/O when the majority is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnNoQuorum {
    /// Hold I/O until the majority is back.
    SuspendIo,
    /// Fail I/O.
    IoError,
}

/// The nodes that must have a write before it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckPolicy {
    /// A majority of the members.
    Majority,
    /// A majority, and also every connected member.
    All,
}

/// The policy for a resync that has no space to stage its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WithoutRoom {
    /// Keep the older image, and wait for space.
    #[default]
    Wait,
    /// Write directly to the stores. The node is Inconsistent until the resync ends.
    InPlace,
}

/// A replica's configuration. It is the same on every node, except for `me`.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The resource's name.
    pub resource: Name,
    /// The sorted node names. A [`NodeId`] is an index into this list.
    pub nodes: Vec<Name>,
    /// The nodes that are witnesses: they vote, and store no data.
    pub witnesses: Vec<NodeId>,
    /// This node.
    pub me: NodeId,
    /// The length of the lease, in milliseconds.
    pub lease_ms: u32,
    /// The policy for client I/O when the majority is lost.
    pub on_no_quorum: OnNoQuorum,
    /// The nodes that must have a write before it is acknowledged.
    pub ack: AckPolicy,
    /// The most client requests that may be in progress at once.
    pub requests_max: u32,
    /// How long a member may make no progress before it is dropped, in milliseconds. A member is
    /// dropped only if the others can continue without it, but not with it. 0 disables dropping, in
    /// promotions too (protocol M6, T6).
    pub drop_after_ms: u32,
    /// The policy for a resync that has no space to stage its data.
    pub without_room: WithoutRoom,
    /// The feature level below which the driver connects no peer. A Primary raises the resource to
    /// it (M9).
    pub level_min: u16,
}

impl ReplicaConfig {
    /// Whether a node is a witness.
    #[must_use]
    #[inline]
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.witnesses.contains(&node)
    }

    /// Returns the time after which a member is dropped, in nanoseconds, or `None` if dropping is
    /// disabled.
    #[must_use]
    pub fn drop_after_ns(&self) -> Option<u64> {
        (self.drop_after_ms > 0).then(|| u64::from(self.drop_after_ms) * 1_000_000)
    }

    /// The lease, in nanoseconds.
    #[must_use]
    pub fn lease_ns(&self) -> u64 {
        u64::from(self.lease_ms) * 1_000_000
    }

    /// Returns the longest interval between heartbeats, in nanoseconds: a fifth of the lease.
    #[must_use]
    pub fn heartbeat_ns(&self) -> u64 {
        self.lease_ns() / 5
    }

    /// Returns how long a peer may send nothing before its connection is closed, in nanoseconds.
    #[must_use]
    pub fn silence_ns(&self) -> u64 {
        3 * self.lease_ns()
    }
}
