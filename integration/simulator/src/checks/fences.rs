//! Checks fencing (F1). Once a fence is reported to an operator, the fenced node replies to no
//! client and serves no new epoch, until an operator unfences it.

use std::collections::{BTreeMap, BTreeSet};

use replicator::io::AdminCommand;
use replicator::meta::fences::FenceMark;

use crate::model::node::Node;

/// Returns the fence mark for node `of` in a node's superblock.
pub(super) fn durable_mark(node: &Node, of: usize) -> FenceMark {
    let (stored, name) = (node.superblock().map(|s| s.fences), &node.config.nodes[of]);
    let marks = stored.iter().flatten().filter(|m| m.is_of(name));
    marks.map(|m| m.mark).max().unwrap_or_default()
}

/// The fences that operators have requested, and those reported as complete.
#[derive(Default)]
pub(crate) struct Fences {
    /// The open fence commands, by id: the target, and its count of unfences at the time.
    fencing: BTreeMap<u64, (usize, u64)>,
    /// The open unfence commands, by id: the commanded node and the target. Such a command may take
    /// effect after a fence that was requested later.
    unfencing: BTreeMap<u64, (usize, usize)>,
    /// The time at which each node was reported as fenced.
    fenced: BTreeMap<usize, u64>,
    /// The number of unfence commands for each node.
    unfences: BTreeMap<usize, u64>,
    /// The targets of all fence commands so far.
    targets: BTreeSet<usize>,
    /// Whether a failover was requested. The core chooses the node that a failover fences.
    has_failover: bool,
}

impl Fences {
    fn unfences_of(&self, node: usize) -> u64 {
        self.unfences.get(&node).copied().unwrap_or(0)
    }

    pub(crate) fn on_command(&mut self, node: usize, id: u64, command: AdminCommand) {
        match command {
            AdminCommand::Fence { peer, .. } => {
                let peer = usize::from(peer.0);
                self.targets.insert(peer);
                self.fencing.insert(id, (peer, self.unfences_of(peer)));
            }
            AdminCommand::Unfence { peer, .. } => {
                let peer = usize::from(peer.0);
                *self.unfences.entry(peer).or_default() += 1;
                self.unfencing.insert(id, (node, peer));
                self.fenced.remove(&peer);
            }
            AdminCommand::Failover { .. } => self.has_failover = true,
            _ => {}
        }
    }

    /// Records the reply to a command. A fence by a forced node applies to its own history only.
    pub(crate) fn on_reply(&mut self, node: &Node, id: u64, succeeded: bool, now: u64) {
        self.unfencing.remove(&id);
        let Some((peer, unfences)) = self.fencing.remove(&id) else {
            return;
        };
        let contested =
            unfences != self.unfences_of(peer) || self.unfencing.values().any(|&(_, p)| p == peer);
        if succeeded && !contested && !node.forced {
            self.fenced.entry(peer).or_insert(now);
        }
    }

    /// Drops the unfence commands of a crashed node, which never replies to them.
    pub(crate) fn on_crash(&mut self, node: usize) {
        self.unfencing.retain(|_, &mut (at, _)| at != node);
    }

    /// Checks that a node shows only those nodes as fenced that an operator has tried to fence.
    pub(crate) fn check_view(&self, node: &Node) {
        let peers = node
            .view
            .peers
            .iter()
            .filter(|p| p.fenced)
            .map(|p| usize::from(p.node.0));
        for fenced in peers.chain(node.view.fenced.then_some(node.index)) {
            assert!(
                self.has_failover || self.targets.contains(&fenced),
                "F1: node {} shows node {fenced} as fenced, which no operator requested",
                node.index
            );
        }
    }

    /// Checks that a node is not fenced when it does `action`. A fence does not bind a forced node.
    pub(crate) fn check_unfenced(&self, node: &Node, action: &str, now: u64) {
        if let Some(since) = self.fenced.get(&node.index).filter(|_| !node.forced) {
            panic!(
                "F1: node {} {action}, {} ns after it was reported as fenced",
                node.index,
                now - since
            );
        }
    }
}
