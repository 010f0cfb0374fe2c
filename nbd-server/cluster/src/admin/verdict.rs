//! The one judgement of a cluster: which node serves, which nodes may stop, and for each fault its
//! cause and the steps that repair it. `status`, the web page, the metrics and `[notify]` show it.
//! `can-stop`, `restart` and `move` obey it.
//!
//! - [`cluster_view`] holds the nodes' replies, and finds the Primary.
//! - [`redundancy`] predicts what the loss of a node does.
//! - [`rules`] compares the hosts' facts, and [`harm`] has the findings that each verb accepts.
//! - [`fitness`] decides whether a node could run the service, and [`moving`] whether it may get it.
//! - [`interruption`] has the state of a service that does not work.
//! - [`stopping`] and [`summary`] put that prediction into words.
//! - [`causes`] and [`outage`] name the faults, with steps from [`super::repairs`].
//! - [`plan`] chooses the host that is to serve, and orders all steps.
//! - [`pacemaker`] adds Pacemaker's view of a service that it runs.
//! - [`unused`] tells a disk that nothing needs from an outage.
//! - [`notices`] chooses the nodes' hints that are shown beside them.

mod causes;
pub(crate) mod cluster_view;
pub mod fitness;
pub(crate) mod harm;
mod notices;
mod outage;
mod pacemaker;
mod pacemaker_view;
mod pair;
mod plan;
mod redundancy;
pub mod rules;
mod stopping;
mod summary;
#[cfg(test)]
pub mod tests;
mod unused;
mod words;

use std::collections::BTreeMap;

use serde::Serialize;

use super::facts::pacemaker::View;
use super::{AdminError, Code, Health, Problem, Severity, Silence, Status};
use crate::config::Config;
use crate::manager::verdict::moving;
use cluster_view::{ClusterView, Service};
use harm::{Answer, Harm};
use redundancy::Redundancy;

pub use stopping::Stopping;
pub use unused::Unused;

/// The result of querying one node. `None` if it was not asked, or the answer is still to come.
pub type Reply<'a> = Option<Result<&'a Status, &'a Silence>>;

/// The order of the causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// The host that the plan has chosen needs this repair before its promotion.
    Prerequisite,
    /// Data is being lost, or one command brings the service back.
    First,
    /// The phones are down, and the cause's command gives them a host.
    Revives,
    /// The phones are down, and an operator's order keeps them so.
    Order,
    /// The service does not work on its host, and this cause keeps it from moving.
    Heir,
    /// The phones are down, and their host has this fault.
    Outage,
    /// A node is away or cannot work.
    Absence,
    /// Any other fault.
    Fault,
    /// The fault passes by itself.
    Passing,
    /// The cause's only advice can lose data, so all other repairs are tried before it.
    LastResort,
    /// The cause affects a prediction, but not the health.
    Notice,
}

impl Problem {
    /// A problem that the verdict has found itself.
    pub(crate) fn cause(
        code: Code,
        node: Option<&str>,
        urgency: Urgency,
        text: impl Into<String>,
    ) -> Self {
        let severity = match urgency {
            Urgency::Notice => Severity::Notice,
            _ => Severity::Degraded,
        };
        Self {
            node: node.map(str::to_owned),
            urgency,
            ..Self::new(code, severity, text)
        }
    }

    /// Returns a problem of `node` as a cause of the verdict.
    pub(crate) fn rated(&self, node: &str, harm: Harm) -> Self {
        Self {
            harm,
            ..self.bounded().on(node)
        }
    }

    /// Whether a drill fails if the host that runs the service has this cause.
    #[must_use]
    pub fn fails_drill(&self) -> bool {
        self.harm.answers().drill == Answer::Refuses
    }

    /// Whether the cause ends by itself, or with the repair of another one.
    #[must_use]
    pub fn is_effect(&self) -> bool {
        self.advice.is_empty() || self.urgency == Urgency::Passing
    }

