//! Converts the config into the settings of the core.

use data_path::reactor::REQUESTS_MAX;
use replicator::meta::config::Name;
use replicator::types::NodeId;
use replicator::{AckPolicy, ReplicaConfig};

use super::{Ack, Config, NodeRole, OnNoQuorum, WithoutRoom};

impl Config {
    /// Returns the core's config for the node at index `me`.
    ///
    /// # Errors
    /// Fails if a name is too long or there are too many nodes.
    pub fn replica(&self, me: usize) -> Result<ReplicaConfig, String> {
        let core_name =
            |text: &str| Name::from(text).map_err(|_| format!("the name {text:?} is too long"));
        let nodes: Result<Vec<_>, _> = self.nodes.iter().map(|n| core_name(&n.name)).collect();
        let witnesses = (0u8..)
            .zip(&self.nodes)
            .filter(|(_, node)| node.role == NodeRole::Witness)
            .map(|(index, _)| NodeId(index))
            .collect();
        Ok(ReplicaConfig {
            level_min: replicator::wire::hello::LEVEL_MIN,
            resource: core_name(&self.resource)?,
            nodes: nodes?,
            witnesses,
            me: NodeId(u8::try_from(me).map_err(|error| error.to_string())?),
            lease_ms: self.policy.lease_ms,
            on_no_quorum: match self.policy.on_no_quorum {
                OnNoQuorum::SuspendIo => replicator::OnNoQuorum::SuspendIo,
                OnNoQuorum::IoError => replicator::OnNoQuorum::IoError,
            },
            ack: match self.policy.ack {
                Ack::Majority => AckPolicy::Majority,
                Ack::All => AckPolicy::All,
            },
            requests_max: REQUESTS_MAX,
            drop_after_ms: self.policy.drop_after_ms,
            without_room: match self.policy.resync_without_room {
                WithoutRoom::Wait => replicator::WithoutRoom::Wait,
                WithoutRoom::InPlace => replicator::WithoutRoom::InPlace,
            },
        })
    }
}
