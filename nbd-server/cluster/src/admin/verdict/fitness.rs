//! Decides whether a node could run the service. The verdict, `replctl move` and the placement of
//! `auto-failover` all use these rules.

use super::cluster_view::{ClusterView, is_connected};
use super::harm::Harm;
use crate::admin::Problem;
use crate::admin::{Code, DiskState, Health, Membership, PeerStatus, Replication, Status};
use crate::manager::admin::inventory::awaits_protect;
use crate::manager::admin::placement::Fitness;

/// A few words that follow "NODE is", and the problem that keeps the service from that node.
pub(crate) type Flaw = (String, Problem);

fn flaw(name: &str, harm: Harm, state: &str, text: String) -> Flaw {
    (
        state.to_owned(),
        Problem::warning(Code::NodeFault, text).rated(name, harm),
    )
}

fn of_finding(name: &str, finding: &Problem) -> Flaw {
    let mut problem = finding.rated(name, Harm::of(finding));
    let state = match problem.harm {
        Harm::NoRoute => return ("without access to the provider".to_owned(), problem),
        Harm::Untested => "still testing its access to the provider".to_owned(),
        _ if finding.is(Code::NoAutoFailover) => "not running auto-failover".to_owned(),
        _ => format!("unfit to serve ({})", finding.code_name()),
    };
    problem.text = format!("{name} is {state}: {}", finding.text);
    (state, problem)
}

/// Returns the findings that would keep the service from running on a node, or a witness from
/// voting.
pub(super) fn grave_findings(report: &Status) -> impl Iterator<Item = &Problem> {
    report
        .findings
        .iter()
        .filter(|finding| Harm::of(finding).is_grave())
}

/// Returns all that counts against a node with a good copy as the next host of the service. Some flaws
/// show only beside the report of the Primary.
pub(crate) fn flaws(
    cluster: &ClusterView<'_>,
    report: &Status,
    primary: Option<&Status>,
) -> impl Iterator<Item = Flaw> + use<> {
    const NOT_SET_UP: &str = "not set up for the service";
    let (name, mut flaws) = (&report.node, Vec::new());
    if let Some(primary) = primary {
        for found in cluster.differences.iter().filter(|d| d.is_of(name)) {
            let state = match found.harm {
                Harm::OneWay | Harm::WayBack | Harm::NoData => "on another release of the database",
                _ => NOT_SET_UP,
            };
            flaws.push((state.to_owned(), found.clone()));
        }
        // The Primary repeats this result for callers that lack the facts.
        if awaits_protect(primary, name) {
            let text = format!("{name} is {NOT_SET_UP}; run replctl protect on {name}");
            flaws.push(flaw(name, Harm::NoStart, NOT_SET_UP, text));
        }
        if lacks_gateway(report) && !lacks_gateway(primary) {
            let text = format!(
                "the gateway does not answer {name}; repair its link to the phones' network first"
            );
            let state = "cut off from the phones' network";
            flaws.push(flaw(name, Harm::HostFault, state, text));
        }
        let is_own_loss = |network: &&String| !lost_networks(primary).contains(network);
        if let Some(network) = lost_networks(report).iter().find(is_own_loss) {
            let state = format!("cut off from the network {network}");
            let text = format!(
                "{name} is {state}, which {} reaches; repair that link first",
                primary.node
            );
            flaws.push(flaw(name, Harm::NoAddress, &state, text));
        }
    }
    flaws.extend(report.findings.iter().map(|own| of_finding(name, own)));
    // A released reservation lasts for one more lease, which a failover waits for anyway.
    if let Some(restart) = &report.restart
        && restart.node != *name
        && restart.left_ms > 2 * u64::from(report.limits.lease_ms)
    {
        let state = format!("waiting for a restart of {}", restart.node);
        let text = format!("{name} is {state}; try again when that has ended");
        flaws.push(flaw(name, Harm::NoStart, &state, text));
    }
    flaws.into_iter()
}

pub(crate) fn lacks_gateway(report: &Status) -> bool {
    report
        .service
        .as_ref()
        .is_some_and(|service| service.gateway_lost)
}

fn lost_networks(report: &Status) -> &[String] {
    report
        .service
        .as_ref()
        .map_or(&[], |service| &service.lost_networks)
}

/// Whether a node could take over, judged only by states that the loss of the Primary leaves alone.
/// Otherwise all nodes would briefly pass each other over, and request promotion together.
#[must_use]
pub fn is_ready(report: &Status) -> bool {
    let is_broken = |state| matches!(state, DiskState::Failed | DiskState::Inconsistent);
    // The other findings repeat the state of `auto-failover`, or follow from a lost Primary.
    let is_about_host = |finding: &Problem| {
        Harm::of(finding) == Harm::HostFault
            && !matches!(
                finding.code,
                Code::ServiceDown | Code::Unprotected | Code::MountWaits
            )
    };
    report.quorum == Some(true)
        && report.health != Health::Down
        && !report.volumes.iter().any(|v| is_broken(v.disk_state))
        && !report.findings.iter().any(is_about_host)
}

/// Whether a peer is connected, and a majority would accept it as Primary.
#[must_use]
pub fn is_eligible(peer: &PeerStatus) -> bool {
    is_connected(peer) && peer.fenced == Some(false) && peer.membership == Some(Membership::Member)
}

/// Whether a peer would request promotion. `fitness` comes from its `auto-failover`.
#[must_use]
pub fn is_candidate(peer: &PeerStatus, fitness: Fitness) -> bool {
    is_eligible(peer) && fitness.ready_epoch().is_some()
}

/// Whether a peer is a candidate that follows this Primary, and has all its data.
#[must_use]
pub fn is_heir(primary: &Status, peer: &PeerStatus, fitness: Fitness) -> bool {
    is_eligible(peer) && fitness.ready_epoch() == Some(primary.epoch) && has_caught_up(peer)
}

/// Whether the Primary's entry for a peer shows that the peer has all its data.
pub(crate) fn has_caught_up(peer: &PeerStatus) -> bool {
    peer.disk_state == DiskState::UpToDate && peer.replication == Replication::Established
}
