//! Explains why no node serves, and finds the nodes that could.

use crate::admin::Problem;
use replicator::status::ailment::Ailment;

use super::cluster_view::{ClusterView, Service, ailment, is_connected};
use super::fitness::flaws;
use super::words::{after, are, list};
use super::{Urgency, pair};
use crate::admin::last_host::LastHost;
use crate::admin::quorums::quorum_of;
use crate::admin::{
    Advice, Code, DiskState, Health, Membership, Role, SilenceKind, Status, repairs,
};

fn has_disks(report: &Status, is_good: impl Fn(DiskState) -> bool) -> bool {
    !report.volumes.is_empty() && report.volumes.iter().all(|v| is_good(v.disk_state))
}

/// Whether the first promotion is still to come.
pub(super) fn is_new(cluster: &ClusterView<'_>) -> bool {
    let is_recreated = |report| ailment(report) == Some(Ailment::NotAdmitted);
    cluster.reports().all(|r| r.epoch == 0 && !is_recreated(r))
}

fn has_foreign_stores(report: &Status) -> bool {
    ailment(report) == Some(Ailment::ForeignStores)
}

/// The Secondaries whose own state allows a promotion, once they have the newest records.
fn eligible<'a>(cluster: &ClusterView<'a>) -> impl Iterator<Item = &'a Status> {
    cluster.reports().filter(|report| {
        report.role == Role::Secondary
            && report.quorum == Some(true)
            && report.fenced != Some(true)
            && report.health != Health::Down
    })
}

/// Whether a node still reaches a majority without the peers that are connected, but could not
/// store its promise or its first record.
pub(super) fn has_usable_votes(cluster: &ClusterView<'_>, report: &Status) -> bool {
    let is_unusable = |name: &str| {
        cluster.report(name).is_some_and(|peer| {
            let is_witness = peer.role == Role::Witness;
            has_foreign_stores(peer)
                || peer.has(Code::DiskFailed)
                || peer.has(Code::DiskHangs)
                || is_witness && peer.has(Code::WitnessDisk)
        })
    };
    let mut connected = report.peers.iter().filter(|peer| is_connected(peer));
    !connected.any(|peer| is_unusable(&peer.name))
        || quorum_of(cluster.config, report)
            .without(|name| name != report.node && is_unusable(name))
            .keeps_lease()
}

/// The nodes on which `promote` succeeds.
pub(super) fn candidates<'a>(cluster: &ClusterView<'a>) -> impl Iterator<Item = &'a Status> {
    let is_ready_and_new = is_new(cluster) && cluster.away().is_empty();
    eligible(cluster).filter(move |report| {
        (is_ready_and_new || has_disks(report, |disk| disk == DiskState::UpToDate))
            && has_usable_votes(cluster, report)
    })
}

/// The members that can serve in place of a node that has lost its store. If that node has the
/// newest records, a promotion fetches them from its journal.
pub(super) fn substitutes<'a>(cluster: &ClusterView<'a>) -> impl Iterator<Item = &'a Status> {
    let is_needed = cluster.reports().any(has_foreign_stores);
    eligible(cluster).filter(move |report| {
        is_needed
            && report.membership == Some(Membership::Member)
            && report.votes.superseded_by.is_none()
            && has_disks(report, |disk| {
                matches!(disk, DiskState::UpToDate | DiskState::Outdated)
            })
    })
}

/// The nodes that `auto-failover` is about to promote.
pub(super) fn heirs<'a>(cluster: &ClusterView<'a>) -> impl Iterator<Item = &'a Status> {
    let is_automatic =
        cluster.config.failover.is_some() && !is_new(cluster) && !cluster.in_maintenance();
    candidates(cluster).filter(move |report| {
        is_automatic && !flaws(cluster, report, None).any(|(_, flaw)| flaw.harm.is_grave())
    })
}

/// Returns the node with the longest log, and of several the first member.
pub(super) fn newest<'a>(reports: impl Iterator<Item = &'a Status>) -> Option<&'a Status> {
    reports.min_by_key(|report| {
        let is_member = report.membership == Some(Membership::Member);
        std::cmp::Reverse((report.epoch, report.seq.durable, is_member))
    })
}

/// Returns an unreachable host that needs no votes, because the reachable ones may be dropped (O1).
pub(super) fn unseen_last_host<'a>(cluster: &ClusterView<'a>) -> Option<&'a str> {
    let mut hosts = cluster.reports().filter(|r| r.role != Role::Witness);
    let unseen = LastHost::unseen(cluster.config, hosts.clone().next()?);
    let are_dropped = hosts.all(|r| {
        matches!(
            r.membership,
            Some(Membership::Dropped | Membership::Joining | Membership::Out)
        )
    });
    // Two nodes can drop a host that reaches neither of them, without its knowledge.
    let is_cut_off = cluster.reports().count() == 1 && cluster.away().len() > 1;
    unseen
        .into_iter()
        .find(|name| (are_dropped || is_cut_off) && cluster.is_away(name))
}

