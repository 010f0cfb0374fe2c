//! The superblock: the state that is needed before the log can be read, and the state that must
//! never be lost.
//!
//! The metadata file holds [`COPIES`] copies of one block each. They are [`COPY_STRIDE_BYTES`]
//! apart, so that no plausible single fault hits two.
//!
//! An update writes two copies durably, then the other two, so at least two copies of the newest
//! complete version are always intact. If a crash or corruption has left some copies without the
//! previous version, the update writes those first.
//!
//! A reader takes the newest version that has two intact copies. A version with only one copy may
//! never have been relied on, or may be a misdirected write.

use zerocopy::{FromBytes, IntoBytes};

use crate::checksum::{Seal, SealError};
use crate::journal::batch::BATCH_BLOCKS_MAX;
use crate::journal::log::Tail;
use crate::layout::{Field, Flag, Flagged, List, Place, Unless};
use crate::meta::cautions::{Cautions, CautionsAt};
use crate::meta::config::{ClusterConfig, ConfigAt, ConfigParts, Name, Standing};
use crate::meta::fences::StoredMarks;
use crate::meta::reservation::StoredReservation;
use crate::meta::volumes::{VOLUME_BYTES_MAX, Volumes, VolumesAt};
use crate::meta::write_leases::WriteLeases;
use crate::store::sums::{Regions, SummaryAt, Table};
use crate::types::*;
use crate::wire::frame::EpochHistory;

/// The version of the metadata format.
pub const META_VERSION: u16 = 3;

/// The number of copies in the metadata file.
pub const COPIES: usize = 4;

/// The number of equal copies that a version needs to be valid.
pub const COPIES_QUORUM: usize = 2;

/// The distance between copies in bytes.
pub const COPY_STRIDE_BYTES: u64 = 64 << 10;

/// The size of the metadata file in bytes.
pub const META_BYTES: u64 = COPIES as u64 * COPY_STRIDE_BYTES;

const SEAL: Seal = Seal {
    magic: 0x5245_5055_534c_5052, // "RPLSUPER"
    version: META_VERSION,
    checksum_at: 12,
};
/// The offset of the byte that holds the copy's index.
const COPY_AT: usize = 10;

pub use crate::meta::volumes::VolumeRecord;

/// The point at which a forced promotion forked the current history from another one (protocol D2).
/// The promotion kept this node's log as it was.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fork {
    /// The previous history.
    pub parent: HistoryId,
    /// The last record of the previous history in this log. Later records belong to the current
    /// history.
    pub at: RecordId,
}

/// The resync mark: the durable progress of a resync (protocol C2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resync {
    /// The last record of the Primary's log that is staged, together with all blocks that the
    /// staged checksum table lists.
    pub staged: RecordId,
    /// The size of that record's batch in blocks.
    pub blocks: u32,
    /// The checksum of that record's batch.
    pub checksum: u32,
    /// The last staged record that is known to be committed.
    pub committed: Seq,
    /// The record after which the gapless stream of records up to `staged` began.
    pub since: Seq,
    /// The total number of page writes to the staged checksum table.
    pub written: u64,
    /// Whether the staged data has become the image, and is being merged into the stores.
    pub merging: bool,
    /// Whether the resync writes directly to the stores. If so, the node is Inconsistent until the
    /// resync is complete (protocol C3).
    pub in_place: bool,
    /// The sizes of the resync's volumes in bytes, by slot.
    pub sizes: [u64; VOLUMES_MAX],
    /// A bit for each slot whose store must be created when the resync becomes the image. The node
    /// had another volume in that slot, or had that volume in another slot, so the store may be
    /// missing or too short.
    pub moved: u16,
}

impl Resync {
    /// The mark of an Inconsistent node whose resync has received nothing yet.
    pub const INCONSISTENT: Self = Self {
        staged: RecordId::NONE,
        blocks: 0,
        checksum: 0,
        committed: Seq(0),
        since: Seq(0),
        written: 0,
        merging: false,
        in_place: true,
        sizes: [0; VOLUMES_MAX],
        moved: 0,
    };

