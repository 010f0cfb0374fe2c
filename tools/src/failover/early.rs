//! Early start: starts the service while the lease of a lost Primary expires.
//!
//! The service initializes from this node's data. It must not answer its own clients until it is
//! notified that this data is committed. If the early phase ends in any other way, the service is
//! stopped and its writes are discarded.

use std::time::Duration;

use nbd_server::admin::{EarlyStatus, Status};

use super::{Keeper, Moment, say};

/// The time that the service gets to stop after a cancelled early start.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before another early start, after one has failed or was cancelled. Without it, a
/// Primary with irregular heartbeats would cause constant restarts.
const REST: Duration = Duration::from_secs(10);

/// Returns the node's early phase, if it is safe to use. `repld` 0.1 lets the service of a
/// cancelled early start reconnect, so with that version the service starts after the promotion.
pub(super) fn phase(status: &Status) -> Option<EarlyStatus> {
    status.early.filter(|_| !status.is_version_0_1())
}

/// The state of an early start of the service.
pub(super) struct Early {
    /// The start time of the early phase that the service belongs to. Cleared when the service
    /// receives `primary` or has stopped.
    since_ms: Option<u64>,
    not_before: Moment,
}

impl Early {
    pub(super) fn new(now: Moment) -> Self {
        Self {
            since_ms: None,
            not_before: now,
        }
    }

    /// Whether the service was started early and is not yet allowed to answer its clients.
    pub(super) fn is_quiet(&self) -> bool {
        self.since_ms.is_some()
    }

    /// Records that the service exited unexpectedly. Returns whether it was still in its early
    /// start.
    pub(super) fn has_ended(&mut self, now: Moment) -> bool {
        let was_quiet = self.since_ms.take().is_some();
        if was_quiet {
            self.not_before = now.after(REST);
        }
        was_quiet
    }
}

impl Keeper<'_> {
    /// Starts the service early, if the node is in an early phase and the config allows it.
    pub(super) fn start_early(&mut self, status: Option<EarlyStatus>, now: Moment) {
        let Some(status) = status.filter(|early| !early.committed) else {
            return;
        };
        let due = self.early.not_before.max(self.not_before);
        if !self.failover.early || !self.service.is_stopped() || now < due {
            return;
        }
        if !self.placement.allows_start(now) || !self.leftovers.permit_start() {
            return;
        }
        say(
            "the Primary does not answer: starting the service early; it must not answer clients \
             yet",
        );
        self.devices.spare();
        match self.service.start_early(status.since_ms) {
            Ok(()) => self.early.since_ms = Some(status.since_ms),
            Err(why) => {
                say(&why);
                self.early.not_before = now.after(REST);
            }
        }
    }

    /// Notifies a service that was started early once this node is Primary, or stops the service if
    /// the early phase was cancelled.
    pub(super) fn follow_early(&mut self, status: Option<EarlyStatus>, now: Moment) {
        let Some(since_ms) = self.early.since_ms else {
            return;
        };
        if self.service.is_stopped() {
            self.early.since_ms = None;
            return;
        }
        if !self.service.is_wanted() {
            return;
        }
        let status = status.filter(|early| early.since_ms == since_ms && !self.giving_up);
        let since = self.primary_since.unwrap_or(now);
        match status {
            Some(EarlyStatus {
                committed: true, ..
            }) => {
                // The lease may have ended during the delay, and another node may serve by now.
                if now >= since.after(self.failover.start_delay) && self.has_lease(Moment::now()) {
                    say("this node is Primary: the service may now answer clients");
                    self.service.tell();
                    self.early.since_ms = None;
                }
            }
            Some(_) => {}
            None => {
                say("the early start was cancelled: stopping the service");
                self.early.not_before = now.after(REST);
                self.service.stop(now.after(STOP_TIMEOUT));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exit_during_the_early_start_delays_the_next_one() {
        let (start, now) = (Moment(Duration::ZERO), Moment(Duration::from_secs(1)));
        let mut early = Early::new(start);
        assert!(!early.has_ended(now) && early.not_before == start);
        early.since_ms = Some(7);
        assert!(early.has_ended(now) && !early.is_quiet());
        assert_eq!(early.not_before, now.after(REST));
    }
}
