//! The defaults and ranges of the optional sections, and the fixed values that a config implies.

use std::ops::RangeInclusive;

/// The valid values of a key in milliseconds, and its default.
#[derive(Debug)]
pub(crate) struct Time {
    pub(super) range: RangeInclusive<u32>,
    pub(crate) default: u32,
}

const fn time(range: RangeInclusive<u32>, default: u32) -> Time {
    Time { range, default }
}

pub(super) const DISCONNECT_CLIENTS: Time = time(super::DISCONNECT_CLIENTS_AFTER_MS_RANGE, 0);
pub(crate) const START_DELAY: Time = time(0..=600_000, 0);
pub(crate) const STOP_TIMEOUT: Time = time(100..=3_600_000, 60_000);
/// Without the key, the wait has no limit.
pub(crate) const NETWORK_MOVE_WAIT: Time = time(0..=86_400_000, 0);
pub(super) const HANDLER_TIMEOUT: Time = time(1000..=3_600_000, 120_000);
pub(super) const WATCHDOG_AFTER: Time = time(0..=3_600_000, 5000);
/// A successful restart or failover is over within the default, so it is not reported.
pub(super) const NOTIFY_AFTER: Time = time(0..=3_600_000, 10_000);
pub(super) const NOTIFY_TIMEOUT: Time = time(1000..=3_600_000, 30_000);

/// The default of `rate`, in bytes per second.
pub(super) const SCRUB_RATE_DEFAULT: u64 = 20 << 20;

/// The name of the witness program, which is also the value of a node's `daemon` key.
pub const WITNESS_PROGRAM: &str = "repl-witness";

/// The minimum size of an undo file.
pub const UNDO_BYTES_MIN: u64 = 16 << 20;
