//! The released interface of the verdict, and the reading of reports from released nodes.

use replicator::status::Ailment;
use serde::{Deserialize, Serialize};

use super::survey::is_connected;
use super::{Judgement, Stopping};
use crate::admin::client::ClientError;
use crate::admin::{
    Code, Connection, DiskState, Health, Membership, Replication, Report, Role, Silence, Status,
    Suspended,
};
use crate::config::Config;
use crate::control::HANGS_AFTER_MS;

/// The result of querying one node.
#[derive(Debug, Clone, Copy)]
pub struct Answer<'a> {
    /// The node's name.
    pub node: &'a str,
    /// The node's status, or the reason why the query failed.
    pub said: Result<&'a Status, &'a str>,
}

/// The state of the whole resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// `down` if no node serves, `degraded` if one serves despite a fault, otherwise `ok`.
    pub health: Health,
    /// The node that serves; null if none does.
    pub serves: Option<String>,
    /// How many of the other nodes, in any combination, may fail without stopping I/O; null if no
    /// node serves.
    pub may_fail: Option<usize>,
    /// The verdict as a sentence, with the remedy.
    pub text: String,
}

/// The verdict over what the nodes of a config answered. Prefer [`verdict_of_reports`]: a status
/// has no findings and no nodes that left the config file, so the verdict can be too good here.
#[must_use]
pub fn verdict(config: &Config, answers: &[Answer<'_>]) -> Verdict {
    verdict_of_reports(config, answers, &[])
}

/// The verdict over the nodes' answers and the reports that these came with.
#[must_use]
pub fn verdict_of_reports(config: &Config, answers: &[Answer<'_>], reports: &[&Report]) -> Verdict {
    let judgement = judge(config, answers, reports);
    Verdict {
        health: judgement.health,
        serves: judgement.serves,
        may_fail: judgement.may_fail,
        text: judgement.text,
    }
}

/// Judges a stop of `node`, from the answers of all nodes and the reports that these came with.
#[must_use]
pub fn stopping(
    config: &Config,
    answers: &[Answer<'_>],
    reports: &[&Report],
    node: &str,
) -> Stopping {
    judge(config, answers, reports).stop_of(node)
}

fn judge(config: &Config, answers: &[Answer<'_>], reports: &[&Report]) -> Judgement {
    let reply = |node: &str| {
        let said = answers.iter().find(|answer| answer.node == node)?.said;
        let report = |status: &Status| match reports.iter().find(|r| r.node == node) {
            Some(report) => Report {
                status: status.clone(),
                ..(*report).clone()
            },
            None => Report::from(status.clone()),
        };
        let older = ClientError::Older { node: node.into() };
        let silence = |why: &str| match why == older.to_string() {
            true => Silence::from(older),
            false => Silence::from(why.to_owned()),
        };
        Some(said.map(report).map_err(silence))
    };
    let owned: Vec<_> = config.nodes.iter().map(|node| reply(&node.name)).collect();
    let replies = owned.iter().map(|reply| reply.as_ref().map(Result::as_ref));
    Judgement::new(config, &Vec::from_iter(replies))
}

/// Whether a node reports that a disk of its own does not answer.
pub(super) fn disk_hangs(report: &Report) -> bool {
    // Version 0.1 has no findings, and mentions a hung disk only in its reason.
    report.has(Code::DiskHangs)
        || report.findings.is_empty() && report.health_reason.contains("is not answered")
}

/// Infers the ailment of a node that sends no diagnosis. Where its status leaves any doubt, the
/// result is [`Ailment::Other`], and the node's own words are shown.
pub(super) fn ailment(report: &Report) -> Option<Ailment> {
    if report.health == Health::Ok || report.state_reason().is_empty() {
        return None;
    }
    let is_sound = |disk| matches!(disk, DiskState::UpToDate | DiskState::Consistent);
    let has_sound_disks = report.volumes.iter().all(|v| is_sound(v.disk_state));
    let is_stalled = report
        .last_progress_ms
        .is_some_and(|ms| ms >= HANGS_AFTER_MS);
    let mut peers = report.peers.iter();
    let is_apart = peers.clone().any(|peer| {
        peer.membership == Some(Membership::Out) || peer.connection == Connection::StandAlone
    });
    let lacks_peer = peers.clone().any(|peer| {
        !is_connected(peer) || !matches!(peer.disk_state, DiskState::UpToDate | DiskState::Diskless)
    });
    let is_resyncing = peers.any(|peer| peer.replication == Replication::SyncTarget);
    let is_degraded = report.health == Health::Degraded;
    Some(if report.is_version_0_1() || is_stalled || is_apart {
        Ailment::Other
    } else if report.resync_lacks_room == Some(true) {
        Ailment::NoRoom
    } else if report.quorum == Some(false) && has_sound_disks {
        Ailment::NoMajority
    } else if is_degraded && report.suspended == Suspended::User {
        Ailment::Held
    } else if is_degraded && report.role == Role::Primary && lacks_peer {
        Ailment::Peers
    } else if is_degraded && is_resyncing {
        Ailment::Behind
    } else {
        Ailment::Other
    })
}