/// Returns an unreachable node on whose host Pacemaker runs the service. Corosync still reaches
/// that host, so only the connections of `repld` may be cut.
pub(super) fn unseen_promoted<'a>(cluster: &'a ClusterView<'_>) -> Option<&'a str> {
    let name = cluster.pacemaker.view()?.promoted.as_deref()?;
    (cluster.is_away(name) && cluster.is_silent(name, SilenceKind::NoAnswer)).then_some(name)
}

/// Returns the reason why nobody serves, in a few words.
pub(super) fn why(cluster: &ClusterView<'_>, causes: &[Problem]) -> String {
    let state = |name| (name, cluster.absence(name).to_owned());
    let away = Vec::from_iter(cluster.away().into_iter().map(state));
    let down = after(": ", &list(&away));
    if let Service::Stalled(primary) = cluster.service() {
        let (name, has_quorum) = (&primary.node, primary.quorum != Some(false));
        let own = causes.iter().find(|c| c.is_of(name));
        return match own.filter(|_| has_quorum) {
            Some(cause) => format!(
                "{name} is Primary, but cannot serve ({})",
                cause.code_name()
            ),
            None => format!("{name} is Primary, but cannot serve without quorum{down}"),
        };
    }
    let waiting = |report: &&Status| ailment(report) == Some(Ailment::DataMissing);
    if cluster.reports().next().is_none() {
        "no node answers".to_owned()
    } else if candidates(cluster).next().is_some() {
        "no node is Primary".to_owned()
    } else if is_new(cluster) {
        format!("the first promotion needs all nodes{down}")
    } else if let Some(report) = cluster.reports().find(waiting) {
        report.state_headline()
    } else if cluster.reports().any(|report| report.quorum == Some(true)) {
        "no node is Primary, and no reachable node can be promoted".to_owned()
    } else {
        let wait = pair::wait_for_partner(cluster);
        format!(
            "no node has quorum{}",
            wait.map_or(down, |why| after(": ", &why))
        )
    }
}

/// Returns the cause for the missing Primary if the plan has no host, given the causes of the single
/// nodes.
pub(super) fn cause(cluster: &ClusterView<'_>, known: &[Problem]) -> Option<Problem> {
    if cluster.is_locked_out() {
        return None;
    }
    if let Some(cause) = kept_history(cluster) {
        return Some(cause);
    }
    let (code, text) = match cluster.service() {
        Service::Stalled(primary) if primary.quorum != Some(false) => return None,
        Service::Stalled(primary) => (
            Code::NoQuorum,
            format!("{} reaches no majority, so I/O waits", primary.node),
        ),
        _ if cluster.reports().next().is_none() => return None,
        _ if cluster.is_complete() && !is_new(cluster) && cluster.reports().all(lacks_quorum) => {
            (Code::NoQuorum, "no node reaches a majority".to_owned())
        }
        _ if cluster.is_complete() => {
            let all_answer = cluster.names().all(|name| cluster.silence(name).is_none());
            let which = if all_answer { "" } else { " that answers here" };
            (Code::NoPrimary, format!("no node{which} can be promoted"))
        }
        _ => {
            return cluster
                .reports()
                .find_map(|report| partial(cluster, report));
        }
    };
    let cause = Problem::cause(code, None, Urgency::LastResort, text);
    let fence = pair::await_fence(cluster).filter(|_| code == Code::NoQuorum);
    Some(cause.with(fence).with(last_resort(cluster, known)))
}

/// The cause while a witness votes for the history from before a forced promotion, as after
/// `restore-vote`. Each history can then get a Primary, and the operator has to choose.
pub(super) fn kept_history(cluster: &ClusterView<'_>) -> Option<Problem> {
    let is_voting = |r: &&Status| r.role == Role::Witness && r.votes.superseded_by.is_none();
    let witness = &cluster.reports().find(is_voting)?.node;
    let old = newest(cluster.reports().filter(|report| {
        report.role == Role::Secondary
            && report.votes.superseded_by.is_some()
            && report.quorum == Some(true)
            && report.health != Health::Down
            && !cluster.is_cut(&report.node, witness)
    }))?;
    let (old, forced) = (old.node.as_str(), old.votes.superseded_by.as_deref()?);
    if !matches!(cluster.service(), Service::Absent) || !cluster.is_complete() {
        return None;
    }
    let promote = |host: &str, other: &str| {
        let text = format!("to keep the data of {host}, promote it, and never {other}");
        repairs::promote(cluster.config, host, &text)
            .losing(format!("every write that only {other} has"))
    };
    let can_serve = candidates(cluster).any(|report| report.node == forced);
    let text = format!(
        "no node is Primary; {forced} was promoted by force, but {witness} votes for the older \
         history of {old}"
    );
    let cause = Problem::cause(Code::NoPrimary, None, Urgency::First, text);
    let other_choice = can_serve.then(|| promote(forced, old));
    Some(cause.with([promote(old, forced)]).with(other_choice))
}

