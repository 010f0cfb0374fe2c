//! Extends the verdict from the disk to a service that Pacemaker runs. The predictions are those of
//! Pacemaker's scheduler. Without them, the verdict promises only the disk.

pub(super) mod advice;

use crate::admin::Problem;
use replicator::status::ailment::Ailment;

use super::cluster_view::{ClusterView, is_connected, outsider, peer};
use super::pacemaker_view::{Pacemaker, is_in_minority, is_stopped_on};
use super::redundancy::Redundancy;
use super::words::{after, are};
use super::{Stopping, Urgency};
use crate::admin::facts::pacemaker::{AfterStop, Kind, NoView, Obstacle, View};
use crate::admin::{Advice, Code, DiskState};

/// The steps for a state that no obstacle explains, each as its text and its command.
const FIND_VOTE: [&str; 2] = ["find the missing vote", "corosync-quorumtool -s"];
const FIND_SCORE: [&str; 2] = ["look for a negative score", "crm_simulate -Ls"];

impl View {
    pub(super) fn has(&self, kind: Kind) -> bool {
        self.obstacles.iter().any(|found| found.kind == kind)
    }

    /// Whether a resource does not run, although nobody has stopped it and no start is under way.
    pub(super) fn is_down(&self) -> bool {
        let is_ordered = self.has(Kind::Stopped) && !self.has(Kind::Failure);
        !self.missing.is_empty() && !self.is_starting && !is_ordered
    }

    /// The state of a service that does not run on `primary`, worded to follow "but".
    pub(super) fn interruption(&self, primary: &str) -> Option<String> {
        let missing = self.missing.join(", ");
        if missing.is_empty() {
            let is_elsewhere = self.promoted.as_deref() != Some(primary);
            is_elsewhere.then(|| format!("Pacemaker does not show the service on {primary} yet"))
        } else if self.is_starting {
            Some(format!("Pacemaker has yet to start {missing}"))
        } else if self.missing == self.elsewhere {
            Some(format!("Pacemaker runs {missing} on another host"))
        } else {
            Some(format!("Pacemaker does not run {missing}"))
        }
    }

    /// Returns the host that gets the service when `primary` is lost, or why none does.
    pub(super) fn heir(&self, primary: &str) -> Result<&str, String> {
        let lacks_fence = |found: &Obstacle| {
            found.kind == Kind::NoFence && found.host.as_ref().is_none_or(|host| host == primary)
        };
        match self.stops.get(primary) {
            Some(AfterStop::RunsOn(_)) if self.obstacles.iter().any(lacks_fence) => {
                Err(format!("Pacemaker could not fence {primary} if it failed"))
            }
            Some(AfterStop::RunsOn(heir)) => Ok(heir),
            _ => Err(self.loss(primary)),
        }
    }

    /// The obstacles that matter once `node` has shut down.
    fn obstacles_without(&self, node: &str) -> impl Iterator<Item = &Obstacle> {
        self.obstacles.iter().filter(move |found| {
            found.host.as_deref() != Some(node)
                && !matches!(found.kind, Kind::Stopped | Kind::NoFence)
        })
    }

    /// Says why the service ends with `node`.
    fn loss(&self, node: &str) -> String {
        let effect = match self.stops.get(node) {
            Some(AfterStop::NoQuorum) => format!("Pacemaker has no quorum without {node}"),
            _ => format!("Pacemaker would not run the service without {node}"),
        };
        let reasons = Vec::from_iter(self.obstacles_without(node).map(|found| &*found.text));
        effect + &after(": ", &reasons.join(", "))
    }

    /// Whether an obstacle ends by itself, and then leaves its host free to serve.
    fn passes(&self, obstacle: &Obstacle) -> bool {
        let bars = |found: &Obstacle| {
            matches!(found.kind, Kind::Order | Kind::Failure)
                && (found.host.is_none() || found.host == obstacle.host)
        };
        obstacle.kind == Kind::Passing && !self.obstacles.iter().any(bars)
    }

    /// Whether a host may become able to replace `node` without an admin.
    fn may_recover(&self, node: &str) -> bool {
        // A host in standby still brings its vote.
        let needs_vote = self.stops.get(node) == Some(&AfterStop::NoQuorum);
        self.obstacles_without(node)
            .any(|found| self.passes(found) || needs_vote && found.kind == Kind::Passing)
    }
}

