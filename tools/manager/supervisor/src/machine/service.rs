//! The transitions of a service that is on this host (A1 to A5, A9).

use std::time::Duration;

use super::{Kind, Manner, Silenced, State, Supervisor, Then};
use crate::health::{Context, Health, Verdict};
use crate::time::Streak;
use crate::{Action, Cleanup, End, Moment, Reason, Remedy, Run, Silence, claims};

/// The leases for which a stopping `[service]` waits for a lease to write its cache.
const FLUSH_LEASES: u32 = 2;

impl Supervisor {
    /// Applies the changes of the service that no action has caused, and the end of a stop.
    pub(super) fn follow_driver(&mut self) {
        let (service, now) = (&self.seen.service, self.seen.now);
        let epoch = service.start_epoch.unwrap_or(0);
        match (self.state, service.run) {
            (State::Idle, Run::Starting | Run::Started) => {
                self.state = State::Serving(epoch);
                self.outages.on_working(now);
            }
            (State::Idle, Run::Stopping) => {
                self.state = State::Stopping(Manner::Detached, Then::Stay)
            }
            (State::Idle, Run::Abandoned) => {
                self.state = State::Stopping(Manner::Silenced(self.silence(epoch)), Then::Stay);
                self.actions.push(Action::Stop {
                    reason: Reason::Abandoned,
                    kill_at: now,
                    is_sick: true,
                });
                self.outages.on_working(now);
                self.interrupt(Reason::Abandoned.cause());
            }
            _ => {}
        }
        if let Some(end) = self.seen.service.end.take() {
            self.on_end(&end);
        }
        if self.seen.service.run == Run::Stopped {
            self.state = match self.state {
                State::Stopping(_, Then::Resign) | State::Resigning => State::Resigning,
                State::Ended => State::Ended,
                _ => State::Idle,
            };
        }
    }

    fn on_end(&mut self, end: &End) {
        // The unit stays wanted, because the lease must stop it if an operator starts it again.
        let is_unit = self.settings.kind == Kind::Unit && self.seen.service.run != Run::Stopped;
        if is_unit && self.permission.excuses_inactive_unit(self.seen.now) {
            return;
        }
        match self.state {
            State::Serving(_) => self.warn(&end.how),
            _ => self.log(&end.how),
        }
        match self.state {
            State::Serving(_) if end.had_started => self.fail(&end.how, "the service has ended"),
            State::Serving(_) => self.fail(&end.how, "the service cannot be started"),
            // A start that fails without a lease says nothing about this host.
            State::Silenced(_) => self.stop(Reason::Failed, Then::Stay),
            _ => {}
        }
    }

    /// Handles a failure of the service. The status shows `how`, and the log shows `what`.
    fn fail(&mut self, how: &str, what: &str) {
        let now = self.seen.now;
        self.track.fail(how, now);
        self.interrupt(how);
        let pause = self.is_declared().then(|| self.permission.on_failure(now));
        if self.in_maintenance() {
            self.warn(format!(
                "{what}: it stays stopped, because maintenance is on"
            ));
        } else if let Some(pause) = pause {
            let seconds = pause.as_secs();
            self.warn(format!(
                "{what}: trying again in {seconds} s, unless another host can run it"
            ));
        } else {
            self.give_up(what);
        }
        self.stop(Reason::Failed, Then::Stay);
    }

    fn interrupt(&mut self, cause: &str) {
        self.outages.interrupt(cause, Remedy::Restarted(Vec::new()));
    }

    /// Whether the orders and the last failure permit a start.
    fn may_start(&self) -> bool {
        let now = self.seen.now;
        let rewinds = self.seen.node.as_ref().is_some_and(|node| node.rewinds);
        !rewinds
            && !self.seen.awaits_orders
            && !self.candidacy.rests(now)
            && self.permission.allows_start(now)
    }

