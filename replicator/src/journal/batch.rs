//! A batch: the unit that is journaled and sent, the same bytes on every node.
//!
//! ```text
//! block 0    header: 128 bytes | descriptors, 32 bytes each | one CRC per payload block, 4 bytes each | zeroes
//! block 1..  payload blocks, in the order of the descriptors
//! ```
//!
//! A descriptor is a record. Record `i` of a batch has the sequence number `first_seq + i`. The header's checksum
//! covers the whole header block, so with it the CRC of every payload block: one number (`checksum`) names the bytes
//! of a batch, and the next header carries it (`prev_checksum`): a chain. A block's CRC is seeded with volume and
//! block number, so a block that went astray does not verify in a foreign place.

use arrayvec::ArrayVec;

use crate::checksum::{Seal, SealError};
use crate::layout::{Field, Place as _, write_items};
use crate::meta::config::ClusterConfig;
use crate::meta::volumes::Volumes;
use crate::types::*;

/// The version of the journal format.
pub const JOURNAL_VERSION: u16 = 1;

/// The most records in one batch.
pub const DESCRIPTORS_MAX: usize = 64;

/// The most payload blocks in one batch (1.5 MiB).
pub const PAYLOAD_BLOCKS_MAX: usize = 384;

/// The most blocks of a batch, header included.
pub const BATCH_BLOCKS_MAX: u32 = 1 + PAYLOAD_BLOCKS_MAX as u32;

/// The most blocks that one zero record covers (64 MiB).
pub const ZERO_BLOCKS_MAX: u32 = 1 << 14;

const SEAL: Seal = Seal {
    magic: 0x4843_5441_424c_5052, // "RPLBATCH"
    version: JOURNAL_VERSION,
    checksum_at: 124,
};
/// Where a header says how many blocks it has: always one.
const HEADER_BLOCKS_AT: usize = 10;
const HEADER_BLOCKS: u16 = 1;
const _: () = assert!(
    Header::BYTES + DESCRIPTORS_MAX * Descriptor::BYTES + PAYLOAD_BLOCKS_MAX * 4 <= BLOCK_BYTES
);

/// What a record does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Writes payload blocks.
    Write,
    /// Makes blocks read as zeroes, without payload.
    Zero {
        /// Whether stores may deallocate them.
        may_deallocate: bool,
    },
    /// Begins an epoch; its payload block holds a config.
    Epoch,
    /// Changes the membership; its payload block holds a config.
    Membership,
    /// Ends an epoch cleanly.
    Demote,
    /// Changes the table of volumes; its payload block holds the new one.
    Volumes,
}

/// One record of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Descriptor {
    /// What it does.
    pub kind: Kind,
    /// To which volume (0 for the records that are not about one).
    pub volume: VolumeId,
    /// From which block on.
    pub block: u64,
    /// To how many blocks.
    pub blocks: u32,
    /// Where its payload begins: a block index in the batch, header included; 0 if it has none.
    pub payload: u32,
}

/// What the header says of the batch as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The resource.
    pub uuid: ResourceUuid,
    /// The history.
    pub history: HistoryId,
    /// The epoch that all its records were made in.
    pub epoch: Epoch,
    /// The epoch of the record before it.
    pub prev_epoch: Epoch,
    /// Its first record.
    pub first: Seq,
    /// What its maker knew to be committed.
    pub committed: Seq,
    /// Blocks of the batch before it; 0 if there is none.
    pub prev_blocks: u32,
    /// The checksum of the batch before it; 0 if there is none.
    pub prev_checksum: u32,
    /// How many records.
    pub records: u16,
    /// How many payload blocks.
    pub payload_blocks: u32,
    /// The header's checksum, which names the whole batch.
    pub checksum: u32,
}

layout!(Header: 128 {
    records: 12,
    uuid: 16,
    history: 32,
    epoch: 48,
    prev_epoch: 56,
    first: 64,
    committed: 72,
    payload_blocks: 80,
    prev_blocks: 84,
    prev_checksum: 88,
    checksum: 124,
});

