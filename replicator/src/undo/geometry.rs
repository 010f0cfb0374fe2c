//! The areas of the undo file, which follow from its size alone.
//!
//! ```text
//! 4 headers | table of recent points | table of hourly points | recent ring | hourly ring
//! ```

use crate::types::*;

/// The smallest undo file (1 MiB).
pub const FILE_BYTES_MIN: u64 = 1 << 20;

/// The blocks at the start of the file: two slots, each with two copies of a header.
pub(crate) const HEADER_BLOCKS: u64 = 4;

/// The entries in one block of a table. An entry fills a sector, so no torn write can split it.
pub(crate) const POINTS_PER_BLOCK: u64 = 8;

/// The bounds of a table's size in blocks. The largest table has 32,768 entries. Between the
/// bounds, each ring holds about 32 points for each MiB of the file, however small the changes are.
const TABLE_BLOCKS_MIN: u64 = 8;
const TABLE_BLOCKS_MAX: u64 = 4096;

/// The recent ring gets this fraction of the room. The hourly ring needs more, because it has to
/// survive the overwriting of all data, and to reach back for days.
const RECENT_DIVISOR: u64 = 8;

/// In a small file the recent ring gets twice that fraction, up to this size (512 MiB). It then
/// holds four write-backs of the largest size.
const RECENT_BLOCKS_WANTED: u64 = 1 << 17;

/// A full ring frees this fraction of its size at once, because each such step costs a flush.
pub(crate) const SLACK_DIVISOR: u64 = 32;

/// One of the two rings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RingId {
    /// Has a point for each write-back.
    Recent,
    /// Has a point for each hour and each bookmark.
    Hourly,
}

impl RingId {
    /// Both rings, in the order of the file.
    pub const ALL: [Self; 2] = [Self::Recent, Self::Hourly];

    /// Returns the size of this ring in a file of `file_bytes`.
    #[must_use]
    pub fn bytes_in(self, file_bytes: u64) -> u64 {
        Area::of(self, file_bytes.max(FILE_BYTES_MIN)).blocks * BLOCK_BYTES_U64
    }
}

/// Returns how much data can be overwritten between two hourly points, before a file of
/// `file_bytes` loses the earlier point. The result allows for the index blocks and the slack.
#[must_use]
pub fn survivable_bytes(file_bytes: u64) -> u64 {
    let bytes = RingId::Hourly.bytes_in(file_bytes);
    bytes - 2 * (bytes / SLACK_DIVISOR)
}

/// The place of one ring and its table, in blocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Area {
    table_start: u64,
    table_blocks: u64,
    start: u64,
    pub(crate) blocks: u64,
}

impl Area {
    pub(crate) fn of(ring: RingId, file_bytes: u64) -> Self {
        assert!(file_bytes >= FILE_BYTES_MIN);
        let file_blocks = file_bytes / BLOCK_BYTES_U64;
        let table_blocks = (file_blocks / 64).clamp(TABLE_BLOCKS_MIN, TABLE_BLOCKS_MAX);
        let rings_start = HEADER_BLOCKS + 2 * table_blocks;
        let room = file_blocks - rings_start;
        let recent = RECENT_BLOCKS_WANTED.clamp(room / RECENT_DIVISOR, 2 * room / RECENT_DIVISOR);
        let (start, end) = match ring {
            RingId::Recent => (rings_start, rings_start + recent),
            RingId::Hourly => (rings_start + recent, file_blocks),
        };
        Self {
            table_start: HEADER_BLOCKS + ring as u64 * table_blocks,
            table_blocks,
            start,
            blocks: end - start,
        }
    }

    /// The most points of the ring. Two blocks of the table stay unused, so that a new entry never
    /// overwrites one that the durable header still lists.
    pub(crate) fn points_max(&self) -> u64 {
        (self.table_blocks - 2) * POINTS_PER_BLOCK
    }

    /// Splits `blocks` blocks of the table at its end. `first` counts across laps.
    pub(crate) fn table_parts(
        &self,
        first: u64,
        blocks: u32,
    ) -> impl Iterator<Item = Part> + use<> {
        split(self.table_start, self.table_blocks, first, blocks)
    }

    /// Returns the byte offset of a block of the ring. `position` counts across laps.
    pub(crate) fn offset(&self, position: u64) -> u64 {
        (self.start + position % self.blocks) * BLOCK_BYTES_U64
    }

    /// Returns the blocks of the file that hold the ring from `position` on, without an end.
    pub(crate) fn file_blocks(&self, position: u64) -> impl Iterator<Item = u64> + use<> {
        let end = self.start + self.blocks;
        (self.start + position % self.blocks..end).chain((self.start..end).cycle())
    }

    /// Splits `blocks` blocks of the ring at its end. `position` counts across laps.
    pub(crate) fn parts(&self, position: u64, blocks: u32) -> impl Iterator<Item = Part> + use<> {
        split(self.start, self.blocks, position, blocks)
    }
}

/// The blocks of a range that are contiguous in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    /// The byte offset in the file.
    pub(crate) offset: u64,
    /// The first block within the range.
    pub(crate) first: u32,
    pub(crate) blocks: u32,
}

fn split(start: u64, size: u64, position: u64, blocks: u32) -> impl Iterator<Item = Part> {
    let at = position % size;
    let before = u32::try_from(size - at).map_or(blocks, |rest| rest.min(blocks));
    let parts = [(at, 0, before), (0, before, blocks - before)].map(|(at, first, blocks)| Part {
        offset: (start + at) * BLOCK_BYTES_U64,
        first,
        blocks,
    });
    parts.into_iter().filter(|part| part.blocks > 0)
}
