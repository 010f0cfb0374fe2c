//! Plans the membership changes that the Primary makes on its own: admitting, dropping and
//! reverting.

#[cfg(test)]
mod tests;

use super::{Change, Context};
use crate::disk::Disk;
use crate::env::Env;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, ConfigAt, Standing, majority};
use crate::quorum::{other_of_two, without_stopped};
use crate::replica::common::acks::Acks;
use crate::replica::common::condition::Conditions;
use crate::replica::common::configs::{Configs, added_members, most_members, most_voters};
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::RoleView;
use crate::replica::consensus::confirmation::Confirmation;
use crate::replica::consensus::distrust;
use crate::types::*;

/// Whether the config is settled and has its level, and all its nodes count and keep up. It then
/// needs no change. This test is cheap enough for every turn.
pub(super) fn is_complete<M: Memory>(
    env: &Env<M>,
    configs: Configs<'_>,
    peers: &Peers,
    until: Time,
) -> bool {
    let after_ns = env.config().drop_after_ns().unwrap_or(u64::MAX);
    let is_well = |node: &Standing| match peers.with_incarnation(node.incarnation) {
        _ if node.joining || node.stopped || !node.voter => false,
        None => node.incarnation == configs.own(),
        Some(peer) if !node.member => env.config().is_witness(peer.node()),
        Some(peer) => !peer.is_stopping() && until.since(peer.advanced_at()) < after_ns,
    };
    let settled = configs.settled();
    settled.is_some_and(|c| {
        c.config.level >= env.config().level_min && c.config.nodes.iter().all(is_well)
    })
}

/// A read-only view of the cluster, from which changes are computed.
pub(super) struct Planner<'a, M: Memory> {
    pub(super) env: &'a Env<M>,
    pub(super) disk: &'a Disk<M>,
    pub(super) configs: Configs<'a>,
    pub(super) peers: &'a Peers,
    pub(super) role: RoleView,
    pub(super) conditions: Conditions,
    pub(super) has_lease: bool,
    may_continue_alone: bool,
}

impl<'a, M: Memory> Planner<'a, M> {
    pub(super) fn new(cx: &'a Context<'_, M>) -> Self {
        Self {
            env: cx.env,
            disk: cx.disk,
            configs: Configs::of(cx.disk),
            peers: cx.peers,
            role: cx.role,
            conditions: cx.conditions,
            has_lease: cx.has_lease,
            may_continue_alone: cx.may_continue_alone,
        }
    }

    pub(super) fn is_reachable(&self, node: &Standing) -> bool {
        self.configs.is_reachable(self.peers, node.incarnation)
    }

    /// How long a node or a pending change may make no progress before it counts as stuck.
    fn stuck_after_ns(&self) -> u64 {
        let config = self.env.config();
        config.silence_ns().max(config.drop_after_ns().unwrap_or(0))
    }

