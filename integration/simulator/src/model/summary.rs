//! Checksum summaries, which let a node start without reading all checksum pages. The driver saves
//! one when its node stops, and periodically while it runs.

use replicator::replica::Replica;

use super::clock::MS;
use super::memory::SimMemory;

/// The time between two summaries.
const INTERVAL_NS: u64 = 400 * MS;

/// The longest time that a summary takes to become durable.
const SAVE_NS_MAX: u64 = 100 * MS;

/// The summaries that the driver of one node holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summaries {
    /// The summaries in the two files, the newest first.
    pub(crate) saved: Vec<Vec<u8>>,
    /// The summary that is being written, and the time at which it becomes durable.
    saving: Option<(u64, Vec<u8>)>,
    /// The time at which to request the next summary.
    due: u64,
}

impl Summaries {
    /// Completes the pending save or works on the next summary, whichever is due.
    pub(crate) fn advance(&mut self, replica: &mut Replica<SimMemory>, now: u64) {
        if let Some((_, summary)) = self.saving.take_if(|(at, _)| *at <= now) {
            self.save(summary);
            replica.summary_kept(true);
        } else if self.saving.is_none() && self.due <= now {
            // One page per turn, so that other pages change in between.
            if let Some(summary) = replica.summarize(1, 0) {
                self.saving = Some((now + now % SAVE_NS_MAX, summary));
                self.due = now + INTERVAL_NS;
            }
        }
    }

    fn save(&mut self, summary: Vec<u8>) {
        self.saved.insert(0, summary);
        self.saved.truncate(2);
    }

    /// Decides which summary a stopping node leaves behind. The process may still write a final
    /// one, and a pending save may or may not complete.
    pub(crate) fn stop(&mut self, replica: Option<&Replica<SimMemory>>, now: u64) {
        let saving = self.saving.take().filter(|_| now.is_multiple_of(3));
        let saving = saving.map(|(_, summary)| summary);
        let last = replica
            .filter(|_| now.is_multiple_of(2))
            .and_then(|r| r.sums_summary());
        if let Some(summary) = last.or(saving) {
            self.save(summary);
        }
        self.due = 0;
    }
}
