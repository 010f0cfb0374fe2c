//! The problems of a `ServiceReport`, and their causes for the code that acts on them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::admin::{Code, Event, Problem};
use crate::host::shell::quoted;

/// The key of an outage's event that tells an operator's move from a fault.
pub const PLANNED_KEY: &str = "outage_planned";
const PLANNED_MOVE: &str = ": a planned move";

/// The causes of a report's `impairment` and `failure`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Causes {
    /// Whether a server answers before its unit has started. That usually ends by itself.
    pub is_still_starting: bool,
    /// Whether a check of the store of calls has found a fault.
    pub has_recovery_fault: bool,
    /// The units that do not work, or did not when the service last failed.
    pub faulty_units: BTreeSet<String>,
}

/// A fault of the service that ends no call.
#[must_use]
pub fn impaired(text: impl Into<String>) -> Problem {
    Problem::warning(Code::ServiceImpaired, text)
}

/// A reason why this host could not start the service.
#[must_use]
pub fn unfit(text: impl Into<String>) -> Problem {
    Problem::warning(Code::ServiceUnfit, text)
}

/// An impairment for which the state of `unit` shows the cause.
#[must_use]
pub fn of_unit(unit: &str, text: impl Into<String>) -> Problem {
    impaired(text).run(
        "see why",
        format!("systemctl status --no-pager {}", quoted(unit)),
    )
}

/// Whether an event reports the outage of an operator's move. An older event has only the text.
#[must_use]
pub fn is_planned_outage(event: &Event) -> bool {
    let by_text = || {
        Some(
            event
                .changes
                .get("outage")?
                .as_str()?
                .ends_with(PLANNED_MOVE),
        )
    };
    let by_key = event
        .changes
        .get(PLANNED_KEY)
        .and_then(serde_json::Value::as_bool);
    by_key.or_else(by_text) == Some(true)
}
