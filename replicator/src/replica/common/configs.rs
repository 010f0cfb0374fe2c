//! The membership configs in this node's log, and which of them are in force (M1 to M3).

use super::peer::Peer;
use super::peers::Peers;
use crate::disk::Disk;
use crate::env::Env;
use crate::memory::Memory;
use crate::meta::config::{ClusterConfig, ConfigAt, Standing, majority};
use crate::quorum::other_of_two;
use crate::types::*;
use crate::view::Membership;
use crate::wire::frame::Report;

/// A read-only view of the configs in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Configs<'a> {
    /// Oldest first.
    all: &'a [ConfigAt],
    /// The committed floor that a restart would recover.
    durably_committed: Seq,
    own: Incarnation,
}

impl<'a> Configs<'a> {
    pub(crate) fn of<M: Memory>(disk: &'a Disk<M>) -> Self {
        let durably_committed = if planted!(FloorNotKept) {
            disk.committed()
        } else {
            disk.committed().min(disk.durable_state().committed)
        };
        Self {
            all: disk.log().configs(),
            durably_committed,
            own: disk.superblock().incarnation,
        }
    }

    /// This node's incarnation.
    pub(crate) fn own(self) -> Incarnation {
        self.own
    }

    pub(crate) fn all(self) -> &'a [ConfigAt] {
        self.all
    }

    pub(crate) fn newest(self) -> Option<&'a ConfigAt> {
        self.all.last()
    }

    /// The configs whose quorums must all be met: the last durably committed one and every later
    /// one (M2). An older config stays in force until a restart would know that its successor is
    /// committed (M3).
    #[inline]
    pub(crate) fn in_force(self) -> &'a [ConfigAt] {
        if self.all.len() == 1 {
            return self.all;
        }
        let first = self
            .all
            .iter()
            .rposition(|c| c.at.seq <= self.durably_committed);
        &self.all[first.unwrap_or(0)..]
    }

    /// The newest config, if it is durably committed. Only such a config may be changed (M1).
    #[inline]
    pub(crate) fn settled(self) -> Option<&'a ConfigAt> {
        self.newest().filter(|c| c.at.seq <= self.durably_committed)
    }

    /// The record of [`Self::settled`], or `NONE`.
    pub(crate) fn settled_record(self) -> RecordId {
        self.settled().map_or(RecordId::NONE, |c| c.at)
    }

    /// The newest config of this node and its connected peers. A peer may hold a config that
    /// dropped this node while it was down.
    pub(crate) fn newest_among(self, peers: &'a Peers) -> Option<&'a ConfigAt> {
        let own = self.newest()?;
        let reported = peers
            .reports()
            .filter(|r| !r.fresh)
            .filter_map(|r| r.config.as_ref());
        reported.chain([own]).max_by_key(|config| config.at)
    }

    /// The feature level of the resource.
    #[inline]
    pub(crate) fn level(self) -> u16 {
        self.newest().map_or(0, |c| c.config.level)
    }

    /// The entry for an incarnation in the newest config.
    #[inline]
    pub(crate) fn standing(self, incarnation: Incarnation) -> Option<&'a Standing> {
        self.newest()?.config.standing(incarnation)
    }

    /// The entry under a node's name in the newest config, whichever incarnation it lists.
    pub(crate) fn entry<M: Memory>(self, env: &Env<M>, node: NodeId) -> Option<&'a Standing> {
        let name = env.config().nodes.get(usize::from(node.0))?;
        self.newest()?.config.entry(name)
    }

    /// Whether the newest config records a confirmed stop of this incarnation. Its acknowledgements
    /// then do not count (F0).
    #[inline]
    pub(crate) fn lists_as_stopped(self, incarnation: Incarnation) -> bool {
        let is_stopped = |n: &Standing| n.stopped && n.incarnation == incarnation;
        self.newest()
            .is_some_and(|c| c.config.nodes.iter().any(is_stopped))
    }

    /// Whether an incarnation gets the log, or as a witness the config. That holds if it counts or
    /// is joining in the newest config, or if an older config in force still needs it.
    #[inline]
    pub(crate) fn is_fed(self, incarnation: Incarnation) -> bool {
        let counts = |c: &ConfigAt| c.config.standing(incarnation).is_some_and(Standing::counts);
        self.standing(incarnation).is_some_and(Standing::is_fed)
            || self.in_force().iter().any(counts)
    }

    /// Whether the sender of `report` is blank and listed as joining.
    pub(crate) fn is_newcomer(self, report: &Report) -> bool {
        report.fresh && self.standing(report.incarnation).is_some_and(|s| s.joining)
    }

    /// The other node, if the resource consists of two data nodes without a witness.
    pub(crate) fn partner(self) -> Option<&'a Standing> {
        other_of_two(&self.newest()?.config, self.own)
    }

    pub(crate) fn is_one_of_two(self) -> bool {
        self.partner().is_some()
    }

    /// Whether an incarnation is this node or a connected peer.
    pub(crate) fn is_reachable(self, peers: &Peers, incarnation: Incarnation) -> bool {
        incarnation == self.own || peers.with_incarnation(incarnation).is_some()
    }

    /// Whether a majority of the voters of `config` is reachable.
    pub(crate) fn reaches_voters(self, peers: &Peers, config: &ClusterConfig) -> bool {
        most_voters(config, |n| self.is_reachable(peers, n.incarnation))
    }

    /// Whether a majority of the newest config's voters is reachable. A valid lease does not imply
    /// that, because it outlasts the connections.
    pub(crate) fn reaches_newest_voters(self, peers: &Peers) -> bool {
        self.newest()
            .is_some_and(|c| self.reaches_voters(peers, &c.config))
    }

    /// A peer's membership, looked up by its reported incarnation, or by name if it has not
    /// reported.
    pub(crate) fn membership_of<M: Memory>(self, env: &Env<M>, peer: &Peer) -> Membership {
        let Some(ConfigAt { config, .. }) = self.newest() else {
            return Membership::Unknown;
        };
        let standing = match peer.incarnation() {
            Some(incarnation) => config.standing(incarnation),
            None => config.entry(&env.name(peer.node())),
        };
        membership(standing, env.config().is_witness(peer.node()))
    }
}

/// Whether `holds` is true for a majority of the voters of `config`.
pub(crate) fn most_voters(config: &ClusterConfig, holds: impl Fn(&Standing) -> bool) -> bool {
    let voters = config.nodes.iter().filter(|n| n.voter && holds(n));
    voters.count() >= majority(config.voters())
}

/// Whether `holds` is true for a majority of the members of `config`.
pub(crate) fn most_members(config: &ClusterConfig, holds: impl Fn(&Standing) -> bool) -> bool {
    let members = config.nodes.iter().filter(|n| n.member && holds(n));
    members.count() >= majority(config.members())
}

/// The members of `config` that are not members of the earlier config `base`.
pub(crate) fn added_members<'a>(
    config: &'a ClusterConfig,
    base: &ClusterConfig,
) -> impl Iterator<Item = &'a Standing> {
    let is_added = |n: &&Standing| n.member && !base.is_member(n.incarnation);
    config.nodes.iter().filter(is_added)
}

/// Translates a config entry into the membership that the status shows.
pub(crate) fn membership(standing: Option<&Standing>, is_witness: bool) -> Membership {
    match standing {
        Some(s) if s.voter && (s.member || is_witness) => Membership::Full,
        Some(s) if s.counts() || s.stopped => Membership::Dropped,
        Some(s) if s.joining => Membership::Joining,
        _ => Membership::Out,
    }
}
