//! The optional `[notify]` table: a program that runs when a node's health changes.

use std::path::PathBuf;
use std::time::Duration;

use super::keys;
use super::limits::{NOTIFY_AFTER, NOTIFY_TIMEOUT};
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

    Ok(Some(Notify {
        command: table.required_path("command", "command = \"/usr/local/sbin/notify\"")?,
        after: table.milliseconds("after_ms", "after_ms = 10000", &NOTIFY_AFTER)?,
        timeout: table.milliseconds("timeout_ms", "timeout_ms = 30000", &NOTIFY_TIMEOUT)?,
    }))
}
