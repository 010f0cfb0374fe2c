//! `replctl drbd revert`: gives adopted disks back to DRBD, with everything written since.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;

use nbd_server::atomic_file;
use nbd_server::config::{Config, Node, NodeRole};
use nbd_server::lock::DataDirLock;
use nbd_server::startup::superblock;
use replicator::journal::scan::scan;
use serde::{Deserialize, Serialize};

use super::{Resource, State, drbdadm};
use crate::Failure;
use crate::dump::Disk;
use crate::output::print;

/// The record of an adoption, in `DATA_DIR/drbd.json`. It exists until the disks are given back.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Adoption {
    resource: String,
    /// The size of each volume. A larger volume has data where DRBD keeps its metadata.
    volume_bytes: BTreeMap<String, u64>,
}

impl Adoption {
    pub(super) fn new(config: &Config, resource: &str) -> Self {
        let volumes = config.volumes.iter();
        Self {
            resource: resource.to_owned(),
            volume_bytes: volumes.map(|v| (v.name.clone(), v.size_bytes)).collect(),
        }
    }

    pub(crate) fn path(node: &Node) -> PathBuf {
        node.data_dir.join("drbd.json")
    }

    pub(super) fn save(&self, node: &Node) -> io::Result<()> {
        atomic_file::write(
            &Self::path(node),
            &serde_json::to_string(self)?,
            0o600,
            true,
        )
    }

    /// Returns the record, if this node has adopted the disks of `resource`.
    pub(super) fn load(node: &Node, resource: &str) -> Option<Self> {
        let adoption: Self = serde_json::from_slice(&std::fs::read(Self::path(node)).ok()?).ok()?;
        Some(adoption).filter(|adoption| adoption.resource == resource)
    }
}

pub(super) fn revert(config: &Config, node: &Node, name: &str) -> Result<(), Failure> {
    let resource = Resource::read(name)?;
    let pairs = resource.pair(config, node)?;
    // `repld` cannot start without its metadata. Under this name it marks an unfinished revert.
    let retired = node.meta_path().with_extension("reverting");
    let adoption = Adoption::load(node, name);
    let adoption = adoption.filter(|_| node.meta_path().exists() || retired.exists());
    let adoption = adoption.ok_or_else(|| {
        Failure::Failed(format!(
            "nothing was changed: this host does not have adopted disks of {name}; run this on \
             the host that ran replctl drbd adopt"
        ))
    })?;
    let _lock = DataDirLock::take(&node.data_dir, &|text| eprintln!("replctl: {text}"))
        .map_err(|error| Failure::Failed(format!("nothing was changed: {error}")))?;
    let failed = |error| {
        let dir = node.data_dir.display();
        Failure::Failed(format!("cannot change the files in {dir}: {error}"))
    };
    let sync = || File::open(&node.data_dir)?.sync_all();
    if node.meta_path().exists() {
        check_stores(config, node, &adoption)
            .map_err(|why| Failure::Failed(format!("nothing was changed: {why}")))?;
        let renamed = std::fs::rename(node.meta_path(), &retired);
        renamed.and_then(|()| sync()).map_err(failed)?;
    }
    let sizes = pairs.iter().filter_map(|(volume, disk)| {
        let bytes = adoption.volume_bytes.get(&volume.name)?;
        Some((*disk, *bytes))
    });
    start_drbd(name, sizes).map_err(|failure| {
        Failure::Failed(format!(
            "{failure}. The data is intact: fix that, and run this again"
        ))
    })?;
    let files = [
        Adoption::path(node),
        retired,
        node.sums_path(),
        node.stage_path(),
    ];
    let files = files.into_iter().chain([node.journal_path()]);
    let removed = files
        .filter(|path| path.is_file())
        .try_for_each(std::fs::remove_file);
    removed.and_then(|()| sync()).map_err(failed)?;
    print(&format!(
        "DRBD is Primary on this host, with all writes. Mount it, and start the service.\n\n\
         If another host has run `replctl drbd join`, stop and disable repld there first, and \
         delete the file `meta` in its data_dir.\n\n\
         On every other host, to replace its older copy:\n\
         \x20 drbdadm down {name}\n\
         \x20 drbdadm create-md --force {name}\n\
         \x20 drbdadm up {name}\n\n\
         Then on this host:\n\
         \x20 drbdadm adjust {name}\n"
    ))
    .map(drop)
}

/// Checks that the stores have every write of the resource, and still fit under DRBD.
fn check_stores(config: &Config, node: &Node, adoption: &Adoption) -> Result<(), String> {
    let superblock = superblock(node).ok_or("the metadata is damaged: see replctl dump")?;
    let is_data_node = |name: &str| {
        config
            .node(name)
            .map_or(true, |(_, n)| n.role == NodeRole::Data)
    };
    let mut nodes = superblock.config.iter().flat_map(|at| &at.config.nodes);
    let has_joined = nodes.find(|n| n.is_fed() && *n.name != node.name && is_data_node(&n.name));
    if let Some(other) = has_joined.map(|standing| standing.name) {
        return Err(format!(
            "{other} has joined, and may have newer data: to go back all the same, promote this \
             node, run `replctl drop {other}`, and stop and disable repld on both"
        ));
    }
    let mut journal = Disk::open(&node.journal_path()).map_err(|failure| failure.line())?;
    let log = scan(&superblock, &mut journal).parts;
    if log.applied_entries < log.entries.len() || superblock.resync.is_some() {
        return Err(
            "the journal has writes that the disks lack: start repld, run replctl promote, and \
             stop repld cleanly"
                .to_owned(),
        );
    }
    for (_, volume) in superblock.volumes.iter() {
        let adopted = adoption.volume_bytes.get(volume.name.as_str());
        if adopted.is_none_or(|bytes| volume.bytes > *bytes) {
            return Err(format!(
                "volume {} was added or has grown since the adoption, so DRBD has no room for \
                 it: copy its files to a new DRBD device instead",
                volume.name
            ));
        }
    }
    Ok(())
}

/// Makes the disks the UpToDate data of a new DRBD resource. It must not connect before that: the
/// other host's older copy would overwrite these disks.
///
/// `sizes` has each disk with its volume's bytes. Without them DRBD would use the whole disk, and then
/// refuse a host with a smaller one.
fn start_drbd<'a>(
    name: &str,
    sizes: impl Iterator<Item = (&'a super::Disk, u64)>,
) -> Result<(), Failure> {
    // Without the module, `drbdadm` may write the metadata of the wrong version. If it cannot be
    // loaded, the commands below report that.
    let _ = super::output_of("modprobe", &["drbd"]);
    if State::read(name)?.is_some() {
        drbdadm(&["down"], name)?;
    }
    for words in [
        &["create-md", "--force"][..],
        &["new-resource"],
        &["new-minor"],
        &["attach"],
        &["primary", "--force"],
    ] {
        drbdadm(words, name)?;
    }
    let state = State::of_running(name)?;
    for (disk, bytes) in sizes {
        if state.bytes(disk.number)? > bytes {
            let size = format!("--size={}s", bytes / 512);
            super::output_of("drbdsetup", &["resize", &disk.minor.to_string(), &size])?;
        }
    }
    Ok(())
}
