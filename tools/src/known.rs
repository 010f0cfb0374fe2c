//! Which volumes a node has: those that its superblock tells of, or those of the config file while there is none.

use std::path::PathBuf;

use nbd_server::config::{Config, Node, NodeRole, Volume};
use nbd_server::lock::{self, User};
use nbd_server::startup::{configured_volumes, superblock};
use replicator::meta::volumes::Volumes;

/// The volumes as the node knows them; `None` if it is not created, or can not be read.
pub(crate) fn by_node(node: &Node) -> Option<Volumes> {
    superblock(node).map(|superblock| superblock.volumes)
}

/// As which node, and of which resource, what is in its place was created.
pub(crate) fn created_as(node: &Node) -> Option<(String, String)> {
    let found = superblock(node)?;
    Some((found.node.to_string(), found.resource.to_string()))
}

/// Files and devices of a node that an earlier `repld` wrote to, and that have not answered it yet, with its process id.
pub(crate) fn unanswered(config: &Config, node: &Node) -> Vec<(PathBuf, i32)> {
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

/// The volumes of a node.
pub(crate) fn volumes(config: &Config, node: &Node) -> Volumes {
    by_node(node).unwrap_or_else(|| configured_volumes(config))
}
