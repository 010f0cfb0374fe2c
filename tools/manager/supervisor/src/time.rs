//! The supervisor's time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A point in time, on a clock that keeps running while the host is suspended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Moment(pub Duration);

impl Moment {
    /// Returns the moment that is `time` later.
    #[must_use]
    pub fn after(self, time: Duration) -> Self {
        Self(self.0.saturating_add(time))
    }

    /// Returns the moment that is `time` earlier.
    #[must_use]
    pub fn before(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(time))
    }

    /// Returns the time since `earlier`, or zero if that moment is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// Measures how long a condition has held without a break.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Streak {
    since: Option<Moment>,
    needed: Duration,
}

impl Streak {
    /// Records the condition. Returns whether it has held for at least `time`.
    pub(crate) fn lasts(&mut self, holds: bool, time: Duration, now: Moment) -> bool {
        (self.since, self.needed) = (holds.then(|| self.since.unwrap_or(now)), time);
        self.timer().is_some_and(|at| now >= at)
    }

    /// Returns the time at which the condition will have held for long enough.
    pub(crate) fn timer(self) -> Option<Moment> {
        Some(self.since?.after(self.needed))
    }
}
