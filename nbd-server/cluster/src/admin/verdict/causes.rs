//! Finds the cause of each fault. An effect of another cause, such as a lost quorum on each node or
//! the Primary's lost redundancy, gets no entry of its own.

mod links;
mod rewind;
mod votes;

use crate::admin::Problem;
use replicator::status::ailment::Ailment;

use super::cluster_view::{ClusterView, Service, ailment, followed, outsider};
use super::harm::Harm;
use super::redundancy::{Redundancy, Standing};
use super::{Urgency, outage, pacemaker, plan};
use crate::admin::admitted::has_second_copy;
use crate::admin::primary::primary_among;
use crate::admin::{
    Advice, Code, DiskState, Health, Membership, PeerStatus, Role, Severity, Status, repairs,
};
use crate::config::{Node, NodeRole};
use crate::manager::admin::inventory::awaits_protect;
use crate::manager::verdict::interruption;
use crate::manager::verdict::orders;

/// Returns the causes, the most urgent first. A node that is not `ok` always leads to one.
pub(super) fn find(cluster: &ClusterView<'_>, redundancy: Option<&Redundancy<'_>>) -> Vec<Problem> {
    let mut causes = of_nodes(cluster, redundancy);
    if cluster.has_pacemaker() == Some(true) {
        for cause in &mut causes {
            pacemaker::advice::amend(cause, |host| !cluster.is_witness(host));
        }
    }
    if !matches!(cluster.service(), Service::Split(..)) {
        causes.extend(pacemaker::causes(cluster, &causes));
    }
    causes.sort_by_key(|cause| cause.urgency);
    causes
}

fn of_nodes(cluster: &ClusterView<'_>, redundancy: Option<&Redundancy<'_>>) -> Vec<Problem> {
    // Any other repair would be undone on the side that is given up.
    if let Service::Split(one, other) = cluster.service() {
        let text = format!("each write to {one} or {other} is missing on the other one");
        let cause = Problem::cause(Code::SplitBrain, None, Urgency::First, text);
        return vec![cause.with(repairs::end_split(cluster.config, one, other))];
    }
    // Any other repair would put the service on the volumes again, whose data is old.
    let missed_reverts = super::unused::missed_reverts(cluster);
    if !missed_reverts.is_empty() {
        return missed_reverts;
    }
    // The silence of the other hosts says nothing about them.
    if let Some(report) = cluster.blind_host() {
        return Vec::from_iter(of_findings(cluster, report));
    }
    let primary = cluster.service().serving();
    let mut causes = links::find(cluster, primary);
    causes.extend(votes::find(cluster, primary));
    for node in cluster.nodes().filter(|node| !cluster.is_away(&node.name)) {
        let report = cluster.report(&node.name);
        causes.extend(report.and_then(|report| of_state(cluster, primary, node, report)));
        causes.extend(of_membership(cluster, primary, node));
        causes.extend(of_fence(cluster, redundancy, &node.name));
        for cause in report.iter().flat_map(|r| of_findings(cluster, r)) {
            // The node that ran a verification reports the same damage as the damaged node.
            if causes.iter().all(|c| c.text != cause.text) {
                causes.push(cause);
            }
        }
    }
    causes.retain(|cause| !links::is_other_end(cluster, cause));
    causes.extend(rewind::find(cluster, primary));
    causes.extend(orders::find(cluster, primary));
    if let Some(redundancy) = redundancy {
        let remaining = seen_by_primary(cluster, redundancy, &causes);
        causes.extend(remaining);
    }
    if causes.iter().any(|c| c.is(Code::DrbdMove)) {
        causes.retain(|cause| !is_part_of_move(cluster, cause));
    }
    let is_left_to_move = primary.is_none() && is_started_by_move(cluster);
    let choice = plan::choose(cluster, &causes).filter(|_| !is_left_to_move);
    causes.extend(match choice {
        _ if is_left_to_move => None,
        Some(choice) => plan::promotion(cluster, choice),
        None => outage::cause(cluster, &causes),
    });
    if causes.iter().all(|cause| cause.urgency == Urgency::Notice) {
        let unwell = cluster.nodes().filter_map(|node| {
            let report = cluster.report(&node.name)?;
            (report.health != Health::Ok).then(|| in_own_words(node, &report.health_reason))
        });
        causes.extend(unwell);
    }
    for found in &cluster.differences {
        // The Primary repeats some of these as its own findings.
        if causes.iter().all(|cause| cause.text != found.text) {
            causes.push(found.clone());
        }
    }
    for report in cluster.reports() {
        causes.retain(|cause| !is_part_of_protect(report, cause));
    }
    // Any other fault may be the reason for the delay, and then waiting is the wrong advice.
    if causes.iter().all(|cause| cause.urgency == Urgency::Notice) {
        causes.extend(primary.and_then(|name| interruption::cause(cluster, name)));
    }
    plan::arrange(cluster, choice, &mut causes);
    causes
}

