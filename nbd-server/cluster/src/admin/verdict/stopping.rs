//! Decides whether the service goes on if one host stops now.

use super::cluster_view::ClusterView;
use super::harm::Answer;
use super::outage;
use super::plan::is_managed;
use super::redundancy::Redundancy;
use super::words::list;
use crate::admin::Problem;
use crate::admin::quorums::quorum_of;
use crate::admin::{Code, Role, Status};

/// The effect of stopping a host. Each text is a sentence for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stopping {
    /// The other nodes continue, or nothing is served anyway.
    Safe(String),
    /// The stop interrupts nothing now, but a node is away or its copy is not complete.
    Degrades(String),
    /// The service stops, because another node is away, behind or unfit. That may pass.
    NotYet(String),
    /// I/O stops although no node has a fault, so waiting does not help.
    Never(String),
}

impl Stopping {
    pub(super) fn is_allowed(&self) -> bool {
        matches!(self, Self::Safe(_) | Self::Degrades(_))
    }
}

pub(super) fn unused(node: &str) -> Stopping {
    Stopping::Safe(format!("{node} does not answer, so nothing relies on it"))
}

/// A reboot may be the cure for a node that hangs, so only a known service forbids it.
fn hanging(cluster: &ClusterView<'_>, node: &str) -> Stopping {
    let promoted = cluster.pacemaker.view().and_then(|v| v.promoted.as_deref());
    let text = format!("{node} does not answer in time");
    match promoted == Some(node) {
        true => Stopping::NotYet(format!(
            "{text}, and Pacemaker still shows the service there"
        )),
        false => Stopping::Degrades(format!(
            "{text}, so it is unknown whether the service needs it"
        )),
    }
}

pub(super) fn judge(
    cluster: &ClusterView<'_>,

    redundancy: Option<&Redundancy<'_>>,
    node: &str,
) -> Stopping {
    let alone = judge_alone(cluster, redundancy, node);
    let announced = cluster
        .reports()
        .filter(|r| r.node != node && r.has(Code::Stopping));
    let leaving: Vec<_> = announced.map(|report| report.node.as_str()).collect();
    if leaving.is_empty() || !alone.is_allowed() || cluster.is_away(node) {
        return alone;
    }
    let stays = |name: &str| name != node && !leaving.contains(&name);
    let continues = match redundancy {
        Some(redundancy) if stays(redundancy.primary) => redundancy.can_commit_with(stays),
        Some(redundancy) => redundancy.has_successor_among(stays),
        // A Primary that is about to stop has stepped down, and a cluster manager may promote any
        // of these.
        None => {
            let heirs: Vec<_> = outage::candidates(cluster).collect();
            heirs.is_empty()
                || heirs
                    .iter()
                    .any(|heir| takes_over_with(cluster, heir, stays))
        }
    };
    let leaving = leaving
        .into_iter()
        .map(|name| (name, "about to stop".to_owned()));
    let leaving = list(&Vec::from_iter(leaving));
    if continues {
        Stopping::Degrades(format!(
            "the others do not need {node} now, but {leaving} too"
        ))
    } else {
        Stopping::NotYet(format!("the service needs {node}: {leaving}"))
    }
}

/// Judges the stop as if no other host had announced its own.
fn judge_alone(
    cluster: &ClusterView<'_>,

    redundancy: Option<&Redundancy<'_>>,
    node: &str,
) -> Stopping {
    match redundancy {
        Some(redundancy) if redundancy.waits_for_partner(node) => {
            let waits = format!("I/O on {} waits for {node}", redundancy.primary);
            match cluster.is_away(node) {
                true => Stopping::Degrades(format!("{waits} already, because it does not answer")),
                // Without a connection, the node cannot hand over its vote.
                false => Stopping::NotYet(format!("{waits}, which is not connected to it")),
            }
        }
        Some(redundancy) if cluster.service().serving().is_some() => {
            with_primary(cluster, redundancy, node)
        }
        // The Primary's service waits for its I/O, and ends with the host.
        Some(redundancy)
            if redundancy.primary == node && outage::heirs(cluster).next().is_none() =>
        {
            with_primary(cluster, redundancy, node)
        }
        _ if cluster.is_silenced(node) => Stopping::NotYet(format!(
            "the silenced service on {node} can still continue with its calls"
        )),
        _ if cluster.hangs(node) => hanging(cluster, node),
        _ if cluster.is_away(node) => unused(node),
        _ if cluster.is_locked_out() => Stopping::Degrades(format!(
            "{node} is locked out and serves nothing; the state of the other nodes is unknown here"
        )),
        _ => without_primary(cluster, node),
    }
}