/// Judges the shutdown of a host, given its effect `on_disk`.
pub(super) fn stop(
    cluster: &ClusterView<'_>,
    redundancy: Option<&Redundancy<'_>>,
    node: &str,
    on_disk: Stopping,
) -> Stopping {
    let (Stopping::Safe(text) | Stopping::Degrades(text)) = &on_disk else {
        return on_disk;
    };
    let view = match &cluster.pacemaker {
        Pacemaker::Answers(view) => view,
        Pacemaker::Silent { host, why } if let Some(redundancy) = redundancy => {
            let unknown = format!("Pacemaker's view is unknown ({host}: {why})");
            let is_stopped = cluster.report(node).is_some_and(is_stopped_on);
            // A Pacemaker that only hangs may need any host's vote.
            let may_be_needed = matches!(why, NoView::Late | NoView::Other(_))
                && !(is_stopped || cluster.is_away(node) || cluster.is_witness(node));
            // No wait starts a Pacemaker that was stopped.
            return if *why == NoView::Stopped && node == redundancy.primary {
                Stopping::Never(format!(
                    "Pacemaker does not run on {host}, so no other host takes the service over"
                ))
            } else if may_be_needed {
                Stopping::NotYet(format!("the service may need {node}, because {unknown}"))
            } else {
                Stopping::Degrades(format!(
                    "{text}; that holds only for the disk, because {unknown}"
                ))
            };
        }
        _ => return on_disk,
    };
    match view.stops.get(node) {
        None => on_disk,
        Some(AfterStop::RunsOn(heir)) => match unfit_heir(cluster, redundancy, heir) {
            Some(state) => Stopping::NotYet(format!(
                "Pacemaker would move the service to {heir}, which is {state}"
            )),
            None => on_disk,
        },
        Some(_) => {
            let steps = view.obstacles_without(node).filter_map(|found| {
                let command = found.step.command.as_ref()?;
                Some(format!(
                    "; on {}, {}: {command}",
                    found.step.host, found.step.text
                ))
            });
            let why = view.loss(node) + &String::from_iter(steps);
            match view.may_recover(node) {
                true => Stopping::NotYet(why),
                false => Stopping::Never(why),
            }
        }
    }
}

/// Returns a state of the chosen standby that Pacemaker does not know, worded to follow "NODE is".
fn unfit_heir(
    cluster: &ClusterView<'_>,
    redundancy: Option<&Redundancy<'_>>,
    heir: &str,
) -> Option<String> {
    let standing = redundancy?.standing(heir)?;
    let leaves = cluster.report(heir).is_some_and(|r| r.has(Code::Stopping));
    match standing.fault.or(leaves.then_some("about to stop")) {
        Some(state) => Some(state.to_owned()),
        None => redundancy?.obstacle(standing),
    }
}

/// Returns the causes on Pacemaker's side, given those of the disk.
pub(super) fn causes(cluster: &ClusterView<'_>, known: &[Problem]) -> Vec<Problem> {
    let view = match &cluster.pacemaker {
        Pacemaker::Unasked => return Vec::new(),
        Pacemaker::Silent { host, why } => return vec![silence(cluster, host, why)],
        Pacemaker::Answers(view) => view,
    };
    let is_fault = |cause: &Problem| cause.urgency != Urgency::Notice;
    let mut stops = view.stops.iter();
    let needed = stops.find(|(_, after)| !matches!(after, AfterStop::RunsOn(_)));
    // A move from DRBD sets and lifts its own bans.
    let is_moving = known.iter().any(|cause| cause.is(Code::DrbdMove));
    let is_explained = |found: &Obstacle| match found.kind {
        Kind::Passing => known.iter().any(|c| is_fault(c) && c.node == found.host),
        kind => is_moving && kind == Kind::Order,
    };
    let mut causes = Vec::new();
    for found in view.obstacles.iter().filter(|found| !is_explained(found)) {
        let urgency = match found.kind {
            Kind::NoFence => Urgency::Fault,
            Kind::Passing if !view.missing.is_empty() => Urgency::Passing,
            _ if !view.missing.is_empty() && !view.is_starting => Urgency::Order,
            _ if needed.is_some() => Urgency::Fault,
            _ => Urgency::Notice,
        };
        let host = found.host.as_deref();
        // To the other hosts, a Pacemaker behind a firewall looks like a stopped one.
        let is_cut_off = |host: &&str| {
            found.kind == Kind::Passing
                && view.has_quorum
                && cluster.report(host).is_some_and(is_in_minority)
        };
        let (text, step) = match host.filter(is_cut_off) {
            Some(host) => (
                format!("Corosync on {host} reaches no majority, although Pacemaker runs there"),
                Advice::run(
                    host,
                    "see its links, and open their UDP ports in the firewall",
                    "corosync-cfgtool -s",
                ),
            ),
            None => (
                crate::admin::bounded_line(&found.text),
                found.step.bounded(),
            ),
        };
        causes.push(Problem::cause(Code::PacemakerBlocks, host, urgency, text).with([step]));
    }
    let Some(primary) = cluster.service().serving() else {
        return causes;
    };
    if let Some(text) = view.interruption(primary) {
        let (urgency, step) = match view.is_down() {
            true => (Urgency::Outage, "see the resources and their failures"),
            false => (Urgency::Passing, "wait; if that lasts, see the resources"),
        };
        let cause = Problem::cause(Code::ServiceDown, Some(primary), urgency, text);
        if view.is_down() || !view.has(Kind::Stopped) {
            causes.push(cause.with([Advice::run(primary, step, "crm_mon -1rf")]));
        }
    } else if let Some((node, after)) = needed
        && !known.iter().chain(&causes).any(is_fault)
    {
        let [step, command] = match after {
            AfterStop::NoQuorum => FIND_VOTE,
            _ => FIND_SCORE,
        };
        let cause = Problem::cause(Code::PacemakerBlocks, None, Urgency::Fault, view.loss(node));
        causes.push(cause.with([Advice::run(primary, step, command)]));
    }
    causes
}

