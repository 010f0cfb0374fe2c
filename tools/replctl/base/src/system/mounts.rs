//! The kinds of file systems, and the operations on an existing mount.

use std::cell::RefCell;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use repl_cluster::host::mount_table::{self, Mount};
use rustix::fs::{AtFlags, CWD, FileType, ResolveFlags, StatxFlags, statat, statx};
use rustix::mount::{self, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};

use super::anchor::{self, Anchor, LINKS_MAX, open_plain, path_of};
use super::processes;
use super::step::{self, Cancel};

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

pub fn is_on_disk(mount: &Mount) -> bool {
    LOCAL_KINDS.contains(&mount.kind.as_str())
}

/// Whether the mount's device is of a kind that `attach` makes.
pub fn may_be_volume(mount: &Mount) -> bool {
    let source = mount.source.to_string_lossy();
    source.starts_with("/dev/nbd") || source.starts_with("/dev/loop")
}

/// Returns the mounts of this thread.
pub fn read() -> Result<Vec<Mount>, String> {
    Ok(mount_table::parse(&read_text()?))
}

/// Returns the text that [`read`] parses.
pub fn read_text() -> Result<String, String> {
    processes::read("thread-self", "mountinfo")
        .map_err(|error| format!("cannot read the mounts: {error}"))
}

/// Like [`read`], but empty after an error. So a mount that this table lacks may still exist.
pub fn table() -> Vec<Mount> {
    read().unwrap_or_default()
}

/// Like [`read`], but returns this thread's last result after an error. For an observer that acts on
/// nothing: the audit reports a table that stays unreadable.
pub fn last_known() -> Vec<Mount> {
    thread_local!(static LAST: RefCell<String> = const { RefCell::new(String::new()) });
    if let Ok(text) = read_text() {
        LAST.set(text);
    }
    LAST.with_borrow(|text| mount_table::parse(text))
}

/// Returns the mount to which a path without symbolic links leads.
pub fn holding<'a>(table: &'a [Mount], path: &Path) -> Option<&'a Mount> {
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

/// Whether a look at this path, which has no links, could wait for a server.
pub fn may_hang(table: &[Mount], path: &Path) -> bool {
    holding(table, path).is_some_and(|mount| mount.point.parent().is_some() && mount.has_server())
}

/// Returns only the mounts that [`may_hang`] needs, which makes it quick. Most hosts have none.
pub fn around_shares() -> Vec<Mount> {
    let mut all = last_known();
    let shares = Vec::from_iter(
        all.iter()
            .filter(|mount| mount.has_server())
            .map(|mount| mount.point.clone()),
    );
    all.retain(|mount| {
        shares
            .iter()
            .any(|share| share.starts_with(&mount.point) || mount.point.starts_with(share))
    });
    all
}

/// Resolves the symbolic links of a path, except those on a file system that may hang. The target
/// may be missing, because a start creates its mount points.
pub fn real(table: &[Mount], path: &Path) -> PathBuf {
    let (mut done, mut links_left) = (PathBuf::new(), LINKS_MAX);
    let mut parts = Vec::from_iter(path.iter().rev().map(OsString::from));
    while let Some(part) = parts.pop() {
        let next = done.join(&part);
        if part == ".." {
            done.pop();
        } else if links_left > 0
            && !may_hang(table, &next)
            && let Ok(target) = next.read_link()
        {
            links_left -= 1;
            parts.extend(target.iter().rev().map(OsString::from));
        } else if part != "." {
            done = next;
        }
    }
    done
}

/// Returns the place at which a mount on `path` appears. It follows no link of another account.
pub fn point_for(table: &[Mount], path: &Path) -> PathBuf {
    let real = real(table, path);
    match real != path && !may_hang(table, &real) && anchor::obstacle(path).is_some() {
        true => path.to_owned(),
        false => real,
    }
}

/// A mount that no other one covers.
pub struct Mounted {
    point: PathBuf,
    /// The directory above the mount point, and the mount. `None` if no other account can make the
    /// path lead elsewhere. An open mount is busy.
    open: Option<(File, File)>,
}

