//! Reads the reports of released nodes, which have fewer codes than today's.

use replicator::internal::Ailment;

use crate::admin::{
    Code, Connection, DiskState, HANGS_AFTER_MS, Health, Membership, Replication, Report, Role,
    Suspended,
};

/// The words by which version 0.1 reports a hung disk. It has no findings.
const HUNG_DISK_IN_0_1: &str = "is not answered";

/// Whether a node reports that a disk of its own does not answer.
pub(super) fn disk_hangs(report: &Report) -> bool {
    report.has(Code::DiskHangs)
        || report.findings.is_empty() && report.health_reason.contains(HUNG_DISK_IN_0_1)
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
        peer.connection != Connection::Connected
            || !matches!(peer.disk_state, DiskState::UpToDate | DiskState::Diskless)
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
