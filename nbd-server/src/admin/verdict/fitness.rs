//! Decides whether a node could run the service. The verdict, `replctl move` and the placement of
//! `auto-failover` all use these rules.
//!
//! The rules err on the safe side: a finding keeps a node from counting unless it is known to be
//! harmless, so a new code needs no change here.

use std::fmt;

use super::survey::is_connected;
use crate::admin::inventory::awaits_protect;
use crate::admin::placement::Fitness;
use crate::admin::{
    Code, Connection, DiskState, Finding, Health, Membership, PeerStatus, Replication, Report,
    Severity, Status,
};

/// A reason why a node with a good copy would not run the service.
#[derive(Debug, Clone, Copy)]
pub(super) enum Flaw<'a> {
    /// `replctl protect` has yet to run on the host.
    Unprotected,
    /// The gateway answers the Primary, but not this host.
    NoGateway,
    /// The node reports this fault.
    Finding(&'a Finding),
    /// The node votes only for this other node, which restarts.
    Reserved(&'a str),
}

/// The words follow "NODE is".
impl fmt::Display for Flaw<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unprotected => f.write_str("not set up for the service"),
            Self::NoGateway => f.write_str("cut off from the phones' network"),
            Self::Finding(finding) if finding.code() == Some(Code::NoAutoFailover) => {
                f.write_str("not running auto-failover")
            }
            Self::Finding(finding) if finding.code() == Some(Code::NoProviderAccess) => f
                .write_str(match finding.severity {
                    Severity::Notice => "still testing its access to the provider",
                    _ => "without access to the provider",
                }),
            Self::Finding(finding) => write!(f, "unfit to serve ({})", finding.code),
            Self::Reserved(node) => write!(f, "waiting for a restart of {node}"),
        }
    }
}

/// Returns the findings that would keep the service from running on a node, or a witness from
/// voting.
pub(super) fn grave_findings(report: &Report) -> impl Iterator<Item = &Finding> {
    report
        .findings
        .iter()
        .filter(|finding| match finding.code() {
            // The grace period delays only the alert.
            Some(Code::NoAutoFailover | Code::NoProviderAccess) => true,
            Some(Code::CertificateEnds | Code::NotInConfig | Code::NoRestart) => false,
            _ => finding.severity != Severity::Notice && !finding.spares_service,
        })
}

/// Returns a node's flaws. Some of them show only beside the report of the Primary.
pub(super) fn flaws<'a>(
    report: &'a Report,
    primary: Option<&Report>,
) -> impl Iterator<Item = Flaw<'a>> + use<'a> {
    // A host without `[service]` cannot report that it lacks the section, so the Primary does.
    let is_unprotected = primary.is_some_and(|primary| awaits_protect(primary, &report.node));
    let lacks_gateway = |report: &Report| report.service.is_some_and(|s| s.gateway_lost);
    let is_cut_off = lacks_gateway(report) && primary.is_some_and(|p| !lacks_gateway(p));
    // A released reservation lasts for one more lease, which a failover waits for anyway.
    let restart = report.restart.as_ref().filter(|restart| {
        restart.node != report.node && restart.left_ms > 2 * u64::from(report.limits.lease_ms)
    });
    is_unprotected
        .then_some(Flaw::Unprotected)
        .into_iter()
        .chain(is_cut_off.then_some(Flaw::NoGateway))
        .chain(grave_findings(report).map(Flaw::Finding))
        .chain(restart.map(|restart| Flaw::Reserved(&restart.node)))
}

/// Whether a node could take over, judged only by states that the loss of the Primary leaves alone.
/// Otherwise all nodes would briefly pass each other over, and request promotion together.
#[must_use]
pub fn is_ready(report: &Report) -> bool {
    let is_broken = |state| matches!(state, DiskState::Failed | DiskState::Inconsistent);
    // The other findings repeat the state of `auto-failover`, or follow from a lost Primary.
    let is_about_host = |finding: &Finding| {
        !matches!(
            finding.code(),
            Some(
                Code::NoAutoFailover
                    | Code::Maintenance
                    | Code::ServiceDown
                    | Code::ServiceFailed
                    | Code::ServiceUnfit
                    | Code::NoProviderAccess
                    | Code::Unprotected
                    | Code::MountWaits
            )
        )
    };
    report.quorum == Some(true)
        && report.health != Health::Down
        && !report.volumes.iter().any(|v| is_broken(v.disk_state))
        && !grave_findings(report).any(is_about_host)
}

/// Whether a peer is connected, and a majority would accept it as Primary.
#[must_use]
pub fn is_eligible(peer: &PeerStatus) -> bool {
    is_connected(peer) && peer.fenced == Some(false) && peer.membership == Some(Membership::Member)
}

/// Whether a peer would request promotion. `fitness` comes from its `auto-failover`.
#[must_use]
pub fn is_candidate(peer: &PeerStatus, fitness: Fitness) -> bool {
    is_eligible(peer) && fitness.ready_in_epoch.is_some()
}

/// Whether a peer is a candidate that follows this Primary, and has all its data.
#[must_use]
pub fn is_heir(primary: &Status, peer: &PeerStatus, fitness: Fitness) -> bool {
    is_eligible(peer) && fitness.ready_in_epoch == Some(primary.epoch) && has_caught_up(peer)
}

/// Whether the Primary's entry for a peer shows that the peer has all its data.
pub(super) fn has_caught_up(peer: &PeerStatus) -> bool {
    peer.disk_state == DiskState::UpToDate && peer.replication == Replication::Established
}

/// Whether the voters that are connected according to `status` are a majority without `absent`.
#[must_use]
pub fn keeps_majority(status: &Status, absent: &[&str]) -> bool {
    let peers = status.peers.iter().map(|peer| {
        let is_up = peer.connection == Connection::Connected;
        (&peer.name, peer.membership, is_up)
    });
    let nodes = peers.chain([(&status.node, status.membership, true)]);
    let votes = |how| matches!(how, Some(Membership::Member | Membership::Dropped));
    let voters: Vec<_> = nodes.filter(|(_, how, _)| votes(*how)).collect();
    let is_absent = |name: &String| absent.contains(&name.as_str());
    let left = voters
        .iter()
        .filter(|(name, _, up)| *up && !is_absent(name));
    !voters.iter().any(|(name, ..)| is_absent(name)) || left.count() * 2 > voters.len()
}
