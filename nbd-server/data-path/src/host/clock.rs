//! The clock of leases and deadlines, which setting the date does not affect, and the time of day.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use replicator::meta::bookmark::UnixMs;
use replicator::types::Time;

/// Returns the current time on the core's clock. CLOCK_BOOTTIME also advances during a suspend.
pub fn now() -> Time {
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME)
        .map(Duration::from)
        .expect("CLOCK_BOOTTIME exists since Linux 2.6.39");
    Time(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
}

/// Returns the milliseconds since the host booted, on the same clock.
#[must_use]
pub fn now_ms() -> u64 {
    now().0 / 1_000_000
}

/// Returns the time of day. A date before 1970 counts as 0.
#[must_use]
pub fn time_of_day() -> UnixMs {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    UnixMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
