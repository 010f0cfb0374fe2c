//! Assembles the newest contents of blocks, for reads and for writes that cover a block in part.
//! They come from the log, from a repair, or from the store, in that order. A read never returns
//! uncommitted data (P5).

use std::ops::Range;

use super::request::{Edge, Work};
use super::{CLIENT_BLOCKS_MIN, Clients, Context};
use crate::disk::{Disk, LoadFor};
use crate::io::Answer;
use crate::memory::{Buffer, Memory, Purpose};
use crate::replica::common::peer::Peer;
use crate::replica::common::repairs::{Demand, repair_io};
use crate::replica::common::store_reads::{BlockBuffer, Reader, RequestKey};
use crate::store::extents::Source;
use crate::store::sums::BlockSum;
use crate::types::*;
use crate::view::{Contents, Unapplied};

/// The result of one attempt to assemble blocks.
pub(super) enum Gathered<B> {
    Complete(BlockBuffer<B>),
    /// A store read for the missing blocks has started.
    Reading,
    /// Memory, a journal read or a repair is needed first. Holds the blocks assembled so far.
    Waiting(Option<BlockBuffer<B>>),
    /// One block has no good copy on any node.
    Lost,
}

/// The state of a write's edges. The maximum of two states is their combined state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Edges {
    Known,
    Waiting,
    /// The old contents have no good copy on any node.
    Lost,
}

/// Whether every record about these blocks is committed.
fn is_committed<M: Memory>(cx: &Context<'_, M>, volume: VolumeId, range: &Range<u64>) -> bool {
    let mut at = range.start;
    while let Some(extent) = cx.disk.overlay().first_overlap(volume, at, range.end) {
        let lacks = |p: &Peer| p.is_connected() && p.acked() < extent.seq;
        if extent.seq > cx.disk.committed() && !planted!(UncommittedRead)
            || planted!(ReadsWaitForAll) && cx.peers.iter().any(lacks)
        {
            return false;
        }
        at = extent.end();
    }
    true
}

impl<B: Buffer> Clients<B> {
    /// Implements `Replica::unapplied`.
    pub(crate) fn unapplied<M: Memory<Buffer = B>>(
        &self,
        disk: &Disk<M>,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> impl Iterator<Item = Unapplied> {
        let Range { mut start, end } = blocks;
        std::iter::from_fn(move || {
            if start >= end || planted!(MapForgetsUnapplied) {
                return None;
            }
            let extent = disk.overlay().first_overlap(volume, start, end);
            let applied_to = extent.map_or(end, |e| e.start.clamp(start, end));
            let (first, blocks, contents) =
                if let Some((first, blocks)) = disk.sums().first_data(volume, start..applied_to) {
                    (first, blocks, Contents::Anything)
                } else {
                    let part = extent?.within(start, end);
                    let contents = match part.source {
                        Source::Zero { may_deallocate } if part.seq <= disk.committed() => {
                            Contents::Zeroes { may_deallocate }
                        }
                        Source::Zero { .. } | Source::Batch { .. } => Contents::Anything,
                    };
                    (part.start, part.blocks, contents)
                };
            start = first + blocks;
            Some(Unapplied {
                start: first,
                blocks,
                contents,
            })
        })
    }

    pub(crate) fn retry_reads<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        let mut at = 0;
        while let Some(&slot) = self.waiting_reads.get(at) {
            if self.try_read(cx, slot) {
                self.waiting_reads.swap_remove(at);
            } else {
                at += 1;
            }
        }
    }

