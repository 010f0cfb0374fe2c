//! The values that `cluster` and `outages` produce for `notify` and `metrics`.

use std::time::Instant;

use repl_cluster::admin::Judgement;
use serde::{Deserialize, Serialize};

/// A verdict on all nodes.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    /// The time up to which the replies of all nodes confirm the verdict.
    pub(crate) at: Instant,
    pub(crate) verdict: Judgement,
    /// Whether no other node answered, and no Primary is known. The others may be serving.
    pub(crate) is_blind: bool,
}

/// How an outage of the service ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Ending {
    Continued,
    Restarted,
    Moved,
}

impl Ending {
    pub(crate) const ALL: [Self; 3] = [Self::Continued, Self::Restarted, Self::Moved];

    /// The word in events, metrics and notifications.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Continued => "continued",
            Self::Restarted => "restarted",
            Self::Moved => "moved",
        }
    }
}

/// An outage that has ended, in the words for the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovery {
    pub(crate) ending: Ending,
    pub(crate) length_ms: u64,
    /// One line with the remedy, the length and the cause.
    pub(crate) text: String,
}

/// The sum of the outages with one ending.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Total {
    pub(crate) count: u64,
    pub(crate) length_ms: u64,
}

/// The totals, in the order of [`Ending::ALL`].
pub(crate) type Totals = [Total; Ending::ALL.len()];
