//! Messages about the service of `[failover]`: its state on each node, and planned moves.
//!
//! `repld` only relays them. `replctl auto-failover` reports to the `repld` of its host and gets
//! the pending move in return. `replctl move` reads the reports of all nodes and sets that move.

use serde::{Deserialize, Serialize};

use super::files::FilesReport;
use super::impairment::{Causes, impaired, unfit};
use super::offer::{OfferReport, Task};
use super::placement::{Attachments, Fitness, Orders, Route, Routing, Storage};
use crate::admin::{Code, Problem};

/// A request about the service. The answer is always a [`ServiceView`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(
    clippy::large_enum_variant,
    reason = "the variants are released, and each request is short-lived"
)]
pub enum ServiceRequest {
    /// Changes nothing.
    Show,
    /// The periodic report of this host's `replctl auto-failover`.
    Report(ServiceReport),
    /// Gives the target priority in the next promotion. Stops nothing.
    Prepare(Move),
    /// Tells the Primary to stop the service and to demote itself, for a prepared move.
    Begin(Move),
    /// Withdraws a move that has not begun.
    Cancel(Move),
    /// Passes on the operator's orders. The node keeps the newer state of each.
    Order(Orders),
    /// Has the calls counted often, for a few seconds.
    AwaitCount,
    /// Passes a task about the service's offer to this host's `replctl auto-failover`.
    Offer(Task),
}

/// A planned move of the service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The node that takes over.
    pub to: String,
    /// The epoch when the move was planned. The move ends with the first Primary of a later epoch.
    pub epoch: u64,
}

impl Move {
    /// A move to the node `to`, planned in `epoch`.
    #[must_use]
    pub fn new(to: &str, epoch: u64) -> Self {
        let to = to.to_owned();
        Self { to, epoch }
    }
}

/// The state of the service on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// No process of the service exists.
    #[default]
    Stopped,
    /// The service was started, and does not count as running yet.
    Starting,
    /// The service has started and has stayed up for a moment.
    Running,
    /// The service was told to stop.
    Stopping,
}

/// The report of one `replctl auto-failover`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceReport {
    /// The state of the service.
    pub phase: Phase,
    /// How the service last failed on this node, until it has run stably on any node.
    pub failure: Option<String>,
    /// How often the service has failed on this node since `replctl auto-failover` started.
    pub failures: u64,
    /// The move that `replctl auto-failover` has received, once it has no promotion in progress.
    pub accepted: Option<Move>,
    /// The orders that `replctl auto-failover` follows.
    pub orders: Orders,
    /// How well this host could run the service.
    pub fitness: Fitness,
    /// This host's connections to the networks beside that of the phones.
    pub networks: Attachments,
    /// The host that reaches more networks, and gets the service at a moment without calls.
    pub awaited_move: Option<String>,
    /// The pause between attempts, while a failed service stays on this host.
    pub retry_pause_s: Option<u64>,
    /// Why the service of `[service]` does not work, although it was started on this host.
    pub trouble: Option<String>,
    /// Why this host could not start that service, as the text that 0.7.0 reads.
    pub obstacle: Option<String>,
    /// The checksum of the mounts and directories with which this host would start it.
    pub storage_digest: Option<u32>,
    /// The checksum of the probe with which this host would start it.
    pub probe_digest: Option<u32>,
    /// Whether that service is cut off from the network, and waits for this node's next lease.
    pub is_silenced: bool,
    /// The faults that end no call, and why this host could not start the service. 0.7.0 sends
    /// only their texts, so read them with [`Self::problems`].
    pub problems: Vec<Problem>,
    /// The faults that end no call, as the one text that 0.7.0 reads.
    pub impairment: Option<String>,
    /// Each of those texts by itself.
    pub impairments: Vec<String>,
    /// The causes of `impairment` and `failure`. `None` without `[service]`.
    pub causes: Option<Causes>,
    /// The calls on this host. `None` if the service does not count them.
    pub calls: Option<CallCount>,
    /// Whether the server has stored its calls for a failover. `None` unless FreeSWITCH runs here.
    pub recovers_calls: Option<bool>,
    /// How many of the present calls would return after a failover. `None` unless they are stored.
    pub returning_calls: Option<CallShare>,
    /// The first findings of this host's last audit.
    pub audit: Vec<Problem>,
    /// Whether the service runs on this host, and was audited since its start.
    pub is_audited: bool,
    /// The latest outages that have ended on this host, the oldest first.
    pub outages: Vec<Outage>,
    /// The state of the provider's address. `None` without a `provider`.
    pub routing: Option<Routing>,
    /// The state of the service's files outside the volumes.
    pub files: FilesReport,
    /// The state of the service's offer. `None` without `[service]`.
    pub offer: Option<OfferReport>,
    /// The hardware addresses with which this host could answer for a virtual address.
    pub hardware: Vec<crate::admin::hardware::HardwareAddress>,
}

