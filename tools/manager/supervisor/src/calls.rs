//! Counts the calls of a running service (A18). No rule waits for the result, so a count that
//! hangs or fails delays nothing.

use std::time::Duration;

use crate::{Action, CallCount, Moment, Observation};

/// The pause between two counts.
const PAUSE: Duration = Duration::from_secs(10);
/// That pause while a command waits for the result.
const AWAITED_PAUSE: Duration = Duration::from_millis(400);
/// For how long a result may permit a stop.
const FRESH: Duration = Duration::from_millis(250);
/// A count that has been open for this time makes the previous result void.
const LATE: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
pub(crate) struct Calls {
    /// The start of the count in progress.
    open_since: Option<Moment>,
    /// Whether that count belongs to an earlier run.
    is_void: bool,
    /// Whether a command has waited for that count.
    pub(crate) is_awaited: bool,
    /// Until this time the latest result may permit a stop.
    fresh_until: Option<Moment>,
    /// The latest result of this run, and its time.
    latest: Option<(Moment, Result<u32, String>)>,
}

impl Calls {
    /// `runs` tells whether the service has come up on this host, and is not stopping.
    pub(crate) fn step(&mut self, seen: &Observation, runs: bool) -> Option<Action> {
        if let Some(result) = seen.service.count.clone() {
            self.open_since = None;
            self.fresh_until = self.is_awaited.then(|| seen.now.after(FRESH));
            self.latest = (!self.is_void).then_some((seen.now, result));
        }
        if !runs || !seen.service.can_count {
            (self.latest, self.is_void) = (None, true);
            return None;
        }
        let is_due = self.next_at(seen).is_none_or(|at| seen.now >= at);
        (is_due && self.open_since.is_none()).then(|| {
            (self.open_since, self.is_void) = (Some(seen.now), false);
            self.is_awaited = seen.awaits_count;
            Action::CountCalls
        })
    }

    fn next_at(&self, seen: &Observation) -> Option<Moment> {
        let pause = if seen.awaits_count {
            AWAITED_PAUSE
        } else {
            PAUSE
        };
        self.latest.as_ref().map(|(at, _)| at.after(pause))
    }

    pub(crate) fn timers(&self, seen: &Observation) -> [Option<Moment>; 3] {
        let late_at = self.open_since.map(|at| at.after(LATE));
        [self.next_at(seen), self.fresh_until, late_at]
    }

    pub(crate) fn report(&self, seen: &Observation) -> Option<CallCount> {
        let is_late = self.open_since.is_some_and(|at| seen.now.since(at) >= LATE);
        let latest = self.latest.as_ref().filter(|_| !is_late);
        seen.service.can_count.then(|| CallCount {
            result: latest.map_or_else(
                || Err("the count has no result yet".to_owned()),
                |(_, result)| result.clone(),
            ),
            is_fresh: latest.and(self.fresh_until).is_some_and(|at| seen.now < at),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;
    use crate::{Action, Kind, Reason};

    fn counting() -> Bench {
        let mut bench = Bench::serving(Kind::Declared);
        (bench.seen.service.can_count, bench.seen.awaits_count) = (true, true);
        assert_eq!(bench.pass(1), [Action::CountCalls]);
        assert!(bench.machine.is_count_awaited());
        bench
    }

    fn reported(bench: &Bench) -> (Option<u32>, bool) {
        let calls = bench.machine.report().calls.clone().unwrap();
        (calls.result.ok(), calls.is_fresh)
    }

    #[test]
    fn a_count_is_fresh_for_a_moment_and_is_repeated_sooner_while_it_is_awaited() {
        let mut bench = counting();
        bench.seen.service.count = Some(Ok(0));
        assert_eq!((bench.pass(1), reported(&bench)), (vec![], (Some(0), true)));
        bench.seen.awaits_count = false;
        assert_eq!(
            (bench.pass(1000), reported(&bench)),
            (vec![], (Some(0), false))
        );
        bench.seen.awaits_count = true;
        assert_eq!(bench.pass(1), [Action::CountCalls]);
        assert_eq!(
            (bench.pass(5000), reported(&bench)),
            (vec![], (None, false))
        );
    }

    #[test]
    fn a_count_from_before_the_wait_permits_no_stop() {
        let mut bench = Bench::serving(Kind::Declared);
        bench.seen.service.can_count = true;
        assert_eq!(bench.pass(1), [Action::CountCalls]);
        (bench.seen.service.count, bench.seen.awaits_count) = (Some(Ok(0)), true);
        bench.pass(1);
        assert_eq!(reported(&bench), (Some(0), false));
    }

    #[test]
    fn a_count_that_hangs_delays_no_stop_and_its_result_is_dropped() {
        let mut bench = counting();
        bench.seen.shuts_down = true;
        assert!(matches!(
            bench.pass(1)[..],
            [Action::Stop {
                reason: Reason::Shutdown,
                ..
            }]
        ));
        bench.seen.service.count = Some(Ok(0));
        bench.pass(1);
        assert_eq!(reported(&bench), (None, false));
    }

    #[test]
    fn a_count_permits_a_stop_for_a_quarter_of_a_second() {
        let mut bench = counting();
        bench.seen.service.count = Some(Ok(0));
        for (count_ms, is_fresh) in [(250, true), (1, false)] {
            bench.pass(count_ms);
            assert_eq!(reported(&bench), (Some(0), is_fresh));
        }
    }
}
