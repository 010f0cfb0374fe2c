//! The results of backups, as the status shows them and as nodes exchange them.

use serde::{Deserialize, Serialize};

use super::line::bounded_line;

/// One run of the `[backup]` command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// An epoch and a count. They order the runs of all nodes, because clocks may be wrong.
    pub order: (u64, u64),
    /// The node that ran the command.
    pub node: String,
    /// When the run began, in Unix milliseconds. A good backup has all earlier writes.
    pub time_ms: u64,
    /// Why the run failed; null if it is good.
    pub failure: Option<String>,
}

/// The newest runs that a node has learned of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Results {
    /// The last good run.
    pub good: Option<Run>,
    /// The last run that has ended, good or not.
    pub last: Option<Run>,
    /// When a node first ran with `[backup]`, in Unix milliseconds.
    pub since_ms: Option<u64>,
}

impl Results {
    /// Returns a run that is newer than all known ones, for the Primary of `epoch`.
    #[must_use]
    pub fn next_run(&self, node: &str, epoch: u64, time_ms: u64) -> Run {
        let (known_epoch, count) = self.last.as_ref().map_or((0, 0), |run| run.order);
        Run {
            // After a forced promotion, the abandoned history may have the higher epoch.
            order: (epoch.max(known_epoch), count.saturating_add(1)),
            node: node.to_owned(),
            time_ms,
            failure: None,
        }
    }

    /// Adds a run, unless newer ones are known. Each text becomes one line of limited length.
    pub fn add(&mut self, mut run: Run) {
        run.node = bounded_line(&run.node);
        run.failure = run.failure.as_deref().map(bounded_line);
        let is_newer = |known: &Option<Run>| known.as_ref().is_none_or(|k| k.order < run.order);
        if run.failure.is_none() && is_newer(&self.good) {
            self.good = Some(run.clone());
        }
        if is_newer(&self.last) {
            self.last = Some(run);
        }
    }

    /// Adds the results of another node or file.
    pub fn merge(&mut self, other: Self) {
        self.since_ms = self.since_ms.into_iter().chain(other.since_ms).min();
        for run in other.good.into_iter().chain(other.last) {
            self.add(run);
        }
    }
}

/// The key `backup` of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The newest runs on any node.
    #[serde(flatten)]
    pub results: Results,
    /// The age of the last good backup, in seconds.
    pub age_seconds: Option<u64>,
    /// When the next good backup is overdue, in Unix milliseconds.
    pub overdue_at_ms: u64,
    /// Whether `replctl backup` is running on this host.
    pub running: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(known: &Results, epoch: u64, time_ms: u64, failure: Option<&str>) -> Results {
        let mut results = known.clone();
        let failure = failure.map(str::to_owned);
        results.add(Run {
            failure,
            ..known.next_run("a", epoch, time_ms)
        });
        results
    }

    #[test]
    fn a_later_backup_wins_despite_its_clock_a_missed_result_or_a_forced_promotion() {
        let none = Results::default();
        let old = after(&after(&none, 5, 800, None), 5, 900, None);
        for (known, epoch) in [(&old, 5), (&none, 6), (&old, 2)] {
            let new = after(known, epoch, 100, None);
            for (mut one, other) in [(old.clone(), new.clone()), (new.clone(), old.clone())] {
                one.merge(other);
                assert_eq!(one, new);
            }
        }
    }

    #[test]
    fn a_failed_backup_keeps_the_good_one_of_another_node() {
        let good = after(&Results::default(), 1, 100, None);
        let mut failed = after(&Results::default(), 2, 200, Some("no\nroom"));
        failed.merge(good.clone());
        assert_eq!(failed.good, good.good);
        assert_eq!(failed.last.unwrap().failure.unwrap(), "no room");
    }
}
