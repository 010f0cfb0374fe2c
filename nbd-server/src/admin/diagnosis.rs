//! The codes behind a node's health reason, which the verdict uses in place of the text.

use std::collections::BTreeMap;

use replicator::internal::Ailment;
use replicator::types::NodeId;
use serde::{Deserialize, Serialize};

use super::last_host::LastHost;

/// What a node knows about its own state and about its peers. The words are those of [`Ailment`].
/// They are strings because a later version may send others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnosis {
    ailment: Option<String>,
    outsiders: BTreeMap<String, String>,
    /// Whether `confirm-stopped` is enough to promote this one of two nodes.
    pub(crate) can_succeed_alone: bool,
    /// Whether the node has the requests `facts` and `follow`.
    pub(crate) can_push: bool,
    pub(crate) last_host: Option<LastHost>,
    /// On `repl-witness`, the name by which its commands know the cluster.
    pub(crate) witness_cluster: Option<String>,
    /// Who has answered instead of a peer, if this node's config has a wrong address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wrong_address: Option<String>,
}

impl Diagnosis {
    /// Converts the core's diagnosis. `name_of` names a peer.
    pub(crate) fn new(
        core: &replicator::view::Diagnosis,
        name_of: impl Fn(NodeId) -> Option<String>,
    ) -> Self {
        let named = |(node, why): &(NodeId, Ailment)| Some((name_of(*node)?, why.to_string()));
        Self {
            ailment: core.ailment.map(|ailment| ailment.to_string()),
            outsiders: core.outsiders.iter().filter_map(named).collect(),
            can_succeed_alone: core.can_succeed_alone,
            last_host: Some(LastHost::new(core.last_host)),
            can_push: false,
            witness_cluster: None,
            wrong_address: None,
        }
    }

    /// Replaces the node's own ailment.
    pub(crate) fn set_ailment(&mut self, ailment: Ailment) {
        self.ailment = Some(ailment.to_string());
    }

    /// The node's own ailment, apart from its findings.
    pub(super) fn ailment(&self) -> Option<Ailment> {
        self.ailment.as_deref().map(known)
    }

    /// Why `peer` takes no part in this node's resource, if that is so.
    pub(super) fn outsider(&self, peer: &str) -> Option<Ailment> {
        self.outsiders.get(peer).map(|word| known(word))
    }

    #[cfg(test)]
    pub(super) fn set_outsider(&mut self, peer: &str, why: Ailment) {
        self.outsiders.insert(peer.to_owned(), why.to_string());
    }
}

fn known(word: &str) -> Ailment {
    Ailment::from_word(word).unwrap_or(Ailment::Other)
}
