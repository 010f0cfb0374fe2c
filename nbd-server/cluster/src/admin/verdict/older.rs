//! Reads the reports of released nodes, which have fewer codes than today's. It also takes apart
//! `health_reason` and `notice`, which the released status of every version has only as texts.

use replicator::status::ailment::Ailment;

use crate::admin::advice::Action;
use crate::admin::{
    Advice, Code, Connection, DiskState, HANGS_AFTER_MS, Health, Membership, Replication, Report,
    Role, Suspended,
};

/// The words by which version 0.1 reports a hung disk. It has no findings.
const HUNG_DISK_IN_0_1: &str = "is not answered";

/// Parts of the commands that versions up to 0.6.0 advise. The first match counts.
const ACTIONS: [(&str, Action); 6] = [
    ("crm_", Action::AskPacemaker),
    (" promote --force", Action::Force),
    (" promote", Action::Promote),
    ("systemctl restart repld@", Action::StopNode),
    ("systemctl stop repld@", Action::StopNode),
    ("replctl demote", Action::StopNode),
];

/// The core of every version sends this notice as text only.
pub(super) const NO_PRIMARY: &str =
    "nobody serves: no node is Primary; run replctl promote on the node that is to serve";

/// One part of a node's notice, apart from its findings.
pub(in crate::admin) enum Notice<'a> {
    NoPrimary,
    Other(&'a str),
}

impl<'a> Notice<'a> {
    /// Splits the text of any version.
    pub(super) fn all_in(text: &'a str) -> Vec<Self> {
        let other = |part: &'a str| Self::Other(part.trim_matches([';', ' ']));
        match text.split_once(NO_PRIMARY) {
            Some((before, after)) => vec![other(before), Self::NoPrimary, other(after)],
            None => vec![Self::Other(text)],
        }
    }

    /// Returns the parts of the text that do not advise a promotion.
    pub(in crate::admin) fn others_in(text: &'a str) -> impl Iterator<Item = &'a str> {
        Self::all_in(text)
            .into_iter()
            .filter_map(|part| match part {
                Self::NoPrimary => None,
                Self::Other(text) => Some(text),
            })
    }
}

impl Report {
    /// The health reason without the findings: the part that describes the replication.
    #[must_use]
    pub fn state_reason(&self) -> String {
        self.without_findings(&self.health_reason)
    }

    /// Undoes [`Report::merge`] for the health reason or the notice.
    pub(super) fn without_findings(&self, merged: &str) -> String {
        let mut rest = format!("{merged}; ");
        for finding in &self.findings {
            rest = rest.replacen(&format!("{finding}; "), "", 1);
        }
        rest.trim_end_matches("; ").to_owned()
    }

    /// [`Report::state_reason`] without the remedy, which follows a semicolon.
    pub(in crate::admin) fn state_headline(&self) -> String {
        let reason = self.state_reason();
        reason.split("; ").next().unwrap_or_default().to_owned()
    }
}

/// Gives the steps of a finding in `report` their actions, if the node's version sends none.
pub(super) fn add_actions(report: &Report, steps: &mut [Advice]) {
    if report.diagnosis.as_ref().is_some_and(|own| own.has_actions) {
        return;
    }
    for step in steps {
        let command = step.command.as_deref().unwrap_or_default();
        let found = ACTIONS.iter().find(|(part, _)| command.contains(part));
        step.action = found.map_or(step.action, |(_, action)| *action);
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::Status;

    type Change = fn(&mut Status);

    /// Returns the ailment of a degraded Primary of version 0.2 after these changes.
    fn after(changes: &[Change]) -> Option<Ailment> {
        let mut status = crate::fixtures::example();
        (status.health, status.health_reason) = (Health::Degraded, "why".into());
        status.version = "0.2.0".into();
        changes.iter().for_each(|change| change(&mut status));
        ailment(&status.into())
    }

    #[test]
    fn a_degraded_node_s_ailment_follows_from_its_status() {
        let cases: [(Change, Ailment); 5] = [
            (|s| s.suspended = Suspended::User, Ailment::Held),
            (
                |s| s.peers[0].connection = Connection::Connecting,
                Ailment::Peers,
            ),
            (
                |s| s.peers[0].disk_state = DiskState::Outdated,
                Ailment::Peers,
            ),
            (
                |s| s.peers[0].disk_state = DiskState::Diskless,
                Ailment::Other,
            ),
            (
                |s| s.peers[0].replication = Replication::SyncTarget,
                Ailment::Behind,
            ),
        ];
        for (change, expected) in cases {
            assert_eq!(after(&[change]), Some(expected));
            assert_eq!(
                after(&[change, |s| s.health = Health::Down]),
                Some(Ailment::Other)
            );
            assert_eq!(after(&[change, |s| s.health = Health::Ok]), None);
        }
        assert_eq!(
            after(&[cases[1].0, |s| s.role = Role::Secondary]),
            Some(Ailment::Other)
        );
        assert_eq!(
            after(&[|s| s.resync_lacks_room = Some(true)]),
            Some(Ailment::NoRoom)
        );
        assert_eq!(after(&[|s| s.health_reason.clear()]), None);
    }

    #[test]
    fn any_doubt_keeps_a_lost_quorum_from_being_taken_for_the_cause() {
        let cases: [(Change, Ailment); 7] = [
            (
                |s| s.volumes[0].disk_state = DiskState::Consistent,
                Ailment::NoMajority,
            ),
            (
                |s| s.last_progress_ms = Some(HANGS_AFTER_MS - 1),
                Ailment::NoMajority,
            ),
            (
                |s| s.last_progress_ms = Some(HANGS_AFTER_MS),
                Ailment::Other,
            ),
            (
                |s| s.volumes[0].disk_state = DiskState::Outdated,
                Ailment::Other,
            ),
            (|s| s.version = "0.1.9".into(), Ailment::Other),
            (
                |s| s.peers[0].membership = Some(Membership::Out),
                Ailment::Other,
            ),
            (
                |s| s.peers[0].connection = Connection::StandAlone,
                Ailment::Other,
            ),
        ];
        for (number, (change, expected)) in cases.into_iter().enumerate() {
            assert_eq!(
                after(&[|s| s.quorum = Some(false), change]),
                Some(expected),
                "{number}"
            );
        }
    }
}
