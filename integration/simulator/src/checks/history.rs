//! The checkers whose state belongs to one history.
//!
//! A forced promotion forks the history (protocol D2). The forked node then has its own log, epochs
//! and client history, and the original history counts it as lost.

use replicator::types::RecordId;

use super::batches::Batches;
use super::leases::Leases;
use super::log::LogChecker;
use super::oracle::Oracle;
use super::rings::Rings;
use super::votes::Votes;

/// The checkers of one history.
pub(crate) struct History {
    pub(crate) log: LogChecker,
    pub(crate) batches: Batches,
    pub(crate) rings: Rings,
    pub(crate) votes: Votes,
    pub(crate) leases: Leases,
    pub(crate) oracle: Oracle,
}

impl History {
    pub(crate) fn new(data_nodes: usize, witnesses: usize) -> Self {
        let nodes = data_nodes + witnesses;
        Self {
            log: LogChecker::new(data_nodes, witnesses),
            batches: Batches::default(),
            rings: Rings::new(nodes),
            votes: Votes::new(nodes),
            leases: Leases::new(nodes),
            oracle: Oracle::default(),
        }
    }

    /// Returns the history that `node` begins after record `at`.
    pub(crate) fn fork(&self, node: usize, at: RecordId, now: u64) -> Self {
        Self {
            log: self.log.fork(node, at),
            batches: self.batches.fork(at),
            rings: self.rings.fork(node),
            votes: self.votes.fork(node),
            leases: self.leases.fork(),
            oracle: self.oracle.fork(now),
        }
    }

    /// Releases a node from the promises that it made with its previous disks.
    pub(crate) fn on_disks_replaced(&mut self, node: usize) {
        self.rings.forget(node);
        self.votes.forget(node);
        self.leases.forget(node);
    }
}
