//! Checks that no journal write overwrites a record that a restart would need (P3).

use std::collections::BTreeMap;

use replicator::journal::batch::Header;
use replicator::journal::log::LogParts;
use replicator::meta::label::LABEL_BLOCKS;

use super::log::LogChecker;
use crate::model::node::Node;

/// The size and the records of a batch in a journal.
#[derive(Clone, Copy)]
struct Extent {
    blocks: u64,
    first: u64,
    last: u64,
}

#[derive(Clone, Default)]
struct Ring {
    /// The batches, by their first journal block.
    batches: BTreeMap<u64, Extent>,
    /// The last record of the log.
    newest: u64,
}

/// The layout of each node's journal.
pub(crate) struct Rings(Vec<Ring>);

impl Rings {
    pub(super) fn new(nodes: usize) -> Self {
        Self(vec![Ring::default(); nodes])
    }

    pub(super) fn fork(&self, node: usize) -> Self {
        let mut fork = Self::new(self.0.len());
        fork.0[node] = self.0[node].clone();
        fork
    }

    pub(super) fn forget(&mut self, node: usize) {
        self.0[node] = Ring::default();
    }

    /// Replaces a node's layout with the one that recovery found.
    pub(crate) fn on_recovery(&mut self, node: usize, parts: &LogParts) {
        let ring = &mut self.0[node];
        ring.batches.clear();
        assert!(
            parts.ring_floor <= parts.start.id.seq.next(),
            "C1: node {node} would not search its journal before record {}, but has older ones",
            parts.ring_floor
        );
        ring.newest = parts.entries.last().map_or(0, |e| e.last.0);
        for entry in &parts.entries {
            let at = LABEL_BLOCKS + entry.position % parts.ring_blocks;
            let (blocks, first, last) = (u64::from(entry.blocks), entry.first.0, entry.last.0);
            ring.batches.insert(
                at,
                Extent {
                    blocks,
                    first,
                    last,
                },
            );
        }
    }

    /// Checks that a batch written at journal block `at` overwrites only applied records.
    pub(crate) fn on_write(&mut self, node: &Node, at: u64, header: &Header, log: &LogChecker) {
        let (blocks, first, last) = (u64::from(header.blocks()), header.first.0, header.last().0);
        let Ring { batches, newest } = &mut self.0[node.index];
        if *newest >= first {
            // The node has cut its tail, so those records are no longer needed.
            batches.retain(|_, batch| batch.first < first);
        }
        *newest = last;
        let before = batches.range(..at).next_back();
        let before = before.filter(|(start, batch)| *start + batch.blocks > at);
        let overlapping = before.into_iter().chain(batches.range(at..at + blocks));
        let starts: Vec<u64> = overlapping.map(|(start, _)| *start).collect();
        let overwritten = starts.iter().filter_map(|start| batches.remove(start));
        let overwritten = overwritten.map(|batch| batch.last).max();
        batches.insert(
            at,
            Extent {
                blocks,
                first,
                last,
            },
        );
        let Some(overwritten) = overwritten.filter(|_| !log.excuses(node)) else {
            return;
        };
        let applied = node.superblock().map_or(0, |s| s.applied.id.seq.0);
        assert!(
            overwritten <= applied,
            "P3: node {} writes record {first} over record {overwritten}, but its superblock has only {applied} applied",
            node.index
        );
    }
}
