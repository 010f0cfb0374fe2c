//! Tracks whether the service runs on this node, and whether its last failure here still counts.
//!
//! A failure counts until the service has stayed up on one node for longer than it did before it
//! failed. A service that starts and dies again and again is therefore never reported as healthy.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Moment, Phase, Report};

/// A started service counts as running after this time. A command has no way to signal readiness.
const SETTLE: Duration = Duration::from_secs(1);
/// The shortest stable run that clears a failure.
const STABLE_MIN: Duration = Duration::from_secs(5);
/// A failure this soon after the previous one is a repetition.
const REPEAT_WINDOW: Duration = Duration::from_secs(1800);
/// The most that the length of the failed run adds to [`STABLE_MIN`], after a single failure.
const EXTRA_MAX_ONCE: Duration = Duration::from_secs(5);
/// The most that the length of the failed run adds to [`STABLE_MIN`], after a repeated failure.
const EXTRA_MAX_REPEATED: Duration = Duration::from_secs(300);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Track {
    /// The current Primary's epoch, and since when it should be running the service.
    term: Option<(u64, Moment)>,
    /// Since when the service is up on this node.
    up_since: Option<Moment>,
    /// How the service failed, and how long it must run to clear the failure.
    failure: Option<(String, Duration)>,
    failed_at: Option<Moment>,
    failures: u64,
}

impl Track {
    pub(crate) fn timers(&self) -> [Option<Moment>; 2] {
        let failed = self.term.zip(self.failure.as_ref());
        [
            failed.map(|((_, since), (_, stable))| since.after(*stable)),
            self.up_since.map(|since| since.after(SETTLE)),
        ]
    }

    /// Records that the service ended by itself or could not be started.
    pub(crate) fn fail(&mut self, how: &str, now: Moment) {
        let lasted = self.term.take();
        let lasted = lasted.map_or(Duration::ZERO, |(_, since)| now.since(since));
        let previous = self.failed_at.replace(now);
        let extra_max = if previous.is_some_and(|at| now < at.after(REPEAT_WINDOW)) {
            EXTRA_MAX_REPEATED
        } else {
            EXTRA_MAX_ONCE
        };
        self.failure = Some((how.to_owned(), STABLE_MIN + lasted.min(extra_max)));
        self.failures += 1;
    }

    /// Records the epoch of the Primary that runs the service, if any. A node whose service fails
    /// is demoted, so an epoch that lasts shows a stable service, also on another node.
    pub(crate) fn follow(&mut self, epoch: Option<u64>, start_delay: Duration, now: Moment) {
        let same = self.term.filter(|(known, _)| Some(*known) == epoch);
        self.term = same.or(epoch.map(|epoch| (epoch, now.after(start_delay))));
        if let Some((_, since)) = self.term {
            self.failure
                .take_if(|(_, stable)| now >= since.after(*stable));
        }
    }

    /// The report for a service in this phase. A service that has just come up is still starting.
    pub(crate) fn report(&mut self, phase: Phase, now: Moment) -> Report {
        self.up_since = (phase == Phase::Running).then(|| self.up_since.unwrap_or(now));
        let settles = self.up_since.is_some_and(|since| now < since.after(SETTLE));
        Report {
            phase: if settles { Phase::Starting } else { phase },
            failure: self.failure.as_ref().map(|(how, _)| how.clone()),
            failures: self.failures,
            ..Report::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Moment {
        Moment(Duration::from_secs(second))
    }

    /// Whether the failure still counts after an epoch that lasts from `from` to `to`.
    fn counts_after(track: &mut Track, epoch: u64, from: u64, to: u64) -> bool {
        track.follow(Some(epoch), Duration::ZERO, at(from));
        track.follow(Some(epoch), Duration::ZERO, at(to));
        track.report(Phase::Stopped, at(to)).failure.is_some()
    }

    #[test]
    fn a_failure_counts_until_the_service_outlasts_the_run_that_failed() {
        let mut track = Track::default();
        assert!(!counts_after(&mut track, 1, 0, 1000));
        track.fail("exit status: 1", at(1000));
        assert!(counts_after(&mut track, 2, 1000, 1009));
        assert!(!counts_after(&mut track, 3, 1009, 1019));

        // From now on the service dies after 40 s on every node.
        counts_after(&mut track, 4, 1100, 1140);
        track.fail("exit status: 1", at(1140));
        assert!(counts_after(&mut track, 5, 1140, 1180));
        assert!(counts_after(&mut track, 6, 1180, 1220));
        assert!(!counts_after(&mut track, 7, 1220, 1265));
    }

    #[test]
    fn each_start_settles_anew() {
        let mut track = Track::default();
        let phases = [
            (Phase::Running, 0),
            (Phase::Running, 1),
            (Phase::Stopped, 2),
            (Phase::Running, 9),
        ];
        let reported = phases.map(|(phase, second)| track.report(phase, at(second)).phase);
        assert_eq!(
            reported,
            [
                Phase::Starting,
                Phase::Running,
                Phase::Stopped,
                Phase::Starting
            ]
        );
    }

    #[test]
    fn time_without_a_primary_clears_no_failure() {
        let mut track = Track::default();
        track.fail("exit status: 1", at(0));
        track.follow(Some(2), Duration::ZERO, at(0));
        track.follow(None, Duration::ZERO, at(100));
        assert!(counts_after(&mut track, 2, 100, 104));
        assert!(!counts_after(&mut track, 2, 104, 105));
    }

    #[test]
    fn a_failure_is_a_repetition_for_half_an_hour_and_its_wait_is_bounded() {
        for (again, stable) in [(1799, 305), (1800, 10)] {
            let mut track = Track::default();
            track.fail("first", at(0));
            counts_after(&mut track, 1, 0, again);
            track.fail("second", at(again));
            assert!(counts_after(&mut track, 2, again, again + stable - 1));
            assert!(!counts_after(&mut track, 2, again, again + stable));
        }
    }

    #[test]
    fn the_start_delay_is_no_part_of_a_stable_run() {
        let mut track = Track::default();
        track.fail("exit status: 1", at(0));
        track.follow(Some(2), Duration::from_secs(3), at(0));
        assert!(counts_after(&mut track, 2, 0, 7) && !counts_after(&mut track, 2, 7, 8));
    }
}