    /// Whether the node has a lease, and the previous Primary's service has had its time to stop.
    fn may_answer(&self) -> bool {
        if planted!(StartDuringPromotion) && self.candidacy.has_open_request() {
            return true;
        }
        let (since, now) = (self.lease.primary_since(), self.seen.now);
        self.lease.is_valid(now)
            && since.is_some_and(|at| now.since(at) >= self.settings.start_delay)
    }

    /// Starts the service on a Primary (A1).
    pub(super) fn start_if_due(&mut self) {
        let Some(node) = self
            .seen
            .node
            .as_ref()
            .filter(|_| self.may_answer() && self.may_start())
        else {
            return;
        };
        match self.seen.service.cleanup {
            Cleanup::Flushes | Cleanup::Removes => {}
            Cleanup::Hangs => {
                let why = "the devices and mounts of its last run cannot be removed; see dmesg";
                self.permission.on_start();
                self.fail(
                    why,
                    &format!("the service cannot be started, because {why}"),
                );
            }
            Cleanup::Done => {
                let epoch = node.epoch;
                self.log("this node is Primary: starting the service");
                self.permission.on_start();
                (self.state, self.health) = (State::Serving(epoch), Health::default());
                self.provider.on_start();
                self.retreat.on_start(self.outages.is_arrival_planned());
                self.actions.push(Action::Start(epoch));
            }
        }
    }

    /// Returns the epoch of this node's valid lease, if all claims are accepted in it.
    fn claimed_epoch(&self) -> Option<u64> {
        let node = self
            .seen
            .node
            .as_ref()
            .filter(|_| self.lease.is_valid(self.seen.now))?;
        claims::are_accepted(&self.seen.service, node).then_some(node.epoch)
    }

    /// Returns the epoch in which a service of `epoch` may go on answering, if there is one.
    fn permitted_epoch(&self, epoch: u64) -> Option<u64> {
        let now = self.seen.now;
        if !self.is_declared() {
            let is_careless = planted!(CommandIgnoresLease) && self.lease.primary_since().is_some();
            return (self.lease.holds(now) || is_careless).then_some(epoch);
        }
        let is_same_term = self
            .seen
            .node
            .as_ref()
            .is_some_and(|node| node.epoch == epoch);
        let is_unbroken = (is_same_term && self.lease.is_valid(now))
            || self.lease.reserved_epoch(now) == Some(epoch);
        self.claimed_epoch().or(is_unbroken.then_some(epoch))
    }

    pub(super) fn while_serving(&mut self, epoch: u64) {
        if let Some(epoch) = self.permitted_epoch(epoch) {
            self.state = State::Serving(epoch);
            return self.apply_check();
        }
        let cause = match &self.seen.node {
            _ if self.lease.restarts() => {
                "the restart's reservation is ending, or a fence overrides it"
            }
            _ if !self.is_declared() => {
                "the lease was not renewed, or this node is no longer Primary"
            }
            Some(node) if node.is_primary => "the lease was not renewed",
            Some(_) => "this node is no longer Primary",
            None => "repld does not answer, or this host was paused",
        };
        if self.is_declared() {
            self.state = State::Silenced(self.silence(epoch));
            self.outages.interrupt(cause, Remedy::Continued);
            self.warn(format!(
                "{cause}: silencing the service until this node has a lease again"
            ));
        } else {
            self.stop(Reason::NoLease, Then::Stay);
            self.warn(format!("{cause}: stopping the service"));
        }
    }

