//! Checks that commits follow the quorum rules (P1, N4, M2, M3), and that all nodes commit the same
//! log (P2).

use std::rc::Rc;

use replicator::meta::config::{ClusterConfig, Standing, majority};

use super::checker::LogChecker;
use super::node_log::Batch;

impl LogChecker {
    /// Returns the number of members of a config that have a batch.
    fn copies(&self, config: &ClusterConfig, batch: &Batch) -> usize {
        let members = config.nodes.iter().filter(|n| n.member);
        let has = |n: &&Standing| self.had(n.incarnation, |j| j.batch == *batch, batch.first);
        members.filter(has).count()
    }

    /// Returns whether a record is committed, or has the copies that let the Primary `node` commit
    /// it in its current turn.
    pub(crate) fn may_be_committed(&self, node: usize, (epoch, seq): (u64, u64)) -> bool {
        let has_record = |batch: &&Batch| batch.epoch == epoch && batch.last >= seq;
        let committed = self.chain.range(..=seq).next_back().map(|(_, batch)| batch);
        let own = self.logs[node].batches.range(..=seq).next_back();
        let has_copies = |batch| {
            let mut configs = self.configs_in_force(node, self.chain_end).into_iter();
            configs.any(|config| self.copies(&config, batch) >= majority(config.members()))
        };
        committed.filter(has_record).is_some()
            || own
                .map(|(_, j)| &j.batch)
                .filter(has_record)
                .is_some_and(has_copies)
    }

    /// Returns the number of voters of `config` that have a batch with the config `carried`. Voters
    /// that `carried` lists as confirmed stopped also count.
    fn votes(&self, config: &ClusterConfig, batch: &Batch, carried: &ClusterConfig) -> usize {
        let voters = config.nodes.iter().filter(|n| n.voter);
        let votes = |n: &&Standing| {
            let stopped = carried.standing(n.incarnation).is_some_and(|s| s.stopped);
            let witness = self.node_of(n.incarnation);
            let witness = witness.and_then(|w| w.checked_sub(self.logs.len()));
            let witnessed = witness.is_some_and(|w| self.witnesses[w] >= (batch.epoch, batch.last));
            stopped || witnessed || self.had(n.incarnation, |j| j.batch == *batch, batch.first)
        };
        voters.filter(votes).count()
    }

    /// Checks a node's claim that all records through `committed` are committed, and extends the
    /// committed log.
    pub(crate) fn on_commit(&mut self, node: usize, committed: u64) {
        let Some(log) = self.logs.get(node).filter(|_| !self.unrecoverable) else {
            return;
        };
        let mut batches = Vec::new();
        let mut checked = log.checked;
        for (&first, journaled) in log.batches.range(log.checked + 1..) {
            let batch = &journaled.batch;
            if batch.last > committed {
                break;
            }
            let end = batches.last().map_or(self.chain_end, |b: &Batch| b.last);
            if first > end + 1 {
                break; // Another node has the records in between and will report them.
            }
            if first == end + 1 {
                batches.push(batch.clone());
            } else {
                assert_eq!(
                    self.chain.get(&first),
                    Some(batch),
                    "P2: node {node} holds another batch than the committed one"
                );
            }
            checked = batch.last;
        }
        if !batches.is_empty() {
            self.check_commit_rules(node, &batches);
        }
        for batch in batches {
            self.extend_chain(batch);
        }
        let log = &mut self.logs[node];
        log.checked = log.checked.max(checked);
        self.tails_at_commit[node] = log
            .batches
            .last_key_value()
            .map_or(0, |(_, j)| j.batch.last);
    }

    fn config_in(&self, batch: &Batch) -> Option<&Rc<ClusterConfig>> {
        self.configs.get(&(batch.epoch, batch.first))
    }

    /// Checks that the next batches of the committed log have their quorums (P1, N4, M2, M3).
    ///
    /// A membership change needs a majority of its own members, and a majority of the voters of
    /// every config since the last committed one. It also commits all earlier records. Other
    /// records need a majority of the members.
    fn check_commit_rules(&self, node: usize, batches: &[Batch]) {
        let base = self.config.as_ref().map(|(_, config)| config);
        let carries = |b: &&Batch| self.config_in(b).is_some();
        let change = batches.iter().rposition(|b| carries(&b));
        let carried = change.and_then(|at| self.config_in(&batches[at]));
        if let (Some(at), Some(carried)) = (change, carried) {
            let batch = &batches[at];
            let copies = self.copies(carried, batch);
            assert!(
                copies >= majority(carried.members()),
                "P1: node {node} reports that {batch:?} is committed, {copies} journals have it"
            );
            let within = batches[..=at].iter().filter_map(|b| self.config_in(b));
            for config in base.into_iter().chain(within) {
                let votes = self.votes(config, batch, carried);
                assert!(
                    votes >= majority(config.voters()),
                    "M3, N4: node {node} reports that {batch:?} is committed, {votes} voters of {config:?} have it"
                );
            }
        }
        let Some(config) = carried.or(base) else {
            panic!("P1: node {node} calls {batches:?} committed, and there is no config");
        };
        // Records of an older epoch commit with the first record of the current epoch, not by
        // counting their copies (N4).
        let log = &self.logs[node].batches;
        let term = log.last_key_value().map_or(0, |(_, j)| j.batch.epoch);
        let rest = &batches[change.map_or(0, |at| at + 1)..];
        if rest.iter().any(|b| b.epoch < term) {
            let of_term = log.values().rev().take_while(|j| j.batch.epoch == term);
            let begin = &of_term
                .last()
                .expect("the last batch is of this term")
                .batch;
            let carried = self.config_in(begin).unwrap_or(config);
            let copies = self.copies(carried, begin);
            assert!(
                copies >= majority(carried.members()),
                "N4: node {node} reports that {rest:?} is committed, {copies} journals have the first record of epoch {term}"
            );
        }
        // Only the Primary is bound by pending changes. A change made in this turn is left out,
        // because the commit may have preceded it.
        let end = batches.last().map_or(0, |b| b.last);
        let leads = self.creators.get(&term) == Some(&node);
        let pending = log
            .range(end + 1..)
            .filter(|(first, _)| leads && **first <= self.tails_at_commit[node]);
        let pending = pending.filter_map(|(_, j)| self.config_in(&j.batch));
        let pending: Vec<_> = pending.collect();
        for batch in rest {
            for config in [config].into_iter().chain(pending.iter().copied()) {
                let copies = self.copies(config, batch);
                assert!(
                    copies >= majority(config.members()),
                    "P1, M2: node {node} reports that {batch:?} is committed, {copies} journals of {config:?} have it"
                );
            }
        }
    }

    fn extend_chain(&mut self, batch: Batch) {
        if let Some(config) = self.config_in(&batch) {
            self.config = Some((batch.last, config.clone()));
        }
        let (_, changes) = self.created[&(batch.epoch, batch.first)].clone();
        self.record_changes(&batch, &changes);
        self.chain_end = batch.last;
        self.chain.insert(batch.first, batch);
    }
}
