//! The batch: the unit that is journaled and sent. It has the same bytes on every node.
//!
//! ```text
//! block 0    header: 128 bytes | descriptors: 32 bytes each | payload CRCs: 4 bytes each | zeroes
//! block 1..  payload blocks, in the order of the descriptors
//! ```
//!
//! Each descriptor is one record, and record `i` has the sequence number `first + i`.
//!
//! The header's `checksum` covers the entire header block, including the CRC of every payload
//! block, so it identifies the entire batch. The next header repeats it as `prev_checksum`, which
//! chains the batches together. A payload CRC is seeded with the volume and block number, so a
//! misdirected block fails verification.

pub mod labels;

use arrayvec::ArrayVec;

use crate::checksum::{SHORT_BYTES, Seal, SealError};
use crate::layout::{Field, Place as _, write_items};
use crate::meta::bookmark::UnixMs;
use crate::meta::config::ClusterConfig;
use crate::meta::volumes::Volumes;
use crate::meta::write_leases::WriteLeases;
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

/// The [`Descriptor::block`] of a [`Kind::Volumes`] record that carries the write leases. The
/// volume table has the block 0.
pub const WRITE_LEASES_BLOCK: u64 = 1;

/// The [`Descriptor::block`] of a [`Kind::Volumes`] record that carries a bookmark's name.
pub(crate) const BOOKMARK_BLOCK: u64 = 2;

/// The offset of the Primary's time of day in the header.
const TIME_AT: usize = 96;

const SEAL: Seal = Seal {
    magic: 0x4843_5441_424c_5052, // "RPLBATCH"
    version: JOURNAL_VERSION,
    checksum_at: 124,
};
/// The offset of the field that counts the header blocks. The count is always one.
const HEADER_BLOCKS_AT: usize = 10;
const HEADER_BLOCKS: u16 = 1;
const _: () = assert!(
    Header::BYTES + DESCRIPTORS_MAX * Descriptor::BYTES + PAYLOAD_BLOCKS_MAX * 4 <= BLOCK_BYTES
);

/// The kind of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Writes payload blocks.
    Write,
    /// Makes blocks read as zeroes, without payload.
    Zero {
        /// Whether the stores may deallocate the blocks.
        may_deallocate: bool,
    },
    /// Begins an epoch; its payload block holds a config.
    Epoch,
    /// Changes the membership; its payload block holds a config.
    Membership,
    /// Ends an epoch cleanly.
    Demote,
    /// Replaces a table about the volumes; its payload block holds the new volume table, or the new
    /// write leases ([`Descriptor::is_write_leases`]). A bookmark record has this kind too.
    Volumes,
}

/// One record of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Descriptor {
    /// The kind of record.
    pub kind: Kind,
    /// The affected volume, or 0 for a control record.
    pub volume: VolumeId,
    /// The first affected block.
    pub block: u64,
    /// The number of affected blocks.
    pub blocks: u32,
    /// The index of the record's first payload block in the batch, where the header is block 0. It
    /// is 0 for a record without payload.
    pub payload: u32,
}

/// The fixed fields of a batch's header block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The resource.
    pub uuid: ResourceUuid,
    /// The history.
    pub history: HistoryId,
    /// The epoch in which all of the batch's records were created.
    pub epoch: Epoch,
    /// The epoch of the preceding record.
    pub prev_epoch: Epoch,
    /// The sequence number of the first record.
    pub first: Seq,
    /// The Primary's committed floor when it created the batch.
    pub committed: Seq,
    /// The size of the preceding batch in blocks, or 0 if there is none.
    pub prev_blocks: u32,
    /// The checksum of the preceding batch, or 0 if there is none.
    pub prev_checksum: u32,
    /// The number of records.
    pub records: u16,
    /// The number of payload blocks.
    pub payload_blocks: u32,
    /// The header's checksum, which identifies the entire batch.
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

