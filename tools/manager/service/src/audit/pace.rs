//! Spreads a routine audit over time.
//!
//! A phone server without real-time priority shares the processor with the audit. Its calls would
//! wait for a whole time slice.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A paced audit works for this time, which is far less than the 20 ms of an audio packet.
const WORK: Duration = Duration::from_millis(2);
/// The pause that follows.
const REST: Duration = Duration::from_millis(8);

/// The start of the current piece of work. The default never rests.
#[derive(Clone, Default)]
pub(super) struct Pace(Cell<Option<Instant>>);

impl Pace {
    pub(super) fn beside_calls() -> Self {
        Self(Some(Instant::now()).into())
    }

    pub(super) fn rest_if_due(&self) {
        if self.0.get().is_some_and(|began| began.elapsed() >= WORK) {
            std::thread::sleep(REST);
            self.0.set(Some(Instant::now()));
        }
    }
}
