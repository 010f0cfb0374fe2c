//! The one hand-over by a host that has failed before, and now lacks a port of the phones (A21).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::Streak;
use crate::{Action, Moment};

/// The pause after an attempt to move, which a new call or a refusal can end.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How long the service must have worked on other hosts before this one may hand it over again.
const PROOF_TIME: Duration = Duration::from_secs(600);

/// The result of the service's last run on a host, from the best to the worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// No fault is known.
    #[default]
    Clear,
    /// The run lacked a trunk, for example, or failed a drill.
    Failed,
    /// The run lacked a port of the phones.
    LackedPhonePort,
    /// The host had failed before the present run, which lacks a port of the phones.
    FailsAgain,
}

impl Standing {
    pub(crate) fn lacks_phone_port(self) -> bool {
        self >= Self::LackedPhonePort
    }
}

/// The serialized names are part of [`crate::Memory`].
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Retreat {
    /// Whether an operator has moved the service here, despite the warning.
    is_chosen: bool,
    /// Whether the hand-over has been made. A service that comes back from it stays.
    is_spent: bool,
    #[serde(skip)]
    elsewhere: Streak,
    /// The time of the next attempt. `None` before the first one of a run.
    #[serde(skip)]
    retry_at: Option<Moment>,
}

impl Retreat {
    /// Whether a program that replaces this one needs none of this state.
    pub(crate) fn is_blank(&self) -> bool {
        !self.is_chosen && !self.is_spent
    }

    /// `is_planned` is `None` for a restart on the same host.
    pub(crate) fn on_start(&mut self, is_planned: Option<bool>) {
        (self.is_chosen, self.retry_at) = (is_planned.unwrap_or(self.is_chosen), None);
    }

    /// Records that a move away from this host has begun.
    pub(crate) fn on_release(&mut self) {
        self.is_spent |= self.retry_at.take().is_some();
    }

    /// Returns the move to `host`, if it is due. No limit ends the wait for a moment without calls.
    pub(crate) fn step(
        &mut self,
        host: Option<String>,
        is_idle: bool,
        now: Moment,
    ) -> Option<Action> {
        let is_due = self.is_blank() && is_idle && self.retry_at.is_none_or(|at| now >= at);
        let to = host.filter(|_| is_due)?;
        self.retry_at = Some(now.after(RETRY_PAUSE));
        Some(Action::MoveWhenIdle(to))
    }

    pub(crate) fn follow_peers(&mut self, works_elsewhere: bool, now: Moment) {
        if self
            .elsewhere
            .lasts(self.is_spent && works_elsewhere, PROOF_TIME, now)
        {
            self.is_spent = false;
        }
    }

    pub(crate) fn timers(&self) -> [Option<Moment>; 2] {
        [self.retry_at, self.elsewhere.timer()]
    }
}
