//! The recent history of the conditions that the rules refer to.

use replicator::view::{Role, View};
use supervisor::UnitState;

use crate::service::host::Host;
use crate::service::host::instance::Instance;
use crate::service::host::status::answers;
use crate::service::host::units::{Ailment, SERVER, UNITS};
use crate::service::setup::NETWORKS;
use crate::world::{Cluster, SECOND, node_id};

/// A supervisor may act on a condition this long after its end: a check takes up to 2 s.
const LAG_NS: u64 = 3 * SECOND;

/// The history of one condition.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Fact {
    true_at: Option<u64>,
    false_at: u64,
}

impl Fact {
    pub(super) fn record(&mut self, holds: bool, now: u64) {
        if holds {
            self.true_at = Some(now)
        } else {
            self.false_at = now
        }
    }

    /// Returns whether the condition has held at any time from `at` on.
    pub(super) fn held_since(self, at: u64) -> bool {
        self.true_at >= Some(at)
    }

    pub(super) fn held_within(self, time_ns: u64, now: u64) -> bool {
        self.held_since(now.saturating_sub(time_ns))
    }

    /// Returns whether the condition has held throughout the last `time_ns`.
    pub(super) fn has_lasted(self, time_ns: u64, now: u64) -> bool {
        now >= self.false_at + time_ns
    }
}

#[derive(Default, Debug)]
pub(super) struct Facts {
    pub(super) lease: Fact,
    /// The node has just given up the Primary's role, although the service was on the network.
    pub(super) deposed: Fact,
    was_primary: bool,
    /// Less than half of the lease is left, or no status can show more.
    pub(super) doubt: Fact,
    /// Any node records this one as fenced.
    pub(super) fenced: Fact,
    pub(super) fenced_reservation: Fact,
    /// Another node has won a later epoch than that of the service.
    pub(super) other_term: Fact,
    /// The host's own core follows another Primary, and the supervisor can ask it.
    pub(super) knows_successor: Fact,
    pub(super) unsupervised: Fact,
    /// Neither the supervisor nor the silencer can remove the address.
    pub(super) address_unguarded: Fact,
    /// Neither the supervisor, the silencer nor the filter can stop the packets.
    pub(super) packets_unguarded: Fact,
    pub(super) filter_fault: Fact,
    /// The phones do not reach the service here.
    pub(super) no_network: Fact,
    pub(super) no_carrier: Fact,
    /// The host does not reach that one of the other networks.
    pub(super) lost: [Fact; NETWORKS.len()],
    pub(super) idle: Fact,
    /// The rules allow a restart of the unit.
    pub(super) dead: [Fact; UNITS.len()],
    /// The server has any ailment, or has had one since the probe could last pass.
    ailing_since: Option<u64>,
    well: Fact,
    /// The supervisor may still act on anything that was true from this time on.
    pub(super) horizon: u64,
}

impl Facts {
    pub(super) fn follow(&mut self, c: &Cluster, host: &Host) {
        let (me, now, troubles) = (host.cx.me, c.now, &host.cx.troubles);
        let (view, is_supervised) = (&c.nodes[me].view, host.is_supervised(now));
        let is_primary = c.up(me) && view.role == Role::Primary;
        let left_ns = if is_primary {
            view.lease_until.since(c.local(me, now))
        } else {
            0
        };
        let is_informed = is_supervised && answers(c, me, me) && now >= troubles.slow_status;
        self.lease.record(left_ns > 0, now);
        let was_primary = std::mem::replace(&mut self.was_primary, is_primary);
        self.deposed.record(
            was_primary && !is_primary && c.up(me) && host.is_audible(now),
            now,
        );
        self.doubt
            .record(left_ns < host.cx.setup.lease_ns() / 2 || !is_informed, now);
        let is_fenced = view.fenced
            || c.nodes
                .iter()
                .any(|n| n.peer(me).is_some_and(|peer| peer.fenced));
        self.fenced.record(is_fenced, now);
        let was_fenced = is_fenced
            || self
                .fenced_reservation
                .held_within(host.cx.setup.tick_ns(), now);
        self.fenced_reservation
            .record(was_fenced && host.repld.reservation.is_some(), now);
        let term = host
            .instance
            .as_ref()
            .map_or(u64::MAX, |instance| instance.device.term);
        let has_successor = |view: &View| {
            view.epoch.0 > term && view.primary.is_some_and(|node| node != node_id(me))
        };
        self.other_term
            .record(c.nodes.iter().any(|node| has_successor(&node.view)), now);
        self.knows_successor
            .record(is_informed && has_successor(view), now);

        self.unsupervised.record(!is_supervised, now);
        let (is_slow, is_broken) = (now < troubles.slow_filter, now < troubles.broken_filter);
        self.filter_fault.record(is_slow || is_broken, now);
        let has_silencer = host.network.has_silencer();
        self.address_unguarded
            .record(!has_silencer && (!is_supervised || is_slow), now);
        self.packets_unguarded.record(
            !has_silencer
                && is_broken
                && (!is_supervised || now < troubles.stunned + host.cx.setup.tick_ns()),
            now,
        );
        self.no_carrier.record(now < troubles.no_carrier, now);
        for (fact, until) in self.lost.iter_mut().zip(troubles.no_network) {
            fact.record(now < until, now);
        }
        self.idle.record(!troubles.has_calls(now), now);
        let lacks_address = host.instance.is_some() && !host.network.is_ready(now);
        self.no_network.record(
            now < troubles.no_carrier.max(troubles.no_gateway) || lacks_address,
            now,
        );
        if let Some(instance) = &host.instance {
            let is_well =
                instance.units.ailment.is_none() && !lacks_address && !instance.device.waits(now);
            self.well.record(is_well && is_supervised, now);
            self.ailing_since
                .take_if(|_| self.well.has_lasted(LAG_NS, now));
            if instance.units.ailment.is_some() {
                self.ailing_since.get_or_insert(now);
            }
            for unit in 0..UNITS.len() {
                let is_dead = self.is_dead(instance, unit, now);
                self.dead[unit].record(is_dead, now);
            }
        }
        if !self.unsupervised.held_within(LAG_NS, now) {
            self.horizon = now.saturating_sub(LAG_NS);
        }
    }

    fn is_dead(&self, instance: &Instance, unit: usize, now: u64) -> bool {
        let units = &instance.units;
        let has_lasted = |since: u64, seconds: u64| now + LAG_NS >= since + seconds * SECOND;
        let has_ailed = |seconds| {
            self.ailing_since
                .is_some_and(|since| has_lasted(since, seconds))
        };
        match (
            units.all[unit].state,
            units.ailment.as_ref().filter(|_| unit == SERVER),
        ) {
            (UnitState::Failed, _) | (_, Some((Ailment::Deaf, _))) => true,
            (UnitState::Stopped, _) => {
                // A package does not start a disabled unit again, so the wait ends with the upgrade.
                let since = units.all[unit].since;
                now >= units.upgrade_until && (since < units.upgrade_until || has_lasted(since, 20))
            }
            (_, Some((Ailment::Frozen, _))) => has_ailed(15),
            (_, Some((Ailment::Deadlocked | Ailment::Overloaded, _))) => has_ailed(120),
            (_, None | Some((Ailment::Busy, _))) => false,
        }
    }
}

/// Returns whether another node has served a term since the service's device was last connected.
pub(super) fn is_replaced(c: &Cluster, me: usize, instance: &Instance) -> bool {
    c.nodes
        .iter()
        .any(|node| node.index != me && node.term > instance.device.term)
}