    /// Returns the kind of table as which the staged checksums must be loaded.
    #[must_use]
    pub fn table(&self) -> Table {
        if self.merging {
            Table::Image
        } else {
            Table::Staged
        }
    }
}

/// A node's durable state besides its log (protocol S1). The default value is entirely blank.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Superblock {
    /// Rises by one with every write.
    pub version: u64,
    /// The resource's name.
    pub resource: Name,
    /// This node's name.
    pub node: Name,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// The resource; 0 while fresh.
    pub uuid: ResourceUuid,
    /// The history; 0 while fresh.
    pub history: HistoryId,
    /// The highest epoch promised.
    pub promised: Epoch,
    /// The node that the epoch was promised to, or empty if there is none.
    pub promised_to: Name,
    /// The longest lease that a Primary ever announced to this node, in milliseconds.
    pub lease_ms: u32,
    /// The applied floor. All records up to here are durable in the stores, and recovery begins
    /// here.
    pub applied: Tail,
    /// A committed floor. The log may contain a higher one.
    pub committed: Seq,
    /// A record that this node has acknowledged; a log that recovers to less is damaged (protocol
    /// S3).
    pub acked: RecordId,
    /// This node does not count until its log reaches this record. [`RecordId::NONE`] if the node
    /// is not damaged.
    pub damaged_until: RecordId,
    /// Every record that this node acknowledged in this epoch or later must still be in its log,
    /// unless data was lost. Records of earlier epochs may have been cut by a newer Primary.
    pub uncut_since: Epoch,
    /// The config at the applied floor. On a witness, the latest config that it received.
    pub config: Option<ConfigAt>,
    /// The epoch history at the applied floor.
    pub epochs: EpochHistory,
    /// The bytes in use of the journal file or device. 0 on a witness, which has no journal.
    pub journal_bytes: u64,
    /// The volumes at the applied floor.
    pub volumes: Volumes,
    /// The record that introduced `volumes`, or 0 if no record did.
    pub volumes_at: Seq,
    /// The start of the current history, if it was forked from another one.
    pub fork: Option<Fork>,
    /// The mark of an unfinished resync.
    pub resync: Option<Resync>,
    /// The incarnation in the journal's label, or 0 if that is the current incarnation. The two
    /// differ after an `invalidate`.
    pub labelled: Incarnation,
    /// The total number of page writes to the stores' checksum table, up to the applied floor. If
    /// recovery counts fewer, the disk has lost writes.
    pub sums_written: u64,
    /// A bit for each slot whose store was replaced and gets all its contents from a resync. The
    /// recorded checksums of such a slot describe the former store.
    pub replaced: u16,
    /// The checksum summary that a start may use, and the regions of the table that changed after
    /// it.
    pub summary: Option<SummaryAt>,
    /// The fence marks (protocol F1).
    pub fences: StoredMarks,
    /// The write leases at the applied floor (protocol W1).
    pub write_leases: WriteLeases,
    /// The reservation that this node keeps (protocol R2).
    pub reservation: Option<StoredReservation>,
    /// The reasons to doubt a vote or this history.
    pub cautions: Cautions,
    /// Whether the undo file has followed every change of the stores (protocol U6). A version
    /// without undo clears it with its first write.
    pub has_undo: bool,
}

/// Why the metadata is unusable.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MetaError {
    /// All copies are zeroes.
    #[error("this node is not created")]
    Blank,
    /// No version has two intact copies.
    #[error("the metadata is damaged: {intact} of {COPIES} copies are intact and no two agree")]
    Damaged {
        /// The number of intact copies.
        intact: usize,
    },
    /// The metadata has another format version.
    #[error(
        "the metadata has format version {found}, but this program supports {META_VERSION}: \
         {advice}",
        found = .0,
        advice = advice(*.0)
    )]
    Version(u16),
    /// The disk failed.
    #[error("the metadata cannot be read: {0}")]
    Read(crate::io::DiskError),
}

fn advice(found: u16) -> &'static str {
    if found > META_VERSION {
        "a newer version created this node; install that version"
    } else {
        "an older version created this node"
    }
}

layout!(Fork: 32 { parent: 0, at: 16 });

