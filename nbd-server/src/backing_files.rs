//! Locates a node's backing files at startup.
//!
//! The superblock decides which volumes exist and how large they are, because the config file can
//! be older or newer than the resource. The config file supplies the paths.

use std::sync::Arc;

use data_path::reactor::backing_files::{BackingFiles, Finder, Store};
use repl_cluster::config::{Config, Node, NodeRole, Volume, size};
use repl_cluster::node::stores;
use repl_cluster::startup;
use replicator::meta::volumes::{VolumeRecord, Volumes};

use super::Failure;

/// Returns the node's backing files, ready to be opened. Waits for the late writes of an earlier
/// process, and cleans up after an interrupted resync or resize.
pub(crate) fn locate(config: &Config, node: &Node) -> Result<BackingFiles, Failure> {
    let file = config.file.clone();
    let name = node.name.clone();
    let finder: Finder = Arc::new(move |volume| {
        let config = Config::load(&file)
            .inspect_err(|error| tracing::error!("{error}"))
            .ok()?;
        let (_, node) = config.node(&name).ok()?;
        let found = config.volumes.iter().find(|v| v.name == volume)?;
        Some((node.store_path(found), found.size_bytes))
    });
    if node.role == NodeRole::Witness {
        return Ok(BackingFiles {
            stores: Vec::new(),
            sums: None,
            stage: None,
            finder,
        });
    }
    let in_file = startup::configured_volumes(config);
    let meta = std::fs::File::open(node.meta_path()).map_err(Failure::failed)?;
    // Writes of a killed process may still be in the page cache only.
    meta.sync_all().map_err(Failure::failed)?;
    // Recovery reports an unusable superblock later, with the details.
    let found = startup::superblock(node);
    let volumes = match &found {
        None => in_file,
        Some(superblock) => {
            startup::check_unused_volumes(config, superblock).map_err(Failure::usage)?;
            warn_of_differences(config, &superblock.volumes, &in_file);
            superblock.volumes.clone()
        }
    };
    let store = |v: &VolumeRecord| -> Result<Option<Store>, Failure> {
        if v.bytes == 0 {
            return Ok(None);
        }
        let volume = Volume::named(&v.name, v.bytes);
        let path = node.store_path(&volume);
        if stores::is_store_unlocated(config, node, &volume.name) {
            return Err(Failure::usage(format!(
                "volume `{}` is part of the resource but not in {}, and {} is missing: add the \
                 volume to the file again",
                v.name,
                config.file.display(),
                path.display()
            )));
        }
        let (name, bytes) = (v.name, v.bytes);
        Ok(Some(Store { name, bytes, path }))
    };
    let files = BackingFiles {
        stores: volumes.slots().map(store).collect::<Result<_, _>>()?,
        sums: Some(node.sums_path()),
        stage: Some(node.stage_path()),
        finder,
    };
    files.await_quiet().map_err(Failure::failed)?;
    let resync = found.map(|s| s.resync);
    if resync == Some(None)
        && let Err(error) = files.empty_stage()
    {
        tracing::warn!(
            "{}: cannot release unused space: {error}",
            node.stage_path().display()
        );
    }
    if resync == Some(None) {
        files.free_unused_sums();
    }
    if let Some(resync) = resync.flatten().filter(|r| r.merging) {
        files.complete(resync.moved).map_err(Failure::failed)?;
    }
    Ok(files)
}

/// Logs a warning for each difference between the resource's volumes and those in the config file.
fn warn_of_differences(config: &Config, volumes: &Volumes, in_file: &Volumes) {
    let file = config.file.display();
    for (_, volume) in volumes.iter() {
        let (name, bytes) = (volume.name, volume.bytes);
        match in_file.find(&name) {
            Some((_, listed)) if listed.bytes != bytes => tracing::warn!(
                "volume {name} has {}, but {} in {file}: set size = \"{}\" there on every node",
                size::texts(bytes, listed.bytes).0,
                size::texts(bytes, listed.bytes).1,
                size::format(bytes)
            ),
            Some(_) => {}
            None => tracing::warn!(
                "volume {name} with size = \"{}\" is part of the resource but not in {file}: add \
                 it there on every node",
                size::format(bytes)
            ),
        }
    }
    let names = |volumes: &Volumes| volumes.iter().map(|(_, v)| v.name).collect::<Vec<_>>();
    if let Some(hint) = stores::rename_hint(&names(volumes), &names(in_file)) {
        tracing::warn!("{hint}");
    }
    for (_, listed) in in_file
        .iter()
        .filter(|(_, v)| volumes.find(&v.name).is_none())
    {
        tracing::warn!(
            "volume {} in {file} is not part of the resource: run replctl add-volume {} on the \
             Primary",
            listed.name,
            listed.name
        );
    }
}
