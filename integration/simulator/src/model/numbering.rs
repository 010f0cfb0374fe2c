//! The numbers by which one node refers to all nodes.
//!
//! Real hosts may list the nodes of a resource in different orders. The simulator uses one index
//! per node everywhere, and translates it at the boundary of each core, as a driver does with
//! names. Frames are not translated here, because that is the core's job.

use replicator::ReplicaConfig;
use replicator::io::AdminCommand;
use replicator::types::{NODES_MAX, NodeId};
use replicator::view::View;
use replicator::wire::numbers::{NodeList, Numbers};

use super::ids::node_id;
use crate::rng::Rng;

/// The index in the cluster of each node, in the order of one node's config.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Numbering(Vec<usize>);

impl Numbering {
    /// Returns the numbering in which each node's number is its index.
    pub(crate) fn identity(nodes: usize) -> Self {
        Self((0..nodes).collect())
    }

    pub(crate) fn random(nodes: usize, rng: &mut Rng) -> Self {
        let mut order = Self::identity(nodes);
        for last in (1..nodes).rev() {
            order.0.swap(last, rng.index(last + 1));
        }
        order
    }

    /// Returns the core's number for the node with this index.
    pub(crate) fn number(&self, index: usize) -> NodeId {
        let number = self.0.iter().position(|&i| i == index);
        node_id(number.expect("the node is in the cluster"))
    }

    /// Returns the index of the node that has this number in the core.
    pub(crate) fn index(&self, number: NodeId) -> usize {
        self.0[usize::from(number.0)]
    }

    /// Translates a set with one bit per number into one with one bit per index. Bits of numbers
    /// that no node has are dropped.
    pub(crate) fn index_bits(&self, numbers: u8) -> u8 {
        let set = self
            .0
            .iter()
            .enumerate()
            .filter(|(number, _)| numbers >> number & 1 == 1);
        set.fold(0, |bits, (_, index)| bits | 1 << index)
    }

    /// Returns the translation from a peer's numbers to these, as the handshake computes it.
    pub(crate) fn translation_from(&self, peer: &Self) -> Numbers {
        const NAMES: [&str; NODES_MAX] = ["0", "1", "2", "3", "4", "5", "6", "7"];
        if self == peer {
            return Numbers::default();
        }
        let list = |order: &Self| NodeList::new(order.0.iter().map(|&i| (NAMES[i], false)));
        list(self)
            .translate(&list(peer))
            .expect("both list the same nodes")
    }

    /// Returns a config, given in indices, as the core receives it.
    pub(crate) fn config_for_core(&self, config: &ReplicaConfig) -> ReplicaConfig {
        let number = |node: &NodeId| self.number(usize::from(node.0));
        ReplicaConfig {
            nodes: self.0.iter().map(|&index| config.nodes[index]).collect(),
            witnesses: config.witnesses.iter().map(number).collect(),
            me: number(&config.me),
            ..config.clone()
        }
    }

    /// Returns a command, given in indices, as the core receives it.
    pub(crate) fn command_for_core(&self, mut command: AdminCommand) -> AdminCommand {
        if let AdminCommand::Connect { peer }
        | AdminCommand::Disconnect { peer }
        | AdminCommand::Drop { peer, .. }
        | AdminCommand::Return { peer, .. }
        | AdminCommand::Replace { peer, .. }
        | AdminCommand::ConfirmStopped { peer }
        | AdminCommand::TermEnded { peer, .. }
        | AdminCommand::Fence { peer, .. }
        | AdminCommand::Unfence { peer, .. } = &mut command
            // Scenarios also send commands about nodes that do not exist.
            && usize::from(peer.0) < self.0.len()
        {
            *peer = self.number(usize::from(peer.0));
        }
        command
    }

    /// Returns a view of the core with indices in place of its numbers.
    pub(crate) fn view_from_core(&self, mut view: View) -> View {
        let verify = &mut view.verify;
        if let Some((_, verified)) = &mut verify.last {
            verified.missed = self.index_bits(verified.missed);
            verified.damaged = self.index_bits(verified.damaged);
        }
        let numbers = (view.peers.iter_mut().map(|peer| &mut peer.node))
            .chain(&mut view.primary)
            .chain(&mut verify.by)
            .chain(verify.last.iter_mut().map(|(by, _)| by))
            .chain(verify.findings.iter_mut().map(|finding| &mut finding.node));
        for number in numbers {
            *number = node_id(self.index(*number));
        }
        view.peers.sort_unstable_by_key(|peer| peer.node);
        view
    }
}
