//! A chunk, the unit that is appended to a ring: one index block, then the saved data.
//!
//! Each index names the checksum of the one before it. A reader therefore notices a missing chunk,
//! without which it would take a newer copy of a block for the first one.
//!
//! A chunk of the recent ring may *share* the data of an hourly chunk, instead of repeating it (U11).

use arrayvec::ArrayVec;

use super::header::{Generation, UNDO_VERSION};
use crate::checksum::{Seal, SealError};
use crate::layout::{As, Field, List, Place as _, Unless};
use crate::store::sums::BlockSum;
use crate::types::*;

const SEAL: Seal = Seal {
    magic: u64::from_le_bytes(*b"RPLUNDOC"),
    version: UNDO_VERSION,
    checksum_at: 12,
};

/// The format of an index that shares data. An older reader refuses it, and so cannot look for that
/// data in the wrong ring.
const SHARING_VERSION: u16 = 2;

/// The feature level from which the rings share data. An older node would free that data too early.
pub const SHARING_LEVEL: u16 = 8;

/// The most entries in an index.
pub(crate) const ENTRIES_MAX: usize = 252;

/// The old contents of one block, or of a run of blocks without data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) volume: VolumeId,
    pub(crate) block: u64,
    pub(crate) blocks: u16,
    /// [`BlockSum::ZERO`] for zeroes, and [`BlockSum::UNKNOWN`] for lost contents. Any other value
    /// is the checksum of the chunk's next data block.
    pub(crate) sum: BlockSum,
}

layout!(Entry: 16 {
    block: 0,
    volume: 8,
    blocks: 10,
    sum: As(12, |sum: &BlockSum| sum.to_wire(), |n| Some(BlockSum::from_wire(n))),
} if is_valid);

impl Entry {
    pub(crate) fn has_data(&self) -> bool {
        !matches!(self.sum, BlockSum::ZERO | BlockSum::UNKNOWN)
    }

    pub(crate) fn end(&self) -> u64 {
        self.block + u64::from(self.blocks)
    }

    fn is_valid(&self) -> bool {
        self.block <= NUMBER_MAX && (self.blocks == 1 || self.blocks > 1 && !self.has_data())
    }
}

/// The first entries of an index, whose data is in the hourly ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Shared {
    /// The position of their first data block. The others follow it.
    pub(crate) position: u64,
    pub(crate) entries: u16,
}

layout!(Shared: 16 { position: 0, entries: 8 });

/// The first block of a chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Index {
    pub(crate) generation: Generation,
    pub(crate) position: u64,
    /// The last applied record when the blocks were saved.
    pub(crate) applied: Seq,
    /// The checksum of the previous index.
    pub(crate) previous: u32,
    pub(crate) shared: Option<Shared>,
    pub(crate) entries: ArrayVec<Entry, ENTRIES_MAX>,
}

layout!(Index: 4096 {
    generation: 16,
    position: 24,
    applied: 32,
    previous: 40,
    shared: Unless(48, |shared: &Shared| shared.entries == 0),
    entries: List { length_at: 10, items_at: 64 },
});

impl Index {
    /// Fills `block`, and returns its checksum.
    pub(crate) fn encode(&self, block: &mut [u8]) -> u32 {
        block.fill(0);
        self.write(block);
        let version = self.version();
        Seal { version, ..SEAL }.write(block)
    }

    /// Returns the index in `block` with its checksum, if it is intact.
    pub(crate) fn decode(block: &[u8]) -> Option<(Self, u32)> {
        let version = match SEAL.check(block) {
            Ok(()) => UNDO_VERSION,
            Err(SealError::Version(version)) => version,
            Err(_) => return None,
        };
        let index = Self::read(block).filter(|index| index.version() == version)?;
        Some((index, SEAL.checksum_at.get(block)?))
    }

    /// Returns the length of the chunk in its own ring.
    pub(crate) fn blocks(&self) -> u64 {
        let shared = self.shared.map_or(0, |shared| shared.entries);
        let own = self.entries.iter().skip(shared.into());
        1 + own.filter(|entry| entry.has_data()).count() as u64
    }

    fn version(&self) -> u16 {
        self.shared.map_or(UNDO_VERSION, |_| SHARING_VERSION)
    }
}
