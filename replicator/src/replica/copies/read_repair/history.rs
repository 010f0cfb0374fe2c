//! A bounded memory of recent events on blocks.

use std::collections::VecDeque;

use crate::types::*;

/// How long an event affects decisions.
pub(super) const REMEMBERED_NS: u64 = 60_000_000_000;
const EVENTS_MAX: usize = 2048;

/// The last [`EVENTS_MAX`] events, oldest first.
#[derive(Debug)]
pub(super) struct History(VecDeque<(VolumeId, u64, Time)>);

impl History {
    pub(super) fn new() -> Self {
        Self(VecDeque::with_capacity(EVENTS_MAX))
    }

    pub(super) fn add(&mut self, volume: VolumeId, block: u64, now: Time) {
        if self.0.len() == EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((volume, block, now));
    }

    /// The number of events on a block within the last `within_ns`.
    pub(super) fn count(&self, volume: VolumeId, block: u64, now: Time, within_ns: u64) -> usize {
        let events = self
            .0
            .iter()
            .filter(|(v, b, _)| (*v, *b) == (volume, block));
        events.filter(|(.., at)| now.since(*at) < within_ns).count()
    }
}
