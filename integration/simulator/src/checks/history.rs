//! The checkers whose state belongs to one history.
//!
//! A forced promotion forks the history (protocol D2). The forked node then has its own log, epochs
//! and client history, and the original history counts it as lost.

use replicator::journal::batch::Header;
use replicator::types::RecordId;

use super::batches::Batches;
use super::leases::Leases;
use super::log::LogChecker;
use super::oracle::Oracle;
use super::reservations::Reservations;
use super::rings::Rings;
use super::votes::Votes;
use super::write_leases::WriteLeaseChecker;
use crate::model::node::Node;

/// The checkers of one history.
pub(crate) struct History {
    pub(crate) log: LogChecker,
    pub(crate) batches: Batches,
    pub(crate) rings: Rings,
    pub(crate) votes: Votes,
    pub(crate) leases: Leases,
    pub(crate) oracle: Oracle,
    pub(crate) write_leases: WriteLeaseChecker,
    pub(crate) reservations: Reservations,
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
            write_leases: WriteLeaseChecker::new(nodes),
            reservations: Reservations::new(nodes),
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
            write_leases: self.write_leases.fork(),
            reservations: self.reservations.fork(),
        }
    }

    /// Passes a complete batch, which the log and the index of writes have, to the checker of write
    /// leases.
    pub(crate) fn check_write_leases(
        &mut self,
        node: &Node,
        batch: (&[u8], &Header),
        nodes: &[Node],
    ) {
        self.write_leases
            .on_batch(node, batch, nodes, &self.batches, &self.log);
    }

    /// Releases a node from the promises that it made with its previous disks.
    pub(crate) fn on_disks_replaced(&mut self, node: usize) {
        self.rings.forget(node);
        self.votes.forget(node);
        self.leases.forget(node);
        self.reservations.forget(node);
    }
}