layout!(Superblock: 4096 {
    version: 16,
    resource: 24,
    node: 88,
    promised_to: 152,
    incarnation: 216,
    uuid: 232,
    history: 248,
    promised: 264,
    applied: 272,
    committed: 304,
    acked: 312,
    damaged_until: 328,
    config: Flagged(Flag(11, 1), ConfigParts { at: 344, config: 376 }),
    journal_bytes: 360,
    lease_ms: 368,
    volumes: VolumesAt {
        shrunk: Flag(11, 2),
        list: List { length_at: 374, items_at: 1096 },
    },
    epochs: List { length_at: 372, items_at: 2248 },
    fork: Unless(3272, |fork: &Fork| fork.parent == HistoryId(0)),
    resync: ResyncState::BEGUN,
    sums_written: 3344,
    labelled: 3368,
    uncut_since: 3384,
    replaced: 3392,
    summary: Unless(3394, |summary: &SummaryAt| summary.superblock == 0),
    write_leases: 3658,
    reservation: Unless(3854, |stored: &StoredReservation| stored.duration_ms == 0),
    fences: 3864,
    cautions: CautionsAt,
    has_undo: Flag(11, 4),
    volumes_at: 3960,
} if is_valid);

layout!(SummaryAt: 264 { superblock: 0, written: 8 });

impl Field for Regions {
    const BYTES: usize = 256;

    fn write(&self, out: &mut [u8]) {
        out[..Self::BYTES].copy_from_slice(self.to_raw().as_bytes());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (raw, _) = FromBytes::read_from_prefix(bytes).ok()?;
        Some(Self::from_raw(&raw))
    }
}

// The offsets are relative to the start of the superblock.
layout!(Resync: 4096 {
    staged: 3304,
    blocks: 3320,
    checksum: 3324,
    committed: 3328,
    since: 3336,
    written: 3352,
    merging: ResyncState::MERGING,
    in_place: ResyncState::IN_PLACE,
    moved: 3362,
    sizes: 3968,
});

/// The byte that encodes the state of a resync. It is 0 if there is no resync. Otherwise it is the
/// sum of `BEGUN` and those of `MERGING` and `IN_PLACE` that apply.
struct ResyncState(u8);

impl ResyncState {
    const BEGUN: Self = Self(1);
    const MERGING: Self = Self(1);
    const IN_PLACE: Self = Self(2);

    const AT: usize = 3360;
}

impl Place<bool> for ResyncState {
    fn put(&self, value: &bool, out: &mut [u8]) {
        out[Self::AT] += self.0 * u8::from(*value);
    }

    fn get(&self, bytes: &[u8]) -> Option<bool> {
        Some(bytes.get(Self::AT)?.checked_sub(1)? & self.0 != 0)
    }
}

impl Place<Option<Resync>> for ResyncState {
    fn put(&self, resync: &Option<Resync>, out: &mut [u8]) {
        if let Some(resync) = resync {
            out[Self::AT] = self.0;
            resync.write(out);
        }
    }

    fn get(&self, bytes: &[u8]) -> Option<Option<Resync>> {
        match bytes.get(Self::AT)? {
            0 => Some(None),
            1..=4 => Resync::read(bytes).map(Some),
            _ => None,
        }
    }
}

impl Superblock {
    /// Whether this node holds no config and no record (protocol D3).
    #[must_use]
    pub fn fresh(&self) -> bool {
        self.config.is_none() && self.applied.id == RecordId::NONE
    }

    /// Returns the history of the batch in this node's log that ends with record `last`.
    #[must_use]
    pub fn history_of(&self, last: Seq) -> HistoryId {
        match self.fork {
            Some(fork) if last <= fork.at.seq => fork.parent,
            _ => self.history,
        }
    }

    /// Returns the config that follows `before` in a forced promotion. It contains only this node
    /// (protocol D2).
    #[must_use]
    pub fn alone_after(&self, before: Option<&ConfigAt>) -> ClusterConfig {
        let mut nodes = arrayvec::ArrayVec::new();
        nodes.push(Standing::full(self.node, self.incarnation, true));
        ClusterConfig {
            version: before.map_or(0, |c| c.config.version) + 1,
            level: before.map_or(0, |c| c.config.level),
            nodes,
        }
    }

