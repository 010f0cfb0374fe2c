//! Decides which peers to ask for a copy of one block, and when to give up.

use crate::replica::common::node_set::NodeSet;
use crate::types::*;

/// How long a search waits for a peer that may soon be able to answer.
pub(super) const PATIENCE_NS: u64 = 2_000_000_000;
/// How long a search waits for a peer that is connected but slow.
const SLOW_PEER_NS: u64 = 3 * PATIENCE_NS;
/// The pause between two rounds of requests.
const ROUND_NS: u64 = 50_000_000;

/// The data nodes that may have a good copy.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Donors {
    /// Nodes that can be asked now.
    pub(super) ready: NodeSet,
    /// Nodes with too many unanswered requests.
    pub(super) busy: NodeSet,
    /// Nodes that disconnected a moment ago, and may return.
    pub(super) away: NodeSet,
}

impl Donors {
    pub(super) fn all(self) -> NodeSet {
        self.ready | self.busy | self.away
    }
}

#[derive(Debug)]
pub(super) struct Search {
    token: u64,
    started_at: Time,
    next_round_at: Time,
    /// Nodes that have not answered yet.
    asked: NodeSet,
    /// Nodes whose own copy is bad.
    bad: NodeSet,
    /// Whether those nodes get one more request, since they may have repaired their copy meanwhile.
    has_second_chance: bool,
}

impl Search {
    pub(super) fn new(token: u64, now: Time) -> Self {
        Self {
            token,
            started_at: now,
            next_round_at: now,
            asked: NodeSet::default(),
            bad: NodeSet::default(),
            has_second_chance: true,
        }
    }

    pub(super) fn token(&self) -> u64 {
        self.token
    }

    pub(super) fn started_at(&self) -> Time {
        self.started_at
    }

    pub(super) fn next_round_at(&self) -> Time {
        self.next_round_at
    }

    /// Returns the nodes to ask now, or `None` if the search has failed.
    pub(super) fn next_round(&mut self, now: Time, donors: Donors) -> Option<NodeSet> {
        let all = donors.all();
        if !all.is_empty()
            && (all - self.bad).is_empty()
            && std::mem::take(&mut self.has_second_chance)
        {
            self.bad = NodeSet::default();
        }
        let due = donors.ready - (self.bad | self.asked);
        self.asked |= due;
        let patience_ns = if (self.asked | donors.busy).is_empty() {
            PATIENCE_NS
        } else {
            SLOW_PEER_NS
        };
        if (all - self.bad).is_empty() || now.since(self.started_at) >= patience_ns {
            return None;
        }
        self.next_round_at = now.after(ROUND_NS);
        Some(due)
    }

    /// Notes an answer without a usable copy. `is_bad` means that the node's own block is bad.
    pub(super) fn on_refusal(&mut self, node: NodeId, is_bad: bool) {
        self.asked.remove(node);
        if is_bad {
            self.bad.insert(node);
        }
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.asked.remove(node);
        self.bad.remove(node);
    }
}
