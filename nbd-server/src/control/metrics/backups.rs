//! Encodes the results of backups. A node without `[backup]` has no samples.

use std::fmt;

use prometheus_client::registry::Unit;

use super::page::Page;
use crate::admin::backup::BackupStatus;

pub(super) fn encode(page: &mut Page<'_>, backup: Option<&BackupStatus>) -> fmt::Result {
    let mut gauge = |name: &str, unit, help: &str, number: fn(&BackupStatus) -> u64| {
        let sample = backup.map(|backup| ([], number(backup).into()));
        page.gauges((name, unit, help), sample)
    };
    let help = "When the last good backup began, as Unix time; 0 if never";
    gauge("backup_good_timestamp", Some(Unit::Seconds), help, |b| {
        b.results.good.as_ref().map_or(0, |run| run.time_ms / 1000)
    })?;
    let help = "The deadline for the next good backup, as Unix time";
    gauge("backup_overdue_timestamp", Some(Unit::Seconds), help, |b| {
        b.overdue_at_ms / 1000
    })?;
    gauge(
        "backup_last_failed",
        None,
        "1 if the last backup failed",
        |b| {
            b.results
                .last
                .iter()
                .any(|run| run.failure.is_some())
                .into()
        },
    )
}
