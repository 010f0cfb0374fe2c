//! The clock by which points age. It follows the time of day, but not through an unexplained jump,
//! because a wrong date would erase all points at once (U8).

use crate::meta::bookmark::UnixMs;
use crate::types::Time;
use crate::undo::driver::UndoTimes;

pub(super) const MS_NS: u64 = 1_000_000;

/// A step of up to this fraction of an hour (five minutes) is an ordinary correction.
const STEP_DIVISOR: u64 = 12;

/// The new time counts once it has lasted for this many hours.
const DOUBT_HOURS: u64 = 24;

#[derive(Debug)]
pub(super) struct Clock {
    /// The last trusted time of day, and when it was read.
    trusted: UnixMs,
    read_at: Time,
    jump_ms: Option<i64>,
}

impl Clock {
    /// Starts the clock. `last` is its value in the previous process. A stop explains a difference
    /// of up to half of `keep`, or two hours if that is more.
    pub(super) fn new(last: Option<UnixMs>, time: UnixMs, now: Time, times: UndoTimes) -> Self {
        let stop_ms = (times.keep_ms / 2).max(2 * times.hour_ms);
        let is_explained = |last: &UnixMs| (last.0..=last.0 + stop_ms).contains(&time.0);
        Self {
            trusted: last.filter(|last| !is_explained(last)).unwrap_or(time),
            read_at: now,
            jump_ms: None,
        }
    }

    /// Compares the clock with the time of day. Returns whether it has accepted a jump.
    pub(super) fn observe(&mut self, time: UnixMs, now: Time, times: UndoTimes) -> bool {
        let step_ms = time.0.wrapping_sub(self.at(now).0).cast_signed();
        let differs_from = |ms| step_ms.abs_diff(ms) > times.hour_ms / STEP_DIVISOR;
        let (is_jump, is_new) = (differs_from(0), self.jump_ms.is_none_or(differs_from));
        let is_recent = now.since(self.read_at) / MS_NS < DOUBT_HOURS * times.hour_ms;
        if is_jump && (is_recent || is_new) && !planted!(ClockJumpErases) {
            if is_new {
                (self.trusted, self.read_at) = (self.at(now), now);
                self.jump_ms = Some(step_ms);
            }
            return false;
        }
        (self.trusted, self.read_at, self.jump_ms) = (time, now, None);
        is_jump
    }

    pub(super) fn at(&self, now: Time) -> UnixMs {
        UnixMs(self.trusted.0 + now.since(self.read_at) / MS_NS)
    }

    /// Returns when the clock will show `time`.
    pub(super) fn reaches(&self, time: UnixMs) -> Time {
        let ms = time.0.saturating_sub(self.trusted.0);
        self.read_at.after(ms.saturating_mul(MS_NS))
    }

    pub(super) fn jump_ms(&self) -> Option<i64> {
        self.jump_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;
    const START: u64 = 20_000 * DAY;

    /// Returns the clock's time and its jump, after it has seen `time` at `uptime_ms`.
    fn observe(clock: &mut Clock, time: u64, uptime_ms: u64) -> (u64, Option<i64>) {
        let now = Time(uptime_ms * MS_NS);
        clock.observe(UnixMs(time), now, UndoTimes::keeping(14 * DAY));
        (clock.at(now).0, clock.jump_ms())
    }

    fn restarted_at(time: u64) -> Clock {
        let times = UndoTimes::keeping(14 * DAY);
        Clock::new(Some(UnixMs(START)), UnixMs(time), Time(0), times)
    }

    #[test]
    fn a_jump_is_doubted_until_it_is_taken_back_or_has_lasted_a_day() {
        let (clock, jump) = (&mut restarted_at(START), 400 * DAY);
        let doubt = Some(jump.cast_signed());
        assert_eq!(observe(clock, START + jump + 5, 5), (START + 5, doubt));
        assert_eq!(observe(clock, START + HOUR, HOUR), (START + HOUR, None));
        let mut later = |ms| observe(clock, START + jump + ms, ms);
        assert_eq!(later(3 * DAY), (START + 3 * DAY, doubt));
        assert_eq!(later(4 * DAY - 1).1, doubt);
        assert_eq!(later(4 * DAY), (START + jump + 4 * DAY, None));
    }

    #[test]
    fn a_second_jump_is_doubted_for_a_day_of_its_own() {
        let (clock, jump) = (&mut restarted_at(START), 400 * DAY);
        observe(clock, START + HOUR, 0);
        let mut later = |ms| observe(clock, START + jump + ms, ms).1;
        assert_eq!(later(DAY - 1), Some(jump.cast_signed()));
        assert_eq!(later(DAY), Some(jump.cast_signed()));
        assert_eq!(later(2 * DAY), None);
    }

    #[test]
    fn a_stop_explains_half_of_keep_and_no_step_back() {
        for (time, is_doubted) in [
            (START + 7 * DAY, false),
            (START + 8 * DAY, true),
            (START - 1000, false),
            (START - HOUR, true),
        ] {
            let (_, jump) = observe(&mut restarted_at(time), time, 0);
            assert_eq!(jump.is_some(), is_doubted, "{time}");
        }
    }
}
