//! The outputs of the state machine.

use std::time::Duration;

use crate::{Access, Call, Moment, Route};

/// A step for the driver. None of them may block the driver's loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Writes a line to the log.
    Log(String),
    /// Writes a line about a fault to the log.
    Warn(String),
    /// Requests a promotion, with this time-out.
    Promote(Duration),
    /// Requests a forced demotion, which also ends an open promotion.
    Demote,
    /// Tells the peers that the process that held this epoch has exited (L2).
    ReportExit(u64),
    /// Begins a planned move to this node.
    MoveTo(String),
    /// Begins a planned move to this node, unless a last count finds a call.
    MoveWhenIdle(String),
    /// Starts the service in this epoch.
    Start(u64),
    /// Starts these units again, after a stop of those that still run.
    Restart(Vec<String>),
    /// Has these units read their settings again, which ends no call.
    Reload(Vec<String>),
    /// Counts the calls once.
    CountCalls,
    /// Stops the service, and flushes its file systems.
    Stop {
        /// The rule that demands the stop.
        reason: Reason,
        /// The time at which the remaining processes are killed.
        kill_at: Moment,
        /// Whether the service does not work, so that a clean stop is unlikely.
        is_sick: bool,
    },
    /// Kills the stopping service at this time at the latest.
    KillAt(Moment),
    /// Fails the devices that have lost their connection, so that a `unit` or `command` can end.
    FailWaitingDevices,
    /// Kills the units of a `[service]` at once.
    Kill,
    /// Fails the devices of a `[service]`, then kills its units and removes the rest.
    Discard(Reason),
    /// Runs the provider's program. No other call is open.
    Call(Call),
    /// Kills that program, and drops its reply.
    CancelCall,
}

impl Action {
    /// Whether each step returns the action again, for as long as its reason lasts.
    pub(crate) fn is_repeated(&self) -> bool {
        matches!(
            self,
            Self::KillAt(_) | Self::FailWaitingDevices | Self::Kill
        )
    }
}

/// Why a service is ended. There are no other reasons (A5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The supervisor has been told to end.
    Shutdown,
    /// A planned move has begun.
    Move,
    /// An operator has stopped the service, or has asked for a new start.
    Order,
    /// The service has failed, and no smaller remedy is left.
    Failed,
    /// A `unit`, a `command`, or a service that is stopping already has no lease.
    NoLease,
    /// Another node has begun a term, or this node is fenced.
    Superseded,
    /// A device has failed, or its claim is not accepted.
    DataLost,
    /// The service could not be silenced.
    NotSilenced,
    /// An earlier supervisor has left an incomplete run.
    Abandoned,
}

/// The access of a `[service]` to the network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Exposure {
    /// The service is not on this host.
    #[default]
    Absent,
    /// The service may have its addresses, and reach other hosts. The silencer ends that at this time.
    Open(Moment),
    /// The service must have no address, and reach no other host, by this time.
    Silent(Moment),
}

/// The state of the service, as other programs see it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// No process of the service exists.
    #[default]
    Stopped,
    /// The service does not count as running yet.
    Starting,
    /// The service has come up.
    Running,
    /// The service was told to stop.
    Stopping,
}

/// The supervisor's report to `repld`, and through it to the peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The state of the service.
    pub phase: Phase,
    /// Whether the service is silenced.
    pub is_silenced: bool,
    /// Why a started service does not work.
    pub trouble: Option<String>,
    /// The faults that end no call.
    pub impairments: Vec<Impairment>,
    /// The calls on this host. `None` if the service cannot count them.
    pub calls: Option<CallCount>,
    /// How the service last failed here, until it has run stably on any node.
    pub failure: Option<String>,
    /// How often the service has failed here.
    pub failures: u64,
    /// Whether a failure still speaks against this host.
    pub has_failed: bool,
    /// The pause between attempts, while a failed service stays on this host.
    pub retry_pause: Option<Duration>,
    /// The node's current epoch, unless this host could not take over.
    pub ready_in_epoch: Option<u64>,
    /// Whether the observed move is in force here. An open promotion would overtake its target.
    pub accepts_move: bool,
    /// The host that reaches more networks, and gets the service at a moment without calls.
    pub awaited_move: Option<String>,
    /// The latest outages that have ended here, the oldest first.
    pub outages: Vec<Outage>,
    /// The state of the provider's address, if there is one.
    pub routing: Option<(Route, Access)>,
}

/// The latest count of the calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallCount {
    /// The number, or why it is unknown.
    pub result: Result<u32, String>,
    /// Whether the count has just ended.
    pub is_fresh: bool,
}

/// A time in which the service, or one of its units, did not work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    /// The end of the outage. Each outage has a different millisecond.
    pub ended: Moment,
    /// The length of the outage.
    pub length: Duration,
    /// The step that ended the outage.
    pub remedy: Remedy,
    /// The cause, as a clause.
    pub cause: String,
    /// Whether the cause is a move that no fault explains, which an operator has asked for.
    pub is_planned: bool,
}

/// The step that ended an [`Outage`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// The service continued with the same processes.
    Continued,
    /// These units were restarted. An empty list means the whole service.
    Restarted(Vec<String>),
    /// The service came here from this node.
    MovedFrom(String),
}

/// A fault of the service that ends no call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Impairment {
    /// The unit that does not run. `None` if the server is overloaded.
    pub unit: Option<String>,
    /// What was seen.
    pub text: String,
}
