//! Common ticks for periodic work. A wake-up costs more than most of that work, so the tasks of a
//! thread share one, and the threads of a host wake together.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};

use super::alarms::{Alarm, alarm};

/// The period of the most frequent work on an idle host.
pub const SHORTEST_PERIOD: Duration = Duration::from_millis(500);

/// A time in the second before the first use. All processes of a host agree on its fraction.
static ORIGIN: LazyLock<Instant> = LazyLock::new(|| {
    // Containers share the clock, and should not all wake at once.
    let offset_nanos = crc32fast::hash(super::name().unwrap_or_default().as_bytes());
    let clock = clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(Duration::ZERO, Duration::from);
    let shifted = clock + Duration::from_nanos(offset_nanos.into());
    Instant::now() - Duration::new(0, shifted.subsec_nanos())
});

/// Returns the next multiple of `period`.
#[must_use]
pub fn next(period: Duration) -> Instant {
    let period_nanos = period.as_nanos().max(1);
    let next_nanos = (ORIGIN.elapsed().as_nanos() + 1).next_multiple_of(period_nanos);
    *ORIGIN + Duration::from_nanos(u64::try_from(next_nanos).unwrap_or(u64::MAX))
}

/// Returns the time until the next multiple of `period`.
#[must_use]
pub fn until_next(period: Duration) -> Duration {
    next(period).saturating_duration_since(Instant::now())
}

/// Sleeps until the next multiple of `period`.
pub fn tick(period: Duration) -> Alarm {
    alarm(next(period))
}

/// Sleeps for `limit`, rounded to a tick that is very close to its end. Another process can aim at a
/// tick only in whole milliseconds.
pub fn within(limit: Duration) -> Alarm {
    const ROUNDING: Duration = Duration::from_millis(2);
    let (end, tick) = (Instant::now() + limit, next(SHORTEST_PERIOD));
    let is_close = (tick - ROUNDING..=tick + ROUNDING).contains(&end);
    alarm(if is_close { tick } else { end })
}
