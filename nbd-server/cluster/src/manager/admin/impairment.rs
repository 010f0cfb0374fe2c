//! The causes behind the texts of a `ServiceReport`, for the code that acts on them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::admin::Event;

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

/// Returns the text for [`Causes::is_still_starting`].
#[must_use]
pub fn still_starting(unit: &str) -> String {
    format!("{unit} has not finished its start: run systemctl status {unit}")
}

/// Returns the text for [`Causes::has_recovery_fault`].
#[must_use]
pub fn not_recovered(why: &str) -> String {
    format!("calls would not be recovered, because {why}")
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
