//! Checks that no corrupt batch is journaled or sent (P6), and that reads return only committed
//! writes (P5).

use std::collections::{BTreeMap, BTreeSet};

use replicator::journal::batch::{self, Header, Kind};
use replicator::types::*;

use crate::model::content::stamps_of_block;
use crate::model::node::Node;

/// The position of a client write in the log.
#[derive(Clone, Copy)]
pub(crate) struct Position {
    pub(crate) epoch: u64,
    /// The first record of the write's batch.
    first: u64,
    /// The write's own record.
    pub(crate) seq: u64,
}

/// An index from client writes to the records that carry them.
#[derive(Default)]
pub(crate) struct Batches {
    /// The position of each write, by stamp.
    positions: BTreeMap<u64, Position>,
    /// The batches that are indexed, by epoch and first record.
    indexed: BTreeSet<(u64, u64)>,
}

impl Batches {
    /// Returns the index of the batches through record `at`.
    pub(super) fn fork(&self, at: RecordId) -> Self {
        let mut positions = self.positions.clone();
        positions.retain(|_, position| position.first <= at.seq.0);
        let mut indexed = self.indexed.clone();
        indexed.retain(|(_, first)| *first <= at.seq.0);
        Self { positions, indexed }
    }

    /// Returns the position of a write, if a batch carries it.
    pub(crate) fn position(&self, stamp: u64) -> Option<Position> {
        self.positions.get(&stamp).copied()
    }

    /// Verifies and indexes a complete batch that `node` passes to its journal or to a peer.
    ///
    /// A known batch is verified again only if `may_be_corrupt` is set.
    pub(crate) fn on_batch(
        &mut self,
        node: usize,
        bytes: &[u8],
        header: Option<&Header>,
        to: &str,
        may_be_corrupt: bool,
    ) {
        let is_indexed = |h: &Header| self.indexed.contains(&(h.epoch.0, h.first.0));
        if !may_be_corrupt && header.is_some_and(is_indexed) {
            return;
        }
        let header = batch::verify(bytes)
            .unwrap_or_else(|e| panic!("P6: node {node} passes a corrupt batch to {to}: {e}"));
        let (epoch, first) = (header.epoch.0, header.first.0);
        if !self.indexed.insert((epoch, first)) {
            return;
        }
        for (seq, record) in (first..).zip(batch::descriptors(bytes, &header).flatten()) {
            if record.kind != Kind::Write {
                continue;
            }
            let from = record.payload as usize * BLOCK_BYTES;
            let payload = &bytes[from..from + record.blocks as usize * BLOCK_BYTES];
            for stamp in stamps_in(payload, record.block) {
                self.positions
                    .entry(stamp)
                    .or_insert(Position { epoch, first, seq });
            }
        }
    }

    /// Checks that the blocks of a read reply, from block `first` on, show only committed writes.
    pub(crate) fn check_read(&self, node: &Node, bytes: &[u8], first: u64) {
        let Node {
            index, committed, ..
        } = *node;
        for Position { epoch, seq, .. } in stamps_in(bytes, first).filter_map(|s| self.position(s))
        {
            assert!(
                seq <= committed,
                "P5: node {index} lets a client read record {epoch}.{seq}, but only {committed} is committed"
            );
        }
    }
}

/// Returns the stamps of the writes in consecutive blocks. Blocks that no client write can have
/// produced are skipped, because the oracle reports them.
fn stamps_in(bytes: &[u8], first: u64) -> impl Iterator<Item = u64> {
    let blocks = (first..).zip(bytes.chunks_exact(BLOCK_BYTES));
    let stamps =
        blocks.flat_map(|(block, bytes)| stamps_of_block(bytes, block).unwrap_or_default());
    stamps.filter(|&stamp| stamp != 0)
}
