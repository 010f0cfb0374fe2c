//! The states of the supervisor, and one step from an observation to its actions.
//!
//! [`service`] has the transitions of a service that is on this host, [`role`] those that lead to
//! and from the Primary's role, [`routing`] the calls of a provider, and [`report`] the results.
//! [`deadline`] has the time of the next step.

mod deadline;
mod report;
mod role;
mod routing;
mod service;
#[cfg(test)]
mod tests;

use std::mem::discriminant;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::calls::Calls;
use crate::candidacy::Candidacy;
use crate::choice::{Choice, Host};
use crate::handover::{Duty, Handover};
use crate::health::Health;
use crate::lease::{self, Lease};
use crate::networks::Widening;
use crate::outages::Outages;
use crate::permission::Permission;
use crate::provider::Provider;
use crate::retreat::Retreat;
use crate::time::Streak;
use crate::track::Track;
use crate::{Action, Moment, Observation, Orders, Reason, Report, claims};

/// The kind of service, which selects the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The `unit` of `[failover]`.
    Unit,
    /// The `command` of `[failover]`.
    Command,
    /// The service of `[service]`.
    Declared,
}

/// The config of a supervisor.
#[derive(Debug, Clone)]
pub struct Settings {
    /// This node's name.
    pub name: String,
    /// The kind of service.
    pub kind: Kind,
    /// The length of a lease, until a status shows it.
    pub lease: Duration,
    /// The time from a promotion to the start, by which a stop may outlast the lease.
    pub start_delay: Duration,
    /// How long a planned stop may take.
    pub stop_timeout: Duration,
    /// The node that gets the service when the choice is free.
    pub prefer: Option<String>,
    /// Whether a provider routes an address to the service.
    pub has_provider: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The service is not on this host.
    Idle,
    /// The service starts or runs. Its data was last known to be current in this epoch.
    Serving(u64),
    /// A `[service]` runs without the network, and waits for a lease.
    Silenced(Silenced),
    Stopping(Manner, Then),
    /// The service has stopped, and the node gives up the Primary's role.
    Resigning,
    Ended,
}

impl State {
    /// Whether the two differ at most in their epochs and times.
    fn is_like(self, other: Self) -> bool {
        match (self, other) {
            (Self::Stopping(a, _), Self::Stopping(b, _)) => discriminant(&a) == discriminant(&b),
            _ => discriminant(&self) == discriminant(&other),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Silenced {
    /// The last epoch in which the service's data was known to be current.
    epoch: u64,
    since: Moment,
    /// The service is killed if its silence is not confirmed by this time.
    confirm_by: Moment,
    /// The time for which the node has had a lease, without all claims.
    unclaimed: Streak,
}

/// How a stop relates to the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Manner {
    /// The service may answer its clients while the lease of this epoch holds.
    Open(u64),
    /// The processes answer no client from the volumes, and need no lease.
    Detached,
    /// A `[service]` is silenced, and can still write its cache if the lease returns.
    Silenced(Silenced),
    /// The devices of a `[service]` are failed, and its units killed.
    Discarded(Silenced),
}

/// The step after a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    Stay,
    Resign,
}

/// The state that a supervisor passes to the program that replaces it. Older and newer versions
/// read its serialized form.
#[derive(Clone, Serialize, Deserialize)]
pub struct Memory {
    #[serde(flatten)]
    lease: Lease,
    #[serde(flatten)]
    candidacy: Candidacy,
    track: Track,
    #[serde(default)]
    permission: Permission,
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<Provider>,
    /// Whether the units were started, and the service has not passed a check since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_starting: bool,
    #[serde(default, skip_serializing_if = "Retreat::is_blank")]
    retreat: Retreat,
}

/// The state machine of one host.
#[derive(Clone)]
pub struct Supervisor {
    settings: Settings,
    state: State,
    lease: Lease,
    candidacy: Candidacy,
    handover: Handover,
    calls: Calls,
    permission: Permission,
    health: Health,
    track: Track,
    outages: Outages,
    provider: Provider,
    /// This node's latest epoch as Primary and the end of its lease, until its exit is reported.
    term: Option<(u64, Moment)>,
    /// The time for which another host has had the gateway, and this one has not.
    without_gateway: Streak,
    /// The time for which another host has had a link, and this one has not.
    without_link: Streak,
    /// The time for which another host has had the provider's address, and this one cannot take it.
    without_route: Streak,
    widening: Widening,
    retreat: Retreat,
    /// The previous observation. During a step it is the current one, without a stale status.
    seen: Observation,
    actions: Vec<Action>,
    report: Report,
    /// Whether the last step has had no effect, so that another one would have none either.
    is_at_rest: bool,
}

impl Supervisor {
    /// Returns a supervisor that continues with the service that its first observation shows.
    #[must_use]
    pub fn new(settings: Settings, memory: Option<Memory>) -> Self {
        let memory = memory.unwrap_or_else(|| Memory {
            lease: Lease::new(settings.lease),
            candidacy: Candidacy::default(),
            track: Track::default(),
            permission: Permission::default(),
            provider: None,
            is_starting: false,
            retreat: Retreat::default(),
        });
        Self {
            provider: if settings.has_provider {
                memory.provider.unwrap_or_default()
            } else {
                Provider::default()
            },
            settings,
            state: State::Idle,
            lease: memory.lease,
            candidacy: memory.candidacy,
            handover: Handover::default(),
            calls: Calls::default(),
            permission: memory.permission,
            health: if memory.is_starting {
                Health::default()
            } else {
                Health::adopted()
            },
            track: memory.track,
            outages: Outages::default(),
            term: None,
            without_gateway: Streak::default(),
            without_link: Streak::default(),
            without_route: Streak::default(),
            widening: Widening::default(),
            retreat: memory.retreat,
            seen: Observation::default(),
            actions: Vec::new(),
            report: Report::default(),
            is_at_rest: false,
        }
    }

