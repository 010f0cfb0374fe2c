//! The state of each request, in a table of fixed size.

use std::ops::Range;

use super::shares::Share;
use crate::disk::{Cost, Disk};
use crate::io::ClientOp;
use crate::memory::Memory;
use crate::replica::common::store_reads::{BlockBuffer, RequestKey};
use crate::types::*;
use crate::write_lease::WriterId;

/// A range of bytes in a volume.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) volume: VolumeId,
    pub(super) offset: u64,
    pub(super) length: u64,
}

impl Span {
    /// The bytes that a request covers. Empty for a flush.
    pub(super) fn of<B>(op: &ClientOp<'_, B>) -> Self {
        let (volume, offset, length) = match *op {
            ClientOp::Read {
                volume,
                offset,
                length,
            }
            | ClientOp::Write {
                volume,
                offset,
                length,
                ..
            } => (volume, offset, u64::from(length)),
            ClientOp::Zero {
                volume,
                offset,
                length,
                ..
            } => (volume, offset, length),
            ClientOp::Flush => (VolumeId(0), 0, 0),
        };
        Self {
            volume,
            offset,
            length,
        }
    }

    /// The blocks that the span touches.
    pub(super) fn blocks(self) -> Range<u64> {
        self.offset / BLOCK_BYTES_U64..(self.offset + self.length).div_ceil(BLOCK_BYTES_U64)
    }

    pub(super) fn block_count(self) -> u32 {
        let blocks = self.blocks();
        u32::try_from(blocks.end - blocks.start).expect("at most 2^14 + 1 blocks")
    }

    /// The part of the log that a write of data to this span takes.
    pub(super) fn share(self) -> Share {
        Share {
            volume: self.volume,
            blocks: self.block_count(),
        }
    }

    /// The cost of a write that begins at the span's start, and takes `share` of the log.
    pub(super) fn cost<M: Memory>(self, share: Share, disk: &Disk<M>) -> Option<Cost> {
        let first = self.blocks().start;
        disk.cost_of_write(self.volume, first..first + u64::from(share.blocks))
    }

    pub(super) fn shares_block_with(self, other: Self) -> bool {
        let (a, b) = (self.blocks(), other.blocks());
        self.volume == other.volume && a.start < b.end && b.start < a.end
    }

    /// The offset of the span within its first block.
    pub(super) fn start_in_block(self) -> usize {
        usize::try_from(self.offset % BLOCK_BYTES_U64).expect("below 4096")
    }

    /// The bytes of `block` that the span covers.
    pub(super) fn covered(self, block: u64) -> Range<usize> {
        let begin = block * BLOCK_BYTES_U64;
        let end = (self.offset + self.length).min(begin + BLOCK_BYTES_U64);
        let index = |at| usize::try_from(at - begin).expect("inside a block");
        index(self.offset.max(begin))..index(end)
    }
}

#[derive(Debug)]
pub(super) struct Read<B> {
    pub(super) span: Span,
    /// The blocks that are assembled so far.
    pub(super) blocks: Option<BlockBuffer<B>>,
}

#[derive(Debug)]
pub(super) enum Payload<B> {
    Data(B),
    Zeroes { may_deallocate: bool },
}

/// A block that a write covers only in part. Records hold whole blocks, so its old contents must be
/// read first.
#[derive(Debug)]
pub(super) struct Edge<B> {
    pub(super) block: u64,
    pub(super) old: Option<BlockBuffer<B>>,
    pub(super) is_reading: bool,
    /// The unapplied record that `old` came from, or `None` if it came from the store.
    pub(super) source: Option<Seq>,
}

/// The sender of a request, as far as write leases are concerned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// A client without a claim.
    Plain,
    Writer(WriterId),
}

#[derive(Debug)]
pub(super) struct Write<B> {
    pub(super) origin: Origin,
    pub(super) span: Span,
    pub(super) payload: Payload<B>,
    /// The first and the last block, if they are covered in part.
    pub(super) edges: [Option<Edge<B>>; 2],
}

