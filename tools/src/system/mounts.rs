//! The kinds of file systems, and the operations on an existing mount.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nbd_server::internal::host::mount_table::{self, Mount};
use rustix::fs::{CWD, ResolveFlags};
use rustix::mount::{self, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};

use super::anchor::{Anchor, open_plain, path_of};
use super::processes;

/// The file systems that keep their data on one host. The others are in memory or on the network.
const LOCAL_KINDS: [&str; 10] = [
    "ext2",
    "ext3",
    "ext4",
    "xfs",
    "btrfs",
    "zfs",
    "f2fs",
    "bcachefs",
    "overlay",
    "fuse.fuse-overlayfs",
];
/// The starts of the names of file systems that wait for a server.
const REMOTE_KINDS: [&str; 8] = [
    "nfs", "cifs", "smb", "ceph", "fuse", "autofs", "9p", "virtiofs",
];

pub(crate) fn is_on_disk(mount: &Mount) -> bool {
    LOCAL_KINDS.contains(&mount.kind.as_str())
}

pub(crate) fn has_server(mount: &Mount) -> bool {
    REMOTE_KINDS.iter().any(|kind| mount.kind.starts_with(kind))
}

/// Returns the mounts of this thread, or none if the table cannot be read.
pub(crate) fn table() -> Vec<Mount> {
    mount_table::parse(&processes::read("thread-self", "mountinfo").unwrap_or_default())
}

/// Returns the mount to which a path without symbolic links leads.
pub(crate) fn holding<'a>(table: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    let around = || table.iter().filter(|mount| path.starts_with(&mount.point));
    let depth = |mount: &&Mount| mount.point.as_os_str().len();
    // Of two mounts on the same parent, the outer one hides the inner one.
    let child = |parent: &&Mount| {
        around()
            .filter(|mount| mount.parent == parent.id && mount.id != parent.id)
            .min_by_key(depth)
    };
    let way = std::iter::successors(around().min_by_key(depth), child);
    way.take(table.len()).last()
}

/// A mount that no other one covers.
pub(crate) enum Mounted {
    /// No other account can make this mount point lead elsewhere.
    At(PathBuf),
    /// The descriptor keeps the mount busy, so an unmount must be lazy. The file system then writes
    /// its cache when this value is dropped.
    Open(File),
}

impl Mounted {
    /// Reads nothing from that file system, which may have failed.
    pub(crate) fn find(mount: &Mount) -> Option<Self> {
        let file = open_plain(CWD, &mount.point, ResolveFlags::empty()).ok()?;
        processes::mount_id("self", file.as_raw_fd()).filter(|id| *id == mount.id)?;
        Some(match Anchor::open(mount.point.parent()?) {
            Ok(dir) if dir.is_fixed() && dir.is_closed() => Self::At(mount.point.clone()),
            _ => Self::Open(file),
        })
    }

    /// Returns a path that leads to the mount. `mount` and `umount` need `--no-canonicalize`.
    pub(crate) fn path(&self) -> PathBuf {
        match self {
            Self::At(point) => point.clone(),
            Self::Open(file) => path_of(file),
        }
    }

    /// Returns the options for `umount`.
    pub(crate) fn unmount_options(&self) -> &'static [&'static str] {
        match self {
            Self::At(_) => &["--no-canonicalize"],
            Self::Open(_) => &["--no-canonicalize", "--lazy"],
        }
    }

    /// Returns a copy of the mount and of those inside it.
    pub(crate) fn copy(&self) -> io::Result<Unplaced> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE
            | OpenTreeFlags::OPEN_TREE_CLOEXEC
            | OpenTreeFlags::AT_RECURSIVE;
        Ok(Unplaced(mount::open_tree(CWD, self.path(), flags)?))
    }

    /// Unmounts lazily. The copies of this mount keep the mounts inside them.
    pub(crate) fn detach(self) -> io::Result<()> {
        let flags = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
        mount::mount_change(self.path(), flags)?;
        Ok(mount::unmount(self.path(), UnmountFlags::DETACH)?)
    }
}

/// A mount without a mount point. It ends when it is dropped.
pub(crate) struct Unplaced(OwnedFd);

impl Unplaced {
    pub(crate) fn place(self, dir: &Anchor) -> io::Result<()> {
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        Ok(mount::move_mount(self.0, "", CWD, dir.path(), flags)?)
    }
}