    /// Returns the time until which the first step should wait for a status, so that a running
    /// service is not stopped for lack of one.
    #[must_use]
    pub fn first_step_by(&self, now: Moment) -> Moment {
        let known = self.lease.stop_at();
        known.map_or(now.after(lease::FRESH), |at| {
            at.max(now.after(self.lease.margin()))
        })
    }

    /// Takes one step, and returns its actions.
    ///
    /// # Panics
    /// Panics if the time has gone backwards.
    pub fn step(&mut self, mut seen: Observation) -> Vec<Action> {
        let now = seen.now;
        assert!(now >= self.seen.now, "the clock is monotonic");
        seen.node.take_if(|node| now >= node.stale_at());
        let (state, report) = (self.state, self.report.clone());
        let before = std::mem::replace(&mut self.seen, seen);
        self.follow_cluster(&before);
        self.follow_driver();
        self.follow_provider();
        let duty = self.duty();
        self.obey(&duty);
        match self.state {
            State::Serving(epoch) => self.while_serving(epoch),
            State::Silenced(silenced) => self.while_silenced(silenced, now.since(before.now)),
            State::Stopping(manner, then) => {
                self.while_stopping(manner, then, now.since(before.now))
            }
            State::Idle | State::Resigning | State::Ended => {}
        }
        self.seek_better_host();
        self.seek_more_networks();
        self.seek_phone_port();
        self.report_exit();
        self.seek_promotion(&duty);
        match self.state {
            State::Idle => self.start_if_due(),
            State::Resigning => self.while_resigning(),
            _ => {}
        }
        self.call_provider();
        self.update_report();
        self.count_calls();
        // The wait for the claims restarts with the step after a pause of the host.
        let was_paused =
            matches!(state, State::Silenced(_)) && now.since(before.now) > self.lease.margin();
        self.is_at_rest = !was_paused
            && state.is_like(self.state)
            && report == self.report
            && self.actions.iter().all(Action::is_repeated);
        std::mem::take(&mut self.actions)
    }

