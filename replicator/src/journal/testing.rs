//! Test fixtures: batches, rings and superblocks, built with the real encoders.

use std::collections::BTreeSet;

use crate::io::disk::BlockRead;
use crate::io::disk::DiskError;
use crate::journal::batch::{Draft, Header, Kind, Place, write_config};
use crate::journal::log::Tail;
use crate::meta::config::{ClusterConfig, Name, Standing};
use crate::meta::label::LABEL_BLOCKS;
use crate::meta::superblock::{Superblock, VolumeRecord};
use crate::types::*;

/// The smallest journal.
pub(crate) const JOURNAL_BYTES: u64 = 16 << 20;

/// The size of the smallest journal's ring.
pub(crate) const RING_BLOCKS: u64 = JOURNAL_BYTES / BLOCK_BYTES_U64 - LABEL_BLOCKS;

pub(crate) const UUID: ResourceUuid = ResourceUuid(0x1111_2222);
pub(crate) const HISTORY: HistoryId = HistoryId(0x3333_4444);

pub(crate) fn config(version: u64) -> ClusterConfig {
    let nodes = ["a", "b", "c"].into_iter().zip(1..);
    ClusterConfig {
        version,
        level: 0,
        nodes: nodes
            .map(|(name, incarnation)| Standing {
                name: Name::from(name).unwrap(),
                incarnation: Incarnation(incarnation),
                voter: true,
                member: incarnation < 3,
                joining: false,
                stopped: false,
            })
            .collect(),
    }
}

/// The superblock of a node that belongs to the resource and has applied nothing.
pub(crate) fn superblock() -> Superblock {
    Superblock {
        version: 1,
        resource: Name::from("pbx").unwrap(),
        node: Name::from("a").unwrap(),
        incarnation: Incarnation(1),
        uuid: UUID,
        history: HISTORY,
        promised: Epoch(1),
        promised_to: Name::from("a").unwrap(),
        lease_ms: 1000,
        journal_bytes: JOURNAL_BYTES,
        volumes: std::iter::once(VolumeRecord {
            name: Name::from("db").unwrap(),
            bytes: 1 << 30,
        })
        .collect(),
        ..Superblock::default()
    }
}

/// An encoded batch and its ring position.
#[derive(Clone, Debug)]
pub(crate) struct TestBatch {
    pub(crate) header: Header,
    pub(crate) position: u64,
    pub(crate) bytes: Vec<u8>,
}

impl TestBatch {
    pub(crate) fn blocks(&self) -> u64 {
        u64::from(self.header.blocks())
    }

    pub(crate) fn end(&self) -> u64 {
        self.position + self.blocks()
    }

    /// The end of a log that ends with this batch.
    pub(crate) fn tail(&self) -> Tail {
        Tail {
            id: self.header.last_id(),
            position: self.end(),
            blocks: self.header.blocks(),
            checksum: self.header.checksum,
        }
    }
}

/// Builds batches, each chained to the previous one.
#[derive(Clone, Debug)]
pub(crate) struct Chain {
    pub(crate) uuid: ResourceUuid,
    pub(crate) history: HistoryId,
    pub(crate) epoch: Epoch,
    pub(crate) committed: Seq,
    pub(crate) tail: Tail,
}

impl Chain {
    pub(crate) fn new() -> Self {
        Self {
            uuid: UUID,
            history: HISTORY,
            epoch: Epoch(1),
            committed: Seq(0),
            tail: Tail::default(),
        }
    }

    /// A chain whose first batch begins at `position` of the ring.
    pub(crate) fn at(position: u64) -> Self {
        let mut chain = Self::new();
        chain.tail.position = position;
        chain
    }

