//! Recognizes the turns that bring only a part of a request, and so need not run the core.
//!
//! The kernel's NBD client sends a write's header and its payload separately, and a data thread with
//! real-time priority wakes up in between. Such a turn postpones the snapshot, so a whole turn
//! follows within a millisecond even if the payload never arrives.

use super::{Completion, Core, Server, Tag};

impl<C: Core> Server<C> {
    /// Whether bytes from clients are the only reason for this turn.
    pub(super) fn only_receives_requests(&self, completions: &[Completion<Tag>]) -> bool {
        let is_receive =
            |c: &Completion<Tag>| matches!((c.tag, c.result), (Tag::ClientReceive(_), Ok(1..)));
        // A sent reply frees memory, for which an open request may be waiting.
        let is_last_reply = |c: &Completion<Tag>| {
            matches!(c.tag, Tag::ClientSend(_)) && self.engine.asked.is_empty()
        };
        completions.iter().any(is_receive)
            && completions
                .iter()
                .all(|c| is_receive(c) || is_last_reply(c))
            && self.parked.is_empty()
            && self.engine.now < self.due_at
    }

    /// Whether a client has completed a request in this turn, or has closed a claimed connection.
    pub(super) fn has_news_for_core(&self) -> bool {
        self.engine.admitted_at == self.engine.now || self.writers.has_ended()
    }
}
