//! Reads a node's identity and volumes from its superblock, without `repld`.

use std::path::PathBuf;

use nbd_server::config::{Config, Node, NodeRole, Volume};
use nbd_server::lock::{self, User};
use nbd_server::startup::{configured_volumes, superblock};
use replicator::meta::volumes::Volumes;

/// Returns the volumes in the superblock, or `None` if it is missing or unreadable.
pub(crate) fn superblock_volumes(node: &Node) -> Option<Volumes> {
    superblock(node).map(|superblock| superblock.volumes)
}

/// Returns the node and resource names in the superblock that is in `node`'s data directory.
pub(crate) fn created_as(node: &Node) -> Option<(String, String)> {
    let found = superblock(node)?;
    Some((found.node.to_string(), found.resource.to_string()))
}

/// Returns the backing files on which an exited `repld` still has writes in flight, with its pid.
pub(crate) fn writes_in_flight(config: &Config, node: &Node) -> Vec<(PathBuf, i32)> {
    let stores = volumes(config, node);
    let stores = stores.iter().map(|(_, v)| Volume::named(&v.name, v.bytes));
    let mut files = vec![node.meta_path()];
    if node.role == NodeRole::Data {
        files.extend([node.journal_path(), node.sums_path(), node.stage_path()]);
        files.extend(stores.map(|volume| node.store_path(&volume)));
    }
    let ended = |path: PathBuf| match lock::user(&path) {
        Some(User::Ended(pid)) => Some((path, pid)),
        _ => None,
    };
    files.into_iter().filter_map(ended).collect()
}

/// Returns the volumes in the superblock, or those of the config if there is no superblock.
pub(crate) fn volumes(config: &Config, node: &Node) -> Volumes {
    superblock_volumes(node).unwrap_or_else(|| configured_volumes(config))
}
