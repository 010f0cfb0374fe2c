//! The last hour of a node's I/O, by minute.

use std::collections::VecDeque;

use repl_cluster::admin::activity::{Counters, MINUTES, Minute, Requests};

const MINUTE_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Hour {
    /// The current minute comes first.
    minutes: VecDeque<Minute>,
    /// The elapsed part of the current minute.
    elapsed_ms: u64,
}

impl Hour {
    /// Adds an interval to the minute in which it ends. A Secondary's time is not counted, so that
    /// the web page can tell an idle minute from one whose Primary is gone.
    pub(super) fn add(&mut self, interval: &Counters, is_primary: bool, used_percent: Option<u8>) {
        self.elapsed_ms += interval.time_ms;
        let begun = (self.elapsed_ms / MINUTE_MS).max(self.minutes.is_empty().into());
        self.elapsed_ms %= MINUTE_MS;
        for _ in (0..begun).take(MINUTES) {
            self.minutes.truncate(MINUTES - 1);
            self.minutes.push_front(Minute::default());
        }
        let current = &mut self.minutes[0];
        // A node that was demoted in this interval has served until then.
        if is_primary || interval.requests() != Requests::default() {
            current.time_ms += interval.time_ms;
        }
        current.requests = current.requests.plus(interval.requests());
        current.used_percent = current.used_percent.max(used_percent);
    }

    pub(super) fn minutes(&self) -> Vec<Minute> {
        self.minutes.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_leaves_a_gap_and_old_minutes_are_dropped() {
        let mut hour = Hour::default();
        let mut add = |time_ms, percent| {
            hour.add(
                &Counters {
                    time_ms,
                    ..Counters::default()
                },
                true,
                Some(percent),
            );
            Vec::from_iter(hour.minutes().iter().map(|minute| minute.used_percent))
        };
        assert_eq!([add(1000, 7), add(1000, 5)], [[Some(7)]; 2]);
        assert_eq!(add(2 * MINUTE_MS, 9), [Some(9), None, Some(7)]);
        let later = add(1000 * MINUTE_MS, 1);
        assert_eq!((later.len(), later.iter().flatten().count()), (MINUTES, 1));
    }

    #[test]
    fn only_the_time_as_primary_is_measured() {
        for (is_primary, writes, time_ms) in [(true, 0, 1000), (false, 0, 0), (false, 1, 1000)] {
            let (mut hour, mut requests) = (Hour::default(), Requests::default());
            requests.writes.count = writes;
            let interval = Counters {
                time_ms: 1000,
                volumes: [("db".to_owned(), requests)].into(),
                ..Counters::default()
            };
            hour.add(&interval, is_primary, None);
            assert_eq!(hour.minutes()[0].time_ms, time_ms);
        }
    }
}