    fn quoting_silence(self) -> Self {
        Self {
            quoted_silence: self.node.as_deref().map(Box::from),
            ..self
        }
    }

    /// Whether `node` has the problem.
    #[must_use]
    pub fn is_of(&self, node: &str) -> bool {
        self.node.as_deref() == Some(node)
    }
}

/// The state of the whole resource. It is the `verdict` of `status --all --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Judgement {
    /// `down` if no node is known to serve or the service does not answer, `degraded` with any other
    /// fault, otherwise `ok`.
    pub health: Health,
    /// The node that serves; null if none does.
    pub serves: Option<String>,
    /// How many of the other nodes, in any combination, may fail without stopping I/O; null if no
    /// node serves.
    pub may_fail: Option<usize>,
    /// The summary, the causes and their first steps as one line, for logs and scripts.
    pub text: String,
    /// The verdict in one short line.
    pub summary: String,
    /// The nodes of which any one may stop now.
    pub may_stop: Vec<String>,
    /// The faults, the most urgent first.
    pub causes: Vec<Problem>,
    /// The statement of who serves, with which the summary begins.
    #[serde(skip)]
    pub head: String,
    /// The part of the summary that follows the statement of who serves.
    #[serde(skip)]
    pub outlook: String,
    /// The results of comparing the hosts. Each is also a cause.
    #[serde(skip)]
    pub differences: Vec<Problem>,
    /// Whether a majority refuses the asking host, which therefore cannot tell who serves.
    #[serde(skip)]
    pub is_locked_out: bool,
    /// Why the lack of a Primary is no outage, if that is known.
    #[serde(skip)]
    pub unused: Option<Unused>,
    /// The hosts that still have `[service]` after the service has returned to local directories.
    #[serde(skip)]
    pub unreverted: Vec<String>,
    /// Whether another node would take over from the Primary.
    #[serde(skip)]
    pub has_successor: bool,
    /// Whether a standby runs `auto-failover`.
    #[serde(skip)]
    pub has_auto_failover: bool,
    /// Whether the differences include those from the active host.
    #[serde(skip)]
    has_model: bool,
    #[serde(skip)]
    effects: BTreeMap<String, Effects>,
}

/// The verdict on the verbs that name one node.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Effects {
    stop: Stopping,
    restart: Stopping,
    move_there: Result<(), AdminError>,
}

