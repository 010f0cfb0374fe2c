//! The report that each web server provides about its host: services, attached volumes, registered
//! phones and recent events.

use repl_volume::attach::Attached;
use serde::{Deserialize, Serialize};

/// A web server's report about its host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Facts {
    pub(super) services: Vec<Service>,
    /// The volumes that are attached on this host.
    pub(super) attached: Vec<Attached>,
    /// The registered phones. `None` if the config has no `phones` command, or if the command has
    /// not returned yet.
    pub(super) phones: Option<Result<Table, String>>,
    /// Recent events, newest first.
    pub(super) history: Vec<Line>,
    /// The error, if the history could not be read.
    pub(super) no_history: Option<String>,
}

/// The status of one configured service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) state: State,
    /// The state as text, from systemd or from the status command.
    pub(super) detail: String,
    /// The time since the last state change, in seconds.
    pub(super) seconds: Option<u64>,
    /// The actions that the page offers for the service.
    pub(super) actions: Vec<Action>,
}

/// The state of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Runs,
    Stopped,
    /// The service is starting or stopping.
    Changes,
    Failed,
    Unknown,
}

/// An action that a user can run on a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Start,
    Stop,
    Restart,
}

impl Action {
    pub(super) fn from_word(word: &str) -> Option<Self> {
        [Self::Start, Self::Stop, Self::Restart]
            .into_iter()
            .find(|action| action.word() == word)
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
        }
    }
}

/// A table parsed from a command's output.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Table {
    pub(super) columns: Vec<String>,
    pub(super) rows: Vec<Vec<String>>,
    /// The number of rows that were omitted to limit the size.
    pub(super) more: usize,
}

/// One entry in a host's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Line {
    /// The event's timestamp, in RFC 3339 format and UTC.
    pub(super) time: String,
    pub(super) weight: Weight,
    pub(super) text: String,
    /// The length of the service's outage whose end this line reports.
    pub(super) outage_ms: Option<u64>,
    /// How long the reported state lasted, if it has ended.
    pub(super) lasted_ms: Option<u64>,
}

impl Line {
    pub(super) fn new(time: String, weight: Weight, text: String) -> Self {
        Self {
            time,
            weight,
            text,
            outage_ms: None,
            lasted_ms: None,
        }
    }
}

/// The severity of a history entry, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Weight {
    /// The entry is informational.
    Note,
    /// A problem has cleared.
    Good,
    /// A node became Primary, or the service was moved as planned.
    Move,
    /// Redundancy was lost, or I/O is suspended.
    Warn,
    /// The resource, a volume or a block became unavailable.
    Bad,
}
