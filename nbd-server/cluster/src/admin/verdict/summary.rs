//! Words the verdict's one line.

use super::cluster_view::{ClusterView, Service};
use super::redundancy::Redundancy;
use super::words::{after, are, list};
use super::{Unused, outage, pair};
use crate::admin::Problem;
use crate::admin::{Code, Role, Status, Suspended};
use crate::manager::verdict::interruption::Interruption;

/// The verdict's line: who serves, and further clauses, each with the words that lead to it.
pub(super) struct Summary {
    pub(super) head: String,
    clauses: Vec<(&'static str, String)>,
}

impl Summary {
    fn new(head: impl Into<String>) -> Self {
        let (head, clauses) = (head.into(), Vec::new());
        Self { head, clauses }
    }

    /// Adds a clause, unless it is empty.
    fn and(mut self, lead: &'static str, clause: impl Into<String>) -> Self {
        self.clauses
            .extend(Some((lead, clause.into())).filter(|(_, text)| !text.is_empty()));
        self
    }

    pub(super) fn line(&self) -> String {
        let lead = self.clauses.first().map_or("", |(lead, _)| lead);
        format!("{}{lead}{}", self.head, self.outlook())
    }

    /// Returns the clauses without the statement of who serves.
    pub(super) fn outlook(&self) -> String {
        let parts = self.clauses.iter().flat_map(|(lead, text)| [*lead, text]);
        parts.skip(1).collect()
    }
}

pub(super) fn summary(
    cluster: &ClusterView<'_>,
    redundancy: Option<&Redundancy<'_>>,
    causes: &[Problem],
) -> Summary {
    match (cluster.service(), redundancy) {
        (Service::Split(one, other), _) => Summary::new(format!("{one} and {other} both serve"))
            .and(", ", "with different data since a forced promotion"),
        (Service::Served(_), Some(redundancy)) => served(cluster, redundancy, causes),
        _ if cluster.is_locked_out() => {
            let running = Vec::from_iter(cluster.names().filter(|name| cluster.refuses(name)));
            Summary::new("this host is locked out")
                .and(": ", format!("{} running, but refusing it", are(&running)))
                .and("; ", "run replctl status --all there to see who serves")
        }
        _ if let Some(unused) = Unused::of(cluster) => {
            Summary::new("the disk is not in use").and(": ", unused.words(cluster))
        }
        (Service::Absent, _) if let Some(host) = outage::unseen_last_host(cluster) => {
            Summary::new("no reachable node serves")
                .and(
                    ": ",
                    format!("{host} may serve alone, if it is only cut off"),
                )
                .and("; ", "run replctl status there")
        }
        (Service::Absent, _) if let Some(host) = outage::unseen_promoted(cluster) => {
            Summary::new("no reachable node serves").and(
                ": ",
                format!("Pacemaker shows the service on {host}, whose node does not answer here"),
            )
        }
        _ if cluster.has_refusing_host() || cluster.has_unseen_majority() => {
            Summary::new("no reachable node serves").and(": ", outage::why(cluster, causes))
        }
        _ => Summary::new("nobody serves").and(": ", outage::why(cluster, causes)),
    }
}

fn served(cluster: &ClusterView<'_>, redundancy: &Redundancy<'_>, causes: &[Problem]) -> Summary {
    let primary = redundancy.primary;
    if let Some(Status { node, .. }) = cluster.blind_host() {
        return Summary::new(format!("{primary} serves")).and(
            "; ",
            format!("{node} cannot ask the other hosts, so run replctl status there"),
        );
    }
    let report = cluster.report(primary);
    let is_its_silence = |cause: &Problem| cause.is(Code::Unreachable) && cause.is_of(primary);
    let held = match report.is_some_and(|report| report.suspended == Suspended::User) {
        true => "with writes held until replctl resume-io",
        false if causes.iter().any(|cause| cause.is(Code::Rewinding)) => {
            "except for the volumes of an unfinished rewind"
        }
        false if causes.iter().any(is_its_silence) => "unless it has just failed",
        false => "",
    };
    let serves = Summary::new(format!("{primary} serves")).and(", ", held);
    let only_disk = Summary::new(format!("{primary} serves the disk")).and(", ", held);
    let disk = outlook(cluster, redundancy, "the disk");
    if let Some(state) = Interruption::of(cluster, primary) {
        let state = format!("the service {}", state.words());
        return only_disk.and(", but ", state).and("; ", disk);
    }
    if cluster.has_pacemaker() != Some(true) {
        return match has_auto_failover(cluster) {
            true => serves.and("; ", outlook(cluster, redundancy, "the cluster")),
            false => serves.and("; ", disk),
        };
    }
    // Only Pacemaker knows whether its service runs, and whether another host would get it.
    let Some(view) = cluster.pacemaker.view() else {
        return only_disk.and("; ", disk);
    };
    if let Some(state) = view.interruption(primary) {
        return only_disk.and(", but ", state).and("; ", disk);
    }
    let next = match view.heir(primary) {
        _ if !redundancy.has_successor() => String::new(),
        Ok(heir) => format!("Pacemaker would move the service to {heir}"),
        Err(why) => return serves.and(", but ", why).and("; ", disk),
    };
    serves.and("; ", disk).and("; ", next)
}

/// Says which further failure `subject` survives. The failure of the Primary counts too.
fn outlook(cluster: &ClusterView<'_>, redundancy: &Redundancy<'_>, subject: &str) -> String {
    let connected = redundancy.others.iter().filter(|node| node.is_connected);
    let needed = connected.clone().filter(|node| redundancy.needs(node.name));
    let needed: Vec<_> = needed.map(|node| node.name).collect();
    let (faults, weaknesses) = (list(&redundancy.faults()), list(&redundancy.weaknesses()));
    let primary = (!redundancy.has_successor()).then_some(redundancy.primary);
    let names = [primary.as_slice(), &needed].concat().join(" or ");
    let partner = redundancy.quorum.partner_of(redundancy.primary);
    if redundancy.do_writes_wait() {
        format!("writes wait, because the working copies are not a majority: {faults}")
    } else if redundancy.others.is_empty() {
        "it is the only node".to_owned()
    } else if let Some(partner) = partner.filter(|_| faults.is_empty()) {
        let both = [redundancy.primary, partner];
        let has_fence = cluster.config.fence_peer.is_some()
            || both.iter().all(|name| pair::has_power_fence(cluster, name));
        match (has_fence, weaknesses.as_str()) {
            (false, _) => format!(
                "if either node fails, I/O stops until it is confirmed to be off{}",
                after(": ", pair::remedy(cluster))
            ),
            (true, "") if !pair::can_succeed(cluster, partner) => {
                format!("no other node can take over now: {partner} has only just joined")
            }
            // `auto-failover` promotes only with a quorum, which one of two nodes lacks.
            (true, "") => format!(
                "{subject} survives the loss of either node if the power fence works{}",
                outside_failover(cluster)
            ),
            (true, _) => format!("no other node can take over now: {weaknesses}"),
        }
    } else if !needed.is_empty() && faults.is_empty() {
        format!("if {names} fails, I/O stops: there is no majority without it")
    } else if !needed.is_empty() && needed.len() == connected.count() {
        format!("if another node fails now, I/O stops: {faults}")
    } else if !needed.is_empty() {
        format!("if {names} fails now, I/O stops: {faults}")
    } else if !redundancy.has_successor() {
        format!(
            "no other node can take over now{}",
            after(": ", &weaknesses)
        )
    } else {
        let despite = after(", although ", &weaknesses);
        let nodes = match redundancy.survived_losses() {
            1 => "one node".to_owned(),
            count => format!("{count} nodes"),
        };
        let survives = format!("{subject} survives the loss of any {nodes}{despite}");
        match has_auto_failover(cluster) {
            true => survives,
            false => format!("{survives}{}", outside_failover(cluster)),
        }
    }
}

/// Whether a standby runs `auto-failover`. The asking host's config decides only if none reports that.
pub(super) fn has_auto_failover(cluster: &ClusterView<'_>) -> bool {
    let standbys = cluster.reports().filter(|r| r.role == Role::Secondary);
    let runs = standbys.filter_map(|r| Some(r.service.as_ref()?.phase.is_some()));
    runs.max().unwrap_or(cluster.config.failover.is_some())
}

/// Says who promotes a node if `auto-failover` does not, as a further clause.
fn outside_failover(cluster: &ClusterView<'_>) -> &'static str {
    match cluster.has_pacemaker() {
        Some(true) if cluster.pacemaker.view().is_some() => "",
        Some(true) => "; for the service and its failover, see crm_mon -1",
        Some(false) => "; failover needs replctl promote",
        None => "; failover needs replctl promote or Pacemaker",
    }
}

/// Appends the causes that the summary does not state, each with its first step.
pub(super) fn with_causes(summary: &Summary, causes: &[Problem]) -> String {
    let mut text = summary.line();
    for cause in causes {
        if cause.is(Code::NodeDown) || cause.is(Code::Outdated) || cause.is(Code::Inconsistent) {
            continue;
        }
        if summary.clauses.iter().all(|(_, told)| *told != cause.text) {
            text += &format!("; {}", cause.text);
        }
        if let Some(step) = cause.advice.first().filter(|step| step.loses.is_none()) {
            let command = after(": ", step.command.as_deref().unwrap_or_default());
            text += &format!("; on {}, {}{command}", step.host, step.text);
        }
    }
    text
}