    /// The peer with a node's name, whether it is connected or not.
    fn peer_for(&self, node: &Standing) -> Option<&'a Peer> {
        self.peers.get(self.env.node_named(&node.name)?)
    }

    /// When a peer last made progress in this term. `None` for this node.
    fn last_progress(&self, node: &Standing) -> Option<Time> {
        if node.incarnation == self.configs.own() {
            return None;
        }
        let peer = self.peer_for(node);
        let began_at = self
            .role
            .term()
            .map_or(self.env.now(), |term| term.began_at);
        Some(peer.map_or(began_at, |p| p.advanced_at().max(began_at)))
    }

    /// Whether a node is reachable and not stuck.
    fn is_responsive(&self, node: &Standing) -> bool {
        // A node that gets no records cannot make progress, so only its connection counts.
        let is_fed = self
            .configs
            .standing(node.incarnation)
            .is_some_and(Standing::is_fed);
        let progress = self.last_progress(node).filter(|_| is_fed);
        let is_stuck = progress.is_some_and(|at| self.env.now().since(at) >= self.stuck_after_ns());
        self.is_reachable(node) && !is_stuck
    }

    /// Whether the reachable voters and the responsive members could commit under `config`.
    pub(super) fn can_commit_under(&self, config: &ClusterConfig) -> bool {
        self.configs.reaches_voters(self.peers, config)
            && most_members(config, |n| self.is_responsive(n))
    }

    /// Whether the reachable nodes could commit the pending `change` from `base`. A voter without
    /// the log receives the config only after the added members have it (M4), so a lost new member
    /// can block the witness's vote.
    fn can_commit_change(&self, base: &ClusterConfig, change: &ConfigAt) -> bool {
        let (acks, config) = (Acks::of(self.disk, self.peers), &change.config);
        let has_record = |n: &Standing| acks.acked_by(n.incarnation) >= change.at.seq;
        let added_will_have_it =
            added_members(config, base).all(|n| has_record(n) || self.is_responsive(n));
        let can_vote = |n: &Standing| {
            (added_will_have_it || config.is_member(n.incarnation) || has_record(n))
                && self.is_reachable(n)
        };
        self.can_commit_under(config)
            && most_voters(base, can_vote)
            && most_voters(config, can_vote)
    }

    /// Raises a resource that an older version has stored (M9).
    pub(super) fn raise_to_level_min(&self) -> Option<Change> {
        let (config, level) = (&self.configs.settled()?.config, self.env.config().level_min);
        (config.level < level).then(|| Change::to_level(config, level))
    }

    /// Reverts a change that cannot be committed, if the config before it can (M5).
    pub(super) fn revert_stuck_change(
        &self,
        confirmation: &Confirmation,
        changed_at: Time,
    ) -> Option<Change> {
        let [base, .., newest] = self.configs.in_force() else {
            return None;
        };
        let base = &base.config;
        if newest.at.seq <= self.disk.committed() || base.nodes == newest.config.nodes {
            return None;
        }
        // With two data nodes, the revert needs the other node's vote. A confirmed stop stands in
        // for it.
        let without_partner = confirmation.stopped_incarnation().and_then(|stopped| {
            let standing = newest.config.standing(stopped)?;
            let is_added = standing.voter && !base.is_voter(stopped);
            is_added.then(|| without_stopped(base, standing))?
        });
        let is_stuck = self.env.now().since(changed_at) >= self.stuck_after_ns()
            && self.has_lease
            && self.can_commit_under(base)
            && !self.can_commit_change(base, newest);
        let mut config = without_partner.or_else(|| is_stuck.then(|| base.clone()))?;
        config.version = newest.config.version + 1;
        // Later records may already use a raised level.
        config.level = newest.config.level;
        let reason = "the previous change cannot be committed and is reverted".into();
        Some(Change { config, reason })
    }

    /// The config from which a lost member may be dropped: the settled one, or a pending one whose
    /// revert could not commit either (M8).
    fn droppable(&self) -> Option<&'a ClusterConfig> {
        let config = match self.configs.in_force() {
            [base, next, ..] => self.configs.newest().filter(|_| {
                next.at.seq > self.disk.committed() && !self.can_commit_under(&base.config)
            }),
            _ => self.configs.settled(),
        };
        config.map(|c| &c.config)
    }

    /// Drops the other node of a two-node cluster once it is off or has handed over its vote (F2).
    pub(super) fn drop_confirmed(&self, confirmation: &Confirmation) -> Option<Change> {
        let (config, own) = (self.droppable()?, self.configs.own());
        let partner = confirmation.stopped_partner(config, own)?;
        // A confirmation replaces a vote only in a config without a third voter.
        for earlier in self.configs.in_force() {
            confirmation.stopped_partner(&earlier.config, own)?;
        }
        let state = match self.is_stopping(partner) {
            true => "stops",
            false => "is confirmed to be off",
        };
        Some(Change {
            config: without_stopped(config, partner)?,
            reason: format!("{} {state}: this node continues alone", partner.name),
        })
    }

    /// Removes the witness that the data nodes no longer count (X2). The config keeps no entry for
    /// it, so only `replace` admits it again.
    pub(super) fn remove_distrusted(&self) -> Option<Change> {
        let tag = self.disk.superblock().cautions.distrust?.witness;
        let config = &self.configs.settled()?.config;
        let name = distrust::voting_witness(config, tag)?.name;
        let epoch = self.role.term()?.epoch;
        let mut next = config.without(&name);
        next.version += 1;
        let is_above = distrust::overruled_epoch(self.peers).is_none_or(|other| other < epoch);
        // A node in a resync acknowledges nothing, and all writes would wait behind the change.
        let can_acknowledge = |node: &Standing| {
            let is_ready = |p: &Peer| self.env.config().is_witness(p.node()) || p.keeps_up();
            let peer = self.peers.with_incarnation(node.incarnation);
            node.incarnation == self.configs.own() || peer.is_some_and(is_ready)
        };
        let can_commit = self.can_commit_under(&next) && most_voters(&next, can_acknowledge);
        (is_above && can_commit).then(|| Change {
            config: next,
            reason: format!("{name} does not count until it is replaced"),
        })
    }

    /// Whether a node has announced a clean stop (M7).
    fn is_stopping(&self, node: &Standing) -> bool {
        self.peer_for(node).is_some_and(Peer::is_stopping)
    }

    /// Whether the voters that stay are a majority, and support the lease, or are not needed (O1).
    /// Otherwise dropping a stopping node gains nothing, and keeps it from being promoted later.
    fn keeps_lease_after_stops(&self, config: &ClusterConfig) -> bool {
        if self.may_continue_alone && config.members() == 2 {
            return true;
        }
        let supports = |p: &Peer| p.support().is_some_and(|s| self.env.now() < s.until);
        most_voters(config, |n| {
            let peer = self.peers.with_incarnation(n.incarnation);
            n.incarnation == self.configs.own()
                || peer.is_some_and(|p| !p.is_stopping() && supports(p))
        })
    }

    /// Drops an unresponsive or stopping member if the others can commit only without it (M6, M7).
    /// It keeps its vote.
    pub(super) fn drop_missing(&self) -> Option<Change> {
        let after_ns = self.env.config().drop_after_ns()?;
        let config = self.droppable()?;
        let missing = config.nodes.iter().filter(|n| n.member).filter_map(|n| {
            let since = self.last_progress(n)?;
            let is_missing = self.env.now().since(since) >= after_ns
                || self.is_stopping(n) && self.keeps_lease_after_stops(config);
            is_missing.then_some((since, n))
        });
        let members = config.members();
        let alive = members - missing.clone().count();
        let (_, missing) = missing.min_by_key(|(since, n)| (*since, n.name))?;
        // With two data nodes, the drop would need the missing node's own vote (F0).
        let is_pair = |c: &ConfigAt| other_of_two(&c.config, self.configs.own()).is_some();
        if alive >= majority(members)
            || alive < majority(members - 1)
            || self.configs.in_force().iter().any(is_pair)
        {
            return None;
        }
        let state = if self.is_stopping(missing) {
            "stops, and is dropped"
        } else {
            "is dropped"
        };
        Some(Change {
            config: config.with(Standing {
                member: false,
                ..*missing
            })?,
            reason: format!(
                "{} {state} so that I/O can continue; it returns automatically",
                missing.name
            ),
        })
    }

    /// Admits a node whose log has caught up (M4).
    pub(super) fn admit_caught_up(&self) -> Option<Change> {
        let config = &self.configs.settled()?.config;
        let admitted = config.nodes.iter().find_map(|n| {
            let peer = self.peers.with_incarnation(n.incarnation)?;
            let is_witness = self.env.config().is_witness(peer.node());
            // The second of two members is needed for every commit, so it must also apply records.
            // Its journal would fill up while it merges a resync or lacks space for a grown volume.
            let applies = peer.applied() >= self.disk.log().applied_volumes_at().max(Seq(1));
            let is_ready = if is_witness {
                n.joining
            } else {
                let has_log = peer.is_fed() && peer.is_caught_up();
                n.is_fed() && !n.member && has_log && (applies || config.members() > 1)
            };
            (is_ready && !peer.is_stopping())
                .then(|| Standing::full(n.name, n.incarnation, !is_witness))
        })?;
        Some(Change {
            config: config.with(admitted)?,
            reason: format!("{} now counts towards the quorum", admitted.name),
        })
    }
}
