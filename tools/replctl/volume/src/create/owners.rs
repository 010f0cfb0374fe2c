//! Finds out whether a file or device belongs to another resource on this host.
//!
//! A store is a raw image without a label. The owner is therefore looked up in the other config
//! files, and in the data directories near the store and near this node's own.

use std::path::{Path, PathBuf};

use repl_base::nodes::on_disk;
use repl_cluster::config::{Config, DEFAULT_FILE, Node, NodeRole, Volume};
use repl_cluster::node::mounts;
use repl_cluster::node::stores::Devices;

use super::CreateError;

/// The most entries of one directory that are examined.
const ENTRIES_MAX: usize = 256;

/// Refuses a store or journal that a created node of another resource uses.
pub fn refuse_foreign(config: &Config, node: &Node) -> Result<(), CreateError> {
    if node.role != NodeRole::Data {
        return Ok(());
    }
    let stores = config.volumes.iter().map(|v| node.store_path(v));
    let paths: Vec<_> = stores.chain([node.journal_path()]).collect();
    for (other, is_configured) in candidates(config, node, &paths) {
        let Some((_, resource)) = on_disk::created_as(&other) else {
            continue;
        };
        if resource == config.resource || other.data_dir == node.data_dir {
            continue;
        }
        for path in paths.iter().filter(|path| path.exists()) {
            if let Some(role) = role_of(&other, is_configured, path) {
                return Err(CreateError::OtherResource {
                    path: path.clone(),
                    owner: format!("{role} of resource {resource}"),
                    meta: other.meta_path(),
                });
            }
        }
    }
    Ok(())
}

/// Returns the nodes that may exist on this host, each with whether its config was found. For a
/// node without a config, only `data_dir` is meaningful.
fn candidates(config: &Config, node: &Node, paths: &[PathBuf]) -> Vec<(Node, bool)> {
    let files = [&config.file, Path::new(DEFAULT_FILE)]
        .map(siblings)
        .concat();
    let files = files.iter().filter(|file| {
        file.extension()
            .is_some_and(|extension| extension == "toml")
            && file.is_file()
    });
    let configs = files.filter_map(|file| Config::load(file).ok());
    // Nodes often share one `data_dir` path; only one of them was created on this host.
    let is_here = |n: &Node| on_disk::created_as(n).is_some_and(|(name, _)| name == n.name);
    let configured = configs.flat_map(|c| c.nodes).filter(is_here);
    let around = paths
        .iter()
        .filter_map(|path| mounts::real(path).parent().map(Path::to_owned));
    let dirs = siblings(&node.data_dir).into_iter().chain(around);
    let dirs = dirs.filter(|dir| dir.join("meta").is_file());
    let unconfigured = dirs.map(|data_dir| {
        let mut other = node.clone();
        other.data_dir = data_dir;
        (other, false)
    });
    configured.map(|n| (n, true)).chain(unconfigured).collect()
}

fn siblings(path: &Path) -> Vec<PathBuf> {
    let path = std::path::absolute(path).ok();
    let entries = path.and_then(|path| std::fs::read_dir(path.parent()?).ok());
    let entries = entries.into_iter().flatten().flatten();
    entries.take(ENTRIES_MAX).map(|e| e.path()).collect()
}

/// Describes how `owner` uses a file or device, or returns `None` if it does not.
fn role_of(owner: &Node, is_configured: bool, path: &Path) -> Option<String> {
    let is_at = |own: PathBuf| mounts::real(&own) == mounts::real(path);
    let store = |name: &str| match is_configured {
        true => owner.store_path(&Volume::named(name, 0)),
        false => owner.data_dir.join(format!("{name}.img")),
    };
    let journal = match is_configured {
        true => owner.journal_path(),
        false => owner.data_dir.join("journal"),
    };
    if owner.role == NodeRole::Data && is_at(journal) {
        return Some("the journal".to_owned());
    }
    let (volumes, devices) = (on_disk::superblock_volumes(owner)?, Devices::load(owner));
    let on_device = devices.volume_at(path);
    let (_, volume) = volumes
        .iter()
        .find(|(_, v)| on_device == Some(&v.name) || is_at(store(&v.name)))?;
    Some(format!("the store of volume {}", volume.name))
}
