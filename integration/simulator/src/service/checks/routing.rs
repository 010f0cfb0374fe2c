//! The provider's address follows the service, and the reports about it are true (A14 to A17).

use supervisor::{Access, Action, Call, Exposure, Reason, Route};

use super::facts::Fact;
use crate::service::cloud::Cloud;
use crate::service::host::Host;
use crate::service::setup::host_named;
use crate::world::{Cluster, SECOND};

/// The longest time from the start of a check to the next call.
const CHECK_NS: u64 = 30 * SECOND;
/// That time for the other calls, which outlast a slow provider.
const SLOW_CALL_NS: u64 = 45 * SECOND;
/// An old answer and two calls that time out fit into this time.
const FAULT_NS: u64 = 3 * CHECK_NS;

/// The history of one host.
#[derive(Default)]
struct History {
    /// The service is on the network, or the host stands by.
    should_call: Fact,
    next_call_by: u64,
    /// The service is on the network and the provider works, but the address stays elsewhere.
    misrouted: Fact,
    /// The host stands by, and each call fails.
    locked_out: Fact,
    open: Fact,
    troubled: Fact,
    has_address: Fact,
    /// The time at which the last move to this host was planned.
    planned_at: u64,
    was_target: bool,
}

#[derive(Default)]
pub(super) struct Routing([History; 3]);

impl Routing {
    pub(super) fn check(&mut self, c: &Cluster, host: &Host, cloud: &Cloud) {
        let (me, now) = (host.cx.me, c.now);
        let driver = host.driver.as_ref().filter(|_| host.is_supervised(now));
        let is_exposed =
            driver.is_some_and(|driver| matches!(driver.machine.exposure(), Exposure::Open(_)));
        let serves = is_exposed && host.instance.as_ref().is_some_and(|i| !i.is_stopping());
        let stands_by = driver.is_some()
            && host.instance.is_none()
            && c.primary().is_some_and(|primary| primary != me);
        let (past, is_closed) = (&mut self.0[me], cloud.is_closed_to(host, now));
        let planned = host.repld.planned.as_ref().map(|(planned, _)| planned);
        let is_target =
            planned.is_some_and(|p| host_named(&p.to) == me && p.epoch >= c.nodes[me].view.epoch.0);
        if !std::mem::replace(&mut past.was_target, is_target) && is_target {
            past.planned_at = now;
        }
        past.open.record(!is_closed, now);
        past.should_call.record(serves || stands_by, now);
        past.misrouted.record(
            serves && cloud.serves(host, now) && cloud.owner != Some(me),
            now,
        );
        past.locked_out
            .record(stands_by && !is_target && is_closed, now);
        past.troubled.record(!cloud.serves(host, now), now);
        past.has_address.record(cloud.owner == Some(me), now);
        let Some((driver, (route, access))) =
            driver.and_then(|d| Some((d, d.machine.report().routing.as_ref()?)))
        else {
            return;
        };
        if let Some(program) = &driver.program {
            past.next_call_by = program.began
                + if program.call == Call::Check {
                    CHECK_NS
                } else {
                    SLOW_CALL_NS
                };
            // The checks of A2 and A3 tie the exposure to the real lease.
            assert!(
                program.call != Call::Take || is_exposed,
                "A14: host {me} takes the address without a lease"
            );
        }
        assert!(
            !past.should_call.has_lasted(CHECK_NS, now) || now < past.next_call_by,
            "A15, A17: host {me} has stopped asking the provider"
        );
        assert!(
            !past.misrouted.has_lasted(SLOW_CALL_NS + 10 * SECOND, now),
            "A15: host {me} does not take the address again"
        );
        let is_told = driver.told_elsewhere || past.misrouted.has_lasted(CHECK_NS, now);
        assert!(
            !is_told || *route != Route::Here,
            "A16: host {me} reports an address that it lacks"
        );
        assert!(
            !past.locked_out.has_lasted(FAULT_NS, now) || matches!(access, Access::Fails(_)),
            "A17: host {me} reports no lack of access"
        );
    }

    /// Returns whether the address is a true reason for a move between these hosts.
    pub(super) fn explains_move(&self, from: usize, to: usize, now: u64) -> bool {
        self.0[from].troubled.held_within(FAULT_NS, now)
            && self.0[to].has_address.held_within(FAULT_NS, now)
    }

    /// Checks that a planned move leaves a working address only for a host with access.
    pub(super) fn check_action(&self, host: &Host, action: &Action) {
        if let (
            Action::Stop {
                reason: Reason::Move,
                ..
            },
            Some((planned, _)),
        ) = (action, &host.repld.planned)
        {
            let to = host_named(&planned.to);
            assert!(
                self.0[to].open.held_since(self.0[to].planned_at),
                "A17: the service moves to host {to}, which has had no access since the move was planned"
            );
        }
    }
}
