//! Recognizes the turns that bring the core no event, and so need not run it.
//!
//! The kernel's NBD client sends a write's header and its payload separately, and a data thread with
//! real-time priority wakes up in between. The last send of a request also ends in a turn of its own.

use super::{Completion, Server, Tag};

impl Server {
    /// Whether bytes from clients and finished sends are the only reasons for this turn.
    pub(super) fn only_moves_bytes(&self, completions: &[Completion<Tag>]) -> bool {
        let is_light = |completion: &Completion<Tag>| match (completion.tag, completion.result) {
            (Tag::ClientReceive(_), Ok(1..)) => true,
            // A sent reply frees memory, for which an open request may be waiting.
            (Tag::ClientSend(_), Ok(_)) => self.engine.asked.is_empty(),
            (Tag::PeerSend(key), Ok(_)) => self.peers.get(key).is_some_and(|p| !p.sends_batches()),
            _ => false,
        };
        !completions.is_empty()
            && completions.iter().all(is_light)
            && self.parked.is_empty()
            && self.engine.now < self.due_at
    }

    /// Whether a client has completed a request in this turn, has closed its connection, or waits
    /// for memory that the core may have to free.
    pub(super) fn has_news_for_core(&self) -> bool {
        self.engine.admitted_at == self.engine.now
            || self.writers.has_ended()
            || self.has_news
            || !self.parked.is_empty()
    }
}