/// Whether a move from DRBD has its only copy on a node that answers. Its own steps then start the
/// service, because a plain promotion does not check whether DRBD serves on another host.
fn is_started_by_move(cluster: &ClusterView<'_>) -> bool {
    cluster.reports().any(|report| {
        report.has(Code::DrbdMove)
            && report.membership == Some(Membership::Member)
            && !has_second_copy(cluster.config, report)
    })
}

/// Whether a move from DRBD explains the cause. Its own steps start and admit the other nodes; the
/// usual repairs would overwrite the copies that are the way back.
fn is_part_of_move(cluster: &ClusterView<'_>, cause: &Problem) -> bool {
    let is_awaited = |name: &str| {
        let is_member = |peer: &PeerStatus| peer.membership == Some(Membership::Member);
        !cluster.is_witness(name) && cluster.is_away(name) && !cluster.views(name).any(is_member)
    };
    cause.is(Code::NotAdmitted) || cause.node.as_deref().is_some_and(is_awaited)
}

/// The findings on a host whose `replctl protect` is unfinished. That command sets the host's config,
/// files and units, and the usual repairs would work against it.
pub(super) const EFFECTS_OF_PROTECT: [Code; 4] = [
    Code::NoAutoFailover,
    Code::NoSparePath,
    Code::OtherSettings,
    Code::UnusedEdit,
];

pub(super) fn unfinished_protect(report: &Status) -> Option<&Problem> {
    report.findings.iter().find(|finding| {
        finding.is(Code::Unprotected)
            && !finding.spares_service
            && has_step_on(report, &finding.advice)
    })
}

fn has_step_on(report: &Status, advice: &[Advice]) -> bool {
    advice.iter().any(|step| step.host == report.node)
}

/// Whether an unfinished `replctl protect` on the host of `report` explains the cause.
fn is_part_of_protect(report: &Status, cause: &Problem) -> bool {
    let is_effect = EFFECTS_OF_PROTECT.iter().any(|code| cause.is(*code));
    unfinished_protect(report).is_some_and(|unfinished| match cause.is(Code::Unprotected) {
        // The Primary also reports a standby that is not set up.
        true => has_step_on(report, &cause.advice) && cause.advice != unfinished.advice,
        false => cause.is_of(&report.node) && is_effect,
    })
}

/// Whether the Primary has the only copy, and all other data nodes have yet to be admitted.
fn has_one_copy(cluster: &ClusterView<'_>, primary: &str) -> bool {
    let is_new = |name| {
        let out = cluster.report(primary).and_then(|r| outsider(r, name));
        out == Some(Ailment::NotAdmitted)
    };
    let is_other = |name: &&str| *name != primary && !cluster.is_witness(name);
    let mut others = cluster.names().filter(is_other).peekable();
    others.peek().is_some() && others.all(is_new)
}

/// A fault of which only the node's text is known.
fn in_own_words(node: &Node, reason: &str) -> Problem {
    let text = format!("{} reports: {reason}", node.name);
    Problem::cause(Code::NodeFault, Some(&node.name), Urgency::Fault, text)
        .with([repairs::log(node)])
}

fn of_findings(cluster: &ClusterView<'_>, report: &Status) -> Vec<Problem> {
    let name = report.node.as_str();
    let has_rift = ailment(report) == Some(Ailment::OtherHistory);
    let mut others = cluster.reports().filter(|other| other.node != name);
    let is_unprotected = others.any(|other| awaits_protect(other, name));
    let cause = |finding: &Problem| {
        let urgency = match (finding.code, finding.severity) {
            // The cause for the link says more.
            (Code::Standalone, _) => return None,
            // An order or a rewind is one cause for the whole cluster.
            (Code::Maintenance | Code::ServiceStopped | Code::Rewinding, _) => return None,
            // A node must not be promoted with the history that it is about to give up.
            (Code::NoAutoFailover, _) if has_rift && is_outside(cluster, name) => {
                return None;
            }
            // `replctl protect` starts it, after the checks that this advice would skip.
            (Code::NoAutoFailover, _) if is_unprotected => return None,
            (Code::NoAutoFailover, Severity::Notice) => Urgency::Notice,
            // The operator has to read this before any advice that restarts something.
            (Code::ServiceSilenced, _) => Urgency::First,
            (_, Severity::Notice) => return None,
            (_, Severity::Down) => Urgency::Absence,
            (_, Severity::Degraded) => Urgency::Fault,
        };
        let mut cause = finding.rated(name, Harm::of(finding));
        cause.urgency = urgency;
        Some(cause)
    };
    report.findings.iter().filter_map(cause).collect()
}

