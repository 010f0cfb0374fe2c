//! Converts a node's report to the input of the crate `quorum`.

use quorum::{Presence, Quorum, Rules, Seat};
use replicator::view::votes::Share;

use super::last_host::LastHost;
use super::{Role, Status, UnlistedNode};
use crate::config::Config;

/// The quorum as the reporting node sees it. Each connected peer is fully present.
#[must_use]
pub fn quorum_of<'a>(config: &Config, report: &'a Status) -> Quorum<&'a str> {
    with_rules(report, rules(config, Some(report)))
}

/// Like [`quorum_of`], for a caller that only counts, and relies on no drop and no exemption.
#[must_use]
pub fn plain_quorum_of(report: &Status) -> Quorum<&str> {
    with_rules(report, Rules::default())
}

fn with_rules(report: &Status, rules: Rules) -> Quorum<&str> {
    let seats = listed_seats(report).chain(report.unlisted_nodes.iter().map(unlisted_seat));
    Quorum::new(seats, report.primary.as_deref(), rules).with_shares(&shares(report))
}

/// The quorum as far as the memberships show it. That is too little for a refusal or a verdict.
pub(super) fn quorum_of_status(status: &Status) -> Quorum<&str> {
    Quorum::new(
        listed_seats(status),
        status.primary.as_deref(),
        Rules::default(),
    )
}

/// The nodes that the reporting node counts, if it reports them.
pub(super) fn shares(report: &Status) -> Vec<(&str, Share)> {
    let Some(diagnosis) = &report.diagnosis else {
        return Vec::new();
    };
    Vec::from_iter(diagnosis.voters.iter().map(|name| {
        let share = Share {
            is_voter: true,
            is_member: diagnosis.members.contains(name),
            has_other_disks: diagnosis.recreated.contains(name),
        };
        (name.as_str(), share)
    }))
}

fn listed_seats(status: &Status) -> impl Iterator<Item = Seat<&str>> {
    let own = (&status.node, status.role, status.membership, Presence::Full);
    let peers = status.peers.iter();
    let peers = peers.map(|p| (&p.name, p.role, p.membership, p.connection.into()));
    peers
        .chain([own])
        .map(|(name, role, membership, presence)| {
            Seat::new(name.as_str(), role == Role::Witness, membership, presence)
        })
}

pub(super) fn unlisted_seat(node: &UnlistedNode) -> Seat<&str> {
    Seat::unlisted(node.votes, node.holds_data)
}

/// Only the Primary's own `report` shows its exemption.
pub(super) fn rules(config: &Config, report: Option<&Status>) -> Rules {
    let last_host = report.and_then(LastHost::of).unwrap_or_default();
    Rules {
        may_drop: config.policy.drop_after_ms > 0,
        may_continue_alone: last_host.is_available,
        is_exempt: last_host.is_exempt,
    }
}