    /// Builds one batch of records, each given as (kind, volume, first block, number of blocks).
    /// The payload is synthetic.
    pub(crate) fn make(&mut self, records: &[(Kind, u16, u64, u32)]) -> TestBatch {
        let mut draft = Draft::default();
        let mut bytes = vec![0; BLOCK_BYTES];
        for &(kind, volume, block, blocks) in records {
            let from = bytes.len();
            match kind {
                Kind::Write => {
                    for index in 0..u64::from(blocks) {
                        let fill = (self.tail.id.seq.0 * 131 + block + index) % 251 + 1;
                        bytes.resize(bytes.len() + BLOCK_BYTES, u8::try_from(fill).unwrap());
                    }
                }
                Kind::Epoch | Kind::Membership => {
                    bytes.resize(from + BLOCK_BYTES, 0);
                    write_config(&config(self.epoch.0), &mut bytes[from..]);
                }
                Kind::Volumes => {
                    bytes.resize(from + BLOCK_BYTES, 0);
                    crate::journal::batch::write_volumes(&superblock().volumes, &mut bytes[from..]);
                }
                Kind::Zero { .. } | Kind::Demote => {}
            }
            draft.push(kind, VolumeId(volume), block, blocks, &bytes[from..]);
        }
        let place = Place {
            uuid: self.uuid,
            history: self.history,
            epoch: self.epoch,
            prev: self.tail.id,
            prev_blocks: self.tail.blocks,
            prev_checksum: self.tail.checksum,
            committed: self.committed,
        };
        let header = draft.write_header(&place, &mut bytes[..BLOCK_BYTES]);
        let made = TestBatch {
            header,
            position: self.tail.position,
            bytes,
        };
        self.tail = made.tail();
        made
    }

    /// One batch that writes `blocks` blocks.
    pub(crate) fn write(&mut self, blocks: u32) -> TestBatch {
        let block = self.tail.id.seq.0 * 8;
        self.make(&[(Kind::Write, 0, block, blocks)])
    }

    /// The record that begins `epoch`.
    pub(crate) fn epoch(&mut self, epoch: u64) -> TestBatch {
        self.epoch = Epoch(epoch);
        self.make(&[(Kind::Epoch, 0, 0, 1)])
    }

    /// The record that ends the epoch.
    pub(crate) fn demote(&mut self) -> TestBatch {
        self.make(&[(Kind::Demote, 0, 0, 0)])
    }
}

/// A journal on a disk that can fail.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) bytes: Vec<u8>,
    /// The blocks whose reads fail.
    pub(crate) unreadable: BTreeSet<u64>,
    /// The number of reads so far.
    pub(crate) reads: usize,
    /// Whether the disk reports its holes.
    pub(crate) sparse: bool,
}

impl Disk {
    pub(crate) fn blank() -> Self {
        Self {
            bytes: vec![0; usize::try_from(JOURNAL_BYTES).unwrap()],
            unreadable: BTreeSet::new(),
            reads: 0,
            sparse: false,
        }
    }

    pub(crate) fn with<'a>(batches: impl IntoIterator<Item = &'a TestBatch>) -> Self {
        let mut disk = Self::blank();
        for batch in batches {
            disk.put(batch);
        }
        disk
    }

    /// Block `position` of the ring.
    pub(crate) fn block(&mut self, position: u64) -> &mut [u8] {
        let at = usize::try_from(LABEL_BLOCKS + position % RING_BLOCKS).unwrap() * BLOCK_BYTES;
        &mut self.bytes[at..at + BLOCK_BYTES]
    }

    /// Writes a batch at its ring position.
    pub(crate) fn put(&mut self, batch: &TestBatch) {
        self.put_at(batch.position, &batch.bytes);
    }

    /// Writes bytes at a ring position. They may end within a block.
    pub(crate) fn put_at(&mut self, position: u64, bytes: &[u8]) {
        for (index, bytes) in (0..).zip(bytes.chunks(BLOCK_BYTES)) {
            self.block(position + index)[..bytes.len()].copy_from_slice(bytes);
        }
    }
}

impl BlockRead for Disk {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.reads += 1;
        assert!(offset.is_multiple_of(BLOCK_BYTES_U64));
        assert!(!buffer.is_empty() && buffer.len().is_multiple_of(BLOCK_BYTES));
        let first = offset / BLOCK_BYTES_U64;
        let blocks = first..first + buffer.len() as u64 / BLOCK_BYTES_U64;
        if self.unreadable.iter().any(|b| blocks.contains(b)) {
            return Err(DiskError::Os(5));
        }
        let at = usize::try_from(offset).unwrap();
        let bytes = self.bytes.get(at..at + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(DiskError::Short)?);
        Ok(())
    }

    fn next_data(&mut self, offset: u64) -> Option<u64> {
        if !self.sparse {
            return Some(offset);
        }
        let mut blocks = (0..).zip(self.bytes.chunks_exact(BLOCK_BYTES));
        let is_there = |(block, bytes): &(u64, &[u8])| {
            let there = self.unreadable.contains(block) || bytes.iter().any(|&b| b != 0);
            block * BLOCK_BYTES_U64 >= offset && there
        };
        blocks.find(is_there).map(|(b, _)| b * BLOCK_BYTES_U64)
    }
}
