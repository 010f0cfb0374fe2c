//! Checks the summaries of a log that a node stores or reports against the log itself (S1).
//!
//! A wrong epoch history or config does no harm until a much later catch-up or promotion, which few
//! runs reach. These checks find it at once.

use replicator::meta::superblock::Superblock;
use replicator::types::{Epoch, RecordId, Seq};
use replicator::wire::frame::Report;

use super::checker::LogChecker;
use crate::model::node::Node;

impl LogChecker {
    /// Returns the committed records through `seq` that carry a config, oldest first.
    fn committed_configs(&self, seq: Seq) -> impl Iterator<Item = RecordId> {
        let is_committed = move |&&(epoch, first): &&(u64, u64)| {
            first <= seq.0 && self.chain.get(&first).is_some_and(|b| b.epoch == epoch)
        };
        let keys = self.configs.keys().filter(is_committed);
        keys.map(|&(epoch, first)| RecordId {
            epoch: Epoch(epoch),
            seq: Seq(first),
        })
    }

    fn has_comparable_log(&self, node: &Node) -> bool {
        // A forced promotion changes the config without a record.
        !node.is_witness() && !node.forced && !self.excuses(node)
    }

    /// Checks that a superblock has the config and the epoch history of its applied record.
    pub(crate) fn check_superblock(&self, node: &Node, superblock: &Superblock) {
        let applied = superblock.applied.id;
        let mut records: Vec<_> = self.committed_configs(applied.seq).collect();
        let Some(&newest) = records.last().filter(|_| self.has_comparable_log(node)) else {
            return;
        };
        // A fresh node may receive a config before its record (D3).
        let stored = superblock.config.as_ref().map(|c| c.at);
        assert!(
            stored.is_some_and(|at| at == newest || at.seq > applied.seq),
            "S1: node {} stores the config of {stored:?} at record {applied}, but the log has {newest}",
            node.index
        );
        // Every epoch begins with a config. A superblock may have dropped the oldest epochs.
        records.dedup_by_key(|record| record.epoch);
        let mut pairs = records.iter().rev().zip(superblock.epochs.iter().rev());
        assert!(
            !superblock.epochs.is_empty() && pairs.all(|(begin, stored)| begin == stored),
            "S1: node {} stores the epochs {:?} at record {applied}, but the log has {records:?}",
            node.index,
            superblock.epochs
        );
    }

    /// Checks that a reported config is that of a record in the sender's log.
    pub(crate) fn check_report(&self, sender: &Node, report: &Report) {
        let Some(at) = report.config.as_ref().map(|c| c.at) else {
            return;
        };
        // A fresh node may receive a config before its record (D3).
        if at.seq > report.tail.seq || !self.has_comparable_log(sender) {
            return;
        }
        let own = self.logs[sender.index].batches.get(&at.seq.0);
        let batch = own.map(|j| &j.batch).or(self.chain.get(&at.seq.0));
        assert!(
            batch.is_none_or(|batch| batch.epoch == at.epoch.0),
            "S1: node {} reports the config of record {at}, but its log has {batch:?}",
            sender.index
        );
    }
}
