//! Finds out what some blocks of a mounted ext4 or XFS hold. It reads no file's data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use data_path::reactor::space_map::{self, Space};
use fiemap::{Fiemap, FiemapExtentFlags as Flags};
use nix::libc;
use repl_base::system::anchor::{open_plain, path_of};
use repl_base::system::mounts::Mounted;
use repl_cluster::config::Node;
use replicator::types::BLOCK_BYTES_U64;
use rustix::fs::ResolveFlags;

use crate::attach;

/// The contents of one block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BlockUse {
    /// Free space, or space that a file has reserved and never written.
    Free,
    /// Data of these files. Links and shared extents give a block several names.
    Files(BTreeSet<PathBuf>),
    /// The entries of this directory.
    Directory(PathBuf),
    /// Other structures of the file system, or a file that has no reachable name.
    Metadata,
}

/// The parts of one block that are accounted for. A file system's blocks may be smaller.
#[derive(Default)]
struct Parts {
    unused_bytes: u64,
    file_bytes: u64,
    files: BTreeSet<PathBuf>,
    directory: Option<PathBuf>,
}

impl Parts {
    fn into_use(self) -> BlockUse {
        match self.directory {
            Some(path) => BlockUse::Directory(path),
            None if self.unused_bytes + self.file_bytes < BLOCK_BYTES_U64 => BlockUse::Metadata,
            None if self.files.is_empty() => BlockUse::Free,
            None => BlockUse::Files(self.files),
        }
    }
}

struct Search(BTreeMap<u64, Parts>);

/// Returns the use of each block of a volume.
///
/// # Errors
/// The reason, if this host has no mount of the volume that can be asked.
pub fn of_volume(
    node: &Node,
    volume: &str,
    blocks: impl Iterator<Item = u64>,
) -> Result<BTreeMap<u64, BlockUse>, String> {
    let mut mounts = attach::mounts_of(node, volume).into_iter();
    let mount = mounts
        .find(|mount| mount.root == Path::new("/"))
        .ok_or("the volume is not mounted directly on this host")?;
    if !["ext2", "ext3", "ext4", "xfs"].contains(&mount.kind.as_str()) {
        return Err(format!("the volume has {}, not ext4 or XFS", mount.kind));
    }
    let mut search = Search(blocks.map(|block| (block, Parts::default())).collect());
    Mounted::find(&mount)
        .and_then(|mounted| File::open(mounted.path()))
        .and_then(|top| search.run(&top, &mount.point))
        .map_err(|error| format!("cannot examine {}: {error}", mount.point.display()))?;
    let parts = search.0.into_iter();
    Ok(parts.map(|(block, p)| (block, p.into_use())).collect())
}

impl Search {
    /// Returns the wanted blocks that share bytes with a range, each with the number of those.
    fn within(&mut self, bytes: Range<u64>) -> impl Iterator<Item = (&mut Parts, u64)> {
        let blocks = bytes.start / BLOCK_BYTES_U64..bytes.end.div_ceil(BLOCK_BYTES_U64);
        self.0.range_mut(blocks).map(move |(block, parts)| {
            let start = block * BLOCK_BYTES_U64;
            let end = bytes.end.min(start + BLOCK_BYTES_U64);
            (parts, end - bytes.start.max(start))
        })
    }

    fn run(&mut self, top: &File, point: &Path) -> io::Result<()> {
        // The blocks of a deleted file are free only after a commit.
        nix::unistd::syncfs(top)?;
        let (mut may_be_in_file, mut has_lost_inodes) = (false, false);
        space_map::for_each(top, |bytes, space| {
            for (parts, shared_bytes) in self.within(bytes) {
                match space {
                    Space::Free => parts.unused_bytes += shared_bytes,
                    Space::Inodes => has_lost_inodes = true,
                    Space::Metadata => {}
                    Space::Used => may_be_in_file = true,
                }
            }
        })?;
        // ext4 can turn read-only when it fails to read an inode.
        if may_be_in_file && !has_lost_inodes {
            self.walk(top, point);
        }
        Ok(())
    }

    /// Examines all files. Any of them may vanish or be unreadable, and is then left out.
    fn walk(&mut self, top: &File, point: &Path) {
        let mut names = vec![PathBuf::from(".")];
        while let Some(name) = names.pop() {
            let path = PathBuf::from_iter(point.join(&name).components());
            if let Ok(Some(dir)) = self.examine(top, &name, &path)
                && let Ok(entries) = fs::read_dir(path_of(&dir))
            {
                let entries = entries.map_while(Result::ok);
                names.extend(entries.map(|entry| name.join(entry.file_name())));
            }
        }
    }

    /// Notes the blocks of one file. Returns it if it is a directory that is safe to read.
    fn examine(&mut self, top: &File, name: &Path, path: &Path) -> io::Result<Option<File>> {
        let place = open_plain(top, name, ResolveFlags::NO_XDEV)?;
        let kind = place.metadata()?.file_type();
        if !kind.is_file() && !kind.is_dir() {
            return Ok(None);
        }
        // Without the flag, the open would wait for the holder of a lease.
        let mut options = File::options();
        let options = options.read(true).custom_flags(libc::O_NONBLOCK);
        let file = options.open(path_of(&place))?;
        let mut is_hit = false;
        // XFS has no such list for a directory.
        for extent in Fiemap::new(&file).map_while(Result::ok) {
            if extent
                .fe_flags
                .intersects(Flags::UNKNOWN | Flags::DATA_INLINE)
            {
                continue;
            }
            let bytes = extent.fe_physical..extent.fe_physical + extent.fe_length;
            for (parts, shared_bytes) in self.within(bytes) {
                is_hit = true;
                if kind.is_dir() {
                    parts.directory = Some(path.to_owned());
                } else if extent.fe_flags.contains(Flags::UNWRITTEN) {
                    parts.unused_bytes += shared_bytes;
                } else {
                    parts.file_bytes += shared_bytes;
                    parts.files.insert(path.to_owned());
                }
            }
        }
        Ok((kind.is_dir() && !is_hit).then_some(file))
    }
}
