//! The log of one node, reconstructed from its journal writes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use replicator::journal::batch::{self, Kind};
use replicator::meta::config::ClusterConfig;
use replicator::types::{BLOCK_BYTES, VolumeId};

/// A change of one block: the volume, the block, and the CRC of the new contents.
pub(super) type Change = (usize, u64, u32);

/// The checksum of a batch, and its changes.
pub(super) type Created = (u32, Rc<Vec<Change>>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Batch {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) epoch: u64,
    pub(crate) checksum: u32,
}

/// A batch in a node's journal.
#[derive(Clone, Debug)]
pub(super) struct Journaled {
    pub(super) batch: Batch,
    pub(super) durable: bool,
}

/// The batches in one node's journal, by first record.
#[derive(Default)]
pub(super) struct NodeLog {
    pub(super) batches: BTreeMap<u64, Journaled>,
    /// The first records of the batches that are not durable yet. These are few, while the log is
    /// long.
    pub(super) pending: BTreeSet<u64>,
    /// The configs that the batches carry, by first record.
    pub(super) configs: BTreeMap<u64, Rc<ClusterConfig>>,
    pub(super) checked: u64,
}

impl NodeLog {
    pub(super) fn insert(&mut self, batch: Batch, durable: bool) {
        if durable {
            self.pending.remove(&batch.first);
        } else {
            self.pending.insert(batch.first);
        }
        self.batches
            .insert(batch.first, Journaled { batch, durable });
    }

    /// Removes and returns the batches from record `first` on.
    pub(super) fn cut(&mut self, first: u64) -> BTreeMap<u64, Journaled> {
        self.pending.split_off(&first);
        self.configs.split_off(&first);
        self.batches.split_off(&first)
    }

    /// Returns the newest batch that is not durable, among the last hundred through record `seq`.
    pub(super) fn newest_undurable(&self, seq: u64) -> Option<&Journaled> {
        self.pending.range(..=seq).next()?;
        let upto = self.batches.range(..=seq).map(|(_, j)| j);
        upto.rev().take(100).find(|j| !j.durable)
    }
}

/// Returns the CRC that a block of zeroes has at this position.
pub(super) fn crc_of_zeroes(volume: VolumeId, block: u64) -> u32 {
    thread_local! {
        /// The CRCs computed so far, by volume and block.
        static KNOWN: RefCell<Vec<Vec<u32>>> = const { RefCell::new(Vec::new()) };
    }
    let (of, at) = (
        usize::from(volume.0),
        usize::try_from(block).expect("small"),
    );
    KNOWN.with_borrow_mut(|known| {
        if known.len() <= of {
            known.resize_with(of + 1, Vec::new);
        }
        let known = &mut known[of];
        for block in known.len()..=at {
            known.push(batch::block_crc(volume, block as u64, &[0; BLOCK_BYTES]));
        }
        known[at]
    })
}

fn header_crcs(block: &[u8], records: u16, payload_blocks: u32) -> Vec<u32> {
    let at = 128 + usize::from(records) * 32;
    block[at..at + payload_blocks as usize * 4]
        .chunks_exact(4)
        .map(|c| u32::from_le_bytes(c.try_into().expect("4 bytes")))
        .collect()
}

pub(super) fn changes_of(block: &[u8], header: &batch::Header) -> Vec<Change> {
    let crcs = header_crcs(block, header.records, header.payload_blocks);
    let mut changes = Vec::new();
    for record in batch::descriptors(block, header).flatten() {
        let volume = usize::from(record.volume.0);
        for index in 0..record.blocks {
            let at = record.block + u64::from(index);
            let crc = match record.kind {
                Kind::Write => crcs[(record.payload + index) as usize - 1],
                Kind::Zero { .. } => crc_of_zeroes(record.volume, at),
                _ => continue,
            };
            changes.push((volume, at, crc));
        }
    }
    changes
}
