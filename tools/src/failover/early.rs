//! Starting the service while the lease of a lost Primary runs out. It gets as far as it can on what this node has, and is told when that is
//! all committed: only then it may speak to the outside. Should anything else come of it, it is stopped, and nothing of it is left.

use std::time::Duration;

use nbd_server::admin::{EarlyStatus, Status};

use super::{Keeper, Moment, say};

/// How long a service that was started in vain may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// After that it is not started early for so long: a Primary that stutters would have it started again and again.
const REST: Duration = Duration::from_secs(10);

/// The node's early phase, if it is safe to use. `repld` 0.1 lets a start that was given up connect
/// again, so beside that version the service starts after the promotion.
pub(super) fn phase(status: &Status) -> Option<EarlyStatus> {
    status.early.filter(|_| !status.is_version_0_1())
}

/// What is known of a service that was started early.
pub(super) struct Early {
    /// It is one of the clients that came then. Until it is told, or has stopped.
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

    /// Whether the service may not speak to the outside, and does not.
    pub(super) fn is_quiet(&self) -> bool {
        self.since_ms.is_some()
    }

    /// It has ended by itself. `false` if it was not started early.
    pub(super) fn has_ended(&mut self, now: Moment) -> bool {
        let was_quiet = self.since_ms.take().is_some();
        if was_quiet {
            self.not_before = now.after(REST);
        }
        was_quiet
    }
}

impl Keeper<'_> {
    /// Starts the service, as far as this node lets clients use the volumes already.
    pub(super) fn start_early(&mut self, status: Option<EarlyStatus>, now: Moment) {
        let Some(status) = status.filter(|early| !early.committed) else {
            return;
        };
        let due = self.early.not_before.max(self.not_before);
        if !self.failover.early || !self.service.is_stopped() || now < due {
            return;
        }
        say(
            "the Primary does not answer: starting the service early; it must not answer clients \
             yet",
        );
        match self.service.start_early(status.since_ms) {
            Ok(()) => self.early.since_ms = Some(status.since_ms),
            Err(why) => {
                say(&why);
                self.early.not_before = now.after(REST);
            }
        }
    }

    /// Tells the service that was started early how it goes on.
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
                if now >= since.after(self.failover.start_delay) && self.holds(Moment::now()) {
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
