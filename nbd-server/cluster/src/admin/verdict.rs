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
//! - [`texts`] takes apart the texts of a status.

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
pub(super) mod texts;
mod unused;
mod words;

use std::collections::BTreeMap;

use serde::Serialize;

use super::facts::pacemaker::View;
use super::remount::Remount;
use super::{AdminError, Advice, Code, Finding, Health, Severity, Silence, Status};
use crate::config::Config;
use crate::manager::verdict::moving;
use cluster_view::{ClusterView, Service};
use harm::{Answer, Harm};
use redundancy::Redundancy;

pub use stopping::Stopping;
pub use unused::Unused;

/// The result of querying one node. `None` if it was not asked, or the answer is still to come.
pub type Reply<'a> = Option<Result<&'a Status, &'a Silence>>;

/// One fault, and the steps that repair it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Cause {
    /// The name of a [`Code`]. A node of a later version may send one that this version lacks.
    pub code: String,
    /// The node that has the fault; null if it is a fault of the whole cluster.
    pub node: Option<String>,
    /// What is wrong.
    pub text: String,
    /// The steps, in order. Empty if the repair of another cause has to come first.
    pub advice: Vec<Advice>,
    #[serde(skip)]
    pub(crate) urgency: Urgency,
    #[serde(skip)]
    pub(crate) harm: Harm,
    #[serde(skip)]
    quoted_silence: Option<String>,
    #[serde(skip)]
    remount: Option<Box<Remount>>,
    /// For a cause that counts against the next host, a few words that follow "NODE is".
    #[serde(skip)]
    state: String,
    /// The remedy as one text, if the cause comes from a finding or a rule.
    #[serde(skip)]
    pub(crate) remedy: String,
    /// The config keys whose difference this cause explains.
    #[serde(skip)]
    keys: &'static [&'static str],
}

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

impl Cause {
    pub(crate) fn new(
        code: Code,
        node: Option<&str>,
        urgency: Urgency,
        text: impl Into<String>,
    ) -> Self {
        Self {
            code: code.name().to_owned(),
            node: node.map(str::to_owned),
            text: text.into(),
            advice: Vec::new(),
            urgency,
            harm: Harm::HostFault,
            quoted_silence: None,
            remount: None,
            state: String::new(),
            remedy: String::new(),
            keys: &[],
        }
    }

    pub(crate) fn rated(node: &str, finding: &Finding, harm: Harm) -> Self {
        let urgency = match finding.severity {
            Severity::Notice => Urgency::Notice,
            _ => Urgency::Fault,
        };
        Self {
            code: finding.code.clone(),
            advice: finding.advice.clone(),
            harm,
            remount: finding.remount.clone(),
            remedy: finding.remedy.clone(),
            ..Self::new(Code::NodeFault, Some(node), urgency, &finding.text)
        }
    }

    /// Makes the remedy a step, if there is no other one.
    fn with_steps(self) -> Self {
        let in_words = self.advice.is_empty() && !self.remedy.is_empty();
        let node = self.node.as_deref().filter(|_| in_words);
        let step = node.map(|node| Advice::manual(node, &self.remedy));
        self.with(step)
    }

    /// Converts the cause to a finding, which has the remedy in its sentence.
    #[must_use]
    pub fn finding(&self) -> Finding {
        let severity = match self.urgency {
            Urgency::Notice => Severity::Notice,
            _ => Severity::Degraded,
        };
        let mut finding = Finding::new(Code::NodeFault, severity, &self.text, &self.remedy);
        finding.code.clone_from(&self.code);
        finding.with_advice(self.advice.clone())
    }

    /// Whether a drill fails if the host that runs the service has this cause.
    #[must_use]
    pub fn fails_drill(&self) -> bool {
        self.harm.answers().drill == Answer::Refuses
    }

    fn quoting_silence_of(self, node: &str) -> Self {
        let quoted_silence = Some(node.to_owned());
        Self {
            quoted_silence,
            ..self
        }
    }

    /// Whether the text includes the error of the query to `node`.
    #[must_use]
    pub fn quotes_silence_of(&self, node: &str) -> bool {
        self.quoted_silence.as_deref() == Some(node)
    }

    pub(crate) fn with(mut self, advice: impl IntoIterator<Item = Advice>) -> Self {
        self.advice.extend(advice);
        self
    }

    fn is_of(&self, node: &str) -> bool {
        self.node.as_deref() == Some(node)
    }

    /// Whether the cause has this code.
    #[must_use]
    pub fn is(&self, code: Code) -> bool {
        self.code == code.name()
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
    pub causes: Vec<Cause>,
    /// The statement of who serves, with which the summary begins.
    #[serde(skip)]
    pub head: String,
    /// The part of the summary that follows the statement of who serves.
    #[serde(skip)]
    pub outlook: String,
    /// The results of comparing the hosts. Each is also a cause.
    #[serde(skip)]
    pub differences: Vec<Cause>,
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
                Some(_) if has_fault => Health::Degraded,
                Some(_) => Health::Ok,
            },
            serves: serves.map(str::to_owned),
            may_fail: match service {
                Service::Split(..) => Some(0),
                _ => serves.and(redundancy).map(Redundancy::may_fail),
            },
            text: summary::with_causes(&summary, &causes),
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
    pub fn warnings_of_move(&self, to: &str) -> impl Iterator<Item = &Cause> {
        let warns = move |d: &&Cause| d.is_of(to) && d.harm.answers().moving != Answer::Accepts;
        self.differences.iter().filter(warns)
    }

    /// The place of a host among those with equal logs. `None` without the active host's facts.
    pub fn handicap_of(&self, node: &str) -> Option<u8> {
        let own = self.differences.iter().filter(|d| d.is_of(node));
        let worst = own.map(|d| d.harm.answers().handicap).max();
        self.has_model.then_some(worst.unwrap_or(0))
    }

    /// The causes that lower the health.
    pub fn faults(&self) -> impl Iterator<Item = &Cause> {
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
    pub fn causes(&self, config: &Config) -> Vec<Cause> {
        if self.health == Health::Ok {
            return Vec::new();
        }
        let own = |node: &crate::config::Node| (node.name == self.node).then_some(Ok(self));
        let replies: Vec<_> = config.nodes.iter().map(own).collect();
        Judgement::new(config, &replies).faults().cloned().collect()
    }
}