    /// Encodes copy number `copy` into `block`.
    ///
    /// # Panics
    /// If `block` is not exactly one block long, or there is no such copy.
    pub fn encode(&self, copy: usize, block: &mut [u8]) {
        assert!(copy < COPIES && block.len() == BLOCK_BYTES);
        block.fill(0);
        self.write(block);
        block[COPY_AT] = u8::try_from(copy).expect("there are four copies");
        SEAL.write(block);
    }

    /// Decodes copy number `copy` from `block`. Returns `None` if the block is damaged or holds
    /// another copy.
    ///
    /// # Errors
    /// [`MetaError::Version`] if the block is intact but has another format version.
    pub fn decode(copy: usize, block: &[u8]) -> Result<Option<Self>, MetaError> {
        if block.get(COPY_AT).is_none_or(|at| usize::from(*at) != copy) {
            return Ok(None);
        }
        match SEAL.check(block) {
            Ok(()) => Ok(Self::read(block)),
            Err(SealError::Checksum) if planted!(LoneSuperblock) => Ok(Self::read(block)),
            Err(SealError::Magic | SealError::Checksum) => Ok(None),
            Err(SealError::Version(version)) => Err(MetaError::Version(version)),
        }
    }

    /// Returns whether all numbers are in range. Recovery and the next write compute with them.
    fn is_valid(&self) -> bool {
        let resync = self.resync.unwrap_or(Resync::INCONSISTENT);
        let counts = [
            self.version,
            self.applied.position,
            self.sums_written,
            self.summary.map_or(0, |summary| summary.superblock),
            resync.written,
        ];
        let is_journal = self.journal_bytes >= JOURNAL_BYTES_MIN
            && self.journal_bytes.is_multiple_of(BLOCK_BYTES_U64);
        let is_volume = |b: &u64| b.is_multiple_of(BLOCK_BYTES_U64) && *b <= VOLUME_BYTES_MAX;
        counts.iter().all(|count| *count <= NUMBER_MAX)
            && (is_journal || self.journal_bytes == 0)
            && self.applied.blocks <= BATCH_BLOCKS_MAX
            && resync.blocks <= BATCH_BLOCKS_MAX
            && resync.sizes.iter().all(is_volume)
    }
}

/// Returns the byte offset of copy number `copy` in the metadata file.
#[must_use]
pub fn copy_offset(copy: usize) -> u64 {
    copy as u64 * COPY_STRIDE_BYTES
}

/// The superblock that the copies agree on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chosen {
    /// The chosen superblock.
    pub superblock: Superblock,
    /// The order in which updates write the copies, two at a time. Copies that do not hold the
    /// chosen version come first: a crash may have left that version in only two copies, and the
    /// next update must not overwrite those first.
    pub order: [usize; COPIES],
    /// Whether all copies hold the chosen version.
    pub whole: bool,
}

/// Chooses the newest version that has two intact copies.
///
/// # Errors
/// If there is no such version.
pub fn choose(copies: &[[u8; BLOCK_BYTES]; COPIES]) -> Result<Chosen, MetaError> {
    let mut read = arrayvec::ArrayVec::<Option<Superblock>, COPIES>::new();
    for (index, block) in copies.iter().enumerate() {
        read.push(Superblock::decode(index, block)?);
    }
    let intact = || read.iter().flatten();
    let agreed = intact()
        .filter(|&a| {
            planted!(LoneSuperblock) || intact().filter(|&b| b == a).count() >= COPIES_QUORUM
        })
        .max_by_key(|a| a.version);
    match agreed {
        Some(superblock) => {
            let mut order = std::array::from_fn(|copy| copy);
            order.sort_by_key(|&copy| read[copy].as_ref() == Some(superblock));
            Ok(Chosen {
                superblock: superblock.clone(),
                order,
                whole: read.iter().all(|r| r.as_ref() == Some(superblock)),
            })
        }
        None if copies.iter().all(|c| c.iter().all(|&b| b == 0)) => Err(MetaError::Blank),
        None => Err(MetaError::Damaged {
            intact: intact().count(),
        }),
    }
}

#[cfg(test)]
mod tests;