layout!(Descriptor: 32 { kind: 0, volume: 2, blocks: 4, block: 8, payload: 16 } if is_valid);

/// The number of the kind, and flags.
impl Field for Kind {
    const BYTES: usize = 2;

    fn write(&self, out: &mut [u8]) {
        let bytes = match *self {
            Self::Write => [1, 0],
            Self::Zero { may_deallocate } => [2, u8::from(may_deallocate)],
            Self::Epoch => [16, 0],
            Self::Membership => [17, 0],
            Self::Demote => [18, 0],
            Self::Volumes => [19, 0],
        };
        out[..Self::BYTES].copy_from_slice(&bytes);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        Some(match *bytes.first_chunk()? {
            [1, 0] => Self::Write,
            [2, flags @ 0..=1] => Self::Zero {
                may_deallocate: flags == 1,
            },
            [16, 0] => Self::Epoch,
            [17, 0] => Self::Membership,
            [18, 0] => Self::Demote,
            [19, 0] => Self::Volumes,
            _ => return None,
        })
    }
}

impl Header {
    /// Its last record.
    #[must_use]
    pub fn last(&self) -> Seq {
        Seq(self.first.0 + u64::from(self.records) - 1)
    }

    /// Its last record by full name.
    #[must_use]
    pub fn last_id(&self) -> RecordId {
        RecordId {
            epoch: self.epoch,
            seq: self.last(),
        }
    }

    /// The record before it.
    #[must_use]
    pub fn prev_id(&self) -> RecordId {
        RecordId {
            epoch: self.prev_epoch,
            seq: Seq(self.first.0 - 1),
        }
    }

    /// Blocks of the whole batch.
    #[must_use]
    pub fn blocks(&self) -> u32 {
        1 + self.payload_blocks
    }

    /// Where in the header block the CRCs of the payload begin.
    fn crcs_at(&self) -> usize {
        Header::BYTES + usize::from(self.records) * Descriptor::BYTES
    }
}

/// Why bytes are no batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchFault {
    /// The first bytes are not those of a header.
    #[error("no batch header")]
    Magic,
    /// A header, damaged.
    #[error("the batch header's checksum is wrong")]
    HeaderChecksum,
    /// A header of another version of the format.
    #[error("the batch has format version {0}, but this program supports {JOURNAL_VERSION}")]
    Version(u16),
    /// A header with a good checksum and fields that no writer makes.
    #[error("the batch header is inconsistent")]
    Field,
    /// Fewer bytes than the header says.
    #[error("the batch is truncated")]
    Short,
    /// A payload block is damaged.
    #[error("payload block {0} of the batch has a wrong checksum")]
    Payload(u32),
}

/// The checksum of a payload block at its place.
#[must_use]
pub fn block_crc(volume: VolumeId, block: u64, bytes: &[u8]) -> u32 {
    assert_eq!(bytes.len(), BLOCK_BYTES);
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&volume.0.to_le_bytes());
    hasher.update(&block.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

/// The records of a batch that is being made, and the checksums of its payload.
#[derive(Debug, Default, Clone)]
pub struct Draft {
    records: ArrayVec<Descriptor, DESCRIPTORS_MAX>,
    crcs: ArrayVec<u32, PAYLOAD_BLOCKS_MAX>,
}

/// What a batch's header takes from its place in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// The resource.
    pub uuid: ResourceUuid,
    /// The history.
    pub history: HistoryId,
    /// The epoch that makes it.
    pub epoch: Epoch,
    /// The record before it.
    pub prev: RecordId,
    /// Blocks of the batch before it.
    pub prev_blocks: u32,
    /// The checksum of the batch before it.
    pub prev_checksum: u32,
    /// What is committed.
    pub committed: Seq,
}

