//! The queue that carries the core's [`AdminCommand`] from the control thread to the data thread.
//!
//! The data thread runs a command only after it has handled every [`ToData`](super::handle::ToData)
//! message that was sent before it. So a command may name a node that a new config has just added.

use std::sync::{Arc, mpsc};

use nix::sys::eventfd::EventFd;
use replicator::io::AdminCommand;
use tokio::sync::oneshot;

use crate::channel::{AnswerReceiver, AnswerSender, Command};

/// The data thread's end of the queue.
pub type CommandReceiver = mpsc::Receiver<(Queued, AnswerSender)>;

/// An entry of the queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Queued {
    /// A command for the core.
    Command(AdminCommand),
    /// [`AdminCommand::Demote`], without the check for attached clients.
    ForcedDemote,
    /// [`AdminCommand::Drain`] for a restart in place. The node is back at once, so it does not ask
    /// the Primary to drop it.
    DrainForRestart,
    /// Disconnects all NBD clients without answering their pending requests. The core has no
    /// command for this, because the data thread owns the connections.
    DropClients,
}

impl Queued {
    /// Returns the released form of a command, if it has one.
    pub(super) fn of(command: Command) -> Option<Self> {
        match command {
            Command::Core(command) => Some(Self::Command(command)),
            Command::ForcedDemote => Some(Self::ForcedDemote),
            Command::DrainForRestart => Some(Self::DrainForRestart),
            Command::DropClients => Some(Self::DropClients),
            _ => None,
        }
    }

    pub(super) fn current(self) -> Command {
        match self {
            Self::Command(command) => Command::Core(command),
            Self::ForcedDemote => Command::ForcedDemote,
            Self::DrainForRestart => Command::DrainForRestart,
            Self::DropClients => Command::DropClients,
        }
    }
}

/// The control thread's end of the queue.
#[derive(Clone, Debug)]
pub struct CommandSender {
    queue: mpsc::Sender<(Queued, AnswerSender)>,
    bell: Arc<EventFd>,
}

impl CommandSender {
    /// Creates a queue whose sender wakes the data thread through `bell`.
    pub(crate) fn new(bell: Arc<EventFd>) -> (Self, CommandReceiver) {
        let (queue, receiver) = mpsc::channel();
        (Self { queue, bell }, receiver)
    }

    /// Sends a command to the core.
    ///
    /// The data thread refuses it as [in use](crate::admin::ExitCode::InUse) if it would take data
    /// away from an attached client. [`AdminCommand::Drain`] disconnects all clients and ends the
    /// data thread. If writes would wait for this node, it first asks the Primary to drop it.
    pub fn send(&self, command: AdminCommand) -> AnswerReceiver {
        self.push(Queued::Command(command))
    }

    /// Sends [`AdminCommand::Demote`]. With `force`, attached clients do not prevent it.
    pub fn demote(&self, force: bool) -> AnswerReceiver {
        if force {
            self.push(Queued::ForcedDemote)
        } else {
            self.send(AdminCommand::Demote)
        }
    }

    /// Disconnects all NBD clients without answering their pending requests.
    pub fn drop_clients(&self) -> AnswerReceiver {
        self.push(Queued::DropClients)
    }

    fn push(&self, entry: Queued) -> AnswerReceiver {
        let (answer, receiver) = oneshot::channel();
        self.forward(entry, answer);
        receiver
    }

    /// If the data thread has ended, `answer` is dropped, and its receiver reports that.
    pub(super) fn forward(&self, entry: Queued, answer: AnswerSender) {
        if self.queue.send((entry, answer)).is_ok() {
            // The write fails only if the counter is full, and then the bell is already ringing.
            let _ = self.bell.write(1);
        }
    }
}
