//! The time for which a node has been in contact with a majority of the voters.

use crate::types::Time;

/// The latest period in which frames from a majority have arrived without a gap.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MajorityContact {
    since: Time,
    /// When a gap begins, unless more frames arrive.
    until: Time,
}

impl MajorityContact {
    /// The length of the period at `now`, or 0 during a gap.
    #[must_use]
    pub fn length_ms(self, now: Time) -> u64 {
        if now < self.until {
            now.since(self.since) / 1_000_000
        } else {
            0
        }
    }

    /// Extends the period, or begins a new one if it has ended.
    pub(crate) fn extend(&mut self, now: Time, until: Time) {
        if now >= self.until {
            self.since = now;
        }
        self.until = self.until.max(until);
    }
}
