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
    /// The id of the restic snapshot that the run has stored.
    pub snapshot: Option<String>,
    /// Whether this run, or another since the last good one, has found damage in the repository.
    #[serde(default)]
    pub damaged: bool,
    /// How many shares of the repository all runs have read back. The count selects the next share.
    #[serde(default)]
    pub shares_read: u64,
    /// Why a good run could not remove the expired backups.
    pub expiry_failure: Option<String>,
}

/// The result of one host's last attempt to open its repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Storage {
    /// restic's id of the repository; null if the attempt has failed.
    pub id: Option<String>,
    /// Why the attempt has failed.
    pub failure: Option<String>,
    /// Whether the repository is on a file system of the host's root, stores or volumes.
    pub on_own_disk: bool,
}

impl Storage {
    /// Makes each text one line of limited length.
    pub fn bounded(self) -> Self {
        Self {
            id: self.id.as_deref().map(bounded_line),
            failure: self.failure.as_deref().map(bounded_line),
            ..self
        }
    }

    /// Describes why the repository of `host` would be of no use after a fire. A peer without an
    /// id is not compared.
    #[must_use]
    pub fn fault<'a>(
        &self,
        host: &str,
        peers: impl IntoIterator<Item = (&'a str, &'a Self)>,
    ) -> Option<String> {
        if self.on_own_disk {
            return Some(format!(
                "the backup repository of {host} is on its own disk, and would be lost with that host"
            ));
        }
        let own = self.id.as_ref()?;
        peers.into_iter().find_map(|(peer, storage)| {
            let other = storage.id.as_ref().filter(|id| *id != own)?;
            Some(format!(
                "{host} backs up to repository {own:.8}, but {peer} to {other:.8}, so a restore may \
                 miss the newest backup"
            ))
        })
    }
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
            snapshot: None,
            damaged: self.last.as_ref().is_some_and(|run| run.damaged),
            shares_read: self.last.as_ref().map_or(0, |run| run.shares_read),
            expiry_failure: None,
        }
    }

    /// Adds a run, unless newer ones are known. Each text becomes one line of limited length.
    pub fn add(&mut self, mut run: Run) {
        run.node = bounded_line(&run.node);
        for text in [&mut run.failure, &mut run.snapshot, &mut run.expiry_failure] {
            *text = text.as_deref().map(bounded_line);
        }
        run.damaged &= run.failure.is_some();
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
    /// This host's repository. Null with a `command`, and before the first attempt.
    pub storage: Option<Storage>,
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
    fn damage_stays_on_record_until_a_good_backup() {
        let of_0_3 = r#"{"last":{"order":[1,1],"node":"a","time_ms":1,"failure":"x"}}"#;
        let mut results: Results = serde_json::from_str(of_0_3).unwrap();
        results.last.as_mut().unwrap().damaged = true;
        let interrupted = after(&results, 1, 2, Some("interrupted"));
        assert!(!after(&interrupted, 1, 3, None).last.unwrap().damaged);
        assert!(interrupted.last.unwrap().damaged);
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