impl Draft {
    /// The records so far.
    #[must_use]
    pub fn records(&self) -> &[Descriptor] {
        &self.records
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Payload blocks so far.
    #[must_use]
    pub fn payload_blocks(&self) -> u32 {
        u32::try_from(self.crcs.len()).expect("at most 384 blocks")
    }

    /// Whether one more record with this many payload blocks fits.
    #[must_use]
    pub fn fits(&self, payload_blocks: u32) -> bool {
        !self.records.is_full() && self.crcs.remaining_capacity() >= payload_blocks as usize
    }

    /// Adds a record whose payload (possibly none) is `payload`; its place in the batch is given by what was added
    /// before.
    ///
    /// # Panics
    /// If it does not fit, or the payload's length is not what the record says.
    pub fn push(&mut self, kind: Kind, volume: VolumeId, block: u64, blocks: u32, payload: &[u8]) {
        let at = 1 + self.payload_blocks();
        let payload_blocks = payload.len() / BLOCK_BYTES;
        match kind {
            Kind::Write => assert_eq!(payload_blocks, blocks as usize),
            Kind::Epoch | Kind::Membership | Kind::Volumes => {
                assert_eq!((payload_blocks, blocks), (1, 1));
            }
            Kind::Zero { .. } | Kind::Demote => assert_eq!(payload_blocks, 0),
        }
        for (index, bytes) in (0u64..).zip(payload.chunks_exact(BLOCK_BYTES)) {
            self.crcs.push(block_crc(volume, block + index, bytes));
        }
        let payload = if payload_blocks == 0 { 0 } else { at };
        self.records.push(Descriptor {
            kind,
            volume,
            block,
            blocks,
            payload,
        });
    }

    /// Empties it.
    pub fn clear(&mut self) {
        self.records.clear();
        self.crcs.clear();
    }

    /// Writes the header block.
    ///
    /// # Panics
    /// If there is no record, or `block` is no block.
    pub fn write_header(&self, place: &Place, block: &mut [u8]) -> Header {
        assert!(!self.records.is_empty());
        assert_eq!(block.len(), BLOCK_BYTES);
        block.fill(0);
        let mut header = Header {
            uuid: place.uuid,
            history: place.history,
            epoch: place.epoch,
            prev_epoch: place.prev.epoch,
            first: place.prev.seq.next(),
            committed: place.committed,
            prev_blocks: place.prev_blocks,
            prev_checksum: place.prev_checksum,
            records: u16::try_from(self.records.len()).expect("at most 64 records"),
            payload_blocks: self.payload_blocks(),
            checksum: 0,
        };
        header.write(block);
        HEADER_BLOCKS_AT.put(&HEADER_BLOCKS, block);
        write_items(&self.records, &mut block[Header::BYTES..]);
        write_items(&self.crcs, &mut block[header.crcs_at()..]);
        header.checksum = SEAL.write(block);
        header
    }
}

impl Descriptor {
    /// Whether its blocks can be counted.
    fn is_valid(&self) -> bool {
        self.block.checked_add(u64::from(self.blocks)).is_some()
    }