/// Returns the force for a Primary that serves without votes (O1), if too many voters have lost
/// their disks. An admission needs a majority, which can then never return.
pub(super) fn force_for_admission(cluster: &ClusterView<'_>, primary: &str) -> Option<Advice> {
    let report = cluster.report(primary)?;
    let recreated = &report.diagnosis.as_ref()?.recreated;
    let at_best = quorum_of(cluster.config, report)
        .with_all_present()
        .without(|name| recreated.iter().any(|lost| lost == name));
    (at_best.keeps_lease() && !at_best.votes().is_majority()).then(|| {
        let condition = format!(
            "if the former disks of {} are gone",
            recreated.join(" and ")
        );
        repairs::force(cluster.config, report, &condition)
            .losing("the calls and the unsynced writes, because the volumes must be mounted again")
    })
}

fn lacks_quorum(report: &Status) -> bool {
    report.quorum != Some(true)
}

/// The cause that one node's report shows, when the other nodes were not asked.
fn partial(cluster: &ClusterView<'_>, report: &Status) -> Option<Problem> {
    let code = match ailment(report)? {
        Ailment::NoMajority => Code::NoQuorum,
        Ailment::DataMissing | Ailment::NeverPromoted => Code::NoPrimary,
        _ => return None,
    };
    let (name, text) = (report.node.as_str(), report.state_headline());
    let cause = Problem::cause(code, Some(name), Urgency::LastResort, text);
    Some(cause.with([repairs::ask_all(cluster.config, name)]))
}

/// Returns the step with `confirm-stopped`, if the node of `report` would serve after it.
fn confirmation(cluster: &ClusterView<'_>, report: &Status) -> Option<Advice> {
    let (config, host) = (cluster.config, report.node.as_str());
    let partner = quorum_of(config, report).partner_of(host)?;
    let is_primary = report.role == Role::Primary;
    let suffices = report.diagnosis.as_ref().is_none_or(|diagnosis| {
        diagnosis.can_succeed_alone || is_primary && diagnosis.voters.is_empty()
    });
    (suffices && cluster.is_away(partner))
        .then(|| pair::confirmation(cluster, host, partner, is_primary))
}

/// Returns the step that continues without the nodes that are gone, if there are any.
fn last_resort(cluster: &ClusterView<'_>, known: &[Problem]) -> Option<Advice> {
    // Nodes that only lack their connections lose nothing once these are back.
    let links = [Code::NotConnected, Code::Standalone, Code::Refused];
    let is_link = |c: &Problem| links.into_iter().any(|code| c.is(code)) && c.node.is_none();
    // A decision about the witness loses less than another forced promotion.
    let is_disputed = |r: &Status| !r.votes.withheld.is_empty() || r.votes.ahead.is_some();
    if !cluster.is_complete()
        || is_new(cluster)
        || substitutes(cluster).next().is_some()
        || cluster.reports().any(is_disputed)
        || known.iter().any(is_link)
        || cluster.has_refusing_host()
        || unseen_promoted(cluster).is_some()
    {
        return None;
    }
    let is_blank = |name: &&str| {
        let why = cluster.report(name).and_then(ailment);
        matches!(why, Some(Ailment::NotAdmitted | Ailment::ForeignStores))
    };
    let away = cluster.away();
    let blank: Vec<_> = cluster.names().filter(is_blank).collect();
    let has_image = |report: &&Status| {
        has_disks(report, |disk| {
            !matches!(disk, DiskState::Inconsistent | DiskState::Failed)
        }) && ailment(report) != Some(Ailment::Conflict)
    };
    let survivor = newest(cluster.reports().filter(has_image))?;
    let (config, host) = (cluster.config, survivor.node.as_str());
    // A node that does not count can have the longest log, so each one of that epoch is tried.
    let mut current = cluster
        .reports()
        .filter(|r| has_image(r) && r.epoch == survivor.epoch);
    if let Some(step) = current.find_map(|report| confirmation(cluster, report)) {
        return Some(step);
    }
    // The absence of a node without a vote is no reason for the force. An only voter may still
    // wait for the node whose drop is pending.
    let quorum = quorum_of(config, survivor);
    if blank.is_empty()
        && quorum.is_member(host)
        && quorum.votes().all > 1
        && quorum.votes().present == quorum.votes().all
    {
        return None;
    }
    let condition = match (away.as_slice(), blank.as_slice()) {
        ([], []) => return None,
        ([], blank) => format!("if the former disks of {} are gone", blank.join(" and ")),
        (away, _) => format!("if {} switched off and cannot come back", are(away)),
    };
    let lost = [away, blank].concat();
    let data: Vec<_> = lost
        .into_iter()
        .filter(|n| !cluster.is_witness(n))
        .collect();
    let holders = after(", which may be on ", &data.join(" or "));
    let silenced = cluster.names().find(|name| cluster.is_silenced(name));
    let calls = after(
        ", and the calls that wait on ",
        silenced.unwrap_or_default(),
    );
    let loss = format!("the acknowledged writes that have not reached {host}{holders}{calls}");
    Some(repairs::force(config, survivor, &condition).losing(loss))
}
