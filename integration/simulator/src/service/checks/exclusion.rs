//! Only one host is on the network, and its data is current (A2 to A5).

use supervisor::Exposure;

use super::facts::{Facts, is_replaced};
use crate::service::host::Host;
use crate::service::host::network::LIFETIME_MARGIN_NS;
use crate::world::{Cluster, SECOND};

#[derive(Default)]
pub(super) struct Exclusion {
    /// The start of the newest run that has written to the volume.
    newest_writer: u64,
    /// The time of the tick at which that run's first write was known to be acknowledged.
    written_at: u64,
    was_silenced: [bool; 3],
    /// The last time at which each supervisor allowed the address.
    open_at: [u64; 3],
}

impl Exclusion {
    pub(super) fn check(&mut self, c: &Cluster, hosts: &[Host], facts: &[Facts]) {
        let (now, mut audible) = (c.now, None);
        for (host, facts) in hosts.iter().zip(facts) {
            let me = host.cx.me;
            self.check_continuation(c, host);
            let is_audible = host.is_audible(now) && !self.is_excused(host, facts, now);
            if is_audible && let Some(other) = audible.replace(me) {
                panic!("A2, A3: hosts {other} and {me} both have the address or reach a trunk");
            }
            let Some(instance) = &host.instance else {
                continue;
            };
            if instance.device.written_at.is_some() && instance.began > self.newest_writer {
                (self.newest_writer, self.written_at) = (instance.began, now);
            }
            if instance.began < self.newest_writer {
                assert!(!is_audible, "A4: host {me} serves from stale data");
                assert!(
                    instance.device.written_at < Some(self.written_at),
                    "A4: host {me} writes stale data"
                );
            }
            if host.cx.setup.is_declared() {
                // A start takes time in the model, but the rules must not depend on that.
                assert!(
                    !(is_audible && is_replaced(c, me, instance)),
                    "A3: host {me} is on the network in another node's term"
                );
                let is_gone = instance.device.has_failed() && !instance.units.have_processes();
                assert!(
                    is_gone || !facts.knows_successor.has_lasted(3 * SECOND, now),
                    "A5: host {me} keeps its service in another node's term"
                );
            }
        }
    }

    /// Returns whether the host is within one of the overlaps that the manual lists.
    fn is_excused(&self, host: &Host, facts: &Facts, now: u64) -> bool {
        let setup = host.cx.setup;
        let (lease_ns, reaction_ns) = (setup.lease_ns(), 3 * setup.tick_ns());
        // The last reading of the reservation is valid for one lease (R7).
        if facts
            .fenced_reservation
            .held_within(lease_ns + setup.start_delay_ns, now)
        {
            return true;
        }
        if !setup.is_declared() {
            // Only a `[service]` keeps the lease through a demotion (L3).
            if facts
                .deposed
                .held_within(lease_ns + setup.start_delay_ns, now)
            {
                return true;
            }
            // A `unit` or `command` has no silencer, so its stop begins when the supervisor returns.
            return facts
                .unsupervised
                .held_within(setup.start_delay_ns + reaction_ns, now);
        }
        let has_resumed = now < host.cx.troubles.stunned + reaction_ns;
        // A supervisor that returns allows an eighth of a lease for the silence.
        let grace_ns = lease_ns / 8 + reaction_ns;
        let lifetime_end = self.open_at[host.cx.me] + lease_ns + LIFETIME_MARGIN_NS;
        let may_have_address =
            facts.address_unguarded.held_within(grace_ns, now) && now <= lifetime_end;
        let may_send = facts.packets_unguarded.held_within(grace_ns, now)
            || (has_resumed && facts.filter_fault.held_since(now));
        (has_resumed || may_have_address || !host.has_address(now))
            && (may_send || !host.reaches_trunk(now))
    }

    /// Checks that a silenced service continues only with its original device.
    fn check_continuation(&mut self, c: &Cluster, host: &Host) {
        let (me, driver) = (host.cx.me, host.driver.as_ref());
        let exposure = driver.map(|driver| driver.machine.exposure());
        let was_silenced = std::mem::replace(
            &mut self.was_silenced[me],
            matches!(exposure, Some(Exposure::Silent(_))),
        );
        if !matches!(exposure, Some(Exposure::Open(_))) {
            return;
        }
        if host.is_supervised(c.now) {
            self.open_at[me] = c.now;
        }
        if let Some(instance) = host
            .instance
            .as_ref()
            .filter(|i| was_silenced && i.units.have_processes())
        {
            let status_at = driver.and_then(|driver| driver.news.status_at());
            assert!(
                status_at.is_some_and(|at| instance.device.connected_at >= at),
                "A4: host {me} continues without an accepted claim"
            );
        }
    }
}
