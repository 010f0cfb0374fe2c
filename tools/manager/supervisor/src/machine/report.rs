//! The results of a step, apart from its actions.

use std::time::Duration;

use super::{Manner, Memory, State, Supervisor};
use crate::{Exposure, Orders, Phase, Report, Route, Run};

impl Supervisor {
    /// Returns the access to the network that a `[service]` has until the next step.
    #[must_use]
    pub fn exposure(&self) -> Exposure {
        match self.state {
            State::Serving(_) | State::Stopping(Manner::Open(_), _) => {
                Exposure::Open(self.lease.silencer_deadline(self.seen.now))
            }
            State::Silenced(silenced)
            | State::Stopping(Manner::Silenced(silenced) | Manner::Discarded(silenced), _) => {
                Exposure::Silent(silenced.confirm_by)
            }
            State::Idle
            | State::Stopping(Manner::Detached, _)
            | State::Resigning
            | State::Ended => Exposure::Absent,
        }
    }

    /// Returns the report of the last step.
    #[must_use]
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Returns the length of the current lease.
    #[must_use]
    pub fn lease(&self) -> Duration {
        self.lease.length()
    }

    /// Returns the orders in force. `None` until the first ones were observed.
    #[must_use]
    pub fn orders(&self) -> Option<Orders> {
        self.permission
            .has_orders()
            .then(|| self.permission.orders())
    }

    /// Whether the driver must ask the peers for [`crate::Sighting`]s. A `repld` that is down
    /// reports neither a fence nor another node's term.
    #[must_use]
    pub fn needs_sightings(&self) -> bool {
        self.lease.restarts() || matches!(self.exposure(), Exposure::Silent(_))
    }

    /// Whether a shutdown is complete.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.state == State::Ended
    }

    /// Returns the state for a program that replaces this one. `None` during an operation that the
    /// new program could not continue.
    #[must_use]
    pub fn memory(&self) -> Option<Memory> {
        let now = self.seen.now;
        let is_steady = match (self.state, &self.seen.node) {
            (State::Serving(_), _) => {
                // A corrected probe must get in, although the old one has never passed.
                self.lease.is_valid(now)
                    && (!self.is_declared() || self.seen.service.run == Run::Started)
            }
            (State::Idle, Some(node)) if node.is_primary => {
                self.lease.is_valid(now) && !self.permission.allows_start(now)
            }
            (State::Idle, _) => true,
            _ => false,
        };
        (is_steady && !self.candidacy.has_open_request()).then(|| Memory {
            lease: self.lease.clone(),
            candidacy: self.candidacy.clone(),
            track: self.track.clone(),
            permission: self.permission.clone(),
            provider: self.settings.has_provider.then(|| self.provider.memory()),
            is_starting: self.is_declared() && self.phase() == Phase::Starting,
            retreat: self.retreat.clone(),
        })
    }

    pub(super) fn runs_anywhere(&self) -> bool {
        (self.report.phase == Phase::Running && self.report.trouble.is_none())
            || self.runs_elsewhere()
    }

    pub(super) fn runs_elsewhere(&self) -> bool {
        let peers = self.seen.node.iter().flat_map(|node| &node.peers);
        peers
            .filter_map(|peer| peer.report.as_ref())
            .any(|report| report.works())
    }

    fn phase(&self) -> Phase {
        let has_started = self.seen.service.run == Run::Started
            && (!self.is_declared() || self.health.has_started());
        match self.state {
            State::Idle | State::Resigning | State::Ended => Phase::Stopped,
            State::Stopping(..) => Phase::Stopping,
            State::Serving(_) | State::Silenced(_) if has_started => Phase::Running,
            State::Serving(_) | State::Silenced(_) => Phase::Starting,
        }
    }

    pub(super) fn count_calls(&mut self) {
        let runs = match self.report.phase {
            Phase::Running => true,
            Phase::Starting => self.health.doubts_probe(),
            Phase::Stopped | Phase::Stopping => false,
        };
        self.actions.extend(self.calls.step(&self.seen, runs));
        self.report.calls = self.calls.report(&self.seen);
    }

    pub(super) fn update_report(&mut self) {
        let (node, now) = (self.seen.node.as_ref(), self.seen.now);
        // With `[service]` a Primary also stays while it retries, so its term alone proves nothing.
        let is_stable = !self.resigns() && (!self.is_declared() || self.runs_anywhere());
        let served = node.filter(|node| node.primary.is_some() && is_stable);
        self.track.follow(
            served.map(|node| node.epoch),
            self.settings.start_delay,
            now,
        );
        let mut report = self.track.report(self.phase(), now);
        if report.phase == Phase::Running && self.permission.is_unit_inactive(now) {
            report.phase = Phase::Stopped;
        }
        let route = self.provider.route();
        let is_reached = route != Route::Elsewhere;
        report.routing = self
            .settings
            .has_provider
            .then(|| (route, self.provider.access().clone()));
        match self.state {
            State::Serving(_) if self.is_declared() => {
                report.trouble = self.health.trouble().map(str::to_owned);
                report.impairments = self.health.impairments().to_vec();
                if self.health.passes() && is_reached {
                    self.outages.on_working(now);
                }
            }
            State::Serving(_) if report.phase == Phase::Running && is_reached => {
                self.outages.on_working(now)
            }
            State::Serving(_) => {}
            State::Silenced(_) => {
                report.is_silenced = true;
                report.trouble = Some("the lease has ended".to_owned());
            }
            _ => self.outages.follow_peers(&self.seen),
        }
        report.has_failed = self.permission.has_failed();
        report.retry_pause = self.permission.retry_pause().filter(|_| !self.resigns());
        report.ready_in_epoch = self.choice().filter(|c| c.is_ready).map(|c| c.node.epoch);
        report.accepts_move =
            node.is_some() && !self.candidacy.has_open_request() && !self.provider.delays_move();
        report.awaited_move = self.widening.target().map(str::to_owned);
        report.outages = self.outages.ended().to_vec();
        self.report = report;
    }
}
