//! Maps the ticket of each disk operation in flight to its purpose.

use super::disk_time::{Background, Started};
use crate::types::Ticket;

/// The purpose of a disk operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum For {
    Journal {
        group: u64,
    },
    Metadata,
    Load {
        slot: usize,
    },
    /// A read of applied batches that the log has no entries for.
    Search,
    /// An operation of the current disk job.
    Job,
    /// The write of a checksum page.
    Page {
        index: usize,
    },
    /// The read of an evicted checksum page.
    PageRead {
        index: usize,
    },
    /// Part of a checked store read. `first` and `end` are block indexes within that read.
    Read {
        read: usize,
        first: u32,
        end: u32,
        /// Whether the read is for a peer or for a verification.
        is_scan: bool,
    },
    /// A write of resync data.
    Stage {
        serial: u64,
    },
    /// Extends or shortens the backing files for a volume change.
    Room,
    /// An operation on the undo file.
    Undo,
    /// A store read for the undo file, into the blocks `first..end` of the saver's buffer.
    OldBlocks {
        first: u32,
        end: u32,
    },
}

impl For {
    /// The limit that the operation counts against. Loads and checksum pages have few slots instead.
    #[inline]
    pub(super) fn background(self) -> Option<Background> {
        match self {
            Self::Job => Some(Background::Job),
            Self::Undo | Self::OldBlocks { .. } => Some(Background::Undo),
            Self::Stage { .. } => Some(Background::Stage),
            Self::Read { is_scan, .. } => is_scan.then_some(Background::Scan),
            Self::Journal { .. }
            | Self::Metadata
            | Self::Load { .. }
            | Self::Search
            | Self::Page { .. }
            | Self::PageRead { .. }
            | Self::Room => None,
        }
    }
}

/// The initial capacity. It exceeds the number of operations in flight in practice, so the table
/// does not grow under load.
pub(super) const ROOM: usize = 1024;

/// A small number that no two operations in flight share.
#[inline]
pub(super) fn slot(ticket: Ticket) -> usize {
    ticket.0 as u32 as usize
}

/// The disk operations in flight. A ticket consists of a slot and the slot's use count, so a second
/// completion of the same ticket is detected.
#[derive(Debug)]
pub(crate) struct Tickets {
    places: Vec<(u32, Option<(For, Started)>)>,
    free: Vec<u32>,
}

impl Tickets {
    pub(crate) fn new() -> Self {
        Self {
            places: Vec::with_capacity(ROOM),
            free: Vec::with_capacity(ROOM),
        }
    }

    pub(super) fn add(&mut self, what: For, started: Started) -> Ticket {
        let index = self.free.pop().unwrap_or_else(|| {
            self.places.push((0, None));
            u32::try_from(self.places.len() - 1).expect("far fewer than 2^32 operations")
        });
        let (times, place) = &mut self.places[index as usize];
        *place = Some((what, started));
        Ticket(u64::from(*times) << 32 | u64::from(index))
    }

    pub(super) fn take(&mut self, ticket: Ticket) -> (For, Started) {
        let index = ticket.0 as u32;
        let (times, place) = &mut self.places[index as usize];
        assert_eq!(u64::from(*times), ticket.0 >> 32, "one completion each");
        *times = times.wrapping_add(1);
        self.free.push(index);
        place.take().expect("one completion each")
    }
}