/// Whether a Primary has another history than this node.
fn is_outside(cluster: &ClusterView<'_>, name: &str) -> bool {
    let mut primaries = cluster.reports().filter(|r| r.role == Role::Primary);
    primaries.any(|primary| cluster.rift(&primary.node, name).is_some())
}

/// The cause for the state of a node's own copy.
fn of_state(
    cluster: &ClusterView<'_>,
    primary: Option<&str>,
    node: &Node,
    report: &Status,
) -> Option<Problem> {
    let (config, name) = (cluster.config, node.name.as_str());
    let text = format!("{name}: {}", report.state_headline());
    let cause = |code, urgency| Problem::cause(code, Some(name), urgency, &text);
    let manual = |text| Advice::manual(name, text);
    Some(match ailment(report)? {
        Ailment::Failed | Ailment::DisksHang
            if report.has(Code::DiskFailed) || report.has(Code::DiskHangs) =>
        {
            return None;
        }
        Ailment::Failed => cause(Code::DiskFailed, Urgency::Absence).with([
            repairs::log(node),
            manual("correct the fault that the log names"),
            repairs::restart(node),
        ]),
        Ailment::DisksHang => cause(Code::DiskHangs, Urgency::Absence)
            .with([manual("check its disks, and the kernel's log")]),
        Ailment::Conflict if node.role == NodeRole::Witness => {
            cause(Code::Conflict, Urgency::Absence).with(reset(cluster, primary, node))
        }
        Ailment::Conflict => {
            let text = format!(
                "{name} has acknowledged writes that the Primary lacks, because a witness or a \
                 host was restored from an old copy; its disks are sound"
            );
            Problem::cause(Code::Conflict, Some(name), Urgency::First, text)
                .with(repairs::end_conflict(config, name, primary))
        }
        Ailment::ForeignStores => {
            // A promotion of the other copy may need this node's disk.
            let has_source = primary.is_some() || outage::substitutes(cluster).next().is_some();
            let follows = primary.is_some_and(|primary| cluster.rift(primary, name).is_none());
            cause(Code::WrongStore, Urgency::Absence)
                .with([
                    manual("if the store itself was mounted, first save your files from a read-only mount of it"),
                    manual("put the original disk back, or set `store` to its new path"),
                    repairs::restart(node),
                ])
                .with(has_source.then(|| repairs::refill(config, name, follows)))
        }
        Ailment::WornBlocks => {
            cause(Code::DamagedBlocks, Urgency::Fault).with([manual("replace the store's disk")])
        }
        Ailment::LacksVolumes if report.has(Code::StaleConfig) => return None,
        Ailment::NoRoom | Ailment::LacksVolumes => {
            cause(Code::NoRoom, Urgency::Fault).with([manual(
                "free space in data_dir and on the stores, or enlarge them",
            )])
        }
        Ailment::Held => {
            let text = "release the writes, unless a backup is still copying the stores";
            cause(Code::Held, Urgency::First).with([Advice::replctl(
                config,
                name,
                text,
                "resume-io",
            )])
        }
        Ailment::RolledBack => {
            cause(Code::Outdated, Urgency::Passing).with(primary.map(|_| repairs::wait(name)))
        }
        Ailment::Behind if followed(report).is_some() => {
            cause(old_copy(Some(report)), Urgency::Passing).with([repairs::wait(name)])
        }
        // Only the reason has the outcome of the fence handler.
        Ailment::NoMajority if config.fence_peer.is_some() => {
            in_own_words(node, &report.state_reason())
        }
        Ailment::Other => in_own_words(node, &report.state_reason()),
        _ => return None,
    })
}