fn with_primary(cluster: &ClusterView<'_>, redundancy: &Redundancy<'_>, node: &str) -> Stopping {
    let primary = redundancy.primary;
    if node == primary && cluster.in_maintenance() {
        return Stopping::Never(format!(
            "no node takes over from {node} during maintenance; run replctl maintenance off first"
        ));
    }
    let (continues, effect, reasons) = if node == primary {
        let effect = format!("no other node can take over from {node}");
        (
            redundancy.has_successor_after_stop(),
            effect,
            redundancy.weaknesses(),
        )
    } else if cluster.is_away(node) {
        return unused(node);
    } else {
        let effect = format!("I/O on {primary} stops without {node}");
        (
            !redundancy.needs(node) || redundancy.quorum.can_release(node),
            effect,
            redundancy.faults(),
        )
    };
    let warns = |found: &&Problem| !found.is_of(node) && found.harm.answers().stop == Answer::Warns;
    match (continues, list(&reasons).as_str()) {
        (true, "")
            if node == primary
                && let Some(found) = cluster.differences.iter().find(warns) =>
        {
            Stopping::Degrades(format!("another node takes over, but {}", found.text))
        }
        (true, _) if let Some(user) = remote_user(cluster, node) => Stopping::Degrades(format!(
            "{user} uses the disk through {node}, and its I/O waits until another node is Primary; \
             run replctl demote --force on {node}, and then replctl promote on {user}"
        )),
        (true, "") => Stopping::Safe(format!("the other nodes continue without {node}")),
        (true, reasons) => Stopping::Degrades(format!(
            "the others do not need {node} now, but {reasons}; stop no other host until that has passed"
        )),
        (false, "") => Stopping::Never(format!("{effect}: the cluster has too few nodes")),
        (false, reasons) => Stopping::NotYet(format!("{effect}: {reasons}")),
    }
}

/// Returns another host whose device is connected to `node`, if no manager would promote a node for it.
fn remote_user<'a>(cluster: &ClusterView<'a>, node: &str) -> Option<&'a str> {
    let leases = cluster.report(node)?.write_leases.iter();
    let mut owners = leases
        .filter(|lease| lease.connected == Some(true))
        .filter_map(|lease| lease.owner.as_deref());
    owners.find(|owner| *owner != node && !is_managed(cluster))
}

/// Whether a node that is about to take over can do that with only the selected nodes.
fn takes_over_with(cluster: &ClusterView<'_>, heir: &Status, which: impl Fn(&str) -> bool) -> bool {
    let rest = quorum_of(cluster.config, heir).without(|name| !which(name));
    which(&heir.node) && rest.keeps_lease()
}

/// Without a Primary no node catches up, so only a failover is worth a wait.
fn without_primary(cluster: &ClusterView<'_>, node: &str) -> Stopping {
    let heirs: Vec<_> = outage::heirs(cluster).collect();
    if !heirs.is_empty()
        && heirs
            .iter()
            .all(|heir| !takes_over_with(cluster, heir, |name| name != node))
    {
        return Stopping::NotYet(format!("a failover is under way, and needs {node}"));
    }
    let unseen = outage::unseen_last_host(cluster).or(outage::unseen_promoted(cluster));
    if cluster.has_unseen_majority() || unseen.is_some() {
        return Stopping::Degrades(format!(
            "{node} serves nothing, and cannot tell whether an unreachable node does; if none does, the service may not start without {node}"
        ));
    }
    let newest = |is_own: bool| {
        let reports = cluster.reports();
        let data = reports.filter(|r| r.role != Role::Witness && (r.node == node) == is_own);
        data.map(|report| report.seq.durable).max()
    };
    if newest(true) > newest(false) {
        Stopping::Degrades(format!(
            "nothing is served, and no other node shows data as new as that of {node}; the service may not start without {node}"
        ))
    } else {
        Stopping::Safe("no node can serve now, so nothing is interrupted".to_owned())
    }
}