    /// Advances a read. Returns `false` if it must be retried.
    pub(super) fn try_read<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        slot: u32,
    ) -> bool {
        let Some(read) = self.requests.read_mut(slot) else {
            return true;
        };
        let (volume, range) = (read.span.volume, read.span.blocks());
        if !cx.role.is_established() || !is_committed(cx, volume, &range) {
            return false;
        }
        let partial = read.blocks.take();
        match self.gather(
            cx,
            volume,
            range,
            partial,
            Reader::Client(self.requests.key(slot)),
        ) {
            Gathered::Complete(blocks) => self.answer_read(cx, slot, blocks),
            Gathered::Reading => {}
            Gathered::Waiting(blocks) => {
                if let Some(read) = self.requests.read_mut(slot) {
                    read.blocks = blocks;
                }
                return false;
            }
            Gathered::Lost => self.fail(cx.env, slot),
        }
        true
    }

    fn answer_read<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        slot: u32,
        blocks: BlockBuffer<B>,
    ) {
        let Some(span) = self.requests.read_mut(slot).map(|read| read.span) else {
            return;
        };
        let buffer = blocks.into_buffer();
        let length = usize::try_from(span.length).expect("1 MiB at most");
        self.finish(
            cx,
            slot,
            Answer::Data {
                buffer,
                start: span.start_in_block(),
                length,
            },
        );
    }

    /// Handles a finished store read for a client's read.
    pub(crate) fn on_read<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        key: RequestKey,
        blocks: BlockBuffer<B>,
    ) {
        let Some(Work::Read(read)) = self.requests.get_mut(key) else {
            if planted!(LeakedRead) {
                std::mem::forget(blocks);
            }
            return;
        };
        if blocks.is_full() {
            self.answer_read(cx, key.slot, blocks);
        } else {
            read.blocks = Some(blocks);
            self.waiting_reads.push(key.slot);
        }
    }

    /// Handles a finished store read for an edge of a write.
    pub(crate) fn on_edge_read(&mut self, key: RequestKey, which: usize, old: BlockBuffer<B>) {
        if let Some(Work::Write(write)) = self.requests.get_mut(key)
            && let Some(edge) = &mut write.edges[which]
        {
            (edge.old, edge.is_reading) = (Some(old), false);
        }
    }

    pub(super) fn gather<M: Memory<Buffer = B>>(
        &self,
        cx: &mut Context<'_, M>,
        volume: VolumeId,
        range: Range<u64>,
        partial: Option<BlockBuffer<B>>,
        reader: Reader,
    ) -> Gathered<B> {
        let purpose = match reader {
            Reader::Edge(..) => Purpose::Edge,
            Reader::LostBlock(_) => Purpose::Core,
            _ => Purpose::Client,
        };
        let blocks = partial.or_else(|| {
            let count = u32::try_from(range.end - range.start).expect("at most 257 blocks");
            // Reads must leave the reserve free. Otherwise the driver could not submit the writes
            // that already hold memory, and only those would release it.
            let free = cx.env.memory().free_blocks(purpose);
            let is_enough = purpose != Purpose::Client || free >= count + CLIENT_BLOCKS_MIN;
            let buffer = is_enough.then(|| cx.env.alloc(purpose, count)).flatten()?;
            Some(BlockBuffer::new(
                volume,
                range.start,
                buffer,
                cx.disk.generation(),
            ))
        });
        let Some(mut blocks) = blocks else {
            return Gathered::Waiting(None);
        };
        // Keep the blocks that were copied: under memory pressure their batches may be evicted
        // before the rest arrives.
        let wait =
            |blocks: BlockBuffer<B>| Gathered::Waiting(Some(blocks).filter(|b| !b.is_untouched()));
        if let Some(entry) = self.fill_from_log(cx.disk, &mut blocks) {
            // Repairs must wait: they fill every missing block, and their copy is older than the
            // evicted batch.
            cx.disk.load(cx.env, entry, LoadFor::Read);
            return wait(blocks);
        }
        let filled = cx.repairs.fill(repair_io!(cx), &mut blocks, Demand::Client);
        if !filled.lost.is_empty() {
            Gathered::Lost
        } else if filled.is_pending {
            wait(blocks)
        } else if blocks.is_full() {
            Gathered::Complete(blocks)
        } else {
            cx.reads.start(cx.env, cx.disk, reader, blocks);
            Gathered::Reading
        }
    }

    /// Copies the blocks that unapplied records hold. Returns a log entry that must first be read
    /// back from the journal, if there is one.
    fn fill_from_log<M: Memory<Buffer = B>>(
        &self,
        disk: &Disk<M>,
        blocks: &mut BlockBuffer<B>,
    ) -> Option<u64> {
        let (volume, range, mut evicted) = (blocks.volume(), blocks.range(), None);
        let mut at = range.start;
        while let Some(extent) = disk.overlay().first_overlap(volume, at, range.end) {
            at = extent.end();
            let part = extent.within(range.start, range.end);
            let batch = match part.source {
                Source::Batch { entry, .. } => match disk.log().entry(entry) {
                    Some(entry) => entry.buffer.as_ref(),
                    None => self.batch.buffer(),
                },
                Source::Zero { .. } => None,
            };
            for block in part.start..part.end() {
                if blocks.has(block) {
                    continue;
                }
                match (part.source, batch) {
                    (Source::Zero { .. }, _) => blocks.put(block, None),
                    (Source::Batch { block: first, .. }, Some(batch)) => {
                        let index = usize::try_from(block - part.start).expect("inside a batch");
                        let from = (first as usize + index) * BLOCK_BYTES;
                        blocks.put(block, Some(&batch.bytes()[from..from + BLOCK_BYTES]));
                    }
                    (Source::Batch { entry, .. }, None) => evicted = evicted.or(Some(entry)),
                }
            }
        }
        evicted
    }

    /// Checks whether the old contents of a parked write's edges are known, and fetches them if
    /// not.
    pub(super) fn resolve_edges<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        slot: u32,
    ) -> Edges {
        let span = self.requests.parked_write(slot).span;
        if self.overlaps_set_aside(span) {
            return Edges::Waiting;
        }
        let mut edges = std::mem::take(&mut self.requests.parked_write(slot).edges);
        let mut state = Edges::Known;
        for (which, edge) in edges.iter_mut().enumerate() {
            let Some(edge) = edge else { continue };
            let reader = Reader::Edge(self.requests.key(slot), which);
            state = state.max(self.resolve_edge(cx, span.volume, edge, reader));
        }
        self.requests.parked_write(slot).edges = edges;
        state
    }

    fn resolve_edge<M: Memory<Buffer = B>>(
        &self,
        cx: &mut Context<'_, M>,
        volume: VolumeId,
        edge: &mut Edge<B>,
        reader: Reader,
    ) -> Edges {
        if edge.is_reading {
            return Edges::Waiting;
        }
        let range = edge.block..edge.block + 1;
        let newest = cx
            .disk
            .overlay()
            .first_overlap(volume, range.start, range.end);
        let newest = newest.map(|extent| extent.seq);
        // Old contents are reused while they are provably current. A write may wait for room, which
        // only an apply frees; if every apply forced a new read, it could wait forever.
        let is_current = |old: &BlockBuffer<B>| match newest {
            Some(_) => edge.source == newest,
            None if cx.repairs.overlaps(volume, range.clone()) => false,
            None if old.generation() == cx.disk.generation() => true,
            None => match cx.disk.sums().sum_for_sure(volume, edge.block) {
                BlockSum::UNKNOWN => false,
                sum => sum.admits(volume, edge.block, old.bytes(edge.block)),
            },
        };
        if edge
            .old
            .as_ref()
            .is_some_and(|old| old.is_full() && is_current(old))
        {
            return Edges::Known;
        }
        edge.source = newest;
        let partial = edge.old.take().filter(|old| !old.is_full());
        match self.gather(cx, volume, range, partial, reader) {
            Gathered::Complete(old) => {
                edge.old = Some(old);
                return Edges::Known;
            }
            Gathered::Reading => edge.is_reading = true,
            Gathered::Waiting(partial) => edge.old = partial,
            Gathered::Lost => return Edges::Lost,
        }
        Edges::Waiting
    }
}