/// The code for a node that is catching up. During a first sync, its copy is not even consistent.
fn old_copy(report: Option<&Status>) -> Code {
    let mut volumes = report.iter().flat_map(|report| &report.volumes);
    if volumes.any(|volume| volume.disk_state == DiskState::Inconsistent) {
        Code::Inconsistent
    } else {
        Code::Outdated
    }
}

/// The steps that give a witness a new, empty state and admit it.
fn reset(cluster: &ClusterView<'_>, primary: Option<&str>, witness: &Node) -> Vec<Advice> {
    let diagnosis = cluster
        .report(&witness.name)
        .and_then(|r| r.diagnosis.as_ref());
    let id = diagnosis.and_then(|diagnosis| diagnosis.witness_cluster.as_deref());
    primary.map_or_else(Vec::new, |primary| {
        repairs::reset_witness(cluster.config, witness, id, primary)
    })
}

/// Whether a new node was created from a config that lacks a volume of the Primary.
fn lacks_volumes(cluster: &ClusterView<'_>, primary: &str, name: &str) -> bool {
    let (Some(primary), Some(node)) = (cluster.report(primary), cluster.report(name)) else {
        return false;
    };
    let has = |name: &str| node.volumes.iter().any(|volume| volume.name == name);
    !primary.volumes.iter().all(|volume| has(&volume.name))
}

/// The cause for a node that runs, but takes no part in the resource.
fn of_membership(cluster: &ClusterView<'_>, primary: Option<&str>, node: &Node) -> Option<Problem> {
    let (config, name) = (cluster.config, node.name.as_str());
    let own = cluster.report(name).and_then(ailment);
    let (why, other) = match primary.filter(|primary| *primary != name) {
        Some(primary) => {
            let judge = cluster.report(primary);
            // The Primary can admit only a node that it reaches.
            let out = judge.map_or(own, |report| outsider(report, name));
            let out = out.filter(|_| !cluster.is_cut(primary, name));
            (cluster.rift(primary, name).or(out)?, primary)
        }
        None if primary.is_some() => return None,
        None => {
            let rift = |other| Some((cluster.rift(name, other)?, other));
            let mut others = cluster.names().filter(|other| *other != name);
            let first = |other: &&str| name < *other || cluster.report(other).is_none();
            let seen = others.find_map(|other| rift(Some(other).filter(first)?));
            cluster.report(name)?;
            seen.or(Some((own?, "another node")))?
        }
    };
    let is_witness = node.role == NodeRole::Witness;
    let why = match why {
        // `replace` is refused until one of the two copies is stopped.
        _ if is_witness && cluster.reports().any(|r| r.votes.copied.is_some()) => return None,
        // A witness has no data to discard first.
        Ailment::FormerDisks if is_witness => Ailment::NotAdmitted,
        why => why,
    };
    let is_early = is_witness && primary.is_some_and(|primary| has_one_copy(cluster, primary));
    if is_early && why == Ailment::NotAdmitted {
        let text = format!(
            "{name} has not been admitted; admit a second data node first, or every write would \
             need {name}"
        );
        return Some(Problem::cause(
            Code::NotAdmitted,
            Some(name),
            Urgency::Passing,
            text,
        ));
    }
    let (code, state) = match why {
        Ailment::NotAdmitted => (Code::NotAdmitted, "runs, but has not been admitted".into()),
        Ailment::Dropped => (Code::NotAdmitted, "was dropped by an operator".into()),
        Ailment::FormerDisks => (
            Code::NotAdmitted,
            "has the disks from before it was replaced".into(),
        ),
        Ailment::OtherHistory => (
            Code::Standalone,
            format!("has another history than {other} since a forced promotion"),
        ),
        Ailment::OtherResource => (
            Code::Standalone,
            format!("and {other} belong to different resources with the same name"),
        ),
        _ => return None,
    };
    let text = format!("{name} {state}");
    // A witness that withholds its vote cannot help an old host, so it rejoins after the hosts.
    let withholds = is_witness && votes::withheld_for(cluster, name).is_some();
    let is_out = |other: &str| {
        let judge = primary.and_then(|primary| cluster.report(primary));
        !cluster.is_witness(other) && judge.is_some_and(|r| outsider(r, other).is_some())
    };
    if withholds && cluster.names().any(is_out) {
        let text = format!("{name} withholds its vote from the old history; it rejoins last");
        return Some(Problem::cause(code, Some(name), Urgency::Passing, text));
    }
    let is_harmless = matches!(why, Ailment::NotAdmitted | Ailment::Dropped);
    let advice = match (why, primary) {
        // The other node may be the one that serves the newer data.
        _ if !(cluster.is_complete() || is_harmless && primary.is_some()) => {
            let here = cluster.reports().next()?;
            vec![repairs::ask_all(config, &here.node)]
        }
        (_, None) => Vec::new(),
        (Ailment::NotAdmitted, Some(primary))
            if !is_witness && lacks_volumes(cluster, primary, name) =>
        {
            repairs::create_with_volumes(config, name).into()
        }
        (Ailment::NotAdmitted, Some(primary)) => {
            let force = outage::force_for_admission(cluster, primary);
            Vec::from_iter(
                force
                    .into_iter()
                    .chain([repairs::admit(config, primary, name)]),
            )
        }
        (Ailment::Dropped, Some(primary)) => {
            let (text, arguments) = (format!("take {name} back"), format!("return {name}"));
            vec![Advice::replctl(config, primary, text, &arguments)]
        }
        (Ailment::OtherResource, Some(primary)) if !node.runs_repl_witness() => {
            repairs::end_other_resource(config, name, primary)
        }
        _ if is_witness => reset(cluster, primary, node),
        (_, Some(primary)) => {
            let is_primary = cluster
                .report(name)
                .is_some_and(|r| r.role == Role::Primary);
            vec![repairs::discard(config, name, primary, is_primary)]
        }
    };
    // Any other witness comes first: with an old host it could still form a majority of the old history.
    let urgency = if is_witness {
        Urgency::Absence
    } else {
        Urgency::Fault
    };
    Some(Problem::cause(code, Some(name), urgency, text).with(advice))
}

