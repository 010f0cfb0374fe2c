//! Tracks operators' commands while the core works on them.

use replicator::types::AdminId;

use crate::channel::{AdminError, AnswerSender};

/// The commands that the core has not answered yet, and the answers that await delivery.
#[derive(Debug, Default)]
pub struct PendingCommands {
    next: u64,
    open: Vec<(AdminId, AnswerSender)>,
    /// Answers wait until the next snapshot is published, so that a status request that follows
    /// a command shows its effect.
    answers: Vec<(AnswerSender, Result<(), AdminError>)>,
}

impl PendingCommands {
    /// Registers a command, and returns the id under which the core will answer it.
    pub fn open(&mut self, answer: AnswerSender) -> AdminId {
        self.next += 1;
        let id = AdminId(self.next);
        self.open.push((id, answer));
        id
    }

    /// Queues the core's answer to a command. Ignores an unknown id.
    pub fn answered(&mut self, id: AdminId, result: Result<(), AdminError>) {
        let Some(at) = self.open.iter().position(|(open, _)| *open == id) else {
            return;
        };
        let (_, answer) = self.open.swap_remove(at);
        self.answers.push((answer, result));
    }

    /// Forgets a command that the core will not answer.
    pub(crate) fn cancel(&mut self, id: AdminId) {
        self.open.retain(|(open, _)| *open != id);
    }

    /// Queues the answer to a command that never reached the core.
    pub fn answer(&mut self, answer: AnswerSender, result: Result<(), AdminError>) {
        self.answers.push((answer, result));
    }

    /// Returns whether any answer awaits delivery.
    pub fn are_answered(&self) -> bool {
        !self.answers.is_empty()
    }

    /// Delivers all queued answers.
    pub fn deliver(&mut self) {
        for (answer, result) in self.answers.drain(..) {
            // The caller may have stopped waiting.
            let _ = answer.send(result);
        }
    }

    /// Delivers all queued answers, and answers every open command with `result`. Call this when
    /// the data thread ends.
    pub fn end(&mut self, result: &Result<(), AdminError>) {
        self.deliver();
        for (_, answer) in self.open.drain(..) {
            let _ = answer.send(result.clone());
        }
    }
}
