//! A point: an entry in a ring's table.

use super::geometry::{POINTS_PER_BLOCK, RingId};
use super::header::{Generation, UNDO_VERSION};
use crate::checksum::Seal;
use crate::layout::{As, Field, Flag};
use crate::meta::bookmark::{Bookmark, UnixMs};
use crate::meta::volumes::VOLUME_BYTES_MAX;
use crate::types::*;

const SEAL: Seal = Seal {
    magic: u64::from_le_bytes(*b"RPLUNDOP"),
    version: UNDO_VERSION,
    checksum_at: 12,
};

/// A point is close to a time if it lacks the writes of at most this long. That is twice the
/// longest wait of a record for its write-back.
pub const CLOSE_MS: u64 = 10_000;

/// The image of all volumes at one committed record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    /// The last record of the image.
    pub record: RecordId,
    /// The Primary's time of day at that record. If that is unknown, as after a resync, it is this
    /// node's time when its stores had reached the record.
    pub time: UnixMs,
    /// This node's time of day when it made the point. The point's age counts from here.
    pub made_at: UnixMs,
    /// The name, if the record is a bookmark.
    pub bookmark: Option<Bookmark>,
    /// Whether a resync has skipped the records between the previous point and this one.
    pub follows_gap: bool,
    /// Whether the point's write-back had the writes of more than [`CLOSE_MS`], as after an outage.
    /// Unlike a resync, it has skipped no bookmark.
    pub follows_backlog: bool,
    /// The ring that holds the point.
    pub ring: RingId,
    /// The size of each volume in bytes, by slot. It is 0 for a volume that did not exist yet.
    pub sizes: [u64; VOLUMES_MAX],
    pub(crate) generation: Generation,
    /// The points of a ring are numbered consecutively.
    pub(crate) number: u64,
    /// The position of the first chunk after the point, and the predecessor that this chunk names.
    pub(crate) position: u64,
    pub(crate) chain: u32,
    /// The head of the hourly ring at the point, or 0 if the rings did not share data yet (U11).
    pub(crate) hourly_head: u64,
}

layout!(Point: 512 {
    ring: As(10, |ring: &RingId| *ring as u8, |n: u8| RingId::ALL.get(usize::from(n)).copied()),
    follows_gap: Flag(11, 1),
    follows_backlog: Flag(11, 2),
    generation: 16,
    number: 24,
    position: 32,
    chain: 40,
    record: 48,
    time: 64,
    made_at: 72,
    hourly_head: 80,
    sizes: 128,
    bookmark: 256,
} if is_valid);

const _: () = assert!(Point::BYTES * POINTS_PER_BLOCK as usize == BLOCK_BYTES);

impl Point {
    /// Returns a point that has only its labels, and no place in a file yet.
    #[must_use]
    pub fn labelled(record: RecordId, time: UnixMs) -> Self {
        Self {
            record,
            time,
            made_at: time,
            bookmark: None,
            follows_gap: false,
            follows_backlog: false,
            ring: RingId::Recent,
            sizes: [0; VOLUMES_MAX],
            generation: Generation(0),
            number: 0,
            position: 0,
            chain: 0,
            hourly_head: 0,
        }
    }

    /// Whether the node has missed points between the previous one and this one, for either reason.
    #[must_use]
    pub fn ends_gap(&self) -> bool {
        self.follows_gap || self.follows_backlog
    }

    /// Writes the entry into its block of the table, which must be zeroed there.
    pub(crate) fn encode(&self, block: &mut [u8]) {
        let at = (self.number % POINTS_PER_BLOCK) as usize * Self::BYTES;
        let entry = &mut block[at..at + Self::BYTES];
        self.write(entry);
        SEAL.write(entry);
    }

    /// Returns each entry of some blocks of a table, or `None` where there is no intact one.
    pub(crate) fn decode_all(blocks: &[u8]) -> impl Iterator<Item = Option<Self>> {
        let entries = blocks.chunks_exact(Self::BYTES);
        entries.map(|entry| SEAL.check(entry).ok().and_then(|()| Self::read(entry)))
    }

    fn is_valid(&self) -> bool {
        self.sizes.iter().all(|bytes| *bytes <= VOLUME_BYTES_MAX)
    }
}
