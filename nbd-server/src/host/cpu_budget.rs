//! Notices that a raised thread takes too much of a processor.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use replicator::types::Time;

/// The shortest time over which the use is measured.
const WINDOW: Duration = Duration::from_millis(100);
/// A thread may use `1 / SHARE` of a processor.
const SHARE: u32 = 4;
/// The pause that makes up for a whole window of work.
pub(crate) const REST: Duration = WINDOW.saturating_mul(SHARE - 1);

/// The processor time of one thread.
#[derive(Debug, Default)]
pub(crate) struct CpuBudget {
    measured_at: Time,
    used: Duration,
    is_spent: bool,
}

impl CpuBudget {
    /// Whether the calling thread has exceeded its share in the last window.
    pub(crate) fn is_spent(&mut self, now: Time) -> bool {
        let window = Duration::from_nanos(now.since(self.measured_at));
        if window >= WINDOW {
            let used =
                clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(self.used, Duration::from);
            self.is_spent = used.saturating_sub(self.used) > window / SHARE;
            (self.measured_at, self.used) = (now, used);
        }
        self.is_spent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_spends_the_budget_and_rest_restores_it() {
        let mut budget = CpuBudget::default();
        while Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap()) < WINDOW / 2
        {
        }
        let spent = [100, 150, 60_000].map(|ms| budget.is_spent(Time(ms * 1_000_000)));
        assert_eq!(spent, [true, true, false]);
    }
}
