//! Decides whether the service can move to a node.
//!
//! Unlike a failover, a move keeps the vote of the old Primary. So it also works with two nodes,
//! and to a host that has lost the witness.

use crate::admin::Problem;
use crate::admin::verdict::cluster_view::{ClusterView, peer};
use crate::admin::verdict::fitness::{flaws, has_caught_up, lacks_gateway};
use crate::admin::verdict::harm::Answer;
use crate::admin::{AdminError, Connection, DiskState, ExitCode, Membership, Status, Suspended};
use crate::manager::admin::service::Phase;

pub(crate) fn judge(
    cluster: &ClusterView<'_>,
    primary: Option<&str>,
    to: &str,
) -> Result<(), AdminError> {
    let Some(target) = cluster.report(to) else {
        return unknown(to);
    };
    if primary == Some(to) {
        return Ok(());
    }
    can_be_primary(target)?;
    let primary = primary.and_then(|name| cluster.report(name));
    if let Some(primary) = primary {
        can_hand_over(primary, to)?;
    }
    let service = primary.map(|primary| primary.service.clone().unwrap_or_default());
    let service = service.as_ref();
    let is_up = service.as_ref().is_some_and(|service| !service.down);
    // A gateway that is dead for both hosts says nothing about the phones.
    let is_cut_off = primary.is_some_and(lacks_gateway) && !lacks_gateway(target);
    let runs = is_up && !is_cut_off && service.is_some_and(|s| s.phase == Some(Phase::Running));
    let bars = |flaw: &Problem| match flaw.harm.answers().moving {
        Answer::Accepts | Answer::Warns => false,
        Answer::RefusesIfNew => primary.is_some_and(|own| !is_shared(own, target, flaw)),
        Answer::RefusesIfUp => is_up,
        Answer::RefusesIfRuns => runs,
        Answer::Refuses => true,
    };
    let flaw = flaws(cluster, target, primary).find(|(_, flaw)| bars(flaw));
    flaw.map_or(Ok(()), |(_, flaw)| {
        refuse(ExitCode::Failed, flaw.to_string())
    })
}

/// Whether both nodes report a finding like `flaw` about themselves.
fn is_shared(primary: &Status, target: &Status, flaw: &Problem) -> bool {
    let has = |report: &Status| report.findings.iter().any(|own| own.code == flaw.code);
    has(primary) && has(target)
}

pub(crate) fn unknown(to: &str) -> Result<(), AdminError> {
    refuse(
        ExitCode::Failed,
        format!("{to} does not answer; run replctl status --all"),
    )
}

fn refuse(code: ExitCode, text: String) -> Result<(), AdminError> {
    Err(AdminError::new(code, text))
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
