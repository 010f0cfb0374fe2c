//! Compares the hosts (A8, A12, A20, A21).

use std::cmp::Reverse;

use crate::networks::gain;
use crate::{Kind, Network, Networks, NodeView, Peer, Reach, Settings, Standing};

/// From this handicap on, a host cannot be counted on to run the service.
const GRAVE_HANDICAP: u8 = 2;

/// The facts by which hosts with the same data are compared.
#[derive(Clone, Copy)]
pub(crate) struct Host<'a> {
    pub(crate) name: &'a str,
    pub(crate) gateway: Reach,
    pub(crate) networks: &'a Networks,
    pub(crate) has_failed: bool,
    pub(crate) handicap: u8,
    pub(crate) standing: Option<Standing>,
}

impl Host<'_> {
    /// Whether this host reaches strictly more networks than `other`, and could run the service.
    fn outreaches(self, other: Self) -> bool {
        gain(self.networks, other.networks).is_some() && self.can_relieve(other)
    }

    /// Whether this host could run the service, and the phones would reach it as well as `other`.
    fn can_relieve(self, other: Self) -> bool {
        let phones = |host: Self| Network {
            lacks_link: false,
            gateway: host.gateway,
        };
        !self.standing.is_some_and(Standing::lacks_phone_port)
            && phones(self).can_replace(phones(other))
            && !self.has_failed
            && self.handicap < GRAVE_HANDICAP
    }
}

/// This node's view of all hosts.
pub(crate) struct Choice<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) node: &'a NodeView,
    /// Whether this host could run the service.
    pub(crate) is_ready: bool,
    pub(crate) own: Host<'a>,
}

impl<'a> Choice<'a> {
    fn peers(&self, wanted: fn(&Peer) -> bool) -> impl Iterator<Item = (&'a Peer, Host<'a>)> {
        let peers = self.node.peers.iter().filter(move |peer| wanted(peer));
        peers.filter_map(|peer| {
            let report = peer.report.as_ref()?;
            let host = Host {
                name: &peer.name,
                gateway: report.gateway,
                networks: &report.networks,
                has_failed: report.has_failed,
                handicap: report.handicap,
                standing: report.standing,
            };
            Some((peer, host))
        })
    }

    fn heirs(&self) -> impl Iterator<Item = Host<'a>> {
        self.peers(|peer| peer.is_heir).map(|(_, host)| host)
    }

    /// Whether the service would leave this host again, for a candidate with more networks.
    fn is_outreached(&self, host: Host<'_>) -> bool {
        let peers = self.peers(|peer| peer.is_candidate).map(|(_, peer)| peer);
        peers
            .chain(self.is_ready.then_some(self.own))
            .any(|other| other.outreaches(host))
    }

    /// Returns the sort key of a host among those with the same data. The smallest goes first.
    /// The criteria, in order: it reaches the gateway, the service has not failed there, its setup
    /// permits a start, it is not the last choice, its files did not differ, `prefer`, its name.
    fn rank(&self, host: Host<'a>) -> (bool, bool, bool, Standing, u8, bool, &'a str) {
        let is_other = self.settings.prefer.as_deref() != Some(host.name);
        let is_cut_off = host.gateway.is_cut_off();
        (
            is_cut_off,
            host.has_failed,
            host.handicap >= GRAVE_HANDICAP,
            host.standing.unwrap_or_default(),
            host.handicap,
            is_other,
            host.name,
        )
    }

    fn best(&self, hosts: impl Iterator<Item = Host<'a>>) -> Option<&'a str> {
        let best = hosts.min_by_key(|host| (self.is_outreached(*host), self.rank(*host)));
        best.map(|host| host.name)
    }

    /// Returns the number of nodes that request promotion before this one. The `former` Primary goes
    /// last, because the fault that ended its term may persist. Among the hosts that reach the most
    /// networks, the longest log goes first.
    pub(crate) fn place(&self, former: Option<&str>) -> u32 {
        let (me, own_log) = (self.own.name, self.node.durable_seq);
        if self.settings.kind != Kind::Declared {
            // The hosts of a `unit` or `command` may run versions that report no fitness.
            let key = |name: &'a str, log| (former == Some(name), Reverse(log), name);
            let is_better = |peer: &'a Peer| {
                u32::from(peer.is_eligible && key(&peer.name, peer.durable_seq) < key(me, own_log))
            };
            return self.node.peers.iter().map(is_better).sum();
        }
        let key = |host: Host<'a>, log| {
            let (is_former, rank) = (former == Some(host.name), self.rank(host));
            (is_former, self.is_outreached(host), Reverse(log), rank)
        };
        let own = key(self.own, own_log);
        let is_better = |(peer, host): (&Peer, _)| {
            u32::from(!self.is_ready || key(host, peer.durable_seq) < own)
        };
        self.peers(|peer| peer.is_candidate).map(is_better).sum()
    }

    /// Whether a service that has failed on this Primary has a better chance on another host.
    pub(crate) fn has_untried_host(&self) -> bool {
        self.heirs().any(|host| {
            let is_worse = host.gateway.is_cut_off() && !self.own.gateway.is_cut_off();
            !host.has_failed && !is_worse
        })
    }

    /// Returns the best host that the phones reach, if they do not reach this Primary. A host
    /// without their link is no heir.
    pub(crate) fn host_with_network(&self, has_link: bool) -> Option<&'a str> {
        self.best(self.heirs().filter(|host| {
            (self.own.gateway == Reach::Lost
                && (host.gateway == Reach::Steady || planted!(MoveToEqualHost)))
                || (!has_link && !host.gateway.is_cut_off())
        }))
    }

    /// Returns the best host without a failed run, if this Primary fails the phones again.
    pub(crate) fn host_with_phone_port(&self) -> Option<&'a str> {
        self.best(self.heirs().filter(|host| {
            self.own.standing == Some(Standing::FailsAgain)
                && host.standing == Some(Standing::Clear)
                && host.can_relieve(self.own)
        }))
    }

    /// Returns the best host that reaches strictly more networks than this Primary.
    pub(crate) fn host_with_more_networks(&self) -> Option<&'a str> {
        self.best(self.heirs().filter(|host| host.outreaches(self.own)))
    }
}