fn silence(cluster: &ClusterView<'_>, host: &str, why: &NoView) -> Problem {
    let text =
        format!("only the disk is judged, because Pacemaker's view is unknown ({host}: {why})");
    let step = match why {
        NoView::NoReporter => {
            let unit = format!("replicator-pacemaker@{}", cluster.config.resource);
            Advice::run(host, "start that unit", format!("systemctl start {unit}"))
        }
        NoView::Stopped if cluster.service().serving() == Some(host) => {
            return Problem::cause(Code::PacemakerUnknown, None, Urgency::First, text)
                .with(hand_back(cluster, host));
        }
        NoView::Stopped => start(host),
        NoView::NoResource => Advice::run(host, "see how to add it", "replctl help pacemaker"),
        NoView::Late | NoView::Other(_) => Advice::run(
            host,
            "see Pacemaker's state",
            "systemctl status --no-pager corosync pacemaker",
        ),
    };
    let urgency = match why {
        // Only the unit can tell whether Pacemaker has this very disk.
        NoView::NoResource | NoView::NoReporter => Urgency::Notice,
        _ => Urgency::Fault,
    };
    Problem::cause(Code::PacemakerUnknown, None, urgency, text).with([step])
}

/// Returns the steps that give Pacemaker a service which runs without it on `host`. A start of
/// Pacemaker beside that service, or beside a host with older data, would stop it.
fn hand_back(cluster: &ClusterView<'_>, host: &str) -> Vec<Advice> {
    let primary = cluster.report(host);
    let is_old = |name: &str| {
        let why = primary.and_then(|report| outsider(report, name));
        why == Some(Ailment::LeftOut) || cluster.has_other_history(host, name)
    };
    let is_joining = |name: &str| {
        let entry = primary.and_then(|report| peer(report, name));
        entry.is_some_and(|entry| is_connected(entry) && entry.disk_state != DiskState::UpToDate)
    };
    let hosts = cluster.names().filter(|name| !cluster.is_witness(name));
    let awaited = Vec::from_iter(hosts.filter(|name| is_old(name) || is_joining(name)));
    if awaited.is_empty() {
        let release = "if you have started the service by hand, stop it, remove its address, and \
                       unmount, detach and demote";
        let text = "unless it was stopped on purpose, start Pacemaker here and on the other hosts";
        let start = Advice::run(host, text, "systemctl enable --now corosync pacemaker");
        return vec![Advice::manual(host, release), start];
    }
    let mut steps = vec![Advice::manual(
        host,
        "if the service does not run here yet, attach and mount its volumes, add its address, and \
         start it by hand",
    )];
    for name in awaited.iter().filter(|name| is_old(name)) {
        let text = match cluster.report(name) {
            Some(report) if is_stopped_on(report) => continue,
            Some(_) => "keep Pacemaker from this host's older data",
            None => "before this host returns to the network, keep Pacemaker from its older data",
        };
        steps.push(Advice::run(name, text, "systemctl disable --now pacemaker"));
    }
    let wait = format!(
        "leave Pacemaker stopped until {} up to date, and then run replctl status --all again",
        are(&awaited)
    );
    steps.push(Advice::manual(host, wait));
    steps
}

fn start(host: &str) -> Advice {
    let text = "unless it was stopped on purpose, start Pacemaker here and on the other hosts";
    Advice::run(host, text, "systemctl start pacemaker")
}

/// Returns the cause while Pacemaker could promote `host`, and has not.
pub(super) fn no_primary(cluster: &ClusterView<'_>, host: &str) -> Problem {
    let text = "wait for Pacemaker; if that lasts, look for a standby, a ban or a failure";
    let wait = Advice::run(host, text, "crm_mon -1rfL");
    let (urgency, step) = match &cluster.pacemaker {
        // The obstacles that Pacemaker has named come first.
        Pacemaker::Answers(view) if !view.is_starting => {
            let look = |[text, command]: [&str; 2]| Advice::run(host, text, command);
            let step = match view.has_quorum {
                false if let Some(command) = &view.end_of_wait => look([
                    "start the other host; if it stays away, let Pacemaker fence it and go on",
                    command,
                ]),
                false => look(FIND_VOTE),
                true if view.obstacles.iter().any(|found| view.passes(found)) => wait,
                true if view.obstacles.is_empty() => look(FIND_SCORE),
                true => look(["see the resources and their failures", "crm_mon -1rfL"]),
            };
            (Urgency::Outage, step)
        }
        Pacemaker::Silent {
            why: NoView::Stopped,
            ..
        } => (Urgency::First, start(host)),
        _ => (Urgency::First, wait),
    };
    Problem::cause(Code::NoPrimary, None, urgency, "no node is Primary").with([step])
}
