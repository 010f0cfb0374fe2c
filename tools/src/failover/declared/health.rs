//! Decides from a series of checks when the service is restarted in place, and when it has failed.

use std::time::Duration;

use crate::failover::Moment;

/// The failed checks in a row that end a run of the units.
const FAILURES_MAX: u32 = 3;
/// How long started units may take to pass their first check.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// A second failure within this time shows that the restart in place has not helped.
const RESTART_WINDOW: Duration = Duration::from_secs(600);

/// The result of one check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    Passed,
    /// A unit is starting again, or the server answers that it is not ready.
    Starting,
    /// The probe has failed.
    Silent,
    /// A unit has stopped, or an address is missing.
    Down,
    /// A device or mount has failed, which no restart of the units repairs.
    NoStorage,
}

/// The consequence of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Works,
    /// The service does not answer yet, but may still be starting.
    Starts,
    /// Too few checks have failed to act on.
    Doubtful,
    Restart,
    /// Another host should run the service.
    Failed,
    /// The service has failed, and is left alone.
    Excused,
}

pub(super) struct Health {
    /// The time at which a start began that no check has confirmed yet.
    starting_since: Option<Moment>,
    failures: u32,
    restarted_at: Option<Moment>,
}

impl Health {
    pub(super) fn new() -> Self {
        Self {
            starting_since: None,
            failures: 0,
            restarted_at: None,
        }
    }

    /// Records that all units have just been started.
    pub(super) fn started(&mut self, now: Moment) {
        (self.starting_since, self.failures) = (Some(now), 0);
        // The window begins here, or a start that takes longer than it would repeat for ever.
        self.restarted_at = self.restarted_at.and(Some(now));
    }

    pub(super) fn judge(&mut self, check: Check, is_excused: bool, now: Moment) -> Verdict {
        if check == Check::Passed {
            (self.starting_since, self.failures) = (None, 0);
            return Verdict::Works;
        }
        if is_excused {
            // The service gets all its checks again when the excuse ends.
            (self.starting_since, self.failures) = (self.starting_since.and(Some(now)), 0);
            return Verdict::Excused;
        }
        if check == Check::Starting {
            self.starting_since.get_or_insert(now);
        }
        let within =
            |since: Option<Moment>, time| since.is_some_and(|since| now < since.after(time));
        if matches!(check, Check::Starting | Check::Silent)
            && within(self.starting_since, START_TIMEOUT)
        {
            return Verdict::Starts;
        }
        self.failures += 1;
        if self.failures < FAILURES_MAX {
            Verdict::Doubtful
        } else if check == Check::NoStorage || within(self.restarted_at, RESTART_WINDOW) {
            Verdict::Failed
        } else {
            self.restarted_at = Some(now);
            Verdict::Restart
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Check::*;
    use super::Verdict::*;
    use super::*;

    fn at(second: u64) -> Moment {
        Moment(Duration::from_secs(second))
    }

    /// Returns the verdict on the last of these checks.
    fn after(health: &mut Health, second: u64, checks: &[Check]) -> Verdict {
        let judge = |_, check: &Check| health.judge(*check, false, at(second));
        checks.iter().fold(Works, judge)
    }

    #[test]
    fn only_three_failures_in_a_row_have_a_consequence() {
        let checks = [Silent, Silent, Passed, Silent, Silent];
        assert_eq!(after(&mut Health::new(), 0, &checks), Doubtful);
        assert_eq!(after(&mut Health::new(), 0, &[Silent; 3]), Restart);
        assert_eq!(after(&mut Health::new(), 0, &[NoStorage; 3]), Failed);
    }

    #[test]
    fn a_service_moves_if_it_fails_again_soon_after_its_restart() {
        for (second, verdict) in [(1599, Failed), (1600, Restart)] {
            let mut health = Health::new();
            after(&mut health, 0, &[Silent; 3]);
            health.started(at(1000));
            assert_eq!(
                after(&mut health, second, &[Passed, Silent, Silent, Silent]),
                verdict
            );
        }
    }

    #[test]
    fn a_slow_start_is_awaited_but_a_stopped_unit_is_not() {
        for (second, check, verdict) in [
            (119, Silent, Starts),
            (120, Silent, Restart),
            (1, Down, Restart),
        ] {
            let mut health = Health::new();
            health.started(at(0));
            assert_eq!(after(&mut health, second, &[check; 3]), verdict);
        }
    }

    #[test]
    fn a_unit_that_starts_again_and_again_gets_the_time_of_one_start() {
        let mut health = Health::new();
        assert_eq!(
            after(&mut health, 0, &[Starting, Silent, Silent, Silent]),
            Starts
        );
        assert_eq!(after(&mut health, 120, &[Starting; 3]), Restart);
    }

    #[test]
    fn failures_during_an_excuse_do_not_count_after_it() {
        let mut health = Health::new();
        after(&mut health, 0, &[Silent; 2]);
        assert_eq!(health.judge(Down, true, at(0)), Excused);
        assert_eq!(after(&mut health, 0, &[Silent; 2]), Doubtful);
    }
}
