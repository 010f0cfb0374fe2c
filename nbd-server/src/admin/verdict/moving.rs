//! Decides whether the service can move to a node.
//!
//! Unlike a failover, a move keeps the vote of the old Primary. So it also works with two nodes,
//! and to a host that has lost the witness.

use super::fitness::{Flaw, flaws, has_caught_up};
use super::survey::{Survey, peer};
use crate::admin::{
    AdminError, Code, Connection, DiskState, ExitCode, Membership, Report, Severity, Status,
    Suspended,
};

pub(super) fn judge(
    survey: &Survey<'_>,
    primary: Option<&str>,
    to: &str,
) -> Result<(), AdminError> {
    let Some(target) = survey.report(to) else {
        return unknown(to);
    };
    if primary == Some(to) {
        return Ok(());
    }
    can_be_primary(target)?;
    let primary = primary.and_then(|name| survey.report(name));
    if let Some(primary) = primary {
        can_hand_over(primary, to)?;
    }
    let text = match flaws(target, primary).find(|flaw| bars_move(*flaw, primary)) {
        None => return Ok(()),
        Some(flaw @ Flaw::Unprotected) => format!("{to} is {flaw}; run replctl protect on {to}"),
        Some(Flaw::NoGateway) => format!(
            "the gateway does not answer {to}; repair its link to the phones' network first"
        ),
        Some(Flaw::Finding(finding)) if finding.code() == Some(Code::NoProviderAccess) => {
            finding.to_string()
        }
        Some(flaw @ Flaw::Finding(finding)) => format!("{to} is {flaw}: {finding}"),
        Some(flaw @ Flaw::Reserved(_)) => format!("{to} is {flaw}; try again when that has ended"),
    };
    refuse(ExitCode::Failed, text)
}

pub(super) fn unknown(to: &str) -> Result<(), AdminError> {
    refuse(
        ExitCode::Failed,
        format!("{to} does not answer; run replctl status --all"),
    )
}

fn refuse(code: ExitCode, text: String) -> Result<(), AdminError> {
    Err(AdminError::new(code, text))
}

fn bars_move(flaw: Flaw<'_>, primary: Option<&Report>) -> bool {
    let Flaw::Finding(finding) = flaw else {
        return true;
    };
    match finding.code() {
        Some(Code::ServiceUnfit | Code::NoAutoFailover | Code::Maintenance) => true,
        // The address would stay behind, even if the Primary lacks access too. A service that is
        // down loses nothing, and an untested target accepts the move only after its test.
        Some(Code::NoProviderAccess) => {
            finding.severity != Severity::Notice
                && primary.is_some_and(|p| !p.service.is_some_and(|service| service.down))
        }
        // A move is the operator's way to try a host again.
        Some(Code::ServiceFailed) => false,
        // The service loses nothing if it has the same fault now, or runs nowhere.
        _ => primary.is_some_and(|p| p.findings.iter().all(|own| own.code != finding.code)),
    }
}

/// Checks the target's own status for reasons why it cannot be promoted.
fn can_be_primary(status: &Status) -> Result<(), AdminError> {
    let name = &status.node;
    let mut states = status.volumes.iter().map(|volume| volume.disk_state);
    let stale = states.find(|state| *state != DiskState::UpToDate);
    if status.fenced == Some(true) {
        let text = format!("{name} is fenced; when it is repaired, run repl-fence unfence {name}");
        return refuse(ExitCode::NoQuorum, text);
    }
    let (code, problem) = if status.membership.is_some_and(|m| m != Membership::Member) {
        (ExitCode::NotUpToDate, "is not a full member".to_owned())
    } else if status.quorum != Some(true) {
        (ExitCode::NoQuorum, "reaches no majority".to_owned())
    } else if let Some(state) = stale.filter(|_| status.epoch > 0) {
        (ExitCode::NotUpToDate, format!("is {state}, not UpToDate"))
    } else {
        return Ok(());
    };
    let text = format!("{name} {problem}; run replctl status --all for the cause");
    refuse(code, text)
}

/// Checks the Primary's status for reasons why it cannot hand over to `to`.
fn can_hand_over(primary: &Status, to: &str) -> Result<(), AdminError> {
    let name = &primary.node;
    if primary.suspended == Suspended::User {
        let text = format!(
            "{name} holds writes for a snapshot, which a move would spoil; when the copy is \
             complete, run replctl resume-io on {name}"
        );
        return refuse(ExitCode::Failed, text);
    }
    let Some(peer) = peer(primary, to).filter(|peer| peer.connection == Connection::Connected)
    else {
        let text = format!("{to} is not connected to {name}; run replctl status --all");
        return refuse(ExitCode::Failed, text);
    };
    if !has_caught_up(peer) {
        let text = format!(
            "{to} is behind {name}; try again when replctl status --all shows it as UpToDate"
        );
        return refuse(ExitCode::NotUpToDate, text);
    }
    Ok(())
}
