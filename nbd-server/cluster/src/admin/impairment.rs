//! The causes behind the texts of a `ServiceReport`, for the code that acts on them.
//!
//! Up to 0.4.0, `auto-failover` sends only the texts, and `repld` relays nothing else. Only this
//! module reads those texts. The verbs of those versions read them too, so their words must stay.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Event;

/// The key of an outage's event that tells an operator's move from a fault.
pub const PLANNED_KEY: &str = "outage_planned";
const PLANNED_MOVE: &str = ": a planned move";
const STILL_STARTING: &str = "has not finished its start";
const NOT_RECOVERED: &str = "calls would not be recovered";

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
    format!("{unit} {STILL_STARTING}: run systemctl status {unit}")
}

/// Returns the text for [`Causes::has_recovery_fault`].
#[must_use]
pub fn not_recovered(why: &str) -> String {
    format!("{NOT_RECOVERED}, because {why}")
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

impl Causes {
    pub(super) fn from_texts(impairment: Option<&str>, failure: Option<&str>) -> Self {
        let has = |words| impairment.iter().any(|text| text.contains(words));
        let texts = impairment.iter().chain(&failure);
        let words = texts.flat_map(|text| text.split([' ', ',', ':', ';']));
        Self {
            is_still_starting: has(STILL_STARTING),
            has_recovery_fault: has(NOT_RECOVERED),
            faulty_units: words
                .filter(|word| word.ends_with(".service"))
                .map(str::to_owned)
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::service::ServiceReport;

    #[test]
    fn the_texts_count_only_in_a_report_without_causes() {
        let released = serde_json::json!({
            "impairment": "a.service has not finished its start; calls would not be recovered",
            "failure": "db@15-main.service did not start",
        });
        let mut report: ServiceReport = serde_json::from_value(released).unwrap();
        let expected = Causes {
            is_still_starting: true,
            has_recovery_fault: true,
            faulty_units: ["a.service".into(), "db@15-main.service".into()].into(),
        };
        assert_eq!(report.causes(), expected);
        report.impairment = Some([still_starting("a.service"), not_recovered("x")].join("; "));
        assert_eq!(report.causes(), expected);
        report.causes = Some(Causes::default());
        assert_eq!(report.causes(), Causes::default());
    }
}