impl Mounted {
    /// Reads nothing from that file system, which may have failed.
    pub fn find(mount: &Mount) -> io::Result<Self> {
        let covered = || io::Error::other("the path leads to another mount");
        let (point, table) = (mount.point.clone(), table());
        let (above, name) = point.parent().zip(point.file_name()).ok_or_else(covered)?;
        let dir = open_plain(CWD, above, ResolveFlags::empty())?;
        let file = open_plain(&dir, name.as_ref(), ResolveFlags::empty())?;
        if processes::mount_id("self", file.as_raw_fd()) != Some(mount.id) {
            return Err(covered());
        }
        // A copy of the directory has no mounts in it, so it shows the mount point's own owner.
        let is_point_of_root = || {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            mount::open_tree(&dir, ".", flags)
                .and_then(|bare| statat(bare, name, AtFlags::SYMLINK_NOFOLLOW))
                .is_ok_and(|covered| covered.st_uid == 0)
        };
        let is_fixed = !above.ancestors().any(|dir| may_hang(&table, dir))
            && Anchor::open(above).is_ok_and(|dir| {
                dir.is_fixed() && (dir.is_closed() || dir.is_sticky() && is_point_of_root())
            });
        let open = (!is_fixed).then_some((dir, file));
        Ok(Self { point, open })
    }

    /// Finds the topmost mount on `point`, which is a path from the mount table.
    pub fn at(point: &Path) -> io::Result<Self> {
        let table = table();
        let top = holding(&table, point).filter(|mount| mount.point == point);
        Self::find(top.ok_or_else(|| io::Error::other("not mounted"))?)
    }

    /// Returns a path that leads to the mount. `mount` and `umount` need `--no-canonicalize`.
    pub fn path(&self) -> PathBuf {
        match &self.open {
            Some((_, file)) => path_of(file),
            None => self.point.clone(),
        }
    }

    /// Unmounts, unless the mount is busy.
    pub fn unmount(self, limit: Duration, cancel: Cancel<'_>) -> Result<(), String> {
        let Some((dir, file)) = self.open else {
            // The program also removes options such as `_netdev` from its own records.
            let mut umount = Command::new("umount");
            umount.arg("--no-canonicalize").arg(self.point);
            return step::run(&mut umount, limit, cancel).result().map(drop);
        };
        drop(file);
        let unmount = move || {
            let entry = path_of(&dir).join(self.point.file_name().unwrap_or_default());
            Ok(mount::unmount(entry, UnmountFlags::NOFOLLOW)?)
        };
        step::call(limit, cancel, unmount).map_err(|error| error.to_string())
    }

    /// Returns a copy of the mount and of those inside it.
    pub fn copy(&self) -> io::Result<Unplaced> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE
            | OpenTreeFlags::OPEN_TREE_CLOEXEC
            | OpenTreeFlags::AT_RECURSIVE;
        Ok(Unplaced(mount::open_tree(CWD, self.path(), flags)?.into()))
    }

    /// Unmounts lazily. The copies of this mount keep the mounts inside them. So a copy with such
    /// mounts stays in each sandbox, and keeps the file system below it busy.
    pub fn detach(self) -> io::Result<()> {
        let flags = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
        mount::mount_change(self.path(), flags)?;
        self.detach_with_copies()
    }

    /// Unmounts lazily. The copies of this mount lose the mounts inside them.
    pub fn detach_with_copies(self) -> io::Result<()> {
        Ok(mount::unmount(self.path(), UnmountFlags::DETACH)?)
    }
}

/// A mount without a mount point. It ends when it is dropped.
pub struct Unplaced(File);

impl Unplaced {
    /// Whether this is the mount of a directory, and not of one file. Asks no server.
    pub fn is_dir(&self) -> bool {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        !statx(&self.0, "", flags, StatxFlags::TYPE)
            .is_ok_and(|file| FileType::from_raw_mode(file.stx_mode.into()) != FileType::Directory)
    }

    /// Keeps an unmount inside the original from reaching this copy. Some kernels refuse that.
    pub fn make_private(&self) -> io::Result<()> {
        let flags = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
        Ok(mount::mount_change(path_of(&self.0), flags)?)
    }

    pub fn place(self, dir: &Anchor) -> io::Result<()> {
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
        Ok(mount::move_mount(self.0, "", CWD, dir.path(), flags)?)
    }
}
