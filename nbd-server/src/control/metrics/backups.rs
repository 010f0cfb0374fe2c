//! Encodes the results of backups. A node without `[backup]` has no samples.

use std::fmt;

use repl_cluster::admin::backup::BackupStatus;

use super::page::Page;

pub(super) fn encode(page: &mut Page<'_>, backup: Option<&BackupStatus>) -> fmt::Result {
    let help = "When the last good backup began, as Unix time; 0 if never";
    let good = backup.map(|b| b.results.good.as_ref().map_or(0, |run| run.time_ms / 1000));
    page.gauge("backup_good_timestamp_seconds", help, good)?;
    let help = "The deadline for the next good backup, as Unix time";
    let overdue = backup.map(|b| b.overdue_at_ms / 1000);
    page.gauge("backup_overdue_timestamp_seconds", help, overdue)?;
    let failed = backup.map(|b| b.results.last.iter().any(|run| run.failure.is_some()));
    page.gauge("backup_last_failed", "1 if the last backup failed", failed)
}
