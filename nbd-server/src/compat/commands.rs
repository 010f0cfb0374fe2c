//! The command type of version 0.1, and its conversions.

#![allow(deprecated)]

use std::thread;

use replicator::io::AdminCommand;
use replicator::meta::config::Name;
use replicator::types::{Epoch, NodeId, Time};
use tokio::sync::oneshot;

use super::queue::Queued;
use crate::admin::{AdminError, ExitCode};
use crate::reactor::admin::PendingCommands;

/// The former command type of the data thread. [`AdminCommand`] documents the variants.
///
/// `timeout_ms` counts from the moment at which the data thread receives the command. `Upgrade` is
/// now `RaiseLevel`, and `Stop` is `Drain`.
#[deprecated(note = "send a `replicator::io::AdminCommand` with `handle::CommandSender`")]
#[allow(missing_docs)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataCommand {
    Promote {
        timeout_ms: u64,
    },
    Force {
        timeout_ms: u64,
    },
    Demote {
        force: bool,
    },
    Connect {
        peer: NodeId,
    },
    Disconnect {
        peer: NodeId,
    },
    Drop {
        peer: NodeId,
        timeout_ms: u64,
    },
    Return {
        peer: NodeId,
        timeout_ms: u64,
    },
    Replace {
        peer: NodeId,
        timeout_ms: u64,
    },
    Invalidate {
        timeout_ms: u64,
        force: bool,
    },
    Fence {
        peer: NodeId,
        timeout_ms: u64,
    },
    Unfence {
        peer: NodeId,
        timeout_ms: u64,
    },
    Failover {
        timeout_ms: u64,
    },
    ConfirmStopped {
        peer: NodeId,
    },
    TermEnded {
        peer: NodeId,
        epoch: u64,
    },
    Resize {
        volume: Name,
        bytes: u64,
        timeout_ms: u64,
    },
    AddVolume {
        volume: Name,
        bytes: u64,
        timeout_ms: u64,
    },
    RemoveVolume {
        volume: Name,
        timeout_ms: u64,
    },
    DropClients,
    Upgrade {
        timeout_ms: u64,
    },
    SuspendIo {
        timeout_ms: u64,
    },
    ResumeIo,
    Verify {
        repair: bool,
        bytes_per_second: u64,
    },
    StopVerify,
    Stop,
}

/// Converts between the two command types. Each row lists a variant of [`DataCommand`], its
/// counterpart in [`AdminCommand`], and their common fields.
macro_rules! conversions {
    (
        timed { $($timed:ident => $timed_core:ident { $($timed_field:ident),* },)+ }
        untimed { $($plain:ident => $plain_core:ident { $($plain_field:ident),* },)+ }
    ) => {
        fn to_queued(command: DataCommand, now: Time) -> Queued {
            let deadline = |timeout_ms: u64| now.after(timeout_ms.saturating_mul(1_000_000));
            Queued::Command(match command {
                $(DataCommand::$timed { $($timed_field,)* timeout_ms } => {
                    AdminCommand::$timed_core { $($timed_field,)* deadline: deadline(timeout_ms) }
                })+
                $(DataCommand::$plain { $($plain_field),* } => {
                    AdminCommand::$plain_core { $($plain_field),* }
                })+
                DataCommand::Invalidate { timeout_ms, force } => AdminCommand::Invalidate {
                    deadline: deadline(timeout_ms),
                    insists: force,
                },
                DataCommand::TermEnded { peer, epoch } => {
                    AdminCommand::TermEnded { peer, epoch: Epoch(epoch) }
                }
                DataCommand::Demote { force: false } => AdminCommand::Demote,
                DataCommand::Demote { force: true } => return Queued::ForcedDemote,
                DataCommand::DropClients => return Queued::DropClients,
            })
        }

        pub(super) fn from_queued(entry: Queued, now: Time) -> DataCommand {
            let timeout_ms = |deadline: Time| deadline.since(now).div_ceil(1_000_000);
            let command = match entry {
                Queued::Command(command) => command,
                Queued::DrainForRestart => AdminCommand::Drain,
                Queued::ForcedDemote => return DataCommand::Demote { force: true },
                Queued::DropClients => return DataCommand::DropClients,
            };
            match command {
                $(AdminCommand::$timed_core { $($timed_field,)* deadline } => {
                    DataCommand::$timed { $($timed_field,)* timeout_ms: timeout_ms(deadline) }
                })+
                $(AdminCommand::$plain_core { $($plain_field),* } => {
                    DataCommand::$plain { $($plain_field),* }
                })+
                AdminCommand::Resume { deadline, .. } => {
                    DataCommand::Promote { timeout_ms: timeout_ms(deadline) }
                }
                AdminCommand::Invalidate { deadline, insists } => DataCommand::Invalidate {
                    timeout_ms: timeout_ms(deadline),
                    force: insists,
                },
                AdminCommand::TermEnded { peer, epoch } => {
                    DataCommand::TermEnded { peer, epoch: epoch.0 }
                }
                AdminCommand::Demote => DataCommand::Demote { force: false },
            }
        }
    };
}

