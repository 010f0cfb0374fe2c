//! Decides whether the open batch waits for more writes, so that several writers share one journal
//! write and its flush.
//!
//! Writers that were answered together return one after the other. The first would take the free
//! slot of the journal, and the others would wait a whole write for the next. So the batch of a
//! returning writer *waits*:
//!
//! - until the other writers that were just answered have returned, and
//! - while two earlier batches are unanswered, because the journal has only two slots. The writers
//!   of the older one then join it.
//!
//! Many writers would wait long for each other, and then for their batch's transfer. So if both slots
//! are free, a batch that has waited for a while leaves with half of the writers.
//!
//! NBD does not name writers, so any small write that closely follows an answer counts as a return.
//! Batches wait only while that guess has lately been right for several writers at once. One
//! writer therefore never waits, even if it sends several writes for some of its commits.
//!
//! On a fast disk, a batch waits only while two earlier ones are unanswered.

use crate::types::Time;

/// With faster commits, the hosts' processors are the limit. They then gain more from working on
/// different batches at the same time.
const COMMIT_NS_MIN: u64 = 1_000_000;

/// A longer commit time comes from a stall, and must not lengthen the waits.
const COMMIT_NS_MAX: u64 = 40_000_000;

/// A writer counts as gone after this fraction of a commit's time without an answer or a return.
const PAUSE_DIVISOR: u64 = 8;

/// No batch waits for longer than this fraction of a commit's time.
const WAIT_DIVISOR: u64 = 2;

/// After this fraction of a commit's time, a batch needs only half of the writers. A single batch
/// is better until then, because the second of two may have to wait for the first one's flush.
const HALF_DIVISOR: u64 = 32;

/// Each round in which all writers return adds one to the score. Waits need this much of it.
const SCORE_MIN: u8 = 4;
const SCORE_MAX: u8 = 8;

/// The score that a round costs if a writer stays away.
const PENALTY: u8 = 3;

/// The time from an answer until its writers have returned, or count as gone.
#[derive(Clone, Copy, Debug)]
struct Round {
    away: u32,
    until: Time,
    /// Whether more than one write was unanswered. Other rounds do not change the score.
    is_shared: bool,
}

/// The times of the open batch's wait.
#[derive(Clone, Copy, Debug)]
struct Wait {
    half_suffices_at: Time,
    until: Time,
}

#[derive(Debug, Default)]
pub(super) struct Gathering {
    round: Option<Round>,
    score: u8,
    wait: Option<Wait>,
    /// The small writes that were admitted, and that were answered.
    admitted: u64,
    answered: u64,
    /// The value of `admitted` after each of the last two batches with small writes, oldest first.
    released: [u64; 2],
}

impl Gathering {
    /// Notes the arrival of a small write. `commit_ns` is the measured time of a commit, or 0
    /// before the first one. Returns whether its batch may wait.
    #[inline]
    pub(super) fn on_arrival(&mut self, commit_ns: u64, now: Time) -> bool {
        self.end_round_if_due(now);
        let is_fast = (1..COMMIT_NS_MIN).contains(&commit_ns);
        if is_fast && self.has_two_unanswered() {
            self.wait.get_or_insert(Wait {
                half_suffices_at: now,
                until: now.after(COMMIT_NS_MIN),
            });
            return true;
        }
        let Some(round) = &mut self.round else {
            return false;
        };
        round.away -= 1;
        round.until = now.after(fraction(commit_ns, PAUSE_DIVISOR));
        if self.score >= SCORE_MIN {
            self.wait.get_or_insert(Wait {
                half_suffices_at: now.after(fraction(commit_ns, HALF_DIVISOR)),
                until: now.after(fraction(commit_ns, WAIT_DIVISOR)),
            });
        }
        if let Some(round) = self.round.take_if(|round| round.away == 0) {
            self.score = SCORE_MAX.min(self.score + u8::from(round.is_shared));
        }
        self.wait.is_some()
    }

    #[inline]
    pub(super) fn on_admitted(&mut self) {
        self.admitted += 1;
    }

    /// Notes the answer to the oldest small write.
    #[inline]
    pub(super) fn on_answered(&mut self, commit_ns: u64, now: Time) {
        self.answered += 1;
        if commit_ns < COMMIT_NS_MIN {
            return;
        }
        self.end_round_if_due(now);
        self.round = Some(Round {
            away: self.round.map_or(1, |round| round.away + 1),
            until: now.after(fraction(commit_ns, PAUSE_DIVISOR)),
            is_shared: self.round.is_some() || self.answered < self.admitted,
        });
    }

    #[inline]
    fn end_round_if_due(&mut self, now: Time) {
        if let Some(round) = self.round.take_if(|round| round.until <= now)
            && round.is_shared
        {
            self.score = self.score.saturating_sub(PENALTY);
        }
    }

    /// Whether the open batch stays open after this turn.
    #[inline]
    pub(super) fn waits(&mut self, now: Time) -> bool {
        let Some(wait) = self.wait.filter(|wait| now < wait.until) else {
            return false;
        };
        self.end_round_if_due(now);
        let lacks_writers = |round: Round| {
            now < wait.half_suffices_at
                || self.answered < self.released[1]
                || self.admitted - self.released[1] < u64::from(round.away)
        };
        self.has_two_unanswered() || self.round.is_some_and(lacks_writers)
    }

    #[inline]
    fn has_two_unanswered(&self) -> bool {
        self.answered < self.released[0]
    }

    /// Notes that all admitted writes are in the log.
    #[inline]
    pub(super) fn on_released(&mut self) {
        self.wait = None;
        if self.released[1] < self.admitted {
            self.released = [self.released[1], self.admitted];
        }
    }

    /// Forgets all writers. The open batch is still released in time.
    pub(super) fn forget_writers(&mut self) {
        *self = Self {
            wait: self.wait,
            ..Self::default()
        };
    }

    /// When the wait may end without any event.
    #[inline]
    pub(super) fn deadline(&self) -> Option<Time> {
        let until = self.wait?.until;
        Some(self.round.map_or(until, |round| round.until.min(until)))
    }
}

fn fraction(commit_ns: u64, divisor: u64) -> u64 {
    commit_ns.min(COMMIT_NS_MAX) / divisor
}

#[cfg(test)]
mod tests;
