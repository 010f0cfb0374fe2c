//! The optional `[notify]` table: a program that runs when a node's health changes.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::keys;
use super::table::{Result, Table};

/// The default of `after_ms`. A successful restart or failover is over by then, so it is not
/// reported.
pub(super) const AFTER_MS_DEFAULT: u32 = 10_000;
/// The valid values of `after_ms`.
pub(super) const AFTER_MS_RANGE: RangeInclusive<u32> = 0..=3_600_000;
/// The default of `timeout_ms`.
pub(super) const TIMEOUT_MS_DEFAULT: u32 = 30_000;
/// The valid values of `timeout_ms`.
pub(super) const TIMEOUT_MS_RANGE: RangeInclusive<u32> = 1000..=3_600_000;

/// The settings of `[notify]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notify {
    /// The program's path.
    pub command: PathBuf,
    /// A change is reported only if it lasts this long.
    pub after: Duration,
    /// The program is killed after this time.
    pub timeout: Duration,
}

pub(super) fn notify(root: &Table<'_>) -> Result<Option<Notify>> {
    let Some(table) = root.section("notify", "a table [notify]")? else {
        return Ok(None);
    };
    table.reject_unknown_keys(&keys::NOTIFY)?;
    let located = table.text("command", "command = \"/usr/local/sbin/notify\"")?;
    Ok(Some(Notify {
        command: table.path("command", &located)?,
        after: table.milliseconds(
            "after_ms",
            "after_ms = 10000",
            AFTER_MS_RANGE,
            AFTER_MS_DEFAULT,
        )?,
        timeout: table.milliseconds(
            "timeout_ms",
            "timeout_ms = 30000",
            TIMEOUT_MS_RANGE,
            TIMEOUT_MS_DEFAULT,
        )?,
    }))
}
