//! The log of one node, as what it writes to its journal shows it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use replicator::journal::batch::{self, Kind};
use replicator::meta::config::ClusterConfig;
use replicator::types::{BLOCK_BYTES, VolumeId};

/// A change of one block: volume, block, and the CRC of what it holds then.
pub(super) type Change = (usize, u64, u32);

/// A batch's checksum, and what it changes.
pub(super) type Made = (u32, Rc<Vec<Change>>);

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

/// A node's log, from what it wrote to its journal.
#[derive(Default)]
pub(super) struct NodeLog {
    pub(super) batches: BTreeMap<u64, Journaled>,
    /// The first records of those that are not durable: few at any time, while the log is long.
    pub(super) pending: BTreeSet<u64>,
    /// The configs that they carry, by the first record too.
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

    /// Takes away what is from a record on.
    pub(super) fn cut(&mut self, first: u64) -> BTreeMap<u64, Journaled> {
        self.pending.split_off(&first);
        self.configs.split_off(&first);
        self.batches.split_off(&first)
    }

    /// The newest that is not durable of the last hundred batches through a record.
    pub(super) fn torn(&self, seq: u64) -> Option<&Journaled> {
        self.pending.range(..=seq).next()?;
        let upto = self.batches.range(..=seq).map(|(_, j)| j);
        upto.rev().take(100).find(|j| !j.durable)
    }
}

/// The checksum of a block of zeroes at a place.
pub(super) fn crc_of_zeroes(volume: VolumeId, block: u64) -> u32 {
    thread_local! {
        /// By volume and block, as far as anybody asked.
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
