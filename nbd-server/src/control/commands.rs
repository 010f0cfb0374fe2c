//! Sends commands to the data thread and waits for their answers, within a bound.

use std::time::Duration;

use replicator::io::AdminCommand;
use replicator::types::Time;
use tokio::sync::oneshot;

use super::{Shared, boottime};
use crate::admin::{AdminError, ExitCode};
use crate::handle::AnswerReceiver;

/// The longest time-out of a command: one day. Longer ones are reduced to it.
const TIMEOUT_MS_MAX: u64 = 86_400_000;
/// How long the data thread may take to answer, counted from the command's deadline if it has one.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a demotion may take. It first applies all pending records.
const DEMOTE_TIMEOUT: Duration = Duration::from_secs(110);
/// The pause before a promotion is retried while a disk hangs.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the deadline that lies `timeout_ms` in the future, on the data thread's clock.
pub(super) fn deadline_in(timeout_ms: u64) -> Time {
    boottime().after(timeout_ms.min(TIMEOUT_MS_MAX) * 1_000_000)
}

/// Returns the time that is left until `deadline`, or zero if it has passed.
pub(super) fn time_until(deadline: Time) -> Duration {
    Duration::from_nanos(deadline.since(boottime()))
}

/// Returns the deadline of a command, if it has one.
pub(super) fn deadline_mut(command: &mut AdminCommand) -> Option<&mut Time> {
    match command {
        AdminCommand::Promote { deadline }
        | AdminCommand::Force { deadline }
        | AdminCommand::Drop { deadline, .. }
        | AdminCommand::Return { deadline, .. }
        | AdminCommand::Replace { deadline, .. }
        | AdminCommand::Invalidate { deadline, .. }
        | AdminCommand::Fence { deadline, .. }
        | AdminCommand::Unfence { deadline, .. }
        | AdminCommand::Failover { deadline }
        | AdminCommand::Resize { deadline, .. }
        | AdminCommand::AddVolume { deadline, .. }
        | AdminCommand::RemoveVolume { deadline, .. }
        | AdminCommand::SuspendIo { deadline }
        | AdminCommand::RaiseLevel { deadline } => Some(deadline),
        AdminCommand::Demote
        | AdminCommand::Connect { .. }
        | AdminCommand::Disconnect { .. }
        | AdminCommand::ConfirmStopped { .. }
        | AdminCommand::TermEnded { .. }
        | AdminCommand::Verify { .. }
        | AdminCommand::StopVerify
        | AdminCommand::ResumeIo
        | AdminCommand::Drain => None,
    }
}

pub(super) fn stopping() -> AdminError {
    AdminError::new(ExitCode::Failed, "repld is stopping; start it again")
}

impl Shared {
    /// Waits for the peers that `command` needs, sends it, and returns the data thread's answer.
    pub(super) async fn execute(&self, mut command: AdminCommand) -> Result<(), AdminError> {
        self.await_peers(&mut command).await;
        let left = deadline_mut(&mut command).map_or(Duration::ZERO, |at| time_until(*at));
        self.refuse_if_stopping()?;
        let answer = self.commands.send(command);
        self.await_answer(answer, left + ANSWER_TIMEOUT).await
    }

    /// Demotes this node. Without `force`, that fails while an NBD client is attached.
    pub(super) async fn demote(&self, force: bool) -> Result<(), AdminError> {
        self.refuse_if_stopping()?;
        let answer = self.commands.demote(force);
        self.await_answer(answer, DEMOTE_TIMEOUT).await
    }

    /// Promotes this node. While one of its disks hangs, retries until `deadline`.
    pub(super) async fn promote(&self, deadline: Time) -> Result<(), AdminError> {
        loop {
            let left = time_until(deadline);
            let error = match self.execute(AdminCommand::Promote { deadline }).await {
                Err(error) if error.code == ExitCode::NotUpToDate => error,
                other => return other,
            };
            let snapshot = self.data.snapshot();
            if snapshot.trouble.silence.is_none() {
                return Err(error);
            }
            if left.is_zero() {
                // A frozen Primary has timed out by now. If one is still known, it is alive, and
                // that is the more important reason.
                let primary = snapshot.view.primary.map(|p| self.name_of(p));
                return Err(primary.map_or(error.clone(), |name| {
                    let text = format!("{name} is Primary; {}", error.message);
                    AdminError::new(ExitCode::OtherPrimary, text)
                }));
            }
            tokio::time::sleep(RETRY_PAUSE.min(left)).await;
        }
    }

    fn refuse_if_stopping(&self) -> Result<(), AdminError> {
        if self.stopping.get() {
            return Err(stopping());
        }
        Ok(())
    }

    pub(super) async fn await_answer(
        &self,
        answer: AnswerReceiver,
        timeout: Duration,
    ) -> Result<(), AdminError> {
        self.await_data_thread(answer, timeout).await?
    }

    pub(super) async fn await_data_thread<T>(
        &self,
        answer: oneshot::Receiver<T>,
        timeout: Duration,
    ) -> Result<T, AdminError> {
        match tokio::time::timeout(timeout, answer).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(_)) => Err(stopping()),
            Err(_) => {
                let text = "the data thread does not answer, possibly because a disk hangs; run replctl status";
                Err(AdminError::new(ExitCode::Failed, text))
            }
        }
    }
}
