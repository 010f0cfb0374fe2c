//! Tells the control thread which connections have ended with damaged data.

use std::sync::atomic::{AtomicBool, Ordering};

use replicator::types::{NODES_MAX, NodeId};

/// One flag for each peer. The data thread sets it before it reports the end of the connection.
#[derive(Debug, Default)]
pub struct DamageFlags([AtomicBool; NODES_MAX]);

impl DamageFlags {
    pub(crate) fn set(&self, peer: NodeId) {
        self.0[usize::from(peer.0)].store(true, Ordering::Relaxed);
    }

    /// Returns and clears the flag of the peer with this index.
    pub fn take(&self, peer: usize) -> bool {
        self.0[peer].swap(false, Ordering::Relaxed)
    }
}
