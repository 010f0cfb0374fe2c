//! The optional `[notify]` table: a program that runs when a node's health changes.

use std::path::PathBuf;
use std::time::Duration;

use super::keys;
use super::limits::{
    NOTIFY_AFTER_MS_DEFAULT, NOTIFY_AFTER_MS_RANGE, NOTIFY_TIMEOUT_MS_DEFAULT,
    NOTIFY_TIMEOUT_MS_RANGE,
};
use super::table::{Result, Table};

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
            NOTIFY_AFTER_MS_RANGE,
            NOTIFY_AFTER_MS_DEFAULT,
        )?,
        timeout: table.milliseconds(
            "timeout_ms",
            "timeout_ms = 30000",
            NOTIFY_TIMEOUT_MS_RANGE,
            NOTIFY_TIMEOUT_MS_DEFAULT,
        )?,
    }))
}
