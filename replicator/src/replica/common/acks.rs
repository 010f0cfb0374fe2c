//! Counts the acknowledgements that a Primary has received (N3, M3, M4).

use arrayvec::ArrayVec;

use super::configs::{Configs, added_members, most_voters};
use super::peer::Peer;
use super::peers::Peers;
use crate::disk::Disk;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, ConfigAt, Standing, majority};
use crate::types::*;

/// Returns the highest value that at least `count` of `values` reach.
#[inline]
pub(crate) fn reached_by<T: Ord + Copy>(count: usize, values: &mut [T]) -> Option<T> {
    // Every turn asks for a majority of two or three nodes.
    match (count, &*values) {
        (2, &[a, b]) => return Some(a.min(b)),
        (2, &[a, b, c]) => return Some(a.min(b).max(a.max(b).min(c))),
        _ => {}
    }
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(count - 1).copied()
}

/// A read-only view of how far each node has this Primary's log durably.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acks<'a> {
    configs: Configs<'a>,
    peers: &'a Peers,
    /// The last record in this node's own journal.
    durable: Seq,
    committed: Seq,
}

impl<'a> Acks<'a> {
    pub(crate) fn of<M: Memory>(disk: &'a Disk<M>, peers: &'a Peers) -> Self {
        let durable = if planted!(CountOwnBeforeDurable) {
            disk.log().tail().id.seq
        } else {
            disk.log().durable_id().seq
        };
        Self {
            configs: Configs::of(disk),
            peers,
            durable,
            committed: disk.committed(),
        }
    }

    /// The last record that an incarnation has acknowledged. For a witness, this is the record of
    /// the last config that it confirmed (M3).
    pub(crate) fn acked_by(self, incarnation: Incarnation) -> Seq {
        if incarnation == self.configs.own() {
            self.durable
        } else if self.configs.lists_as_stopped(incarnation) {
            Seq(0)
        } else {
            self.peers
                .with_incarnation(incarnation)
                .map_or(Seq(0), Peer::acked)
        }
    }

    /// The last record that a majority of the members of `config` has.
    pub(crate) fn on_majority(self, config: &ClusterConfig) -> Seq {
        let mut acked = ArrayVec::<Seq, NODES_MAX>::new();
        for node in config.nodes.iter().filter(|n| n.member) {
            acked.push(self.acked_by(node.incarnation));
        }
        let needed = majority(acked.len()) - usize::from(planted!(CommitWithOneLess));
        let acked = reached_by(needed, &mut acked);
        acked.expect("a config has members")
    }

    /// Whether the record of the newest config is committed (M3). A confirmed stop in that config
    /// stands in for the stopped node's vote (F0).
    pub(crate) fn commit_config(self, newest: &ConfigAt) -> bool {
        let at = newest.at.seq;
        let has_voted = |n: &Standing| {
            self.configs.lists_as_stopped(n.incarnation) || self.acked_by(n.incarnation) >= at
        };
        let is_met = |c: &ConfigAt| {
            most_voters(&c.config, has_voted)
                || planted!(ExemptAfterRestart) && c.config.members() == 1
        };
        self.on_majority(&newest.config) >= at
            && is_met(newest)
            && (planted!(OldVotersForgotten) || self.configs.in_force().iter().all(is_met))
    }

    /// Whether a config may be sent to a node without the log. That is safe once no promotion can
    /// miss the config's record (M4).
    pub(crate) fn allow_announcing(self, ConfigAt { at, config }: &ConfigAt) -> bool {
        let has_record = |n: &Standing| self.acked_by(n.incarnation) >= at.seq;
        let added_have_it = |base: &ConfigAt| added_members(config, &base.config).all(has_record);
        self.durable >= at.seq
            && (at.seq <= self.committed
                || self.on_majority(config) >= at.seq
                    && self.configs.in_force().first().is_none_or(added_have_it))
    }
}
