//! The superblock: what must be known before the log is read, and what must never be forgotten.
//!
//! The metadata file holds [`COPIES`] copies of it, each one block, [`COPY_STRIDE_BYTES`] apart, so that no plausible
//! single fault hits two. An update writes two copies durably, then the other two; so at every instant at least two
//! copies of the newest complete version are intact. It begins with copies that do not hold the version before, if a
//! crash or rot has left some. A reader takes the newest version of which it finds two: the
//! newest single copy may be a version that was never relied on, or one that went astray.

use zerocopy::{FromBytes, IntoBytes};

use crate::checksum::{Seal, SealError};
use crate::journal::batch::BATCH_BLOCKS_MAX;
use crate::journal::log::Tail;
use crate::layout::{Field, Flag, Flagged, List, Place, Unless};
use crate::meta::config::{ClusterConfig, ConfigAt, ConfigParts, Name, Standing};
use crate::meta::fences::StoredMarks;
use crate::meta::volumes::{VOLUME_BYTES_MAX, Volumes, VolumesAt};
use crate::store::sums::{Regions, SummaryAt, Table};
use crate::types::*;
use crate::wire::frame::EpochHistory;

/// The version of the metadata format.
pub const META_VERSION: u16 = 3;

/// How many copies there are.
pub const COPIES: usize = 4;

/// How many equal copies make a superblock.
pub const COPIES_QUORUM: usize = 2;

/// Bytes from one copy to the next.
pub const COPY_STRIDE_BYTES: u64 = 64 << 10;

/// Bytes of the metadata file.
pub const META_BYTES: u64 = COPIES as u64 * COPY_STRIDE_BYTES;

const SEAL: Seal = Seal {
    magic: 0x5245_5055_534c_5052, // "RPLSUPER"
    version: META_VERSION,
    checksum_at: 12,
};
/// Where a copy says which it is, in one byte.
const COPY_AT: usize = 10;

pub use crate::meta::volumes::VolumeRecord;

/// Where the present history left another one (protocol D2): a forced promotion took this node's log as it was, and went on
/// with it alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fork {
    /// The history before.
    pub parent: HistoryId,
    /// The last record of it that this log holds. What follows is of the present history.
    pub at: RecordId,
}

/// How far a resync is (protocol C2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resync {
    /// The last record of the Primary's log that is staged, with all that the table of what is staged says.
    pub staged: RecordId,
    /// Blocks of its batch.
    pub blocks: u32,
    /// The checksum of its batch.
    pub checksum: u32,
    /// What of that is known to be committed.
    pub committed: Seq,
    /// The record after which the stream of records began that reaches to there without a gap.
    pub since: Seq,
    /// How often pages of the table of what is staged were written, all together.
    pub written: u64,
    /// What is staged is the image now, and is being laid over the stores.
    pub merging: bool,
    /// It is brought straight to the stores: they are no image until it is whole, and this node is Inconsistent (protocol C3).
    pub in_place: bool,
    /// The sizes of the volumes that it is of, in bytes.
    pub sizes: [u64; VOLUMES_MAX],
    /// A bit for each place whose store is to be made once this is the image, since the node had another volume there, or that volume
    /// elsewhere: it may not be there yet, or may be a shorter one.
    pub moved: u16,
}

impl Resync {
    /// That of a node whose stores are no image, and of which nothing has come yet.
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

    /// How the table of what is staged is to be read.
    #[must_use]
    pub fn table(&self) -> Table {
        if self.merging {
            Table::Image
        } else {
            Table::Staged
        }
    }
}

