//! Compares the hosts (A8, A12).

use std::cmp::Reverse;

use crate::{Kind, NodeView, Peer, PeerReport, Reach, Settings};

/// This node's view of all hosts.
pub(crate) struct Choice<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) node: &'a NodeView,
    /// Whether this host could run the service.
    pub(crate) is_ready: bool,
    pub(crate) gateway: Reach,
    pub(crate) has_failed: bool,
    pub(crate) handicap: u8,
}

impl<'a> Choice<'a> {
    fn reports(
        &self,
        wanted: fn(&Peer) -> bool,
    ) -> impl Iterator<Item = (&'a Peer, &'a PeerReport)> {
        let peers = self.node.peers.iter().filter(move |peer| wanted(peer));
        peers.filter_map(|peer| Some((peer, peer.report.as_ref()?)))
    }

    /// Returns the sort key of a host among those with the same data. The smallest goes first.
    fn rank(
        &self,
        name: &'a str,
        gateway: Reach,
        has_failed: bool,
        handicap: u8,
    ) -> (bool, bool, u8, bool, &'a str) {
        let is_other = self.settings.prefer.as_deref() != Some(name);
        (gateway.is_cut_off(), has_failed, handicap, is_other, name)
    }

    /// Returns the number of nodes that request promotion before this one. The longest log goes
    /// first. The `former` Primary goes last, because the fault that ended its term may persist.
    pub(crate) fn place(&self, former: Option<&str>) -> u32 {
        let me = self.settings.name.as_str();
        let by_log = |name: &str, log| (former == Some(name), Reverse(log));
        let own = by_log(me, self.node.durable_seq);
        if self.settings.kind != Kind::Declared {
            // The hosts of a `unit` or `command` may run versions that report no fitness.
            let is_better = |peer: &Peer| {
                let key = (by_log(&peer.name, peer.durable_seq), peer.name.as_str());
                u32::from(peer.is_eligible && key < (own, me))
            };
            return self.node.peers.iter().map(is_better).sum();
        }
        let own = (
            own,
            self.rank(me, self.gateway, self.has_failed, self.handicap),
        );
        let is_better = |(peer, report): (&'a Peer, &PeerReport)| {
            let rank = self.rank(
                &peer.name,
                report.gateway,
                report.has_failed,
                report.handicap,
            );
            u32::from(!self.is_ready || (by_log(&peer.name, peer.durable_seq), rank) < own)
        };
        self.reports(|peer| peer.is_candidate).map(is_better).sum()
    }

    /// Whether a service that has failed on this Primary has a better chance on another host.
    pub(crate) fn has_untried_host(&self) -> bool {
        self.reports(|peer| peer.is_heir).any(|(_, report)| {
            let is_worse = report.gateway.is_cut_off() && !self.gateway.is_cut_off();
            !report.has_failed && !is_worse
        })
    }

    /// Returns the best host that the phones reach, if they do not reach this Primary. A host
    /// without a link is no heir.
    pub(crate) fn host_with_network(&self, has_link: bool) -> Option<&'a str> {
        let heirs = self.reports(|peer| peer.is_heir).filter(|(_, report)| {
            (self.gateway == Reach::Lost
                && (report.gateway == Reach::Steady || planted!(MoveToEqualHost)))
                || (!has_link && !report.gateway.is_cut_off())
        });
        let best = heirs
            .min_by_key(|(peer, r)| self.rank(&peer.name, r.gateway, r.has_failed, r.handicap));
        best.map(|(peer, _)| peer.name.as_str())
    }
}