/// One byte for the kind, then one byte of flags.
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
    /// Returns the sequence number of the last record.
    #[must_use]
    pub fn last(&self) -> Seq {
        Seq(self.first.0 + u64::from(self.records) - 1)
    }

    /// Returns the id of the last record.
    #[must_use]
    pub fn last_id(&self) -> RecordId {
        RecordId {
            epoch: self.epoch,
            seq: self.last(),
        }
    }

    /// Returns the id of the record that precedes the batch.
    #[must_use]
    pub fn prev_id(&self) -> RecordId {
        RecordId {
            epoch: self.prev_epoch,
            seq: Seq(self.first.0 - 1),
        }
    }

    /// Returns the size of the batch in blocks, including the header.
    #[must_use]
    pub fn blocks(&self) -> u32 {
        1 + self.payload_blocks
    }

    /// Returns the offset of the payload CRCs in the header block.
    fn crcs_at(&self) -> usize {
        Header::BYTES + usize::from(self.records) * Descriptor::BYTES
    }
}

/// Why bytes are not a valid batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchFault {
    /// The magic number is wrong.
    #[error("no batch header")]
    Magic,
    /// The header is damaged.
    #[error("the batch header's checksum is wrong")]
    HeaderChecksum,
    /// The header has another format version.
    #[error("the batch has format version {0}, but this program supports {JOURNAL_VERSION}")]
    Version(u16),
    /// The header's checksum is valid, but its fields are not.
    #[error("the batch header is inconsistent")]
    Field,
    /// The length differs from the length that the header gives.
    #[error("the batch is truncated")]
    Short,
    /// A payload block is damaged.
    #[error("payload block {0} of the batch has a wrong checksum")]
    Payload(u32),
}

/// Returns the CRC of a payload block, seeded with its volume and block number.
#[must_use]
pub fn block_crc(volume: VolumeId, block: u64, bytes: &[u8]) -> u32 {
    assert_eq!(bytes.len(), BLOCK_BYTES);
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&volume.0.to_le_bytes());
    hasher.update(&block.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

/// A batch under construction: its records, and the CRCs of its payload.
#[derive(Debug, Default, Clone)]
pub struct Draft {
    records: ArrayVec<Descriptor, DESCRIPTORS_MAX>,
    crcs: ArrayVec<u32, PAYLOAD_BLOCKS_MAX>,
}

/// The header fields that depend on the batch's position in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// The resource.
    pub uuid: ResourceUuid,
    /// The history.
    pub history: HistoryId,
    /// The current epoch.
    pub epoch: Epoch,
    /// The preceding record.
    pub prev: RecordId,
    /// The size of the preceding batch in blocks.
    pub prev_blocks: u32,
    /// The checksum of the preceding batch.
    pub prev_checksum: u32,
    /// The committed floor.
    pub committed: Seq,
}

impl Draft {
    /// Returns the records added so far.
    #[must_use]
    pub fn records(&self) -> &[Descriptor] {
        &self.records
    }

    /// Returns whether the draft has no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the number of payload blocks added so far.
    #[must_use]
    pub fn payload_blocks(&self) -> u32 {
        u32::try_from(self.crcs.len()).expect("at most 384 blocks")
    }

    /// Whether one more record with this many payload blocks fits.
    #[must_use]
    pub fn fits(&self, payload_blocks: u32) -> bool {
        !self.records.is_full() && self.crcs.remaining_capacity() >= payload_blocks as usize
    }

    /// Adds a record. Its `payload`, which may be empty, follows that of the earlier records.
    ///
    /// # Panics
    /// If the record does not fit, or the payload's length does not match the record.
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

    /// Removes all records.
    pub fn clear(&mut self) {
        self.records.clear();
        self.crcs.clear();
    }

    /// Writes the header block, and returns the header.
    ///
    /// # Panics
    /// If the draft is empty, or `block` is not exactly one block long.
    pub fn write_header(&self, place: &Place, block: &mut [u8]) -> Header {
        self.write_header_at(place, UnixMs(0), block)
    }

