//! The sleep of a supervisor's main loop. The events that should end it are dropped and delayed.

use supervisor::{Moment, Observation};

use super::Context;
use crate::rng::Rng;
use crate::world::SECOND;

/// Returns the time at which an event arrives. A lost one never does.
pub(super) fn arrival(now: u64, cx: &Context, rng: &mut Rng) -> u64 {
    if !rng.chance(cx.setup.bad_events_percent) {
        now
    } else if rng.chance(50) {
        now + rng.below(SECOND)
    } else {
        u64::MAX
    }
}

#[derive(Default)]
pub(super) struct Sleep {
    /// The observers' latest facts, with the results that the main loop has not taken.
    latest: Observation,
    needs_address: bool,
    /// The arrival of the next event.
    woken_at: u64,
}

impl Sleep {
    /// Records the observers' facts. Returns them if an event or the deadline wakes the main loop.
    pub(super) fn wake(
        &mut self,
        mut seen: Observation,
        needs_address: bool,
        deadline: Moment,
        now: u64,
        cx: &Context,
        rng: &mut Rng,
    ) -> Option<Observation> {
        let old = &mut self.latest;
        seen.reply = seen.reply.or_else(|| old.reply.clone());
        seen.service.end = seen.service.end.or_else(|| old.service.end.clone());
        seen.service.check = seen.service.check.or_else(|| old.service.check.clone());
        seen.service.count = seen.service.count.or_else(|| old.service.count.clone());
        // No thread watches the clock or the reservation's file.
        (old.now, old.reservation) = (seen.now, seen.reservation);
        if *old != seen || self.needs_address != needs_address {
            self.needs_address = needs_address;
            self.woken_at = self.woken_at.min(arrival(now, cx, rng));
            old.clone_from(&seen);
        }
        (now >= self.woken_at || seen.now >= deadline).then(|| {
            (old.reply, old.service.end, old.service.check) = (None, None, None);
            old.service.count = None;
            self.woken_at = u64::MAX;
            seen
        })
    }
}
