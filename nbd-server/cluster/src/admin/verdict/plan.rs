//! Turns the causes into one plan: chooses the host that is to serve, and orders all steps.
//!
//! A node words its steps without regard to the other hosts. Only this module names a host for a
//! promotion that loses nothing, so the steps of a verdict never promote two.

mod mounts;
mod revival;

use super::cluster_view::{ClusterView, Service};
use super::outage::{self, candidates, heirs, is_new, newest};
use super::{Unused, Urgency, pacemaker};
use crate::admin::Problem;
use crate::admin::advice::Action;
use crate::admin::{Advice, Code, SilenceKind, Status, repairs};
use crate::manager::verdict::routing;

/// The host on which the plan ends.
#[derive(Clone, Copy)]
pub(super) struct Choice<'a> {
    host: &'a str,
    way: Way<'a>,
}

/// How the chosen host comes to serve.
#[derive(Clone, Copy)]
enum Way<'a> {
    Serves,
    Promotion,
    /// The promotion fetches the newest records from a node that has lost its store.
    Fetch,
    /// The host had the mount, and its `repld` has failed or stopped. `spare` could be promoted at
    /// once.
    Repair {
        spare: &'a str,
    },
}

/// Whether `auto-failover` or Pacemaker chooses the host, and mounts the volumes.
pub(super) fn is_managed(cluster: &ClusterView<'_>) -> bool {
    cluster.config.failover.is_some() || cluster.has_pacemaker() == Some(true)
}

/// Whether the steps of `cause` bring back the node `host`.
fn revives(cause: &Problem, host: &str) -> bool {
    let restarts = |step: &Advice| step.host == host && step.action == Action::StopNode;
    cause.is(Code::DiskFailed) && cause.advice.iter().any(restarts)
        || cause.is(Code::NodeDown) && cause.is_of(host)
}

/// Chooses the host, given the causes of the single nodes. Returns `None` if no host can serve
/// without another repair, or without a decision of the operator.
pub(super) fn choose<'a>(cluster: &ClusterView<'a>, known: &[Problem]) -> Option<Choice<'a>> {
    let service = cluster.service();
    let choice = |host, way| Some(Choice { host, way });
    if let Some(host) = service.serving() {
        return choice(host, Way::Serves);
    }
    if cluster.is_locked_out()
        || outage::kept_history(cluster).is_some()
        || matches!(service, Service::Stalled(primary) if primary.quorum == Some(true))
    {
        return None;
    }
    let Some(best) = newest(heirs(cluster)).or_else(|| newest(candidates(cluster))) else {
        let usable = outage::substitutes(cluster).filter(|r| outage::has_usable_votes(cluster, r));
        let best = newest(usable).filter(|_| matches!(service, Service::Absent))?;
        return choice(best.node.as_str(), Way::Fetch);
    };
    // The programs that use the volume are known to work on the host that had the mount.
    let lost = mounts::lost(cluster);
    let former = cluster
        .names()
        .find(|name| lost.as_ref().is_some_and(|last| last.host == *name));
    let is_user = |report: &&Status| {
        !is_managed(cluster) && mounts::has_mount(report) || former == Some(report.node.as_str())
    };
    if let Some(user) = newest(candidates(cluster).filter(is_user)) {
        return choice(user.node.as_str(), Way::Promotion);
    }
    let spare = best.node.as_str();
    let is_worth_repair = |user: &&Status| {
        user.epoch == best.epoch
            && user.fenced != Some(true)
            && !mounts::can_follow(cluster, user, spare)
            && known.iter().any(|cause| revives(cause, &user.node))
    };
    let failed = cluster.reports().filter(is_user).find(is_worth_repair);
    // Only its own `repld` knows whether the mounts of a running host are dead, wait, or are gone.
    let stopped = former.filter(|name| cluster.is_silent(name, SilenceKind::NotListening));
    match failed.map(|user| user.node.as_str()).or(stopped) {
        Some(host) => choice(host, Way::Repair { spare }),
        None => choice(spare, Way::Promotion),
    }
}

/// Returns the cause for the missing Primary, with the steps that promote the chosen host.
pub(super) fn promotion(cluster: &ClusterView<'_>, choice: Choice<'_>) -> Option<Problem> {
    let (config, host) = (cluster.config, choice.host);
    let cause = |text| Problem::cause(Code::NoPrimary, None, Urgency::First, text);
    let promote = |text| {
        let lost = mounts::lost(cluster).map_or(Vec::new(), |last| last.devices);
        // A role that was taken by hand would outlast the unmount, and stop the next move.
        let is_needed = lost.first().is_none_or(|device| !device.promotes);
        let mounts = (!lost.is_empty())
            .then(|| mounts::mount_on(host, lost.into_iter().map(|d| d.elsewhere)));
        cause("no node is Primary")
            .with(is_needed.then(|| repairs::promote(config, host, text)))
            .with(mounts.into_iter().flatten())
    };
    Some(match choice.way {
        Way::Serves => return None,
        Way::Fetch => {
            promote("promote this node; it fetches the newest writes from the other journals")
        }
        Way::Repair { spare } => {
            let other = format!(
                "only if {host} cannot be repaired now, run replctl promote here instead, and then \
                 replctl status --all"
            );
            match cluster.report(host) {
                Some(_) => promote("promote this node, which had the mount"),
                None => cause("no node is Primary").with([repairs::ask_all(config, host)]),
            }
            .with([Advice::manual(spare, other)])
        }
        Way::Promotion if cluster.has_pacemaker() == Some(true) => {
            pacemaker::no_primary(cluster, host)
        }
        Way::Promotion if Unused::of(cluster).is_some() => promote(
            "for a phone system, see replctl help protect; for a plain disk, promote this node",
        ),
        Way::Promotion if let Some(step) = mounts::from_fstab(cluster, host) => {
            cause("no node is Primary").with([step])
        }
        Way::Promotion if config.failover.is_none() || is_new(cluster) => promote(
            "promote this node, or use mount -t replicator, unless a cluster manager does that",
        ),
        Way::Promotion if cluster.in_maintenance() => {
            cause("no node is promoted during maintenance")
        }
        Way::Promotion if heirs(cluster).next().is_none() => cause("no host can start the service"),
        Way::Promotion => cause("auto-failover has not promoted a node yet")
            .with([repairs::failover_log(config, host)]),
    })
}

/// Makes the steps of all causes lead to the chosen host, and ranks the causes: the repair of that
/// host, its promotion, the mounts, and then all that the service does not need.
pub(super) fn arrange(
    cluster: &ClusterView<'_>,
    choice: Option<Choice<'_>>,
    causes: &mut [Problem],
) {
    if let Some(Choice { host, way }) = choice
        && matches!(way, Way::Repair { .. })
    {
        for cause in causes.iter_mut().filter(|cause| revives(cause, host)) {
            cause.urgency = Urgency::Prerequisite;
        }
    }
    for cause in causes.iter_mut() {
        if cause.is(Code::NoQuorum) || cause.is(Code::NoPrimary) {
            mounts::follow_last_resort(cluster, cause);
        }
    }
    mounts::follow_promotion(cluster, causes);
    mounts::restore(cluster, choice.map(|choice| choice.host), causes);
    routing::advise_move(cluster, causes);
    revival::put_first(cluster, causes);
}
