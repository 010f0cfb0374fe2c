//! Finds the configs in force, and checks when a node may become a member or learn of a config
//! (M4).

use std::rc::Rc;

use replicator::meta::config::{ClusterConfig, Standing, majority};
use replicator::types::Incarnation;

use super::checker::LogChecker;
use super::node_log::NodeLog;

impl LogChecker {
    /// Returns the last config that is known to be committed.
    pub(crate) fn committed_config(&self) -> Option<&ClusterConfig> {
        self.config.as_ref().map(|(_, config)| &**config)
    }

    /// Returns the configs that bind a node whose last committed record is `committed`: the last
    /// committed config, and all later ones in its log.
    pub(crate) fn configs_in_force(&self, node: usize, committed: u64) -> Vec<Rc<ClusterConfig>> {
        let Some(log) = self.logs.get(node) else {
            return Vec::new();
        };
        let pending = log.configs.range(committed + 1..).map(|(_, c)| c);
        let known = log.configs.range(..=committed).next_back();
        // The config may have left the node's journal, or may predate its fork. It is committed in
        // both cases.
        let chained = self.config.as_ref().filter(|(at, _)| *at <= committed);
        let chained = chained.map(|(at, c)| (at, c));
        let base = known.into_iter().chain(chained).max_by_key(|(at, _)| **at);
        let base = base.into_iter().map(|(_, c)| c);
        base.chain(pending).cloned().collect()
    }

    /// Returns the record of the newest config in a node's log, if that record is of `epoch`.
    pub(crate) fn newest_config_of(&self, node: usize, epoch: u64) -> Option<u64> {
        let log = self.logs.get(node)?;
        let (&newest, _) = log.configs.last_key_value()?;
        let first = log.batches.get(&newest)?;
        (first.batch.epoch == epoch).then_some(newest)
    }

    /// Returns whether the newest config in the log of `node` lists an incarnation as a member.
    pub(crate) fn is_listed_by(&self, node: usize, incarnation: Incarnation) -> bool {
        let Some(log) = self.logs.get(node) else {
            return false;
        };
        let newest = log.configs.last_key_value();
        newest.is_some_and(|(_, config)| config.is_member(incarnation))
    }

    /// Checks that a config is safe from loss when `node` sends it to a node that is not one of its
    /// members (M4). `claimed` is the sender's last committed record.
    pub(crate) fn check_config_disclosure(
        &self,
        node: usize,
        (epoch, seq): (u64, u64),
        claimed: u64,
    ) {
        // A committed config was in enough journals, but may have left them since. The sender's
        // claim is checked at the end of its turn.
        let committed = self.chain.get(&seq).is_some_and(|b| b.epoch == epoch) || seq <= claimed;
        // A config that was still pending when a later one was written may be sent once the later
        // one is safe.
        let later = self.logs[node].batches.range(seq..);
        let later = later.filter(|(first, j)| self.configs.contains_key(&(j.batch.epoch, **first)));
        let mut at = later.map(|(first, j)| (j.batch.epoch, *first));
        let safe = at.any(|(epoch, seq)| self.is_safe_from_loss(epoch, seq));
        assert!(
            committed || self.unrecoverable || safe,
            "M4: node {node} discloses the config of {epoch}.{seq}, and a promotion may miss its record"
        );
    }

    /// Returns whether every promotion that learns of a config also finds its record (M4).
    fn is_safe_from_loss(&self, epoch: u64, seq: u64) -> bool {
        let Some(config) = self.configs.get(&(epoch, seq)) else {
            return false;
        };
        let has = |i| self.had(i, |j| j.batch.epoch == epoch && j.batch.last == seq, seq);
        let members = || config.nodes.iter().filter(|n| n.member);
        let copies = members().filter(|n| has(n.incarnation)).count();
        let before = self.committed_config();
        let mut added = members().filter(|n| before.is_some_and(|b| !b.is_member(n.incarnation)));
        copies >= majority(config.members()) && added.all(|n| has(n.incarnation))
    }

    /// Checks a new membership record before it enters the Primary's log (M4). Each new member must
    /// have all records from before it began to join, and from before the Primary's term.
    pub(super) fn check_admission(&self, node: usize, (epoch, seq): (u64, u64), committed: u64) {
        let Some(config) = self.configs.get(&(epoch, seq)) else {
            return;
        };
        let log = &self.logs[node];
        let before = self.configs_in_force(node, committed);
        let new = |n: &&Standing| n.member && !before.iter().any(|c| c.is_member(n.incarnation));
        for added in config.nodes.iter().filter(new) {
            let joins = self.standing_since(log, added.incarnation);
            let Some((_, last)) = joins.and_then(|at| log.batches.range(..at).next_back()) else {
                continue;
            };
            let reached = |log: &NodeLog| {
                let tail = log.batches.values().rev().find(|j| j.durable);
                // A log that restarted at the end of a resync may have no batch yet.
                tail.map_or(log.checked >= last.batch.last, |j| {
                    (j.batch.epoch, j.batch.last) >= (last.batch.epoch, last.batch.last)
                })
            };
            let is = self
                .node_of(added.incarnation)
                .and_then(|n| self.logs.get(n));
            let was = self
                .retired
                .iter()
                .filter(|(incarnation, _)| *incarnation == added.incarnation);
            assert!(
                is.into_iter().chain(was.map(|(_, log)| log)).any(reached),
                "M4: node {node} makes {} a member in {epoch}.{seq}, which lacks what is before {}",
                added.name,
                last.batch.last + 1
            );
        }
    }

    /// Returns the record since which an incarnation has had its current standing, or the first
    /// config of the term if that is later. Changes to other nodes are ignored.
    fn standing_since(&self, log: &NodeLog, incarnation: Incarnation) -> Option<u64> {
        let stood = |(at, config): (&u64, &Rc<ClusterConfig>)| {
            let epoch = log.batches.get(at).map(|j| j.batch.epoch);
            (*at, epoch, config.standing(incarnation).copied())
        };
        let in_log: Vec<_> = log.configs.iter().map(stood).collect();
        let (_, epoch, standing) = in_log.last().copied()?;
        let as_now =
            |(_, e, s): &&(u64, Option<u64>, Option<Standing>)| (*e, *s) == (epoch, standing);
        let since = in_log.iter().rev().take_while(as_now).last();
        since.map(|(at, ..)| *at)
    }
}