    /// Like [`Self::write_header`], with the time of day.
    pub(crate) fn write_header_at(&self, place: &Place, time: UnixMs, block: &mut [u8]) -> Header {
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
        TIME_AT.put(&time, block);
        HEADER_BLOCKS_AT.put(&HEADER_BLOCKS, block);
        write_items(&self.records, &mut block[Header::BYTES..]);
        write_items(&self.crcs, &mut block[header.crcs_at()..]);
        header.checksum = if header.crcs_at() + size_of_val(&self.crcs[..]) <= SHORT_BYTES {
            SEAL.write_short(block)
        } else {
            SEAL.write(block)
        };
        header
    }
}

impl Descriptor {
    /// Returns whether the record's block range does not overflow.
    fn is_valid(&self) -> bool {
        self.block.checked_add(u64::from(self.blocks)).is_some()
    }

    /// Returns whether the record carries the table of write leases.
    #[must_use]
    pub fn is_write_leases(&self) -> bool {
        self.kind == Kind::Volumes && self.block == WRITE_LEASES_BLOCK
    }

    /// Returns whether the record carries the volume table.
    #[must_use]
    pub fn is_volume_table(&self) -> bool {
        self.kind == Kind::Volumes && !self.is_write_leases() && !self.is_bookmark()
    }

    /// Returns whether the record is a bookmark.
    #[must_use]
    pub fn is_bookmark(&self) -> bool {
        self.kind == Kind::Volumes && self.block == BOOKMARK_BLOCK
    }

    /// Returns the number of the record's payload blocks.
    #[must_use]
    pub fn payload_blocks(&self) -> u32 {
        match self.kind {
            Kind::Write | Kind::Epoch | Kind::Membership | Kind::Volumes => self.blocks,
            Kind::Zero { .. } | Kind::Demote => 0,
        }
    }
}

/// Decodes a header block, and checks its checksum and the consistency of its fields.
///
/// # Errors
/// If the block is not a valid header.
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

/// Returns the records of a header block. An invalid record yields `None`.
pub fn descriptors<'a>(
    block: &'a [u8],
    header: &Header,
) -> impl Iterator<Item = Option<Descriptor>> + 'a {
    block[Header::BYTES..]
        .chunks_exact(Descriptor::BYTES)
        .take(usize::from(header.records))
        .map(Descriptor::read)
}

/// Verifies a batch's header and payload.
///
/// # Errors
/// The first fault that is found.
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

/// Returns the CRC that a verified batch stores for its payload block `block`. The header counts as
/// block 0, as in [`Descriptor::payload`].
///
/// # Panics
/// If there is no such block.
#[must_use]
pub fn crc_of(bytes: &[u8], block: u32) -> u32 {
    let header = Header::read(bytes).expect("a batch has a header");
    assert!(block > 0 && block <= header.payload_blocks);
    let crc = (header.crcs_at() + (block as usize - 1) * 4).get(bytes);
    crc.expect("the header has a CRC for each payload block")
}

/// Returns the config in a verified batch, if the batch holds an epoch or membership record.
#[must_use]
pub fn config_of(bytes: &[u8], header: &Header) -> Option<ClusterConfig> {
    let record = descriptors(bytes, header).next()??;
    if !matches!(record.kind, Kind::Epoch | Kind::Membership) {
        return None;
    }
    BLOCK_BYTES.get(bytes)
}

/// Returns the volume table in a verified batch, if the batch holds a volumes record.
#[must_use]
pub fn volumes_of(bytes: &[u8], header: &Header) -> Option<Volumes> {
    let record = descriptors(bytes, header).next()??;
    if !record.is_volume_table() {
        return None;
    }
    BLOCK_BYTES.get(bytes)
}

/// Returns the write leases in a verified batch, if the batch holds a lease record.
#[must_use]
pub fn write_leases_of(bytes: &[u8], header: &Header) -> Option<WriteLeases> {
    let record = descriptors(bytes, header).next()??;
    if !record.is_write_leases() {
        return None;
    }
    BLOCK_BYTES.get(bytes)
}

/// Fills the payload block of a lease record.
pub fn write_write_leases(leases: &WriteLeases, block: &mut [u8]) {
    block.fill(0);
    leases.write(block);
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
