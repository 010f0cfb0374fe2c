//! Reads a node's superblock, lock and files, without `repld`.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use repl_cluster::config::{Config, Node, NodeRole, Volume};
use repl_cluster::host::lock::{self, User};
use repl_cluster::startup::{configured_volumes, superblock};
use replicator::io::DiskError;
use replicator::meta::volumes::Volumes;
use replicator::recover::BlockRead;

use crate::Failure;
use crate::system::tree::cannot;

/// Returns the volumes in the superblock, or `None` if it is missing or unreadable.
pub fn superblock_volumes(node: &Node) -> Option<Volumes> {
    superblock(node).map(|superblock| superblock.volumes)
}

/// Whether the node has readable metadata, and has followed a Primary.
pub fn has_history(node: &Node) -> bool {
    superblock(node).is_some_and(|superblock| superblock.promised.0 > 0)
}

/// Returns the node and resource names in the superblock that is in `node`'s data directory.
pub fn created_as(node: &Node) -> Option<(String, String)> {
    let found = superblock(node)?;
    Some((found.node.to_string(), found.resource.to_string()))
}

/// Returns the backing files on which an exited `repld` still has writes in flight, with its pid.
pub fn writes_in_flight(config: &Config, node: &Node) -> Vec<(PathBuf, i32)> {
    let stores = stores(config, node);
    let mut files = vec![node.meta_path()];
    if node.role == NodeRole::Data {
        files.extend([node.journal_path(), node.sums_path(), node.stage_path()]);
        files.extend(stores.into_iter().map(|(path, _)| path));
    }
    let ended = |path: PathBuf| match lock::user(&path) {
        Some(User::Ended(pid)) => Some((path, pid)),
        _ => None,
    };
    files.into_iter().filter_map(ended).collect()
}

/// Returns the volumes in the superblock, or those of the config if there is no superblock.
pub fn volumes(config: &Config, node: &Node) -> Volumes {
    superblock_volumes(node).unwrap_or_else(|| configured_volumes(config))
}

/// Returns the path and the size in bytes of the store of each of the node's [`volumes`].
pub fn stores(config: &Config, node: &Node) -> Vec<(PathBuf, u64)> {
    let volumes = volumes(config, node);
    let named = volumes.iter().map(|(_, v)| Volume::named(&v.name, v.bytes));
    named.map(|v| (node.store_path(&v), v.size_bytes)).collect()
}

/// Returns whether a process holds the data directory's lock. Does not create the lock file.
pub fn is_running(data_dir: &Path) -> bool {
    OpenOptions::new()
        .read(true)
        .custom_flags(nix::libc::O_NOFOLLOW)
        .open(data_dir.join("lock"))
        .is_ok_and(|file| Flock::lock(file, FlockArg::LockSharedNonblock).is_err())
}

/// A file or device that is open read-only.
pub struct Disk {
    pub path: PathBuf,
    pub file: File,
    pub bytes: u64,
}

impl Disk {
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let file = File::open(path).map_err(cannot("open", path))?;
        let bytes = io::Seek::seek(&mut &file, io::SeekFrom::End(0))
            .map_err(cannot("read the size of", path))?;
        Ok(Self {
            path: path.to_owned(),
            file,
            bytes,
        })
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl BlockRead for Disk {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.file
            .read_exact_at(buffer, offset)
            .map_err(|error| error.raw_os_error().map_or(DiskError::Short, DiskError::Os))
    }

    fn next_data(&mut self, offset: u64) -> Option<u64> {
        // The missing part of a truncated file is no hole: its read must fail.
        let next = repl_cluster::host::inspect::next_data(&self.file, offset);
        Some(next.unwrap_or(offset.max(self.bytes)))
    }
}
