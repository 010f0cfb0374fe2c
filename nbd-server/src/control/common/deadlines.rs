//! The deadlines of commands, on the data thread's clock.

use std::time::Duration;

use repl_cluster::host::clock::now as boottime;
use replicator::io::AdminCommand;
use replicator::types::Time;

/// The longest time-out of a command: one day. Longer ones are reduced to it.
const TIMEOUT_MS_MAX: u64 = 86_400_000;

/// Returns the deadline that lies `timeout_ms` in the future, on the data thread's clock.
pub(crate) fn deadline_in(timeout_ms: u64) -> Time {
    boottime().after(timeout_ms.min(TIMEOUT_MS_MAX) * 1_000_000)
}

/// Returns the time that is left until `deadline`, or zero if it has passed.
pub(crate) fn time_until(deadline: Time) -> Duration {
    Duration::from_nanos(deadline.since(boottime()))
}

/// Returns the deadline of a command, if it has one.
pub(crate) fn deadline_mut(command: &mut AdminCommand) -> Option<&mut Time> {
    match command {
        AdminCommand::Promote { deadline }
        | AdminCommand::Resume { deadline, .. }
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
        | AdminCommand::ReleaseLease { deadline, .. }
        | AdminCommand::Reserve { deadline, .. }
        | AdminCommand::ZeroLostBlock { deadline, .. }
        | AdminCommand::Bookmark { deadline, .. }
        | AdminCommand::RaiseLevel { deadline } => Some(deadline),
        AdminCommand::Demote
        | AdminCommand::Connect { .. }
        | AdminCommand::Disconnect { .. }
        | AdminCommand::ConfirmStopped { .. }
        | AdminCommand::TermEnded { .. }
        | AdminCommand::Verify { .. }
        | AdminCommand::StopVerify
        | AdminCommand::ResumeIo
        | AdminCommand::ForcedDemote
        | AdminCommand::RestoreVote
        | AdminCommand::OverruleWitness
        | AdminCommand::RepairBlock { .. }
        | AdminCommand::ShutDown
        | AdminCommand::Drain => None,
    }
}
