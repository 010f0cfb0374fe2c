//! The exemption of the only member (protocol O1), as a report shows it. Nothing here is an
//! interface of this crate.

use serde::{Deserialize, Serialize};

use super::Status;
use crate::config::Config;

/// Whether a node needs votes as the only member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastHost {
    /// The node runs with `continue_alone`.
    pub is_wanted: bool,
    /// The node would be exempt as Primary and only member.
    pub is_available: bool,
    /// The node is Primary, and renews its lease without votes.
    pub is_exempt: bool,
}

impl LastHost {
    pub(super) fn new(core: replicator::view::votes::LastHost) -> Self {
        Self {
            is_wanted: core.is_wanted,
            is_available: core.is_available,
            is_exempt: core.is_exempt,
        }
    }

    /// Returns `None` for a report without a diagnosis.
    #[must_use]
    pub fn of(report: &Status) -> Option<Self> {
        report.diagnosis.as_ref()?.last_host
    }

    /// Returns the hosts that may serve alone, unseen by the node of `report`. An operator must
    /// confirm that each is off before that node is promoted by force.
    #[must_use]
    pub fn unseen<'a>(config: &'a Config, report: &Status) -> Vec<&'a str> {
        let has_setting = config.continues_alone || Self::of(report).is_some_and(|n| n.is_wanted);
        let is_seen = |name: &str| name == report.node || report.reaches(name);
        let hosts = config.data_nodes().filter(|node| !node.gone);
        let names = hosts.map(|node| node.name.as_str());
        names.filter(|name| has_setting && !is_seen(name)).collect()
    }
}
