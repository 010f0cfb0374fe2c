//! Appends the nodes' own reasons to a verdict, except for those that only repeat its cause.
//!
//! A node's reason consists of its findings and one sentence about replication. The findings are
//! always appended. The sentence is omitted if the status shows a state that the verdict has named.

use replicator::meta::config::majority;

use super::Answer;
use crate::admin::{
    Code, Connection, DiskState, Health, Membership, PeerStatus, Replication, Report, Role,
    Severity, Status, Suspended,
};
use crate::config::Config;
use crate::control::HANGS_AFTER_MS;

/// The cause that the text of a verdict names.
pub(super) enum Cause {
    /// A Primary serves, and these nodes are named with their faults.
    Nodes(Vec<String>),
    /// Two Primaries serve different data.
    SplitBrain,
    /// This Primary cannot serve. Its whole reason is quoted.
    Primary { node: String, has_quorum: bool },
    /// No node has quorum.
    NoQuorum,
    /// The first promotion is still to come.
    NeverPromoted,
    /// No node is Primary, although there is a quorum.
    NoPrimary,
}

/// The text to append to a verdict. Nodes with the same reason are named together.
pub(super) fn additions(
    config: &Config,
    cause: &Cause,
    answers: &[Answer<'_>],
    reports: &[&Report],
) -> String {
    let mut reasons: Vec<(String, Vec<&str>)> = Vec::new();
    for status in answers.iter().filter_map(|answer| answer.said.ok()) {
        let is_quoted = matches!(cause, Cause::Primary { node, .. } if *node == status.node);
        if status.health == Health::Ok || is_quoted {
            continue;
        }
        // Version 0.1 has no findings, so its reason may contain any fault.
        let report = reports
            .iter()
            .find(|report| report.node == status.node && !report.is_version_0_1());
        let reason = match report {
            Some(report) if is_named(config, cause, report, answers) => faults(report),
            _ => status.health_reason.clone(),
        };
        match reasons.iter_mut().find(|(other, _)| *other == reason) {
            Some((_, names)) => names.push(&status.node),
            None if reason.is_empty() => {}
            None => reasons.push((reason, vec![&status.node])),
        }
    }
    let sentence = |(reason, names): (String, Vec<&str>)| match names.as_slice() {
        [all @ .., last] if !all.is_empty() => {
            format!("; {} and {last} report: {reason}", all.join(", "))
        }
        _ => format!("; {} reports: {reason}", names.concat()),
    };
    reasons.into_iter().map(sentence).collect()
}

/// The findings that affect a node's health.
fn faults(report: &Report) -> String {
    let findings = report.findings.iter();
    let faults = findings.filter(|finding| finding.severity != Severity::Notice);
    Vec::from_iter(faults.map(ToString::to_string)).join("; ")
}

/// Whether `cause` explains the node's state of replication.
fn is_named(config: &Config, cause: &Cause, report: &Report, answers: &[Answer<'_>]) -> bool {
    // These states, and the outcome of a fence handler, are described only in the reason.
    if report.strange_stores == Some(true)
        || report.resync_lacks_room == Some(true)
        || report
            .last_progress_ms
            .is_some_and(|ms| ms >= HANGS_AFTER_MS)
        || config.fence_peer.is_some() && report.quorum != Some(true)
    {
        return false;
    }
    match cause {
        Cause::Nodes(named) if report.role == Role::Primary => {
            let is_held = report.suspended == Suspended::User;
            report.health == Health::Degraded
                && (is_held || !named.is_empty())
                && report.unlisted_nodes.is_empty()
                && !report.peers.iter().any(|p| is_excluded(report, p, answers))
        }
        Cause::Nodes(named) => {
            named.contains(&report.node)
                && (is_cut_off(report)
                    || report.has(Code::DiskHangs)
                    || is_resyncing_or_fenced(report))
        }
        Cause::SplitBrain => report.role == Role::Primary && report.health == Health::Degraded,
        Cause::Primary { has_quorum, .. } => !has_quorum && is_cut_off(report),
        Cause::NoQuorum => is_cut_off(report),
        Cause::NeverPromoted => {
            let all_connected = report.peers.iter().all(is_connected);
            has_disks(report, |state| state != DiskState::Failed)
                && (report.health == Health::Degraded || !all_connected)
        }
        Cause::NoPrimary => false,
    }
}

fn is_connected(peer: &PeerStatus) -> bool {
    peer.connection == Connection::Connected
}

fn has_disks(status: &Status, is_expected: impl Fn(DiskState) -> bool) -> bool {
    status.volumes.iter().all(|v| is_expected(v.disk_state))
}

/// Whether a node has sound data, and only lacks the connections for a quorum.
fn is_cut_off(status: &Status) -> bool {
    let reached = 1 + status.peers.iter().filter(|p| is_connected(p)).count();
    status.quorum == Some(false)
        && reached < majority(1 + status.peers.len())
        && has_disks(status, |state| {
            matches!(state, DiskState::UpToDate | DiskState::Consistent)
        })
}

fn is_resyncing_or_fenced(status: &Status) -> bool {
    let mut peers = status.peers.iter();
    status.health == Health::Degraded
        && (peers.any(|peer| peer.replication == Replication::SyncTarget)
            || status.fenced == Some(true) && has_disks(status, |s| s == DiskState::UpToDate))
}

/// Whether a peer is out, or may have another history. The Primary's reason says how it rejoins.
fn is_excluded(primary: &Status, peer: &PeerStatus, answers: &[Answer<'_>]) -> bool {
    let mut statuses = answers.iter().filter_map(|answer| answer.said.ok());
    let same_history = |s: &Status| s.role != Role::Primary && s.epoch == primary.epoch;
    peer.membership == Some(Membership::Out)
        || peer.connection == Connection::StandAlone
            && !statuses.any(|s| s.node == peer.name && same_history(s))
}
