//! Read-only access to the files that hold a node's points. It takes no locks, so `repld` can run,
//! stop and start meanwhile.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use data_path::reactor::point_reads::{self, OpenFiles};
use nix::errno::Errno;
use nix::libc;
use nix::unistd::{Whence, lseek};
use replicator::io::DiskError;
use replicator::recover::{BlockRead, read_superblock};
use replicator::types::BLOCK_BYTES;
use replicator::undo::files::{NodeFile, NodeFiles};

use crate::config::Node;

/// The largest single read, which bounds the aligned buffer.
const READ_BYTES_MAX: usize = 1 << 20;

/// The metadata, undo file, checksums and stores of a node.
///
/// Each read opens its file anew. So a reader notices a replaced file at once, and never pins the
/// space of a deleted one.
#[derive(Clone, Debug)]
pub struct Files {
    node: Node,
    undo: PathBuf,
    /// The paths that have been looked up so far.
    paths: Vec<(NodeFile, PathBuf)>,
    buffer: Vec<u8>,
}

/// [`Files`] that run several reads at once.
pub type ConcurrentFiles = point_reads::ConcurrentFiles<Files>;

impl Files {
    /// Checks that the node's metadata and undo file are readable.
    ///
    /// # Errors
    /// If they are not. The error keeps its kind, and its message names the file.
    pub fn open(node: &Node) -> io::Result<Self> {
        let undo = node.undo_path_in_use();
        for path in [&node.meta_path(), &undo] {
            open_direct(path).map_err(|error| {
                let message = format!("cannot read {}: {error}", path.display());
                io::Error::new(error.kind(), message)
            })?;
        }
        Ok(Self::unchecked(node, undo))
    }

    /// Takes `undo` as the node's undo file. A missing file fails only its reads.
    pub fn unchecked(node: &Node, undo: PathBuf) -> Self {
        Self {
            node: node.clone(),
            undo,
            paths: Vec::new(),
            buffer: vec![0; READ_BYTES_MAX + BLOCK_BYTES],
        }
    }

    fn path(&mut self, file: NodeFile) -> Option<PathBuf> {
        if let Some((_, path)) = self.paths.iter().find(|(known, _)| *known == file) {
            return Some(path.clone());
        }
        let path = match file {
            NodeFile::Meta => self.node.meta_path(),
            NodeFile::Undo => self.undo.clone(),
            NodeFile::Sums => self.node.sums_path(),
            NodeFile::Store(id) => {
                let volumes = read_superblock(&mut Meta(self)).ok()?.superblock.volumes;
                let volume = volumes.get(id)?;
                (self.node).store_of(&volume.name)
            }
        };
        self.paths.push((file, path.clone()));
        Some(path)
    }
}

impl OpenFiles for Files {
    fn handle(&mut self, file: NodeFile) -> io::Result<File> {
        open_direct(&self.path(file).ok_or(Errno::ENOENT)?)
    }
}

impl NodeFiles for Files {
    fn read(&mut self, file: NodeFile, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let failed =
            |error: io::Error| error.raw_os_error().map_or(DiskError::Short, DiskError::Os);
        let file = self.handle(file).map_err(failed)?;
        let start = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        let offsets = (offset..).step_by(READ_BYTES_MAX);
        for (part, offset) in buffer.chunks_mut(READ_BYTES_MAX).zip(offsets) {
            let aligned = &mut self.buffer[start..start + part.len()];
            file.read_exact_at(aligned, offset).map_err(failed)?;
            part.copy_from_slice(aligned);
        }
        Ok(())
    }

    fn next_hole(&mut self, file: NodeFile, offset: u64) -> Option<Range<u64>> {
        let file = self.handle(file).ok()?;
        let start = lseek(&file, i64::try_from(offset).ok()?, Whence::SeekHole).ok()?;
        let end = match lseek(&file, start, Whence::SeekData) {
            Err(Errno::ENXIO) => lseek(&file, 0, Whence::SeekEnd),
            other => other,
        };
        Some(start.cast_unsigned()..end.ok()?.cast_unsigned()).filter(|hole| !hole.is_empty())
    }
}

struct Meta<'a>(&'a mut Files);

impl BlockRead for Meta<'_> {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.0.read(NodeFile::Meta, offset, buffer)
    }
}

fn open_direct(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_DIRECT).open(path)
}
