//! `[notify]`: what is called when a node is no longer as it was. Off unless it is there.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::keys;
use super::table::{Result, Table};

/// How long a change has to last where the config says nothing: restarts and failovers that go well are over by then.
pub(super) const AFTER_MS_DEFAULT: u32 = 10_000;
/// The times that can be configured for it, in milliseconds.
pub(super) const AFTER_MS_RANGE: RangeInclusive<u32> = 0..=3_600_000;
/// How long the command may take where the config says nothing.
pub(super) const TIMEOUT_MS_DEFAULT: u32 = 30_000;
/// The times that can be configured for it, in milliseconds.
pub(super) const TIMEOUT_MS_RANGE: RangeInclusive<u32> = 1000..=3_600_000;

/// What is called when a node's health has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notify {
    /// The program.
    pub command: PathBuf,
    /// How long a change has to last.
    pub after: Duration,
    /// How long the program may take.
    pub timeout: Duration,
}

pub(super) fn notify(root: &Table<'_>) -> Result<Option<Notify>> {
    let Some(table) = root.section("notify", "a table [notify]")? else {
        return Ok(None);
    };
    table.only(&keys::NOTIFY)?;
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
