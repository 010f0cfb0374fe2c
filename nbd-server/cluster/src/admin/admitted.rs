//! Reads from a status which nodes have been admitted to the cluster.

use super::{Membership, Status};
use crate::config::{Config, NodeRole};

/// Whether a node has been admitted. One that was dropped since then returns by itself.
#[must_use]
pub fn is_admitted(membership: Option<Membership>) -> bool {
    matches!(membership, Some(Membership::Member | Membership::Dropped))
}

/// Whether `status` shows that its own node and all others have been admitted.
#[must_use]
pub fn are_all_admitted(status: &Status) -> bool {
    is_admitted(status.membership) && status.peers.iter().all(|p| is_admitted(p.membership))
}

/// Whether `status` shows that another data node has been admitted.
#[must_use]
pub fn has_second_copy(config: &Config, status: &Status) -> bool {
    let is_data = |name: &str| matches!(config.node(name), Ok((_, n)) if n.role == NodeRole::Data);
    let mut peers = status.peers.iter();
    peers.any(|peer| is_admitted(peer.membership) && is_data(&peer.name))
}
