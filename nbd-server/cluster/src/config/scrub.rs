//! The `[scrub]` table: how often and how fast all copies are verified automatically.

use std::time::Duration;

use super::keys;
use super::limits::SCRUB_RATE_DEFAULT;
use super::table::{Result, Table};

/// The default of `every`.
const EVERY_DEFAULT: Duration = Duration::from_secs(7 * 86_400);

/// The settings of periodic verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scrub {
    /// The time from the end of one verification to the start of the next. `None` turns periodic
    /// verification off.
    pub every: Option<Duration>,
    /// The maximum read rate. 0 reads as fast as the client load allows.
    pub bytes_per_second: u64,
}

impl Default for Scrub {
    fn default() -> Self {
        Self {
            every: Some(EVERY_DEFAULT),
            bytes_per_second: SCRUB_RATE_DEFAULT,
        }
    }
}

pub(super) fn scrub(root: &Table<'_>) -> Result<Scrub> {
    let mut scrub = Scrub::default();
    let Some(table) = root.section("scrub", "a table [scrub]")? else {
        return Ok(scrub);
    };
    table.reject_unknown_keys(&keys::SCRUB)?;
    let known = "\"off\", or a time such as \"7d\", \"12h\" or \"30m\"";
    let parse = |text: &str| match text {
        "off" => Some(None),
        time => parse_duration(time).map(Some),
    };
    scrub.every = table
        .opt_word("every", known, parse)?
        .unwrap_or(scrub.every);
    if let Some(rate) = table.opt_size("rate", "rate = \"20MiB\"")? {
        scrub.bytes_per_second = rate.value;
    }
    Ok(scrub)
}

/// Parses a whole number of days, hours, minutes or seconds, such as `7d`. Returns `None` for zero
/// or more than ten years.
pub(super) fn parse_duration(text: &str) -> Option<Duration> {
    let number: u64 = text.strip_suffix(['d', 'h', 'm', 's'])?.parse().ok()?;
    let unit = text.chars().last()?;
    let duration = humantime::parse_duration(&format!("{number}{unit}")).ok()?;
    (1..=3650 * 86_400)
        .contains(&duration.as_secs())
        .then_some(duration)
}
