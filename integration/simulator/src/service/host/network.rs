//! The address, the packet filter and the silencer of a `[service]`.

use std::mem::discriminant;

use supervisor::{Exposure, ObservedService, Silence};

use super::{Context, Troubles};
use crate::world::{Cluster, SECOND};

/// The kernel keeps an address for this much longer than a lease.
pub(crate) const LIFETIME_MARGIN_NS: u64 = 3 * SECOND;
/// The silencer kills a supervisor that sends no order for this long after its deadline.
const HANG_NS: u64 = 3 * SECOND;

#[derive(Debug)]
struct Silencer {
    deadline: u64,
    /// The time for which the silencer has run since its deadline, without a new order.
    overdue_ns: u64,
}

/// The process that the silencer kills.
#[derive(Default)]
pub(super) struct Kills {
    pub(super) units: bool,
    pub(super) supervisor: bool,
}

#[derive(Default, Debug)]
pub(crate) struct Network {
    /// The supervisor's last exposure, and whether the run needed its address then.
    goal: Option<(Exposure, bool)>,
    /// Whether the supervisor's worker thread has carried out the goal.
    is_applied: bool,
    /// The end of the address's lifetime.
    address_until: u64,
    /// The deadline that the kernel compares for each packet.
    filter_until: u64,
    silencer: Option<Silencer>,
}

impl Network {
    pub(crate) fn has_address(&self, now: u64) -> bool {
        now < self.address_until
    }

    pub(super) fn passes_packets(&self, now: u64, troubles: &Troubles) -> bool {
        now < self.filter_until || now < troubles.broken_filter
    }

    pub(crate) fn has_silencer(&self) -> bool {
        self.silencer.is_some()
    }

    /// Returns whether the driver regards the address as added.
    pub(crate) fn is_ready(&self, now: u64) -> bool {
        self.is_applied && self.has_silencer() && self.has_address(now)
    }

    /// Returns whether the last run has left the network, as far as the driver knows.
    pub(super) fn is_cleared(&self) -> bool {
        self.goal
            .is_none_or(|(exposure, _)| exposure == Exposure::Absent && self.is_applied)
    }

    pub(super) fn forget_goal(&mut self) {
        (self.goal, self.is_applied) = (None, false);
    }

    /// Takes the steps of the supervisor's main loop.
    pub(super) fn expose(
        &mut self,
        c: &Cluster,
        cx: &Context,
        exposure: Exposure,
        needs_address: bool,
    ) {
        let is_open = matches!(exposure, Exposure::Open(_));
        let needs_address = needs_address && is_open;
        let before = self.goal.replace((exposure, needs_address));
        self.is_applied &= before.is_some_and(|(old, needed)| {
            discriminant(&old) == discriminant(&exposure) && needed == needs_address
        });
        self.filter_until = 0;
        match exposure {
            Exposure::Open(at) | Exposure::Silent(at) => {
                let deadline = cx.global(c, at);
                if is_open {
                    self.filter_until = deadline;
                }
                self.silencer = (c.now >= cx.troubles.no_silencer).then_some(Silencer {
                    deadline,
                    overdue_ns: 0,
                });
            }
            Exposure::Absent if self.is_applied => self.silencer = None,
            Exposure::Absent => {}
        }
    }

    /// Takes the steps of the supervisor's worker thread.
    pub(super) fn work(&mut self, now: u64, cx: &Context) {
        let Some((_, needs_address)) = self.goal.filter(|_| now >= cx.troubles.slow_filter) else {
            return;
        };
        self.is_applied = true;
        if !needs_address || now >= self.filter_until {
            self.address_until = 0;
        } else if now >= cx.troubles.no_carrier && (self.has_silencer() || self.has_address(now)) {
            self.address_until = now + cx.setup.lease_ns() + LIFETIME_MARGIN_NS;
        }
    }

    /// Takes the steps of the kernel and the silencer. The real silencer also acts on a demotion, but
    /// safety must not depend on that race.
    pub(super) fn advance(&mut self, now: u64, elapsed_ns: u64, troubles: &Troubles) -> Kills {
        if now < troubles.no_carrier {
            self.address_until = 0;
        }
        self.silencer.take_if(|_| now < troubles.no_silencer);
        let Some(silencer) = self
            .silencer
            .as_mut()
            .filter(|silencer| now >= silencer.deadline)
        else {
            return Kills::default();
        };
        (self.address_until, self.filter_until) = (0, 0);
        let was_patient = silencer.overdue_ns < HANG_NS;
        silencer.overdue_ns += elapsed_ns;
        Kills {
            units: now < troubles.broken_filter,
            supervisor: was_patient && silencer.overdue_ns >= HANG_NS,
        }
    }

    pub(super) fn describe(&self, now: u64, troubles: &Troubles, view: &mut ObservedService) {
        view.silence = match self.goal {
            _ if !self.is_applied => Silence::Unconfirmed,
            None | Some((Exposure::Open(_), _)) => Silence::Unconfirmed,
            Some((Exposure::Silent(_), _)) if now < troubles.broken_filter => {
                Silence::Failed("there is no packet filter".to_owned())
            }
            Some(_) => Silence::Confirmed,
        };
        view.address_fault = (!self.is_ready(now)).then(|| "the address is missing".to_owned());
        view.link_fault = (now < troubles.no_carrier).then(|| "there is no carrier".to_owned());
    }
}
