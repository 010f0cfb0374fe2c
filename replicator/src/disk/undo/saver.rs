//! Copies old blocks from the stores to the rings (U1).
//!
//! The saver works on one *piece* at a time. It lists the blocks, reads them, checks them, and
//! appends one chunk to each ring. The chunks are written while the next piece is read.
//!
//! The hourly chunk comes first, so that the recent one can share its data (U11). If one chunk has
//! all data of a piece, it is written from the buffer of the reads, without a copy.

use std::ops::Range;
use std::task::Poll;

use arrayvec::ArrayVec;

use super::changes::{Change, Changes};
use super::queue::Queue;
use super::rings::Rings;
use crate::disk::pages::Pages;
use crate::env::{Background, DataFile, Env, For};
use crate::io::{DiskError, DiskOp};
use crate::journal::batch::BATCH_BLOCKS_MAX;
use crate::memory::{Buffer, Memory, Purpose};
use crate::store::block_set::BlockSet;
use crate::store::sums::{BlockSum, GROUP_BLOCKS, SumTable, is_zero};
use crate::types::*;
use crate::undo::chunk::{ENTRIES_MAX, Entry, Index, Shared};
use crate::undo::geometry::RingId;

/// The most store reads in flight.
const READS_MAX: u32 = 32;

/// The most chunks in flight.
const CHUNKS_MAX: u32 = 4;

/// The fewest blocks that a piece may read, however small the memory is.
const PIECE_BLOCKS_MIN: u32 = 8;

/// The blocks that a piece reads, however short the disk's queue is (256 KiB). Smaller pieces would
/// make more chunks, whose indexes take room, and which a reader of a point must load.
const STEP_BLOCKS_MIN: u64 = 64;

/// The most blocks that one turn lists. A trim can have billions, and would stall the thread.
const LISTED_MAX: u64 = 1 << 18;

/// The parts of the disk that the saver uses.
pub(super) struct Context<'a, M: Memory> {
    pub(super) env: &'a mut Env<M>,
    pub(super) queue: &'a mut Queue<M::Buffer>,
    pub(super) rings: &'a mut Rings<M::Buffer>,
    pub(super) pages: &'a mut Pages<M::Buffer>,
    pub(super) sums: &'a mut SumTable,
    pub(super) applied: Seq,
}

/// Old blocks of the current piece.
#[derive(Clone, Copy, Debug)]
struct Old {
    entry: Entry,
    /// Whether each ring needs the blocks.
    needed: [bool; 2],
    /// The data block of the buffer that the contents are read into, unless they need no read.
    slot: Option<u32>,
}

impl Old {
    /// Returns the slot, if a chunk has to store its contents.
    fn data_slot(&self) -> Option<u32> {
        self.slot.filter(|_| self.entry.has_data())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    List,
    Read,
    Append(RingId),
}

#[derive(Debug)]
pub(super) struct Saver<B> {
    /// The blocks of the current change that are not listed yet. `None` after the last change.
    change: Option<Change>,
    step: Step,
    piece: ArrayVec<Old, ENTRIES_MAX>,
    /// The volume and block for each data block of the buffer.
    slots: ArrayVec<(VolumeId, u64), ENTRIES_MAX>,
    /// A free block for an index, and then the slots.
    buffer: Option<B>,
    may_share: bool,
    /// The data of the piece's hourly chunk, if the recent chunk shares it.
    shared: Option<Shared>,
    /// The slots whose read has not been issued.
    unread: BlockSet,
    /// The slots whose last read has failed. After a read of several, each is read separately.
    failed: BlockSet,
    /// The blocks that the earlier pieces have read.
    pub(super) read_blocks: u64,
    /// The blocks that were recorded as lost.
    pub(super) lost_blocks: u64,
}

impl<B: Buffer> Saver<B> {
    pub(super) fn new(may_share: bool) -> Self {
        Self {
            change: Some(Change::default()),
            step: Step::List,
            piece: ArrayVec::new(),
            slots: ArrayVec::new(),
            buffer: None,
            may_share,
            shared: None,
            unread: BlockSet::default(),
            failed: BlockSet::default(),
            read_blocks: 0,
            lost_blocks: 0,
        }
    }

    /// Continues to save. Returns `true` once all chunks are written. They still need a commit.
    pub(super) fn poll<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        changes: &mut Changes<'_>,
    ) -> bool {
        loop {
            let step = self.step;
            self.step = match step {
                Step::List if self.change.is_none() => return cx.queue.in_flight == 0,
                Step::List if self.list(cx, changes) => Step::Read,
                Step::Read if self.read(cx) => Step::Append(RingId::Hourly),
                Step::Append(id @ RingId::Hourly) if self.append(cx, id) => {
                    Step::Append(RingId::Recent)
                }
                Step::Append(id @ RingId::Recent) if self.append(cx, id) => {
                    self.read_blocks += self.slots.len() as u64;
                    self.piece.clear();
                    self.slots.clear();
                    (self.buffer, self.shared, self.failed) = (None, None, BlockSet::default());
                    Step::List
                }
                _ => return false,
            };
        }
    }

