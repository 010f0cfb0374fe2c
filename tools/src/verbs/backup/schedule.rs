//! Decides whether a backup is due.

use nbd_server::internal::backup::Backup;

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
    fn each_period_gets_one_backup_and_a_late_one_does_not_shift_the_next() {
        for (every_hours, mut good, expected) in [
            (24, None, [10, 26, 50]),
            (24, Some(9), [26, 50, 74]),
            (24, Some(1), [10, 26, 50]),
            (24, Some(9000), [10, 26, 50]),
            (6, Some(8), [14, 20, 26]),
        ] {
            let backup = Backup {
                method: nbd_server::internal::backup::Method::Command {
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