    fn follow_cluster(&mut self, before: &Observation) {
        let (seen, now) = (&self.seen, self.seen.now);
        self.lease.follow(seen.node.as_ref(), now);
        self.candidacy.follow(seen);
        if let Some(node) = seen.node.as_ref().filter(|node| node.is_primary) {
            self.term = Some((
                node.epoch,
                node.at.after(node.lease_left.unwrap_or_default()),
            ));
        }
        let is_superseded = |epoch| claims::is_superseded(seen, &self.settings.name, epoch);
        if self
            .lease
            .follow_reservation(seen.reservation, is_superseded, now)
        {
            self.log("repld restarts under a reservation: the service keeps running");
        }
        let rewinds = |seen: &Observation| seen.node.as_ref().is_some_and(|node| node.rewinds);
        if rewinds(&self.seen) && !rewinds(before) {
            self.log("a volume is being rewound: the service cannot start until that ends");
        }
        if let Some(orders) = self.seen.orders {
            self.log_changes(self.permission.orders(), orders);
            self.permission.follow_orders(orders, now);
        }
        self.permission.follow_service(self.runs_anywhere(), now);
        let node = self.seen.node.as_ref();
        if matches!(self.state, State::Serving(_) | State::Silenced(_)) {
            self.permission.on_started();
        } else if node.is_some_and(|n| !n.is_primary && self.candidacy.is_settled_at(n.at)) {
            self.permission.on_secondary();
        }
    }

    fn log_changes(&mut self, old: Orders, new: Orders) {
        match (old.maintenance.is_on, new.maintenance.is_on) {
            (false, true) => {
                self.log("maintenance is on: no promotion, move or restart until it ends")
            }
            (true, false) => self.log("maintenance is off"),
            _ => {}
        }
        match (old.stopped.is_on, new.stopped.is_on) {
            (false, true) => self.log("an operator has stopped the service on all hosts"),
            (true, false) => self.log("an operator has started the service again"),
            _ => {}
        }
    }

    fn duty(&mut self) -> Duty {
        let (seen, me) = (&self.seen, &self.settings.name);
        let duty = |node| {
            self.handover
                .duty(seen.planned.as_ref(), me, node, seen.now)
        };
        seen.node.as_ref().map_or(Duty::None, duty)
    }

    /// Carries out a shutdown, a planned move and an order to stop.
    fn obey(&mut self, duty: &Duty) {
        if self.resigns() {
            return;
        }
        if self.seen.shuts_down {
            self.log("shutting down: stopping the service and demoting this node");
            self.stop(Reason::Shutdown, Then::Resign);
        } else if let Duty::Release(to) = duty {
            self.log(format!(
                "moving to {to}: stopping the service and demoting this node"
            ));
            self.retreat.on_release();
            self.stop(Reason::Move, Then::Resign);
        } else if self.permission.demands_stop() {
            self.stop(Reason::Order, Then::Stay);
        }
    }

    fn resigns(&self) -> bool {
        matches!(
            self.state,
            State::Stopping(_, Then::Resign) | State::Resigning | State::Ended
        )
    }

    fn is_declared(&self) -> bool {
        self.settings.kind == Kind::Declared
    }

    fn in_maintenance(&self) -> bool {
        self.permission.orders().maintenance.is_on
    }

    fn choice(&self) -> Option<Choice<'_>> {
        let (node, service) = (self.seen.node.as_ref()?, &self.seen.service);
        let is_able = !self.resigns()
            && !service.has_obstacle
            && service.link_fault.is_none()
            && !self.provider.lacks_access();
        Some(Choice {
            settings: &self.settings,
            node,
            is_ready: node.is_ready && is_able,
            own: Host {
                name: &self.settings.name,
                gateway: self.seen.gateway,
                networks: &self.seen.networks,
                has_failed: self.permission.has_failed(),
                handicap: self.seen.handicap,
                standing: Some(self.seen.standing),
            },
        })
    }

    /// Whether the result of the latest [`Action::CountCalls`] may permit a stop.
    #[must_use]
    pub fn is_count_awaited(&self) -> bool {
        self.calls.is_awaited
    }

    fn log(&mut self, line: impl Into<String>) {
        self.actions.push(Action::Log(line.into()));
    }

    fn warn(&mut self, line: impl Into<String>) {
        self.actions.push(Action::Warn(line.into()));
    }
}
