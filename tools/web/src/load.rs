//! Keeps one node's measurements for the charts: its last hour, and its last seconds.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use repl_cluster::admin::activity::{Counters, MINUTES, Minute};

/// The period of the value that the charts call "now".
pub(super) const NOW_MS: u64 = 5000;
/// A shorter period has too few requests for a rate.
const NOW_MS_MIN: u64 = 1000;
const MINUTE_MS: u64 = 60_000;
/// The pause between requests for the last hour, which is much larger than a status.
const HOUR_EVERY: Duration = Duration::from_secs(5);

/// The measurements of one node. They outlast its `repld`, which forgets them when it ends.
#[derive(Default)]
pub(super) struct Load {
    /// The latest answer of each `repld` process of the last hour, oldest first.
    hours: Vec<Hour>,
    /// The counters of the last `NOW_MS`, oldest first.
    samples: VecDeque<Counters>,
    /// The start time of the process that has sent the samples.
    sampled_process: Option<u64>,
}

struct Hour {
    /// The start time of the process, which identifies it.
    process: Option<u64>,
    read_at: Instant,
    minutes: Vec<Minute>,
}

impl Hour {
    /// Returns the minutes that lie within the last hour, each with its age in minutes.
    fn aged(&self, now: Instant) -> impl Iterator<Item = (usize, Minute)> {
        let running = Duration::from_millis(self.minutes.first().map_or(0, |m| m.time_ms));
        let elapsed = now.duration_since(self.read_at);
        // A node that still answers begins its next minute itself.
        let passed = match elapsed < 2 * HOUR_EVERY {
            true => 0,
            false => (running + elapsed).as_millis() / u128::from(MINUTE_MS),
        };
        (usize::try_from(passed).unwrap_or(MINUTES)..MINUTES).zip(self.minutes.iter().copied())
    }
}

impl Load {
    pub(super) fn is_hour_due(&self, now: Instant) -> bool {
        let last = self.hours.last();
        last.is_none_or(|hour| now.duration_since(hour.read_at) >= HOUR_EVERY)
    }

    /// Replaces the earlier answer of `process`.
    pub(super) fn add_hour(&mut self, process: Option<u64>, minutes: Vec<Minute>, now: Instant) {
        self.hours
            .retain(|hour| hour.process != process && hour.aged(now).next().is_some());
        self.hours.push(Hour {
            process,
            read_at: now,
            minutes,
        });
    }

    /// Returns the known minutes of the last hour, each with its age in minutes.
    pub(super) fn last_hour(&self, now: Instant) -> impl Iterator<Item = (usize, Minute)> {
        self.hours.iter().flat_map(move |hour| hour.aged(now))
    }

    /// Adds a Primary's counters. `None` ends the series, because the node is not known to serve.
    pub(super) fn add_sample(&mut self, process: Option<u64>, counters: Option<Counters>) {
        let is_same = std::mem::replace(&mut self.sampled_process, process) == process;
        let newest = counters.as_ref().filter(|_| is_same);
        self.samples.retain(|old| {
            newest.is_some_and(|newest| newest.time_ms.saturating_sub(old.time_ms) <= NOW_MS)
        });
        self.samples.extend(counters);
    }

    /// Returns the requests of the last `NOW_MS`.
    pub(super) fn now(&self) -> Option<Minute> {
        let interval = self.samples.back()?.since(self.samples.front()?);
        (interval.time_ms >= NOW_MS_MIN).then(|| Minute {
            time_ms: interval.time_ms,
            requests: interval.requests(),
            used_percent: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use repl_cluster::admin::activity::Requests;

    use super::*;

    #[test]
    fn now_covers_the_last_seconds_of_one_primary() {
        let mut load = Load::default();
        let mut sample = |process, second: u64, writes: Option<u64>| {
            let counters = writes.map(|count| {
                let mut requests = Requests::default();
                requests.writes.count = count;
                Counters {
                    time_ms: second * 1000,
                    volumes: [("db".to_owned(), requests)].into(),
                    ..Counters::default()
                }
            });
            load.add_sample(Some(process), counters);
            let now = load.now()?;
            Some(now.requests.writes.count * 1000 / now.time_ms)
        };
        // The node gets 50 writes a second for 25 s.
        let rates = Vec::from_iter((0..=30).map(|s| sample(1, s, Some(50 * s.min(25)))));
        assert_eq!(
            [0, 1, 25, 27, 30].map(|second| rates[second]),
            [None, Some(50), Some(50), Some(30), Some(0)]
        );
        assert_eq!(sample(2, 31, Some(0)), None);
        assert_eq!(sample(2, 32, Some(7)), Some(7));
        assert_eq!(sample(2, 33, None), None);
    }

    #[test]
    fn the_minutes_of_a_dead_process_stay_and_age() {
        let (mut load, start) = (Load::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let minute = |time_ms| Minute {
            time_ms,
            ..Minute::default()
        };
        let ages = |load: &Load, seconds| {
            Vec::from_iter(load.last_hour(at(seconds)).map(|(age, m)| (age, m.time_ms)))
        };
        load.add_hour(Some(1), vec![minute(25_000), minute(60_000)], at(0));
        load.add_hour(Some(1), vec![minute(30_000), minute(60_000)], at(5));
        assert_eq!(ages(&load, 34), [(0, 30_000), (1, 60_000)]);
        load.add_hour(Some(2), vec![minute(0)], at(100));
        assert_eq!(ages(&load, 100), [(2, 30_000), (3, 60_000), (0, 0)]);
        load.add_hour(Some(2), vec![minute(0)], at(3700));
        assert_eq!((ages(&load, 3700), load.hours.len()), (vec![(0, 0)], 1));
    }
}
