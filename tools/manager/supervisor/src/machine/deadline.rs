//! The time of the next step, if no observation changes before it (A19).
//!
//! Each part that compares the time has a timer here. `health` has none, because only a check
//! advances it.

use std::time::Duration;

use super::{Manner, State, Supervisor};
use crate::{Action, Exposure, Moment, Silence};

/// The longest time between two steps. A lost event delays a decision by at most this time.
const FULL_LOOK: Duration = Duration::from_secs(1);
/// The longest time between two steps of a transition.
const TRANSITION_PAUSE: Duration = Duration::from_millis(100);
/// The steps of a transition in each margin of the lease. A gap of a whole margin is a paused host.
const STEPS_PER_MARGIN: u32 = 4;

impl Supervisor {
    /// Returns the time until which the driver may sleep, unless an observation changes.
    #[must_use]
    pub fn deadline(&self) -> Moment {
        let next_look = self.seen.now.after(self.longest_pause());
        self.timers().fold(next_look, Moment::min)
    }

    fn longest_pause(&self) -> Duration {
        let now = self.seen.now;
        let is_steady = matches!(self.state, State::Idle | State::Serving(_));
        if !self.is_at_rest {
            Duration::ZERO
        } else if !is_steady || self.lease.restarts() {
            // Each step repeats actions, confirms the silence, or reads the reservation again.
            TRANSITION_PAUSE.min(self.lease.margin() / STEPS_PER_MARGIN)
        } else if self.lease.silencer_deadline(now) < self.lease.deadline(now) {
            // The silencer gets a long lease in parts.
            FULL_LOOK.min(self.lease.margin())
        } else {
            FULL_LOOK
        }
    }

    /// Returns the future times at which a rule can get another result.
    fn timers(&self) -> impl Iterator<Item = Moment> {
        let own = [
            self.seen.node.as_ref().map(|node| node.stale_at()),
            self.lease
                .primary_since()
                .map(|since| since.after(self.settings.start_delay)),
            self.without_gateway.timer(),
            self.without_link.timer(),
            self.without_route.timer(),
            self.handover.timer(),
            self.provider.check_at(self.peer_with_address().is_some()),
        ];
        own.into_iter()
            .chain(self.silence_timers())
            .chain(self.lease.timers())
            .chain(self.candidacy.timers())
            .chain(self.permission.timers())
            .chain(self.track.timers())
            .chain(self.widening.timers())
            .chain(self.retreat.timers())
            .chain(self.calls.timers(&self.seen))
            .flatten()
            .filter(|at| *at > self.seen.now)
    }

    fn silence_timers(&self) -> [Option<Moment>; 2] {
        let (silenced, end) = match self.state {
            State::Silenced(silenced) => (silenced, silenced.unclaimed.timer()),
            State::Stopping(Manner::Silenced(silenced), _) => {
                (silenced, Some(self.flush_by(silenced)))
            }
            State::Stopping(Manner::Discarded(silenced), _) => (silenced, None),
            _ => return [None; 2],
        };
        let is_confirmed = self.seen.service.silence == Silence::Confirmed;
        [(!is_confirmed).then_some(silenced.confirm_by), end]
    }

    /// Tests the deadline on a copy, with a step just before it. `last` has the last step's actions.
    ///
    /// # Panics
    /// Panics if that step has an effect although no observation has changed.
    pub fn assert_deadline(&self, last: &[Action]) {
        let (mut copy, mut seen) = (self.clone(), self.seen.clone());
        seen.now = self.deadline().before(Duration::from_nanos(1));
        if seen.now <= self.seen.now {
            return;
        }
        (seen.service.count, seen.service.check) = (None, None);
        let has_expired = matches!(self.exposure(), Exposure::Open(until) if until <= seen.now);
        assert!(
            !(self.is_declared() && has_expired),
            "A19: the silencer acts before the deadline"
        );
        let actions = copy.step(seen);
        let kind = std::mem::discriminant;
        let is_known = |new| last.iter().any(|old| kind(old) == kind(new));
        assert!(
            copy.is_at_rest && actions.iter().all(is_known) && copy.timers().eq(self.timers()),
            "A19: a step before the deadline leads from {:?} to {:?}, with {actions:?}",
            (self.state, &self.report, Vec::from_iter(self.timers())),
            (copy.state, &copy.report, Vec::from_iter(copy.timers())),
        );
    }
}