    fn apply_check(&mut self) {
        let Some(check) = self.seen.service.check.take() else {
            return;
        };
        let (service, now) = (&self.seen.service, self.seen.now);
        let io_waits = self.seen.node.as_ref().is_none_or(|node| node.io_waits);
        let context = Context {
            is_excused: self.in_maintenance() || io_waits || self.lease.restarts(),
            network_fault: service
                .link_fault
                .as_deref()
                .or(service.address_fault.as_deref()),
            is_urged: self.permission.is_urged(now),
            has_better_host: self
                .choice()
                .is_some_and(|choice| choice.has_untried_host()),
            has_failed: self.permission.has_failed(),
            calls: self
                .report
                .calls
                .clone()
                .and_then(|count| count.result.ok()),
        };
        let before = self.health.trouble().map(str::to_owned);
        let verdicts = self.health.judge(&check, &context, now);
        if self.health.trouble() != before.as_deref() {
            match self.health.trouble().map(str::to_owned) {
                Some(trouble) => self.warn(trouble),
                None => self.log("the service is up"),
            }
        }
        for verdict in verdicts {
            match verdict {
                Verdict::Returned(outage) => self.outages.add(outage),
                Verdict::Reload(units) => {
                    self.log(format!(
                        "an earlier unit has come up late: reloading {}",
                        units.join(", ")
                    ));
                    self.actions.push(Action::Reload(units));
                }
                Verdict::Revive(unit, why) => {
                    self.warn(format!(
                        "{why}: starting it again; the other units keep running"
                    ));
                    self.actions.push(Action::Restart(vec![unit]));
                }
                Verdict::Restart(units, why) => {
                    self.outages
                        .interrupt(&why, Remedy::Restarted(units.clone()));
                    self.actions.push(Action::Restart(units));
                }
                Verdict::Failed(why) => self.fail(&why, &why),
            }
        }
    }

    fn silence(&self, epoch: u64) -> Silenced {
        let now = self.seen.now;
        Silenced {
            epoch,
            since: now,
            // After a pause of the host the lease is over already, and a kill would be no quicker.
            confirm_by: self
                .lease
                .silencer_deadline(now)
                .max(now.after(self.lease.margin())),
            unclaimed: Streak::default(),
        }
    }

    /// Whether silencing has failed (A3). A `pause` since the last step may have delayed it too.
    fn is_audible(&self, silenced: &mut Silenced, pause: Duration) -> bool {
        if planted!(UnsilencedSurvives) {
            return false;
        }
        let (now, margin) = (self.seen.now, self.lease.margin());
        if pause > margin || self.seen.service.silence == Silence::Confirmed {
            silenced.confirm_by = silenced.confirm_by.max(now.after(margin));
        }
        matches!(self.seen.service.silence, Silence::Failed(_)) || now >= silenced.confirm_by
    }

    /// Returns the knowledge that ends a silenced service, if there is any (A5).
    fn doom(&self, silenced: &mut Silenced, pause: Duration) -> Option<Reason> {
        let service = &self.seen.service;
        let has_fault = service
            .check
            .as_ref()
            .is_some_and(|check| check.storage_fault.is_some());
        let is_orphan =
            self.seen.exited_epoch >= Some(silenced.epoch) && !claims::can_reconnect(service);
        if claims::is_superseded(&self.seen, &self.settings.name, silenced.epoch) {
            Some(Reason::Superseded)
        } else if has_fault || is_orphan {
            Some(Reason::DataLost)
        } else {
            self.is_audible(silenced, pause)
                .then_some(Reason::NotSilenced)
        }
    }

    pub(super) fn while_silenced(&mut self, mut silenced: Silenced, pause: Duration) {
        let now = self.seen.now;
        let doom = self.doom(&mut silenced, pause);
        if let (None | Some(Reason::NotSilenced), Some(epoch)) = (doom, self.claimed_epoch()) {
            self.log("this node has a lease again: the service continues");
            self.health.begin_anew(now);
            self.state = State::Serving(epoch);
            return;
        }
        let could_claim = self.lease.is_valid(now) && pause <= self.lease.margin();
        let is_refused =
            silenced
                .unclaimed
                .lasts(could_claim, claims::patience(&self.seen.service), now);
        self.state = State::Silenced(silenced);
        if let Some(reason) = doom.or(is_refused.then_some(Reason::DataLost)) {
            self.discard(reason, silenced, Then::Stay);
        }
    }

