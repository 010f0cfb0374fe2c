//! Votes that do not count: their part of the status, and the operator's two decisions about them.
//!
//! Nothing here is an interface of this crate. The JSON is one: see `docs/reference/contract.md`.

use std::time::Duration;

use replicator::types::NodeId;
use serde::{Deserialize, Serialize};

/// How long a node may take to store a decision.
pub const DECISION_TIMEOUT: Duration = Duration::from_secs(30);

/// The reasons why votes do not count, as one node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Votes {
    /// The forced node that has superseded this node's history. A witness then withholds its vote.
    pub superseded_by: Option<String>,
    /// The connected witnesses that withhold their votes from the old history.
    pub withheld: Vec<Withheld>,
    /// A witness of which the data nodes reach two copies now.
    pub copied: Option<String>,
    /// A witness that this node no longer counts, and that a Primary has yet to remove.
    pub distrusted: Option<String>,
    /// A witness that remembers records which no data node has.
    pub ahead: Option<Ahead>,
}

/// A witness that withholds its vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withheld {
    /// The witness.
    pub witness: String,
    /// The node that was promoted by force.
    pub forced: String,
}

/// A witness that remembers records which no data node has. Records are written as `EPOCH.SEQ`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ahead {
    /// The witness.
    pub witness: String,
    /// The newest record of the data nodes.
    pub kept: String,
    /// The newest record that the witness has seen.
    pub remembered: String,
}

impl Ahead {
    /// The writes that are lost if the operator overrules the witness.
    #[must_use]
    pub fn loss(&self) -> String {
        format!(
            "all writes since the backup, if the hosts were restored from one (the records after \
             {}, up to {} at least)",
            self.kept, self.remembered
        )
    }
}

impl Votes {
    /// Converts the core's view. `name_of` names any node.
    pub fn new(
        core: &replicator::view::votes::Votes,
        name_of: impl Fn(NodeId) -> Option<String>,
    ) -> Self {
        let withheld = |&(witness, forced): &(NodeId, NodeId)| {
            let (witness, forced) = (name_of(witness)?, name_of(forced)?);
            Some(Withheld { witness, forced })
        };
        Self {
            superseded_by: core.superseded_by.and_then(&name_of),
            withheld: core.withheld.iter().filter_map(withheld).collect(),
            copied: core.copied.and_then(&name_of),
            distrusted: core.distrusted.and_then(&name_of),
            ahead: core.ahead.and_then(|ahead| {
                Some(Ahead {
                    witness: name_of(ahead.witness)?,
                    kept: ahead.kept.to_string(),
                    remembered: ahead.remembered.to_string(),
                })
            }),
        }
    }
}

/// An operator's decision about a witness's vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Decision {
    /// On a witness: vote in the old history again, despite a forced promotion.
    RestoreVote,
    /// On a data node: continue with the data nodes' logs, although the witness is ahead of them.
    OverruleWitness,
}

impl Decision {
    /// The verb of `replctl`.
    #[must_use]
    pub const fn verb(self) -> &'static str {
        match self {
            Self::RestoreVote => "restore-vote",
            Self::OverruleWitness => "overrule-witness",
        }
    }
}
