//! The codes behind a node's health reason, which the verdict uses in place of the text.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use replicator::status::ailment::Ailment;
use replicator::types::NodeId;
use replicator::view::votes::Share;
use serde::{Deserialize, Serialize};

use super::last_host::LastHost;

/// What a node knows about its own state and about its peers. The words are those of [`Ailment`].
/// They are strings because a later version may send others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnosis {
    ailment: Option<String>,
    outsiders: BTreeMap<String, String>,
    /// Whether `confirm-stopped` is enough for this one of two nodes to serve. A Primary without
    /// `voters` does not set it.
    pub(crate) can_succeed_alone: bool,
    /// Whether this node is no member, and a promotion would make it one again.
    pub can_return: bool,
    /// The names that vote. Empty while the node knows no membership.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) voters: Vec<String>,
    /// The voters whose journals count for commits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) members: Vec<String>,
    /// The voters that run with other disks than those that count.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) recreated: Vec<String>,
    /// The node's own replication addresses in the config that it runs with.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<SocketAddr>,
    /// The addresses that the node knows of each connected peer that runs with another config.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub peer_addresses: BTreeMap<String, Vec<SocketAddr>>,
    /// Whether the node has the requests `facts` and `follow`.
    pub can_push: bool,
    /// Whether the node has the request `omit-repeats`.
    pub can_omit_repeats: bool,
    /// Always `true`. Without it, 0.7.0 guesses the actions of the findings' steps.
    pub(super) has_actions: bool,
    pub(crate) last_host: Option<LastHost>,
    /// The number of connections that this process has had to the other of two voters. `None` with
    /// other voters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partner_connections: Option<u64>,
    /// On `repl-witness`, the name by which its commands know the cluster.
    pub witness_cluster: Option<String>,
    /// Who has answered instead of a peer, if this node's config has a wrong address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wrong_address: Option<String>,
    /// Whether no node is Primary, although this one could be promoted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_primary: bool,
    /// `None` if nothing was merged into the texts of the status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) own: Option<OwnTexts>,
}

/// `health_reason` and `notice` without the findings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwnTexts {
    pub(super) reason: String,
    pub(super) notice: String,
}

impl Diagnosis {
    /// Converts the core's diagnosis. `name_of` names a peer.
    pub fn new(
        core: &replicator::view::Diagnosis,
        name_of: impl Fn(NodeId) -> Option<String>,
    ) -> Self {
        let named = |(node, why): &(NodeId, Ailment)| Some((name_of(*node)?, why.to_string()));
        let names = |which: fn(Share) -> bool| {
            let shares = core.shares.iter().filter(|(_, share)| which(*share));
            Vec::from_iter(shares.filter_map(|(node, _)| name_of(*node)))
        };
        Self {
            voters: names(|share| share.is_voter),
            members: names(|share| share.is_member),
            recreated: names(|share| share.has_other_disks),
            ailment: core.ailment.map(|ailment| ailment.to_string()),
            outsiders: core.outsiders.iter().filter_map(named).collect(),
            can_succeed_alone: core.can_succeed_alone,
            can_return: core.can_return,
            last_host: Some(LastHost::new(core.last_host)),
            has_actions: true,
            lacks_primary: core.lacks_primary,
            ..Self::default()
        }
    }

    /// Replaces the node's own ailment.
    pub fn set_ailment(&mut self, ailment: Ailment) {
        self.ailment = Some(ailment.to_string());
    }

    /// The node's own ailment, apart from its findings.
    pub(super) fn ailment(&self) -> Option<Ailment> {
        self.ailment.as_deref().map(known)
    }

    /// Whether the node holds nothing, and knows of no resource that has begun without it.
    #[must_use]
    pub fn awaits_first_promotion(&self) -> bool {
        self.ailment() == Some(Ailment::NeverPromoted)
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