    fn discard(&mut self, reason: Reason, silenced: Silenced, then: Then) {
        if reason == Reason::NotSilenced || planted!(KillBeforeDevices) {
            self.actions.push(Action::Kill);
        }
        self.actions.push(Action::Discard(reason));
        let cause = match &self.seen.service.silence {
            Silence::Failed(why) if reason == Reason::NotSilenced => {
                format!("{} ({why})", reason.cause())
            }
            _ => reason.cause().to_owned(),
        };
        self.interrupt(&cause);
        self.warn(format!(
            "{cause}: failing the service's devices, and killing it"
        ));
        self.state = State::Stopping(Manner::Discarded(silenced), then);
    }

    /// Stops the service, in any state.
    pub(super) fn stop(&mut self, reason: Reason, then: Then) {
        let now = self.seen.now;
        let timeout = now.after(self.settings.stop_timeout);
        let (manner, kill_at) = match self.state {
            State::Idle if then == Then::Resign => return self.state = State::Resigning,
            State::Stopping(manner, Then::Stay) => {
                return self.state = State::Stopping(manner, then);
            }
            State::Idle | State::Stopping(..) | State::Resigning | State::Ended => return,
            State::Silenced(silenced) => (Manner::Silenced(silenced), timeout),
            State::Serving(epoch) if reason == Reason::NoLease => {
                self.actions.push(Action::FailWaitingDevices);
                (
                    Manner::Open(epoch),
                    self.lease.deadline(now).after(self.settings.start_delay),
                )
            }
            State::Serving(epoch) => (Manner::Open(epoch), timeout),
        };
        if manner != Manner::Detached {
            self.interrupt(reason.cause());
        }
        let is_sick = reason == Reason::Failed || self.health.trouble().is_some();
        self.actions.push(Action::Stop {
            reason,
            kill_at,
            is_sick,
        });
        self.state = State::Stopping(manner, then);
    }

    /// Returns the time until which a stopping service waits for a lease to write its cache.
    pub(super) fn flush_by(&self, silenced: Silenced) -> Moment {
        silenced.since.after(FLUSH_LEASES * self.lease.length())
    }

    pub(super) fn while_stopping(&mut self, manner: Manner, then: Then, pause: Duration) {
        let now = self.seen.now;
        let manner = match manner {
            Manner::Detached => manner,
            Manner::Open(epoch) => match self.permitted_epoch(epoch) {
                Some(epoch) => Manner::Open(epoch),
                None if self.is_declared() => Manner::Silenced(self.silence(epoch)),
                None => {
                    let kill_at = self.lease.deadline(now).after(self.settings.start_delay);
                    self.actions
                        .extend([Action::KillAt(kill_at), Action::FailWaitingDevices]);
                    manner
                }
            },
            Manner::Silenced(mut silenced) => {
                let is_late = now >= self.flush_by(silenced);
                let gives_up = (is_late && !self.lease.holds(now)).then_some(Reason::NoLease);
                if let Some(reason) = self.doom(&mut silenced, pause).or(gives_up) {
                    return self.discard(reason, silenced, then);
                }
                Manner::Silenced(silenced)
            }
            Manner::Discarded(mut silenced) => {
                if self.is_audible(&mut silenced, pause) {
                    self.actions.push(Action::Kill);
                }
                Manner::Discarded(silenced)
            }
        };
        self.state = State::Stopping(manner, then);
    }
}

impl Reason {
    pub(crate) fn cause(self) -> &'static str {
        match self {
            Self::Shutdown => "auto-failover was stopped",
            Self::Move => "a planned move",
            Self::Order => "an operator stopped the service",
            Self::Failed => "the service has failed",
            Self::NoLease => "the lease was not renewed",
            Self::Superseded => "another node has taken over, or this node is fenced",
            Self::DataLost => "a device has lost its connection to repld for good",
            Self::NotSilenced => "the service has no lease, and cannot be silenced",
            Self::Abandoned => "auto-failover ended during a start or stop, or a device has failed",
        }
    }
}
