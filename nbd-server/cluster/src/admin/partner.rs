//! The other of two voters, as a report shows it. Nothing here is an interface of this crate.

use super::Status;
use super::quorums::plain_quorum_of;

/// The two ways to make two hosts fail over, for every message that says that they do not.
pub const REMEDIES: &str = "add a witness, or a power fence under Pacemaker";

/// The only other voter of a node, if both have the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partner {
    /// The name of that node.
    pub name: String,
    /// Names the latest connection to it. The name changes with each connection and each process.
    pub connection: String,
    /// Whether the reporting node would serve once the partner is confirmed to be off (F2, F3).
    pub is_replaceable: bool,
}

impl Partner {
    /// Returns `None` unless the node is one of two voters.
    #[must_use]
    pub fn of(report: &Status) -> Option<Self> {
        let diagnosis = report.diagnosis.as_ref()?;
        let count = diagnosis.partner_connections?;
        Some(Self {
            name: plain_quorum_of(report).partner_of(&report.node)?.to_owned(),
            connection: format!("{}.{count}", report.started_ms?),
            is_replaceable: diagnosis.can_succeed_alone,
        })
    }
}