    /// How many payload blocks it has.
    #[must_use]
    pub fn payload_blocks(&self) -> u32 {
        match self.kind {
            Kind::Write | Kind::Epoch | Kind::Membership | Kind::Volumes => self.blocks,
            Kind::Zero { .. } | Kind::Demote => 0,
        }
    }
}

/// Reads a header block: its checksum is compared, and that its fields agree with each other.
///
/// # Errors
/// Why it is none.
pub fn read_header(block: &[u8]) -> Result<Header, BatchFault> {
    let block = block.get(..BLOCK_BYTES).ok_or(BatchFault::Short)?;
    SEAL.check(block).map_err(|error| match error {
        SealError::Magic => BatchFault::Magic,
        SealError::Checksum => BatchFault::HeaderChecksum,
        SealError::Version(version) => BatchFault::Version(version),
    })?;
    let header = Header::read(block).ok_or(BatchFault::Field)?;
    let sound = HEADER_BLOCKS_AT.get(block) == Some(HEADER_BLOCKS)
        && (1..=DESCRIPTORS_MAX).contains(&usize::from(header.records))
        && header.payload_blocks as usize <= PAYLOAD_BLOCKS_MAX
        && header.prev_blocks <= BATCH_BLOCKS_MAX
        && (1..=NUMBER_MAX).contains(&header.first.0)
        && (1..=NUMBER_MAX).contains(&header.epoch.0)
        && header.prev_epoch <= header.epoch
        && header.committed <= header.last();
    if !sound {
        return Err(BatchFault::Field);
    }
    let mut payload = 1;
    for record in descriptors(block, &header) {
        let record = record.ok_or(BatchFault::Field)?;
        let blocks = record.payload_blocks();
        let shape = match record.kind {
            Kind::Write => record.blocks > 0,
            Kind::Zero { .. } => record.blocks > 0 && record.blocks <= ZERO_BLOCKS_MAX,
            Kind::Epoch | Kind::Membership | Kind::Volumes => {
                record.blocks == 1 && header.records == 1
            }
            Kind::Demote => record.blocks == 0 && header.records == 1,
        };
        if !shape || record.payload != if blocks == 0 { 0 } else { payload } {
            return Err(BatchFault::Field);
        }
        payload = payload.checked_add(blocks).ok_or(BatchFault::Field)?;
    }
    if payload != 1 + header.payload_blocks {
        return Err(BatchFault::Field);
    }
    Ok(header)
}

/// The records of a header block; `None` for one that makes no sense.
pub fn descriptors<'a>(
    block: &'a [u8],
    header: &Header,
) -> impl Iterator<Item = Option<Descriptor>> + 'a {
    block[Header::BYTES..]
        .chunks_exact(Descriptor::BYTES)
        .take(usize::from(header.records))
        .map(Descriptor::read)
}

/// Checks a whole batch, header and payload.
///
/// # Errors
/// What is wrong with it.
pub fn verify(bytes: &[u8]) -> Result<Header, BatchFault> {
    let header = read_header(bytes)?;
    if bytes.len() != header.blocks() as usize * BLOCK_BYTES {
        return Err(BatchFault::Short);
    }
    let mut crcs = bytes[header.crcs_at()..BLOCK_BYTES].chunks_exact(4);
    for record in descriptors(bytes, &header).flatten() {
        for index in 0..record.payload_blocks() {
            let at = (record.payload + index) as usize * BLOCK_BYTES;
            let crc = block_crc(
                record.volume,
                record.block + u64::from(index),
                &bytes[at..at + BLOCK_BYTES],
            );
            if crcs.next().and_then(u32::read) != Some(crc) {
                return Err(BatchFault::Payload(record.payload + index));
            }
        }
    }
    Ok(header)
}

/// The CRC that a verified batch carries for its payload block `block`, counted with the header as in [`Descriptor::payload`].
///
/// # Panics
/// If there is no such block.
#[must_use]
pub fn crc_of(bytes: &[u8], block: u32) -> u32 {
    let header = Header::read(bytes).expect("a batch has a header");
    assert!(block > 0 && block <= header.payload_blocks);
    let crc = (header.crcs_at() + (block as usize - 1) * 4).get(bytes);
    crc.expect("the header has one for each payload block")
}

/// The config in a verified batch that begins an epoch or changes the membership.
#[must_use]
pub fn config_of(bytes: &[u8], header: &Header) -> Option<ClusterConfig> {
    let record = descriptors(bytes, header).next()??;
    if !matches!(record.kind, Kind::Epoch | Kind::Membership) {
        return None;
    }
    BLOCK_BYTES.get(bytes)
}

/// The table in a verified batch that changes the volumes.
#[must_use]
pub fn volumes_of(bytes: &[u8], header: &Header) -> Option<Volumes> {
    let record = descriptors(bytes, header).next()??;
    if record.kind != Kind::Volumes {
        return None;
    }
    BLOCK_BYTES.get(bytes)
}

/// Fills the payload block of a record that changes the volumes.
pub fn write_volumes(volumes: &Volumes, block: &mut [u8]) {
    block.fill(0);
    volumes.write(block);
}

/// Fills the payload block of an epoch or membership record.
pub fn write_config(config: &ClusterConfig, block: &mut [u8]) {
    block.fill(0);
    config.write(block);
}

#[cfg(test)]
mod tests;