fn of_fence(
    cluster: &ClusterView<'_>,
    redundancy: Option<&Redundancy<'_>>,
    name: &str,
) -> Option<Problem> {
    let own = || Some(cluster.report(name)?.fenced == Some(true));
    let seen = redundancy.and_then(|redundancy| redundancy.standing(name));
    if !seen.map(|node| node.is_fenced).or_else(own)? {
        return None;
    }
    // Unfencing needs a majority.
    let mut hosts = cluster
        .reports()
        .filter(|r| r.role != Role::Witness && r.quorum == Some(true));
    let host = primary_among(hosts.clone(), |report| report).or_else(|| hosts.next());
    let step = host.map(|host| repairs::unfence(cluster.config, &host.node, name));
    let managed = host.filter(|_| cluster.has_pacemaker() == Some(true));
    let first = managed.map(|_| {
        let text =
            "let it rejoin, so that Pacemaker lifts the fence; go on only if the fence stays";
        Advice::run(name, text, "systemctl start pacemaker")
    });
    let text = format!("{name} is fenced, so it cannot be promoted");
    Some(
        Problem::cause(Code::Fenced, Some(name), Urgency::Fault, text)
            .with(first)
            .with(step),
    )
}

/// The faults that the Primary sees, and that no node has explained.
fn seen_by_primary(
    cluster: &ClusterView<'_>,
    redundancy: &Redundancy<'_>,
    known: &[Problem],
) -> Vec<Problem> {
    let (config, primary) = (cluster.config, redundancy.primary);
    let Some(report) = cluster.report(primary) else {
        return Vec::new();
    };
    let mut causes = Vec::new();
    // The causes for links explain a node that does not answer.
    let answers = |node: &&Standing<'_>| node.is_connected && cluster.silence(node.name).is_none();
    for node in redundancy.others.iter().filter(answers) {
        let explains = |c: &Problem| c.is_of(node.name) && c.urgency != Urgency::Notice;
        if let Some(fault) = node.fault.filter(|_| !known.iter().any(explains)) {
            let step = match cluster.is_complete() {
                true => repairs::wait(node.name),
                false => repairs::ask_all(config, primary),
            };
            let text = format!("{} is {fault}", node.name);
            let code = old_copy(cluster.report(node.name));
            causes.push(Problem::cause(code, Some(node.name), Urgency::Passing, text).with([step]));
        }
    }
    for node in &report.unlisted_nodes {
        let name = &node.name;
        let text = format!("{name} still counts, but is missing from the config file of {primary}");
        let cause = Problem::cause(Code::NotInConfig, Some(primary), Urgency::Fault, text);
        causes.push(cause.with(repairs::list_again(config, primary, name)));
    }
    causes
}
