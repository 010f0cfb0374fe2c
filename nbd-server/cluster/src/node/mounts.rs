//! Detects paths at which a node's file must not be created, although the kernel allows it.

use std::path::PathBuf;

use crate::config::{Config, Node, NodeRole};
pub use crate::host::mount_table::unescape;
use crate::host::mounts::first_unmounted;
pub use crate::host::mounts::{Unmounted, is_for_devices, real, unmounted_above};

/// Returns the first of the node's `data_dir`, journal and stores that lies below an unmounted
/// mount point, together with that mount point.
pub fn unmounted(config: &Config, node: &Node) -> Option<(PathBuf, Unmounted)> {
    let mut places = vec![node.data_dir.clone()];
    if node.role == NodeRole::Data {
        places.push(node.journal_path());
        places.extend(config.volumes.iter().map(|v| node.store_path(v)));
    }
    first_unmounted(places)
}
