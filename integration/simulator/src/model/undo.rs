//! A node's undo file, as its driver sees it.

use std::ops::Range;

use replicator::types::BLOCK_BYTES_U64;
use replicator::undo::contents::Contents;
use replicator::undo::driver::*;
use replicator::undo::geometry::RingId;

use super::disk::{Disk, Reading, block_at};

/// The blocks at the start of the file that hold its headers.
pub(crate) const HEADER_BLOCKS: u64 = 4;

/// The undo settings in a node's config.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UndoConfig {
    pub(crate) bytes: u64,
    pub(crate) times: UndoTimes,
}

impl UndoConfig {
    /// Returns the blocks of the file that hold a ring.
    pub(crate) fn ring(&self, ring: RingId) -> Range<u64> {
        let end = match ring {
            RingId::Recent => self.ring(RingId::Hourly).start,
            RingId::Hourly => block_at(self.bytes),
        };
        end - ring.bytes_in(self.bytes) / BLOCK_BYTES_U64..end
    }

    /// Returns the blocks of the file that hold a ring's table.
    pub(crate) fn table(&self, ring: RingId) -> Range<u64> {
        let blocks = (self.ring(RingId::Recent).start - HEADER_BLOCKS) / 2;
        let start = HEADER_BLOCKS + ring as u64 * blocks;
        start..start + blocks
    }
}

/// An operator's change of the undo file of a running node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UndoCall {
    Close,
    /// Opens the existing file again.
    Reopen,
    /// Replaces the file with a blank one.
    Replace,
}

/// The undo file on a node's disks.
#[derive(Default)]
pub(crate) struct UndoFile {
    pub(crate) disk: Disk,
    /// Whether the file was damaged silently, or replaced with an old copy.
    pub(crate) is_damaged: bool,
}

impl UndoFile {
    pub(crate) fn copy(&self) -> Self {
        Self {
            disk: self.disk.copy(),
            is_damaged: self.is_damaged,
        }
    }

    /// Flushes and reads the file, and returns the driver's report to the core.
    pub(crate) fn open(&mut self, UndoConfig { bytes, times }: UndoConfig) -> UndoChange {
        self.disk.complete_flush(u64::MAX);
        let found = match Contents::load(&mut Reading(&self.disk)) {
            Ok(Some(contents)) => Found::Contents(Box::new(contents)),
            Ok(None) if self.disk.written().next().is_none() => Found::Blank,
            Ok(None) => Found::Unknown,
            Err(error) => return UndoChange::Failed(UndoFault::Error(error)),
        };
        UndoChange::Opened {
            bytes,
            times,
            found,
        }
    }
}