/// The latest count of a service's calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallCount {
    /// The number, or why it is unknown.
    pub result: Result<u32, String>,
    /// Whether the count has just ended, so that a stop may rely on it.
    pub is_fresh: bool,
}

impl CallCount {
    /// A count that has just ended.
    #[must_use]
    pub fn now(result: Result<u32, String>) -> Self {
        Self {
            result,
            is_fresh: true,
        }
    }
}

/// A part of the server's calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallShare {
    /// The calls in the part.
    pub count: u32,
    /// All calls.
    pub total: u32,
}

/// The result of the call recovery after an [`Outage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReturnedCalls {
    /// Some phones can still answer. A later report has the result.
    Counting,
    /// The stored calls whose phones have all accepted the new INVITE.
    Counted(CallShare),
}

/// A time in which the service, or one of its units, did not work.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outage {
    /// When the outage ended, in milliseconds since the host booted. This identifies the outage.
    pub ended_ms: u64,
    /// The length of the outage.
    pub length_ms: u64,
    /// The step that ended the outage.
    pub remedy: Remedy,
    /// The cause, as a clause such as "pbx-a stopped answering".
    pub cause: String,
    /// Whether an operator has asked for the move. `None` from a version that has only the text.
    pub is_planned: Option<bool>,
    /// `None` if the server had no calls to recover, or if the result is unknown.
    pub calls: Option<ReturnedCalls>,
}

/// The step that ended an [`Outage`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Remedy {
    /// The service continued with the same processes, and kept its calls.
    #[default]
    Continued,
    /// These units were restarted on this host. An empty list means the whole service.
    Restarted(Vec<String>),
    /// The service came here from this node.
    MovedFrom(String),
}

impl ServiceReport {
    /// Returns the parts on which the `auto-failover` of another host acts.
    pub fn for_peers(self) -> Self {
        Self {
            calls: None,
            returning_calls: None,
            audit: Vec::new(),
            problems: Vec::new(),
            outages: Vec::new(),
            hardware: Vec::new(),
            offer: self.offer.map(OfferReport::for_peers),
            files: FilesReport {
                stamp: self.files.stamp,
                ..FilesReport::default()
            },
            ..self
        }
    }

    /// Returns the place of the provider's address, if there is one.
    #[must_use]
    pub fn route(&self) -> Option<Route> {
        self.routing.as_ref().map(|routing| routing.route)
    }

    /// Adds problems that [`impaired`] or [`unfit`] has made.
    pub fn add(&mut self, problems: impl IntoIterator<Item = Problem>) {
        for problem in problems {
            if problem.is(Code::ServiceUnfit) {
                self.obstacle = Some(problem.to_string());
            } else {
                self.impairments.push(problem.to_string());
                self.impairment = Some(self.impairments.join("; "));
            }
            self.problems.push(problem);
        }
    }

    /// Returns the problems, also those of 0.7.0.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        if !self.problems.is_empty() {
            return self.problems.clone();
        }
        let lacks = |why| unfit("it lacks a unit or a network").fix(why);
        let impairments = self.impairments.iter().map(impaired);
        Vec::from_iter(impairments.chain(self.obstacle.as_ref().map(lacks)))
    }

    /// Returns the causes of `impairment` and `failure`.
    #[must_use]
    pub fn causes(&self) -> Causes {
        self.causes.clone().unwrap_or_default()
    }

    /// Whether the service runs, and passes its checks.
    #[must_use]
    pub fn works(&self) -> bool {
        self.phase == Phase::Running && self.trouble.is_none()
    }
}

/// The state of the service as one `repld` has it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceView {
    /// The latest report. `None` if `replctl auto-failover` does not run on that host.
    pub report: Option<ServiceReport>,
    /// The latest move, until it expires.
    pub planned: Option<Move>,
    /// Whether this node must give up the service for that move.
    pub begun: bool,
    /// Whether a command waits for the number of calls.
    pub awaits_count: bool,
    /// The task for which a command waits.
    pub offer_task: Option<Task>,
    /// This node's copy of the operator's orders. `None` only in the default view.
    pub orders: Option<Orders>,
    /// Whether that copy is durable.
    pub storage: Storage,
    /// Always `true`. Without it, the `auto-failover` of 0.7.0 reports a lost network twice.
    pub reads_networks: bool,
    /// How much this host differs from the last active one, for the order of promotion.
    pub handicap: u8,
}