    /// Lists blocks. Returns `true` once the piece is full, or there are no more.
    fn list<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        changes: &mut Changes<'_>,
    ) -> bool {
        // A hung file keeps its chunks, and must leave enough memory for the largest batch.
        let spare = cx
            .env
            .memory()
            .total_blocks(Purpose::Apply)
            .saturating_sub(BATCH_BLOCKS_MAX);
        let volume = self.change.as_ref().map_or(VolumeId(0), |c| c.volume);
        let step_blocks = cx.env.disk_time().step_blocks(DataFile::Store(volume));
        let slots_max = u64::from((spare / (CHUNKS_MAX + 2)).max(PIECE_BLOCKS_MIN))
            .min(cx.rings.ring(RingId::Recent).blocks() / 4)
            .min(step_blocks.max(STEP_BLOCKS_MIN));
        let mut listed = 0;
        while let Some(mut change) = self.change.clone() {
            if listed >= LISTED_MAX {
                cx.queue.resume_soon(cx.env.now());
                return false;
            }
            if !cx
                .pages
                .load(cx.env, cx.sums, change.volume, change.blocks.clone())
            {
                changes.prefetch(cx.env, cx.pages, cx.sums, &change);
                return false;
            }
            listed += 1 + change.blocks.end - change.blocks.start;
            while !self.piece.is_full()
                && (self.slots.len() as u64) < slots_max
                && let Some(block) = change.blocks.next()
            {
                self.list_block(cx, &change, block);
            }
            self.change = Some(change.clone());
            if !change.blocks.is_empty() {
                break;
            }
            match changes.after(cx.env, cx.pages, cx.sums, &change) {
                Poll::Ready(next) => self.change = next,
                Poll::Pending => return false,
            }
        }
        true
    }

    fn list_block<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        change: &Change,
        block: u64,
    ) {
        let (volume, group) = (change.volume, block / GROUP_BLOCKS);
        let sum = cx.sums.sum(volume, block);
        let is_zero = sum == BlockSum::ZERO && !cx.sums.is_marked(volume, group);
        if change.zeroes && (is_zero || planted!(TrimNotSaved))
            || planted!(LastChangedSkipsSave) && cx.sums.changed(volume, group) > cx.applied
        {
            return;
        }
        let needed = cx
            .rings
            .each
            .each_mut()
            .map(|ring| ring.claim(volume, block));
        if needed == [false; 2] {
            return;
        }
        let is_disowned = sum.is_disowned(cx.sums.changed(volume, group));
        let slot = (!is_zero && !is_disowned).then_some(self.slots.len() as u32);
        if let Some(slot) = slot {
            self.slots.push((volume, block));
            self.unread.add(slot, 1);
        } else if let Some(last) = self.piece.last_mut()
            && (last.needed, last.slot) == (needed, None)
            && (last.entry.volume, last.entry.end(), last.entry.sum) == (volume, block, sum)
            && last.entry.blocks < u16::MAX
        {
            last.entry.blocks += 1;
            return;
        }
        let entry = Entry {
            volume,
            block,
            blocks: 1,
            sum,
        };
        self.piece.push(Old {
            entry,
            needed,
            slot,
        });
    }

    /// Reads the piece's blocks. Returns `true` once all are read and checked.
    fn read<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) -> bool {
        while cx.queue.store_reads < READS_MAX
            && let Some(first) = self.unread.iter().next()
            && let (volume, block) = self.slots[first as usize]
            && cx
                .env
                .disk_time()
                .has_room(Background::Undo, DataFile::Store(volume))
        {
            if self.buffer.is_none() {
                self.buffer = cx.env.alloc(Purpose::Apply, 1 + self.slots.len() as u32);
            }
            let Some(buffer) = &self.buffer else {
                cx.queue.resume_soon(cx.env.now());
                return false;
            };
            let blocks_max = cx.env.disk_time().piece_blocks();
            let continues = |slot: &u32| {
                u64::from(slot - first) < blocks_max
                    && self.unread.has(*slot)
                    && !self.failed.has(first)
                    && self.slots[*slot as usize] == (volume, block + u64::from(slot - first))
            };
            let end = (first + 1..).take_while(continues).last().unwrap_or(first) + 1;
            (first..end).for_each(|slot| self.unread.remove(slot));
            let (offset, buffer) = (
                block * BLOCK_BYTES_U64,
                buffer.slice(1 + first, end - first),
            );
            cx.env.issue(
                For::OldBlocks { first, end },
                DiskOp::StoreRead {
                    volume,
                    offset,
                    buffer,
                },
            );
            cx.queue.store_reads += 1;
        }
        if cx.queue.store_reads > 0 || !self.unread.is_empty() {
            return false;
        }
        self.check();
        true
    }

    pub(super) fn on_read(&mut self, slots: Range<u32>, result: Result<(), DiskError>) {
        if result.is_ok() {
            slots.for_each(|slot| self.failed.remove(slot));
        } else {
            self.failed.add(slots.start, slots.end - slots.start);
            if slots.len() > 1 {
                self.unread.add(slots.start, slots.end - slots.start);
            }
        }
    }

    /// Records each bad block as lost (U4), and drops the data of blocks that hold zeroes.
    fn check(&mut self) {
        for Old { entry, slot, .. } in &mut self.piece {
            if let Some((slot, buffer)) = slot.zip(self.buffer.as_ref()) {
                let data = block_of(buffer, slot);
                if planted!(BadBlockSaved) {
                    entry.sum = BlockSum::of(entry.volume, entry.block, data);
                } else if self.failed.has(slot)
                    || !entry.sum.admits(entry.volume, entry.block, data)
                {
                    entry.sum = BlockSum::UNKNOWN;
                } else if is_zero(data) {
                    entry.sum = BlockSum::ZERO;
                } else if entry.sum == BlockSum::UNKNOWN {
                    // Clients have read these contents, as on an adopted disk.
                    entry.sum = BlockSum::of(entry.volume, entry.block, data);
                }
            }
            if entry.sum == BlockSum::UNKNOWN {
                self.lost_blocks += u64::from(entry.blocks);
            }
        }
    }

    /// Whether the recent chunk lists these blocks as shared. That includes any that only the
    /// hourly ring needs, so that the shared data has no gaps. A repeated save is harmless (U3).
    fn is_shared(&self, old: &Old) -> bool {
        self.shared.is_some() && old.needed[RingId::Hourly as usize]
    }

    /// Returns the blocks that a ring's chunk holds itself.
    fn own(&self, id: RingId) -> impl Iterator<Item = &Old> {
        self.piece
            .iter()
            .filter(move |old| old.needed[id as usize] && !self.is_shared(old))
    }

    /// Appends the blocks that a ring needs. Returns `false` if that has to wait.
    fn append<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>, id: RingId) -> bool {
        let blocks = loop {
            if !cx.rings.is_committed(cx.env, cx.queue) || cx.queue.in_flight >= CHUNKS_MAX {
                return false;
            }
            if cx.rings.ring(id).is_empty() || !self.piece.iter().any(|old| old.needed[id as usize])
            {
                return true;
            }
            let blocks = 1 + self.own(id).filter_map(Old::data_slot).count() as u32;
            if cx.rings.make_room(id, blocks) {
                break blocks;
            }
            cx.rings.commit(cx.env, cx.queue);
        };
        let Some(chunk) = self.chunk(cx.env, id, blocks) else {
            cx.queue.resume_soon(cx.env.now());
            return false;
        };
        let bounds = cx.rings.ring(id).bounds();
        let shared = self.piece.iter().filter(|old| self.is_shared(old));
        let index = Index {
            generation: cx.rings.header.generation,
            position: bounds.head,
            applied: cx.applied,
            previous: bounds.chain,
            shared: self.shared,
            entries: shared.chain(self.own(id)).map(|old| old.entry).collect(),
        };
        cx.rings.each[id as usize].append(cx.env, cx.queue, &index, chunk);
        if id == RingId::Hourly && self.may_share && blocks > 1 {
            self.shared = Some(Shared {
                position: index.position + 1,
                entries: index.entries.len() as u16,
            });
        }
        true
    }

    /// Returns a ring's chunk of `blocks` without its index, or `None` if memory is short.
    fn chunk<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        id: RingId,
        blocks: u32,
    ) -> Option<B> {
        let is_last_use = id == RingId::Recent || self.may_share;
        if let Some(buffer) = self.buffer.take_if(|b| is_last_use && b.blocks() == blocks) {
            return Some(buffer);
        }
        let mut chunk = env.alloc(Purpose::Apply, blocks)?;
        let targets = chunk.bytes_mut()[BLOCK_BYTES..].chunks_exact_mut(BLOCK_BYTES);
        for (target, slot) in targets.zip(self.own(id).filter_map(Old::data_slot)) {
            let buffer = self
                .buffer
                .as_ref()
                .expect("no earlier chunk had all slots");
            target.copy_from_slice(block_of(buffer, slot));
        }
        Some(chunk)
    }
}

fn block_of<B: Buffer>(buffer: &B, slot: u32) -> &[u8] {
    &buffer.bytes()[(1 + slot as usize) * BLOCK_BYTES..][..BLOCK_BYTES]
}