conversions! {
    timed {
        Promote => Promote {},
        Force => Force {},
        Drop => Drop { peer },
        Return => Return { peer },
        Replace => Replace { peer },
        Fence => Fence { peer },
        Unfence => Unfence { peer },
        Failover => Failover {},
        Resize => Resize { volume, bytes },
        AddVolume => AddVolume { volume, bytes },
        RemoveVolume => RemoveVolume { volume },
        Upgrade => RaiseLevel {},
        SuspendIo => SuspendIo {},
    }
    untimed {
        Connect => Connect { peer },
        Disconnect => Disconnect { peer },
        ConfirmStopped => ConfirmStopped { peer },
        ResumeIo => ResumeIo {},
        Verify => Verify { repair, bytes_per_second },
        StopVerify => StopVerify {},
        Stop => Drain {},
    }
}

/// The former error type of the data thread.
#[deprecated(note = "use `admin::AdminError`")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DataError {
    /// The exit code of `replctl`: 1, 10, 11, 12 or 17.
    pub code: u8,
    /// The reason, in one sentence.
    pub message: String,
}

impl From<AdminError> for DataError {
    fn from(error: AdminError) -> Self {
        let (code, message) = (error.code.into(), error.message);
        Self { code, message }
    }
}

impl From<replicator::io::AdminError> for DataError {
    fn from(error: replicator::io::AdminError) -> Self {
        AdminError::from(error).into()
    }
}

impl From<DataError> for AdminError {
    fn from(error: DataError) -> Self {
        let code = ExitCode::try_from(error.code).unwrap_or(ExitCode::Failed);
        Self::new(code, error.message)
    }
}

/// The sender of the answer to a [`DataCommand`].
#[deprecated(note = "use `handle::AnswerSender`")]
pub type AnswerSender = oneshot::Sender<Result<(), DataError>>;

/// [`PendingCommands`] with the former error type.
#[deprecated(note = "use `PendingCommands`")]
pub type Commands = PendingCommands<DataError>;

/// Creates a [`DataError`].
#[deprecated(note = "use `admin::AdminError::new`")]
pub fn refusal(code: u8, message: &str) -> DataError {
    let message = message.to_owned();
    DataError { code, message }
}

/// Returns a sender whose answer is converted and passed on to `target`.
///
/// A short-lived thread waits for the answer. If it cannot be started, `target` is dropped, which
/// its receiver reports as an error.
pub(super) fn convert_answer<A: Send + 'static, B: From<A> + Send + 'static>(
    target: oneshot::Sender<Result<(), B>>,
) -> oneshot::Sender<Result<(), A>> {
    let (sender, receiver) = oneshot::channel::<Result<(), A>>();
    let _ = thread::Builder::new().spawn(move || {
        if let Ok(result) = receiver.blocking_recv() {
            let _ = target.send(result.map_err(B::from));
        }
    });
    sender
}

/// Converts the contents of a `ToData::Command` into an entry of the command queue.
pub(super) fn convert(
    command: DataCommand,
    answer: AnswerSender,
    now: Time,
) -> (Queued, crate::channel::AnswerSender) {
    (to_queued(command, now), convert_answer(answer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_out_becomes_a_deadline_and_back() {
        let (now, peer) = (Time(5), NodeId(1));
        let old = DataCommand::Fence {
            peer,
            timeout_ms: 2,
        };
        let deadline = Time(2_000_005);
        let new = Queued::Command(AdminCommand::Fence { peer, deadline });
        assert_eq!((to_queued(old, now), from_queued(new, now)), (new, old));
    }

    #[test]
    fn a_converted_command_keeps_its_force_and_gets_its_refusal() {
        let (answer, receiver) = oneshot::channel();
        let (entry, answer) = convert(DataCommand::Demote { force: true }, answer, Time(0));
        assert_eq!(entry, Queued::ForcedDemote);
        let error = AdminError::new(ExitCode::InUse, "busy");
        answer.send(Err(error)).unwrap();
        assert_eq!(receiver.blocking_recv(), Ok(Err(refusal(12, "busy"))));
    }
}