impl<B> Write<B> {
    pub(super) fn new(origin: Origin, span: Span, payload: Payload<B>) -> Self {
        let edge = |block| {
            let is_partial = span.covered(block) != (0..BLOCK_BYTES);
            is_partial.then_some(Edge {
                block,
                old: None,
                is_reading: false,
                source: None,
            })
        };
        let (first, last) = (span.blocks().start, span.blocks().end - 1);
        let edges = [edge(first), edge(last).filter(|_| last != first)];
        Self {
            origin,
            span,
            payload,
            edges,
        }
    }

    /// The part of the log that this write takes. Zeroing of any length takes one block.
    pub(super) fn share(&self) -> Share {
        match self.payload {
            Payload::Data(_) => self.span.share(),
            Payload::Zeroes { .. } => Share {
                volume: self.span.volume,
                blocks: 1,
            },
        }
    }
}

/// The work that remains for a request.
#[derive(Debug)]
pub(super) enum Work<B> {
    /// The slot is unused.
    Free,
    Read(Read<B>),
    /// A write that has no place in the log yet.
    Write(Write<B>),
    /// Only the answer is left.
    Answer,
}

#[derive(Debug)]
struct Slot<B> {
    req: ReqId,
    /// Changes whenever a disk read for this slot must be ignored.
    generation: u32,
    work: Work<B>,
}

#[derive(Debug)]
pub(super) struct Requests<B> {
    slots: Vec<Slot<B>>,
    free: Vec<u32>,
}

impl<B> Requests<B> {
    pub(super) fn new(capacity: u32) -> Self {
        let slot = |_| Slot {
            req: ReqId(0),
            generation: 0,
            work: Work::Free,
        };
        Self {
            slots: (0..capacity).map(slot).collect(),
            free: (0..capacity).rev().collect(),
        }
    }

    pub(super) fn slots(&self) -> Range<u32> {
        0..u32::try_from(self.slots.len()).expect("the capacity is a u32")
    }

    pub(super) fn free(&self) -> u32 {
        u32::try_from(self.free.len()).expect("the capacity is a u32")
    }

    pub(super) fn in_use(&self) -> u32 {
        self.slots().end - self.free()
    }

    pub(super) fn is_used(&self, slot: u32) -> bool {
        !matches!(self.work(slot), Work::Free)
    }

    pub(super) fn insert(&mut self, req: ReqId, work: Work<B>) -> u32 {
        let slot = self.free.pop().expect("the driver respects the capacity");
        let entry = &mut self.slots[slot as usize];
        (entry.req, entry.work) = (req, work);
        slot
    }

    pub(super) fn remove(&mut self, slot: u32) -> ReqId {
        *self.work_mut(slot) = Work::Free;
        self.abandon_reads(slot);
        self.free.push(slot);
        self.slots[slot as usize].req
    }

    pub(super) fn clear(&mut self) {
        for slot in self.slots() {
            if self.is_used(slot) {
                self.remove(slot);
            }
        }
    }

    /// Invalidates the keys of the disk reads that are in flight for `slot`.
    pub(super) fn abandon_reads(&mut self, slot: u32) {
        let generation = &mut self.slots[slot as usize].generation;
        *generation = generation.wrapping_add(1);
    }

    pub(super) fn key(&self, slot: u32) -> RequestKey {
        RequestKey {
            slot,
            generation: self.slots[slot as usize].generation,
        }
    }

    /// The work of a request, unless `key` has been invalidated.
    pub(super) fn get_mut(&mut self, key: RequestKey) -> Option<&mut Work<B>> {
        let entry = &mut self.slots[key.slot as usize];
        (entry.generation == key.generation).then_some(&mut entry.work)
    }

    pub(super) fn work(&self, slot: u32) -> &Work<B> {
        &self.slots[slot as usize].work
    }

    pub(super) fn work_mut(&mut self, slot: u32) -> &mut Work<B> {
        &mut self.slots[slot as usize].work
    }

    pub(super) fn read_mut(&mut self, slot: u32) -> Option<&mut Read<B>> {
        match self.work_mut(slot) {
            Work::Read(read) => Some(read),
            _ => None,
        }
    }

    pub(super) fn parked_write(&mut self, slot: u32) -> &mut Write<B> {
        match self.work_mut(slot) {
            Work::Write(write) => write,
            _ => unreachable!("only writes are parked"),
        }
    }
}
