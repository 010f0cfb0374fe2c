//! Forked histories (D2).
//!
//! Once its superblock records a forced promotion, a node is checked against a history of its own,
//! which begins with its log. The main history counts the node as wiped.

use replicator::types::ResourceUuid;
use replicator::view::ConnectionState;

use super::cluster::{Cluster, Fork};
use crate::model::clock::SECOND;

impl Cluster {
    /// Runs `act` with the history of `node` in force.
    pub(super) fn within<T>(&mut self, node: usize, act: impl FnOnce(&mut Self) -> T) -> T {
        if self.inside == Some(node) || !self.is_forked(node) {
            assert!(
                self.inside.is_none_or(|n| n == node),
                "one history at a time"
            );
            return act(self);
        }
        self.swap_history(node);
        self.inside = Some(node);
        let result = act(self);
        self.inside = None;
        self.swap_history(node);
        result
    }

    fn swap_history(&mut self, node: usize) {
        let fork = self.forks.get_mut(&node).expect("the node has forked");
        std::mem::swap(&mut self.history, &mut fork.history);
    }

    /// Begins a new history if the superblock shows a new fork. The node's previous history must be
    /// in force.
    pub(super) fn observe_fork(&mut self, node: usize) {
        if !self.nodes[node].forced || self.is_unrecoverable() {
            return;
        }
        let Some(superblock) = self.nodes[node].superblock() else {
            return;
        };
        let id = superblock.history;
        let is_known = self.forks.get(&node).is_some_and(|fork| fork.id == id);
        let Some(at) = superblock.fork.filter(|_| !is_known).map(|fork| fork.at) else {
            return;
        };
        self.trace(|| format!("-- {node} forks its history at {at}"));
        let (log, ended) = (&self.history.log, &self.ended_terms);
        if !self.options.loose_clocks && !log.excuses(&self.nodes[node]) {
            let (leases, epoch) = (&self.history.leases, superblock.promised);
            leases.check_promise((node, node), epoch, self.now, &self.nodes, ended, log);
        }
        let history = self.history.fork(node, at, self.now);
        if let Some(fork) = self.forks.get_mut(&node) {
            // The node forks a second time, so its first forked history ends here.
            assert_eq!(self.inside, Some(node));
            if let Err(error) = self.history.oracle.check() {
                panic!("{error}");
            }
            (fork.id, self.history) = (id, history);
        } else {
            self.history.log.on_wipe(node);
            self.history.on_disks_replaced(node);
            self.forks.insert(node, Fork { id, history });
            self.nodes[node].forked = true;
        }
    }

    /// Checks that nodes of different histories show each other as StandAlone (D2).
    pub(super) fn check_histories_are_separate(&mut self) {
        let met = |c: &Self| {
            let identity = |n: usize| {
                let superblock = c.nodes[n].disks.meta.superblock()?;
                let has_one = superblock.uuid != ResourceUuid(0) && !c.nodes[n].view.failed;
                (c.up(n) && has_one).then_some((superblock.uuid, superblock.history))
            };
            let of_two = |a: usize, b: usize| {
                let (a, b) = (identity(a), identity(b));
                a.zip(b).is_some_and(|(a, b)| a.0 == b.0 && a.1 != b.1)
            };
            (0..c.nodes.len()).all(|node| {
                c.nodes[node].view.peers.iter().all(|peer| {
                    peer.connection == ConnectionState::StandAlone
                        || !of_two(node, usize::from(peer.node.0))
                })
            })
        };
        if !self.run_until(10 * SECOND, met) {
            let views = self.nodes.iter().map(|n| &n.view.peers);
            panic!(
                "D2: nodes of different histories are not StandAlone: {:?}",
                views.collect::<Vec<_>>()
            );
        }
    }

    /// Stops checking, and forgets the log. The checkers cannot follow a log that goes back.
    #[cfg(test)]
    pub(crate) fn forget_history(&mut self) {
        let data_nodes = self.options.nodes;
        self.history =
            crate::checks::history::History::new(data_nodes, self.nodes.len() - data_nodes);
        self.stop_checking();
    }

    /// Stops checking the promises of replication, in all histories.
    pub(crate) fn stop_checking(&mut self) {
        self.history.log.set_unrecoverable();
        for fork in self.forks.values_mut() {
            fork.history.log.set_unrecoverable();
        }
    }
}