/// What a node durably knows of itself, besides its log (protocol S1). By default it knows nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Superblock {
    /// Rises by one with every write.
    pub version: u64,
    /// The resource's name.
    pub resource: Name,
    /// This node's name.
    pub node: Name,
    /// This life of its disks.
    pub incarnation: Incarnation,
    /// The resource; 0 while fresh.
    pub uuid: ResourceUuid,
    /// The history; 0 while fresh.
    pub history: HistoryId,
    /// The highest epoch promised.
    pub promised: Epoch,
    /// To whom; empty if to nobody.
    pub promised_to: Name,
    /// The longest lease that a Primary ever told this node, in milliseconds.
    pub lease_ms: u32,
    /// The place in the log up to which the stores hold everything, durably: recovery begins there.
    pub applied: Tail,
    /// A committed floor; the log may know a higher one.
    pub committed: Seq,
    /// A record that this node has acknowledged; a log that recovers to less is damaged (protocol S3).
    pub acked: RecordId,
    /// If not none: this node does not count until its log reaches this record.
    pub damaged_until: RecordId,
    /// What this node has acknowledged in this epoch or a later one is in its log, unless it was lost: of earlier ones a newer Primary
    /// may have cut some.
    pub uncut_since: Epoch,
    /// The config at the applied floor; of a witness the latest that it was told.
    pub config: Option<ConfigAt>,
    /// The epoch history at the applied floor.
    pub epochs: EpochHistory,
    /// Bytes of the journal file or device in use; 0 if this is a witness, which has none.
    pub journal_bytes: u64,
    /// The volumes at the applied floor.
    pub volumes: Volumes,
    /// The record that made them so; 0 if none did.
    pub volumes_at: Seq,
    /// Where the history begins, if another one was before it.
    pub fork: Option<Fork>,
    /// A resync that has brought something.
    pub resync: Option<Resync>,
    /// The life of the disks that the journal's label names; 0 if it is the present one. They differ where a node gave its data up
    /// (`invalidate`).
    pub labelled: Incarnation,
    /// How often pages of the stores' checksums were written until the applied floor, all together. If fewer are found, the
    /// disk lost some.
    pub sums_written: u64,
    /// A bit for each place whose store was replaced, and gets all of its contents from a resync: what is recorded of its blocks is of the
    /// former one.
    pub replaced: u16,
    /// What a start need not read of the stores' checksums, if the summary is there.
    pub summary: Option<SummaryAt>,
    /// Who is fenced (protocol F1).
    pub fences: StoredMarks,
}

/// Why the metadata can not be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MetaError {
    /// Nothing there looks like a superblock.
    #[error("this node is not created: run `replctl create`")]
    Blank,
    /// Superblocks, but no two intact copies of one version.
    #[error(
        "the metadata is damaged: {intact} of {COPIES} copies are intact and no two agree. \
         If the other nodes have the data (replctl status --all), `replctl create --wipe --seed` discards \
         this node's journal and keeps its stores"
    )]
    Damaged {
        /// How many copies verify.
        intact: usize,
    },
    /// Of another version of this program.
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
        "an older version created this node, and `replctl create --wipe` destroys this node's \
         copy; unless the other nodes have the data, first back up the volumes with that version"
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
    fences: 3864,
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

// Its places are those in the superblock.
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

/// In what state a resync is, in one byte: 0 if there is none, else the sum of what is so of these.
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

    /// The history that a batch with this last record is of, if it is in this node's log.
    #[must_use]
    pub fn history_of(&self, last: Seq) -> HistoryId {
        match self.fork {
            Some(fork) if last <= fork.at.seq => fork.parent,
            _ => self.history,
        }
    }

    /// The config that a forced promotion goes on with, after `before`: this node alone (protocol D2).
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

    /// Writes copy `copy` of it to a block.
    ///
    /// # Panics
    /// If `block` is no block, or there is no such copy.
    pub fn encode(&self, copy: usize, block: &mut [u8]) {
        assert!(copy < COPIES && block.len() == BLOCK_BYTES);
        block.fill(0);
        self.write(block);
        block[COPY_AT] = u8::try_from(copy).expect("there are four copies");
        SEAL.write(block);
    }

    /// Reads copy `copy` from a block; `None` if it does not verify as just that copy.
    ///
    /// # Errors
    /// [`MetaError::Version`] if it verifies and is of another version.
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

    /// Whether a node can have got so far: a start and the next write compute with these numbers.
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

/// Where copy `copy` is in the metadata file, in bytes.
#[must_use]
pub fn copy_offset(copy: usize) -> u64 {
    copy as u64 * COPY_STRIDE_BYTES
}

/// The superblock that the copies agree on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chosen {
    /// It.
    pub superblock: Superblock,
    /// In which order updates write the copies, two and then two: those that do not hold it first. A crash may have
    /// left it in two copies only, and they must not be the two that the next update begins with.
    pub order: [usize; COPIES],
    /// Whether all copies hold it.
    pub whole: bool,
}

/// Chooses the superblock among the copies that were read: the newest version of which two are intact.
///
/// # Errors
/// If there is none.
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