impl Judgement {
    /// Judges a cluster from one reply for each node of the config, in the config's order.
    #[must_use]
    pub fn new(config: &Config, replies: &[Reply<'_>]) -> Self {
        let cluster = ClusterView::new(config, replies);
        let service = cluster.service();
        let redundancy = service
            .primary()
            .map(|name| Redundancy::new(&cluster, name));
        let redundancy = redundancy.as_ref();
        let causes = causes::find(&cluster, redundancy);
        let summary = summary::summary(&cluster, redundancy, &causes);
        let text = summary::with_causes(&summary, &causes);
        let (outlook, summary, head) = (summary.outlook(), summary.line(), summary.head);
        let serves = service.serving();
        let effects_on = |name: &str| {
            let on_disk = stopping::judge(&cluster, redundancy, name);
            let is_needed = on_disk.is_allowed() && redundancy.is_some_and(|q| q.needs(name));
            Effects {
                stop: pacemaker::stop(&cluster, redundancy, name, on_disk.clone()),
                // A restart in place does not concern Pacemaker.
                restart: match is_needed {
                    true => Stopping::NotYet(outlook.clone()),
                    false => on_disk,
                },
                move_there: moving::judge(&cluster, service.primary(), name),
            }
        };
        let effects = BTreeMap::from_iter(cluster.names().map(|n| (n.to_owned(), effects_on(n))));
        // Only the Primary knows whether it relies on a node that does not answer here.
        let has_primary_answered = serves.is_some_and(|name| cluster.report(name).is_some());
        let may_stop = cluster.names().filter(|name| {
            effects[*name].stop.is_allowed()
                && (has_primary_answered || cluster.report(name).is_some())
        });
        let has_fault = causes.iter().any(|c| c.urgency != Urgency::Notice);
        Self {
            health: match serves {
                None => Health::Down,
                Some(name) if cluster.is_service_down(name) => Health::Down,
                Some(_) if cluster.pacemaker.view().is_some_and(View::is_down) => Health::Down,
                Some(_) if redundancy.is_some_and(Redundancy::do_writes_wait) => Health::Down,
                Some(_) if has_fault => Health::Degraded,
                Some(_) => Health::Ok,
            },
            serves: serves.map(str::to_owned),
            may_fail: match service {
                Service::Split(..) => Some(0),
                _ => serves.and(redundancy).map(Redundancy::may_fail),
            },
            text,
            summary,
            may_stop: may_stop.map(str::to_owned).collect(),
            causes,
            head,
            outlook,
            differences: cluster.differences.clone(),
            is_locked_out: cluster.is_locked_out(),
            unused: Unused::of(&cluster),
            unreverted: unused::missed_reverts(&cluster)
                .into_iter()
                .filter_map(|cause| cause.node)
                .collect(),
            has_successor: redundancy.is_some_and(Redundancy::has_successor),
            has_auto_failover: summary::has_auto_failover(&cluster),
            has_model: service
                .primary()
                .and_then(|name| cluster.report(name))
                .is_some_and(|report| report.facts.is_some()),
            effects,
        }
    }

    /// The effect of stopping the host of `node` now.
    #[must_use]
    pub fn stop_of(&self, node: &str) -> Stopping {
        let found = self.effects.get(node);
        found.map_or_else(|| stopping::unused(node), |own| own.stop.clone())
    }

    /// The effect of restarting the `repld` of a Secondary or witness in place. Unlike a clean stop,
    /// that does not release the node from the membership first.
    #[must_use]
    pub fn restart_of(&self, node: &str) -> Stopping {
        let found = self.effects.get(node);
        found.map_or_else(|| stopping::unused(node), |own| own.restart.clone())
    }

    /// Checks that the service can move to the data node `to` now.
    ///
    /// # Errors
    /// The refusal, with its remedy.
    pub fn move_to(&self, to: &str) -> Result<(), AdminError> {
        let found = self.effects.get(to);
        found.map_or_else(|| moving::unknown(to), |own| own.move_there.clone())
    }

    /// The differences of which a move to `to` only warns.
    pub fn warnings_of_move(&self, to: &str) -> impl Iterator<Item = &Problem> {
        let warns = move |d: &&Problem| d.is_of(to) && d.harm.answers().moving != Answer::Accepts;
        self.differences.iter().filter(warns)
    }

    /// The place of a host among those with equal logs. `None` without the active host's facts.
    pub fn handicap_of(&self, node: &str) -> Option<u8> {
        let own = self.differences.iter().filter(|d| d.is_of(node));
        let worst = own.map(|d| d.harm.answers().handicap).max();
        self.has_model.then_some(worst.unwrap_or(0))
    }

    /// The causes that lower the health.
    pub fn faults(&self) -> impl Iterator<Item = &Problem> {
        self.causes.iter().filter(|c| c.urgency != Urgency::Notice)
    }

    /// Whether two nodes serve different data.
    #[must_use]
    pub fn is_split(&self) -> bool {
        self.causes.iter().any(|cause| cause.is(Code::SplitBrain))
    }
}

impl Status {
    /// The causes that this report shows by itself. Empty if the node is `ok`.
    #[must_use]
    pub fn causes(&self, config: &Config) -> Vec<Problem> {
        if self.health == Health::Ok {
            return Vec::new();
        }
        let own = |node: &crate::config::Node| (node.name == self.node).then_some(Ok(self));
        let replies: Vec<_> = config.nodes.iter().map(own).collect();
        Judgement::new(config, &replies).faults().cloned().collect()
    }
}
