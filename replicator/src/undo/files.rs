//! The interface through which the reader of a point reaches a node's files.

use std::ops::Range;

use crate::io::disk::{BlockRead, DiskError};
use crate::types::VolumeId;

/// One of a node's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeFile {
    /// The metadata file.
    Meta,
    /// The undo file.
    Undo,
    /// The checksum file.
    Sums,
    /// The store of a volume.
    Store(VolumeId),
}

/// Blocking reads from the files of a node, which may be running.
pub trait NodeFiles {
    /// Like [`BlockRead::read`]. The read must see every write that the node has completed, so it
    /// must bypass the page cache.
    ///
    /// # Errors
    /// The operating system's error number, or [`DiskError::Short`] past the end.
    fn read(&mut self, file: NodeFile, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError>;

    /// Carries out all reads, in any order or at once.
    fn read_all(&mut self, reads: &mut [FileRead<'_>]) {
        for read in reads {
            read.result = self.read(read.file, read.offset, read.buffer);
        }
    }

    /// Returns the bytes of the first hole from `offset` on, if one is known.
    fn next_hole(&mut self, _file: NodeFile, _offset: u64) -> Option<Range<u64>> {
        None
    }
}

/// One read of [`NodeFiles::read_all`].
#[derive(Debug)]
pub struct FileRead<'a> {
    /// The file to read.
    pub file: NodeFile,
    /// The offset in bytes, a multiple of 4 KiB.
    pub offset: u64,
    /// The whole blocks to fill.
    pub buffer: &'a mut [u8],
    /// The outcome. It is an error until the read has succeeded.
    pub result: Result<(), DiskError>,
}

impl<'a> FileRead<'a> {
    pub(super) fn new(file: NodeFile, offset: u64, buffer: &'a mut [u8]) -> Self {
        Self {
            file,
            offset,
            buffer,
            result: Err(DiskError::Short),
        }
    }
}

/// One file of a node.
pub(super) struct One<'a>(pub(super) &'a mut dyn NodeFiles, pub(super) NodeFile);

impl BlockRead for One<'_> {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.0.read(self.1, offset, buffer)
    }
}
