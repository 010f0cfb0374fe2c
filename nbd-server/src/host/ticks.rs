//! Common ticks for periodic tasks. A wake-up costs more than most of their work, so they share one.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// Sleeps until the next multiple of `period`.
pub(crate) fn tick(period: Duration) -> Sleep {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let period_nanos = period.as_nanos().max(1);
    let next_nanos = (ORIGIN.elapsed().as_nanos() + 1).next_multiple_of(period_nanos);
    sleep_until(*ORIGIN + Duration::from_nanos(u64::try_from(next_nanos).unwrap_or(u64::MAX)))
}
