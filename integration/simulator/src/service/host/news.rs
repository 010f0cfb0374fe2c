//! The answers that a supervisor's threads have fetched from `repld`, the peers and the gateway.

use std::time::Duration;

use supervisor::{Network, Networks, NodeView, Observation, Orders, Reach, Sighting};

use super::repld::Published;
use super::sleep::arrival;
use super::status::{answers, sighting, status};
use super::{Context, Host};
use crate::rng::Rng;
use crate::service::setup::{NETWORKS, host_named};
use crate::world::{Cluster, MS, SECOND};

const REPORT_PERIOD_NS: u64 = 250 * MS;
const REPORT_FRESH: Duration = Duration::from_secs(2);
/// How long a connected peer that does not send its orders holds up the service.
const ORDERS_PATIENCE_NS: u64 = 5 * SECOND;
const PING_PERIOD_NS: u64 = 500 * MS;
const PINGS: u32 = 10;

#[derive(Debug)]
struct Answer {
    status: NodeView,
    asked_at: u64,
    arrives_at: u64,
    boot: u64,
}

#[derive(Debug)]
struct Link {
    since: u64,
    ask_at: u64,
    orders: Option<Orders>,
    published: Option<Published>,
}

#[derive(Default, Debug)]
pub(crate) struct News {
    newest: Option<Answer>,
    in_transit: Option<Answer>,
    /// The time at which `repld` announces a change since the newest status.
    announced_at: Option<u64>,
    /// The last epoch in which the node was seen as Primary, and the boot of that process.
    term: Option<(u64, u64)>,
    links: [Option<Link>; 3],
    sightings: [Option<Sighting>; 3],
    phones: Pings,
    trunk: Pings,
}

#[derive(Default, Debug)]
struct Pings {
    /// A bit for each answered ping. The lowest is the newest.
    pongs: u32,
    count: u32,
    next_at: u64,
}

impl Pings {
    fn send_if_due(&mut self, now: u64, is_answered: bool) {
        if now >= self.next_at {
            self.pongs = (self.pongs << 1 | u32::from(is_answered)) % (1 << PINGS);
            (self.count, self.next_at) = (self.count + 1, now + PING_PERIOD_NS);
        }
    }

    fn reach(&self) -> Reach {
        match self.pongs.trailing_zeros().min(self.count) {
            PINGS.. => Reach::Lost,
            3.. => Reach::Silent,
            _ if self.pongs.count_ones() >= 8 => Reach::Steady,
            _ => Reach::Unknown,
        }
    }
}

impl News {
    /// Returns the time at which the newest status was true.
    pub(crate) fn status_at(&self) -> Option<u64> {
        self.newest.as_ref().map(|answer| answer.asked_at)
    }

    /// Whether `repld` sends this status: after a change, or at the time that the supervisor has set.
    fn is_due(&mut self, new: &NodeView, now: u64, cx: &Context, rng: &mut Rng) -> bool {
        let Some(Answer { status: old, .. }) = &self.newest else {
            return true;
        };
        let states = |n: &NodeView| (n.epoch, n.has_quorum, n.io_waits, n.is_up_to_date);
        if states(old) != states(new)
            || old.primary != new.primary
            || old.write_leases != new.write_leases
        {
            self.announced_at
                .get_or_insert_with(|| arrival(now, cx, rng));
        }
        new.at >= old.refresh_at() || self.announced_at.is_some_and(|at| now >= at)
    }

    pub(super) fn poll_status(&mut self, c: &Cluster, cx: &Context, rng: &mut Rng) {
        let (now, boot) = (c.now, c.nodes[cx.me].boot);
        self.newest.take_if(|answer| answer.boot != boot);
        self.in_transit.take_if(|answer| answer.boot != boot);
        if self.in_transit.is_none()
            && answers(c, cx.me, cx.me)
            && let status = status(c, cx)
            && self.is_due(&status, now, cx, rng)
        {
            self.announced_at = None;
            let delay = if now < cx.troubles.slow_status {
                rng.below(cx.setup.lease_ns() / 5)
            } else {
                u64::from(rng.chance(30))
            };
            self.in_transit = Some(Answer {
                status,
                asked_at: now,
                arrives_at: now + delay,
                boot,
            });
        }
        if let Some(answer) = self.in_transit.take_if(|answer| now >= answer.arrives_at) {
            if answer.status.is_primary {
                self.term = Some((answer.status.epoch, boot));
            }
            self.newest = Some(answer);
        }
    }

