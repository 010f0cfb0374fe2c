//! Facts for the node's health that come from the membership and from verifications.

use arrayvec::ArrayVec;

use super::Replica;
use crate::memory::Memory;
use crate::meta::config::{ConfigAt, Standing, majority};
use crate::types::*;
use crate::view::Diagnosis;

impl<M: Memory> Replica<M> {
    /// The facts that [`View`](crate::view::View) does not have.
    #[must_use]
    pub fn diagnosis(&self) -> Diagnosis {
        let config = self.disk.log().config();
        let counting = config.iter().flat_map(|c| &c.config.nodes);
        let unlisted = counting.filter(|n| n.counts() && self.env.node_named(&n.name).is_none());
        let (verifications_ended, damaged_nodes) = self.verify.damage();
        Diagnosis {
            unlisted: unlisted.copied().collect(),
            verifications_ended,
            damaged_nodes,
        }
    }

    /// The config that a promotion would use. Without a Primary, a peer may hold a newer one than
    /// this node, for example the one that dropped this node while it was down.
    pub(super) fn newest_known_config(&self) -> Option<&ConfigAt> {
        let own = self.disk.log().config()?;
        if self.role.is_primary() || self.followed().is_some() {
            return Some(own);
        }
        let reports = self.peers.iter().filter_map(|peer| peer.report());
        let configs = reports
            .filter(|r| !r.fresh)
            .filter_map(|r| r.config.as_ref());
        configs.chain([own]).max_by_key(|config| config.at)
    }

    /// The unavailable members, if no node can be promoted without some of them; otherwise empty.
    /// Witnesses can form a majority of votes with nodes that lack acknowledged writes.
    pub(in crate::replica) fn needed_members(&self) -> ArrayVec<&Standing, NODES_MAX> {
        let no_primary = !self.role.is_primary() && self.followed().is_none();
        let Some(ConfigAt { config, .. }) = self.newest_known_config().filter(|_| no_primary)
        else {
            return ArrayVec::new();
        };
        let is_available = |node: &Standing| {
            let mut reports = self.peers.iter().filter_map(|peer| peer.report());
            node.incarnation == self.disk.superblock().incarnation
                || reports.any(|r| r.incarnation == node.incarnation && (r.primary || !r.damaged))
        };
        let mut reports = self.peers.iter().filter_map(|peer| peer.report());
        let missing = config.nodes.iter().filter(|n| n.member && !is_available(n));
        // Every commit is on a majority of the members, so only a missing majority can hide one.
        if missing.clone().count() < majority(config.members()) || reports.any(|r| r.serving) {
            return ArrayVec::new();
        }
        missing.collect()
    }
}
