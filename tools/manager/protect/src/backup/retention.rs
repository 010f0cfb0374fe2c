//! Decides which backups have expired.
//!
//! restic's own rules go by dates alone. They could remove the last good backup in favour of a
//! failed one, or of one with a wrong date.

use std::collections::BTreeSet;

use repl_cluster::config::backup::Retention;
use repl_service::backups::snapshot::Snapshot;

/// Returns the expired ones of a cluster's backups, which are sorted by time. Ages count from the
/// backup `good`, which stays with all later ones.
pub(super) fn expired<'a>(
    own: &[&'a Snapshot],
    good: &Snapshot,
    retention: Retention,
) -> Vec<&'a Snapshot> {
    let mut older = own.to_vec();
    older.retain(|s| s.time() <= good.time() && s.number() <= good.number());
    // Only days with a backup count, so these outlast a long pause and a wrong clock.
    let days = retention.keep.as_secs().div_ceil(86_400) + 1;
    let mut kept = last_of_each(&older, Snapshot::day, days);
    kept.extend(last_of_each(
        &older,
        Snapshot::month,
        retention.months.into(),
    ));
    let is_old = |s: &Snapshot| u128::from(good.time().0 - s.time().0) > retention.keep.as_millis();
    older.retain(|s| is_old(s) && !kept.contains(s.id.as_str()));
    older
}

/// Returns the id of the last backup in each of the last `count` periods. Each history keeps its
/// own, so that a forced copy of a host displaces no backup of the real cluster.
fn last_of_each<'a>(
    all: &[&'a Snapshot],
    period: fn(&Snapshot) -> &str,
    count: u64,
) -> BTreeSet<&'a str> {
    let (mut periods, mut filled, mut ids) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for snapshot in all.iter().rev() {
        periods.insert(period(snapshot));
        if periods.len() as u64 <= count && filled.insert((period(snapshot), snapshot.history())) {
            ids.insert(snapshot.id.as_str());
        }
    }
    ids
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_service::backups::snapshot::examples;

    #[test]
    fn the_good_backup_stays_with_all_recent_ones_and_the_last_of_each_period() {
        for (others, months, expected) in [
            ("a3=2020-05-09T01, a4=2020-05-09T02", 0, ""),
            (
                "a2=2020-05-01T02, a3=2020-05-02T01, a4=2020-05-02T02",
                0,
                "a2 a3",
            ),
            (
                "a1=2020-01-01T02, a2=2020-02-01T02, a3=2020-02-02T02, a4=2020-05-01T02",
                2,
                "a1 a2",
            ),
            // Failed backups and wrong dates displace nothing.
            (
                "a4=2020-05-01T02, a6=2020-06-01T02, a7=2020-07-01T02, a8=2001-01-01T02",
                0,
                "",
            ),
            (
                "a2=2031-01-01T02, a3=2031-01-02T02, a4=2020-05-01T02",
                0,
                "",
            ),
            ("a3=2020-05-01T02, A4=2020-05-01T03", 0, ""),
        ] {
            let all = examples(&format!("{others}, a5=2020-05-09T12"));
            let good = all.iter().find(|s| s.id == "a5").unwrap();
            let keep = std::time::Duration::from_secs(86_400);
            let found = expired(&Vec::from_iter(&all), good, Retention { keep, months });
            assert_eq!(
                Vec::from_iter(found.iter().map(|s| &*s.id)).join(" "),
                expected,
                "{others}"
            );
        }
    }
}