    pub(super) fn poll_peers(
        &mut self,
        c: &Cluster,
        cx: &Context,
        hosts: &[Host],
        needs_sightings: bool,
    ) {
        let now = c.now;
        for peer in self.newest.iter().flat_map(|answer| &answer.status.peers) {
            let link = &mut self.links[host_named(&peer.name)];
            let new = Link {
                since: now,
                ask_at: now + 1,
                orders: None,
                published: None,
            };
            *link = peer.is_connected.then(|| link.take().unwrap_or(new));
        }
        for other in (0..hosts.len()).filter(|&other| other != cx.me && answers(c, cx.me, other)) {
            if let Some(link) = self.links[other].as_mut().filter(|link| now >= link.ask_at) {
                let repld = &hosts[other].repld;
                (link.ask_at, link.orders) = (now + REPORT_PERIOD_NS, Some(repld.orders));
                link.published.clone_from(&repld.published);
                if let Some(published) = &mut link.published {
                    published.report.at = cx.moment(c);
                }
            }
            self.sightings[other] = needs_sightings.then(|| sighting(c, cx.me, other));
        }
        if !needs_sightings {
            self.sightings = Default::default();
        }
    }

    pub(super) fn ping(&mut self, now: u64, cx: &Context) {
        if cx.setup.is_declared() && cx.setup.has_gateway {
            let is_answered = now >= cx.troubles.no_gateway.max(cx.troubles.no_carrier);
            self.phones.send_if_due(now, is_answered);
        }
        if cx.troubles.calls.is_some() {
            self.trunk
                .send_if_due(now, now >= cx.troubles.no_network[0]);
        }
    }

    pub(super) fn gateway(&self) -> Reach {
        self.phones.reach()
    }

    /// Only a run that counts its calls has other networks.
    pub(super) fn networks(&self, now: u64, cx: &Context) -> Networks {
        let states = [
            (false, self.trunk.reach()),
            (now < cx.troubles.no_network[1], Reach::Unknown),
        ];
        let named = NETWORKS.into_iter().zip(states);
        let named = named.filter(|_| cx.troubles.calls.is_some());
        named
            .map(|(name, (lacks_link, gateway))| {
                (
                    name.to_owned(),
                    Network {
                        lacks_link,
                        gateway,
                    },
                )
            })
            .collect()
    }

    pub(super) fn orders_of_peers(&self) -> impl Iterator<Item = Orders> {
        self.links.iter().flatten().filter_map(|link| link.orders)
    }

    /// Returns the parts of an observation that come from these answers.
    pub(super) fn observe(&self, c: &Cluster, cx: &Context) -> Observation {
        let now = cx.moment(c);
        let node = self.newest.as_ref().map(|answer| {
            let mut node = answer.status.clone();
            for peer in &mut node.peers {
                let link = self.links[host_named(&peer.name)].as_ref();
                let published = link.and_then(|link| link.published.as_ref());
                let fresh =
                    published.filter(|published| now.since(published.report.at) < REPORT_FRESH);
                let ready_in_epoch = fresh.and_then(|published| published.ready_in_epoch);
                peer.is_candidate &= ready_in_epoch.is_some();
                peer.is_heir &= ready_in_epoch == Some(node.epoch);
                peer.report = fresh.map(|published| published.report.clone());
            }
            node
        });
        let is_awaited =
            |link: &Link| link.orders.is_none() && c.now < link.since + ORDERS_PATIENCE_NS;
        Observation {
            now,
            node,
            exited_epoch: self
                .term
                .filter(|term| term.1 != c.nodes[cx.me].boot)
                .map(|term| term.0),
            sightings: self.sightings.iter().flatten().cloned().collect(),
            awaits_orders: self.links.iter().flatten().any(is_awaited),
            gateway: self.gateway(),
            networks: self.networks(c.now, cx),
            network_move_wait: cx.setup.network_move_wait_ns.map(Duration::from_nanos),
            ..Observation::default()
        }
    }
}
