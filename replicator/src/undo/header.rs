//! The header of the undo file. Points and saved blocks count only once a header includes them.

use super::geometry::{Area, FILE_BYTES_MIN, HEADER_BLOCKS, RingId};
use crate::checksum::Seal;
use crate::io::disk::{BlockRead, DiskError};
use crate::layout::{Field, Flag, Flagged};
use crate::meta::bookmark::UnixMs;
use crate::meta::superblock::Superblock;
use crate::types::*;

/// The format version of the undo file.
pub(crate) const UNDO_VERSION: u16 = 1;

const SEAL: Seal = Seal {
    magic: u64::from_le_bytes(*b"RPLUNDOH"),
    version: UNDO_VERSION,
    checksum_at: 12,
};

/// The copies that one write of the header has.
pub(crate) const COPIES: u32 = 2;

/// A random number that changes whenever undo starts afresh. Structures with another number are
/// left over from before.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Generation(pub(crate) u64);

newtypes! { Generation: |n| Some(Self(n)) }

/// The ends of one ring. Positions are in blocks, and count across laps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Bounds {
    /// The number of the oldest point.
    pub(crate) first: u64,
    /// The number of the next point.
    pub(crate) next: u64,
    /// The position of the oldest chunk that a point of either ring needs.
    pub(crate) tail: u64,
    /// The position of the next chunk.
    pub(crate) head: u64,
    /// The free space from `head` to this position is erased.
    pub(crate) erased: u64,
    /// When the last point was made that was dropped for lack of room.
    pub(crate) displaced: UnixMs,
    /// The value that the next chunk names as its predecessor.
    pub(crate) chain: u32,
}

layout!(Bounds: 64 { first: 0, next: 8, tail: 16, head: 24, erased: 32, displaced: 40, chain: 48 });

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Header {
    /// Rises by one with every write. The lowest bit gives the slot.
    pub(crate) version: u64,
    pub(crate) generation: Generation,
    pub(crate) incarnation: Incarnation,
    pub(crate) file_bytes: u64,
    /// The last record whose effect on the stores the rings can undo.
    pub(crate) saved_until: Seq,
    /// The last record that a write-back may have put into the stores (U3).
    pub(crate) written_until: Seq,
    /// The time of day of that record.
    pub(crate) written_time: UnixMs,
    /// The node's time of day at this write, without unexplained jumps (U8).
    pub(crate) clock: UnixMs,
    /// The head of the hourly ring when the rings began to share data (U11).
    pub(crate) shared_from: Option<u64>,
    pub(crate) rings: [Bounds; 2],
}

layout!(Header: 256 {
    version: 16,
    generation: 24,
    incarnation: 32,
    file_bytes: 48,
    saved_until: 56,
    written_until: 64,
    written_time: 72,
    clock: 80,
    shared_from: Flagged(Flag(10, 1), 88),
    rings: 128,
} if is_valid);

impl Header {
    /// Reads the newest intact header. Returns `None` if the file has none.
    pub(crate) fn load(file: &mut impl BlockRead) -> Result<Option<Self>, DiskError> {
        let mut bytes = [0; HEADER_BLOCKS as usize * BLOCK_BYTES];
        file.read(0, &mut bytes)?;
        let copies = bytes.chunks_exact(BLOCK_BYTES);
        let intact = copies.filter(|copy| SEAL.check(copy).is_ok());
        Ok(intact.filter_map(Self::read).max_by_key(|h| h.version))
    }

    /// Fills [`COPIES`] blocks, and returns their offset in the file.
    pub(crate) fn encode(&self, blocks: &mut [u8]) -> u64 {
        for block in blocks.chunks_exact_mut(BLOCK_BYTES).take(COPIES as usize) {
            block.fill(0);
            self.write(block);
            SEAL.write(block);
        }
        self.version % 2 * u64::from(COPIES) * BLOCK_BYTES_U64
    }

    /// Whether the rings have followed every change of the stores that `superblock` describes (U6).
    pub(crate) fn matches(&self, superblock: &Superblock) -> bool {
        superblock.has_undo
            && superblock.incarnation == self.incarnation
            && superblock.applied.id.seq <= self.saved_until
            || planted!(UndoOfOtherStores)
    }

    pub(crate) fn area(&self, ring: RingId) -> Area {
        Area::of(ring, self.file_bytes)
    }

    fn is_valid(&self) -> bool {
        let spans = |from: u64, to: u64, max| from <= to && to <= NUMBER_MAX && to - from <= max;
        (FILE_BYTES_MIN..=NUMBER_MAX).contains(&self.file_bytes)
            && self.version <= NUMBER_MAX
            && RingId::ALL.into_iter().all(|ring| {
                let (bounds, area) = (self.rings[ring as usize], self.area(ring));
                spans(bounds.first, bounds.next, area.points_max())
                    && spans(bounds.tail, bounds.head, area.blocks)
                    && bounds.erased <= bounds.tail + area.blocks
            })
    }
}
