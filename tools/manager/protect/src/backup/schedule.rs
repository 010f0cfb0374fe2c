//! Decides whether a backup is due, and which share of the repository it reads back.

use std::time::Duration;

use repl_cluster::config::backup::Backup;
use repl_service::backups::damage::Share;

/// All data is read in this time, which leaves a month room for some missed backups.
const READ_PERIOD: Duration = Duration::from_secs(28 * 86_400);
/// A repository up to this size is read whole.
const SMALL_BYTES: u64 = 1 << 30;
/// restic accepts no more parts.
const PARTS_MAX: u64 = 256;

/// Returns the share that follows `shares_read` others. `percent` is the setting.
pub(super) fn share(
    every: Duration,
    percent: Option<u8>,
    shares_read: u64,
    size_bytes: impl FnOnce() -> Option<u64>,
) -> Share {
    let parts = match percent {
        Some(0) => return Share::Nothing,
        Some(percent) => 100 / u64::from(percent),
        None if size_bytes().is_some_and(|bytes| bytes <= SMALL_BYTES) => 1,
        None => READ_PERIOD.as_secs() / every.as_secs(),
    };
    match parts.min(PARTS_MAX) {
        0 | 1 => Share::All,
        of => Share::Part {
            number: shares_read % of + 1,
            of,
        },
    }
}

/// Returns whether the current period lacks a good backup. Both times are seconds since 1970 on the
/// local clock, so a nightly backup keeps its hour in summer.
pub(super) fn is_due(backup: &Backup, good_seconds: Option<i64>, now_seconds: i64) -> bool {
    let period = |seconds: i64| {
        (seconds - 3600 * i64::from(backup.hour)).div_euclid(backup.every.as_secs().cast_signed())
    };
    // A backup in a later period had a wrong clock, and must not suspend the schedule.
    good_seconds.map(period) != Some(period(now_seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backups_of_four_weeks_read_all_data_unless_the_config_sets_a_share() {
        let every = |hours: u64| Duration::from_secs(hours * 3600);
        let large = || Some(SMALL_BYTES + 1);
        for (hours, of) in [(1, 256), (24, 28), (5 * 24, 5)] {
            let runs = 1000..1000 + 28 * 24 / hours;
            let read = Vec::from_iter(runs.map(|count| share(every(hours), None, count, large)));
            assert!((1..=of).all(|number| read.contains(&Share::Part { number, of })));
        }
        assert_eq!(share(every(1000), None, 0, large), Share::All);
        assert_eq!(share(every(24), None, 0, || Some(SMALL_BYTES)), Share::All);
        let set = [0, 30, 100].map(|percent| share(every(24), Some(percent), 4, || Some(1)));
        assert_eq!(
            set,
            [Share::Nothing, Share::Part { number: 2, of: 3 }, Share::All]
        );
    }

    #[test]
    fn each_period_gets_one_backup_and_a_late_one_does_not_shift_the_next() {
        for (every_hours, mut good, expected) in [
            (24, None, [10, 26, 50]),
            (24, Some(9), [26, 50, 74]),
            (24, Some(1), [10, 26, 50]),
            (24, Some(9000), [10, 26, 50]),
            (6, Some(8), [14, 20, 26]),
        ] {
            let backup = Backup {
                method: repl_cluster::config::backup::Method::Command {
                    program: "/bin/true".into(),
                    mount: Vec::new(),
                },
                timeout: std::time::Duration::MAX,
                every: std::time::Duration::from_secs(every_hours * 3600),
                hour: 2,
            };
            let runs = (10..100).filter(|hour| {
                let is_due = is_due(&backup, good.map(|good| good * 3600), hour * 3600);
                good = is_due.then_some(*hour).or(good);
                is_due
            });
            assert_eq!(Vec::from_iter(runs.take(3)), expected);
        }
    }
}
