//! An in-memory disk. A power cut keeps, drops or tears unflushed writes sector by sector. The disk
//! can also fail, lose and misdirect writes, and corrupt blocks at rest.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use replicator::io::DiskError;
use replicator::meta::superblock::{COPIES, Superblock, choose, copy_offset};
use replicator::recover::BlockRead;
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64};

use super::block::{Block, Shared, mix};
use crate::rng::Rng;

/// The junk byte that a device holds in space that was never written.
pub(crate) const LITTER: u8 = 0xd1;

/// The error number of a device that failed.
pub(crate) const EIO: i32 = 5;

/// The error number of a device that is full.
pub(crate) const ENOSPC: i32 = 28;

/// The outcome of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    /// The write succeeds.
    Done,
    /// The write fails with this error, and may be torn.
    Fails(DiskError),
    /// The disk reports success, but writes nothing.
    Lost,
    /// The disk reports success, but writes this many blocks further on.
    Stray(u64),
}

impl Fate {
    /// Returns whether the write is lost although the disk reports success.
    pub(crate) fn is_silent_loss(&self) -> bool {
        matches!(self, Self::Lost | Self::Stray(_))
    }
}

/// A write that is in flight, or that has completed but is not flushed.
struct Newer {
    /// The disk's clock when the write completed, or `u64::MAX` while it is in flight.
    completed: u64,
    bytes: Block,
}

/// The durable contents of a block, and the later writes in their order.
struct Cell {
    durable: Block,
    newer: Vec<Newer>,
    /// The contents before the last completed write.
    before: Block,
}

impl Cell {
    fn newest(&self) -> &Block {
        self.newer.last().map_or(&self.durable, |n| &n.bytes)
    }

    /// Replaces the newest contents without a write.
    fn replace(&mut self, bytes: Block) {
        match self.newer.last_mut() {
            Some(newer) => newer.bytes = bytes,
            None => self.durable = bytes,
        }
    }
}

/// A file or device. Blocks that were never written are zeroes.
#[derive(Default)]
pub(crate) struct Disk {
    /// The cells by block number. `None` marks a block that was never written.
    cells: Vec<Option<Cell>>,
    /// The blocks with unflushed writes, unordered and possibly with duplicates.
    volatile: Vec<u64>,
    clock: u64,
    /// The block ranges of the writes in flight. They must never overlap.
    writing: Vec<(u64, u64)>,
    /// Whether each write is durable as soon as it completes.
    write_through: bool,
    /// Whether the disk lies about durability. No write becomes durable while this is set.
    pub(crate) lies: bool,
    /// The blocks that are unreadable until they are written again.
    bad: BTreeSet<u64>,
    /// The blocks that the disk has ever corrupted.
    ever_corrupted: BTreeSet<u64>,
    corruptions: u64,
    /// The blocks that stay unreadable even after a write.
    worn: BTreeSet<u64>,
    /// A cache of the last decoded superblock.
    superblock: RefCell<Option<SuperblockRead>>,
}

/// The blocks of the superblock copies, and the superblock that they decode to, if any.
type SuperblockRead = ([Option<Block>; COPIES], Option<Rc<Superblock>>);

/// Returns the index of a block's cell.
fn index(block: u64) -> usize {
    usize::try_from(block).expect("disks are small")
}

/// Returns the block number of a byte offset, which must be aligned.
pub(crate) fn block_at(offset: u64) -> u64 {
    assert!(
        offset.is_multiple_of(BLOCK_BYTES_U64),
        "disk offsets are whole blocks"
    );
    offset / BLOCK_BYTES_U64
}

impl Disk {
    pub(crate) fn with(write_through: bool, contents: &[u8]) -> Self {
        let mut disk = Self {
            write_through,
            ..Self::default()
        };
        for (block, bytes) in (0..).zip(contents.chunks_exact(BLOCK_BYTES)) {
            if bytes.iter().any(|&b| b != 0) {
                disk.set(block, Block::owned(bytes.to_vec()));
            }
        }
        disk
    }

    /// Sets a block's durable contents directly, without a write.
    pub(crate) fn preload(&mut self, block: u64, bytes: Vec<u8>) {
        self.set(block, Block::owned(bytes));
    }

    fn set(&mut self, block: u64, durable: Block) {
        let cell = self.cell(block);
        cell.before = std::mem::replace(&mut cell.durable, durable);
        cell.newer.clear();
        self.volatile.retain(|&b| b != block);
    }

    fn cell(&mut self, block: u64) -> &mut Cell {
        let at = index(block);
        if at >= self.cells.len() {
            self.cells.resize_with(at + 1, || None);
        }
        self.cells[at].get_or_insert_with(|| Cell {
            durable: Block::zero(),
            newer: Vec::new(),
            before: Block::zero(),
        })
    }

    /// Returns a disk with the same contents, all of them durable.
    pub(crate) fn copy(&self) -> Self {
        let mut copy = Self {
            write_through: self.write_through,
            ..Self::default()
        };
        for (block, bytes) in self.written() {
            copy.set(block, bytes.clone());
        }
        copy
    }

    /// Returns the current contents of a block, or `None` if it was never written.
    pub(crate) fn block(&self, block: u64) -> Option<&Block> {
        Some(self.cells.get(index(block))?.as_ref()?.newest())
    }

    /// Returns the contents that a block is certain to have after a power cut that drops all
    /// unflushed writes, or `None` if it was never written.
    pub(crate) fn durable_block(&self, block: u64) -> Option<&Block> {
        Some(&self.cells.get(index(block))?.as_ref()?.durable)
    }

    /// Copies blocks into `out`. Fails if one of them is unreadable.
    pub(crate) fn read(&self, block: u64, out: &mut [u8]) -> Result<(), DiskError> {
        let blocks = (out.len() / BLOCK_BYTES) as u64;
        self.readable(block, blocks)?;
        for (b, out) in (block..).zip(out.chunks_exact_mut(BLOCK_BYTES)) {
            match self.block(b) {
                Some(bytes) => out.copy_from_slice(bytes),
                None => out.fill(0),
            }
        }
        Ok(())
    }

    /// Reads blocks without copying them, as a list of contiguous pieces.
    pub(crate) fn read_shared(&self, block: u64, blocks: u64) -> Result<Vec<Shared>, DiskError> {
        self.readable(block, blocks)?;
        let zeroes = Block::zero();
        let held = |b| self.block(b).unwrap_or(&zeroes);
        let held: Vec<&Block> = (block..block + blocks).map(held).collect();
        let pieces = held.chunk_by(|a, b| a.precedes(b));
        Ok(pieces.map(|piece| piece[0].share(piece.len())).collect())
    }

    /// Fails if one of the blocks is unreadable.
    pub(crate) fn readable(&self, block: u64, blocks: u64) -> Result<(), DiskError> {
        let overlaps = |set: &BTreeSet<u64>| set.range(block..block + blocks).next().is_some();
        if overlaps(&self.bad) || overlaps(&self.worn) {
            return Err(DiskError::Os(EIO));
        }
        Ok(())
    }

    /// Returns the superblock that a restart would find. The result is cached, because the checkers
    /// need it for nearly every frame.
    pub(crate) fn superblock(&self) -> Option<Rc<Superblock>> {
        let places: [u64; COPIES] = std::array::from_fn(|copy| block_at(copy_offset(copy)));
        if places.iter().any(|&place| self.readable(place, 1).is_err()) {
            return None;
        }
        let blocks = places.map(|place| self.block(place));
        let mut known = self.superblock.borrow_mut();
        if let Some((of, superblock)) = known.as_ref() {
            let same = |(a, b): (&Option<Block>, &Option<&Block>)| match (a, b) {
                (Some(a), Some(b)) => a.is(b),
                (None, None) => true,
                _ => false,
            };
            if of.iter().zip(&blocks).all(same) {
                return superblock.clone();
            }
        }
        let mut copies = [[0; BLOCK_BYTES]; COPIES];
        for (copy, block) in copies.iter_mut().zip(blocks) {
            if let Some(bytes) = block {
                copy.copy_from_slice(bytes);
            }
        }
        let superblock = choose(&copies).ok().map(|c| Rc::new(c.superblock));
        *known = Some((blocks.map(|block| block.cloned()), superblock.clone()));
        superblock
    }

    /// Returns the blocks that were ever written, in order.
    pub(crate) fn written(&self) -> impl Iterator<Item = (u64, &Block)> {
        let cells = (0..).zip(&self.cells);
        cells.filter_map(|(b, cell)| Some((b, cell.as_ref()?.newest())))
    }

    /// Returns the first block from `block` on that was ever written or is unreadable.
    fn next_written(&self, block: u64) -> Option<u64> {
        let cells = self.cells.get(index(block)..).unwrap_or_default();
        let cell = cells.iter().position(Option::is_some);
        let bad = [&self.bad, &self.worn].into_iter();
        let bad = bad.filter_map(|set| set.range(block..).next().copied());
        bad.chain(cell.map(|at| block + at as u64)).min()
    }

    /// Starts a write. If `early` is set, reads see the data before the write completes.
    pub(crate) fn begin(&mut self, block: u64, data: &[Block], early: bool) {
        let end = block + data.len() as u64;
        assert!(
            self.writing.iter().all(|&(b, e)| end <= b || e <= block),
            "two writes in flight to the same blocks {block}..{end}"
        );
        self.writing.push((block, end));
        if early && !self.write_through {
            for (b, bytes) in (block..).zip(data) {
                self.push(b, u64::MAX, bytes);
            }
        }
    }

    fn push(&mut self, block: u64, completed: u64, bytes: &Block) {
        self.bad.remove(&block);
        if self.write_through && !self.lies {
            self.set(block, bytes.clone());
            return;
        }
        let cell = self.cell(block);
        let was_durable = cell.newer.is_empty();
        cell.newer.retain(|n| n.completed != u64::MAX);
        if completed != u64::MAX {
            cell.before = cell.newest().clone();
        }
        let bytes = bytes.clone();
        cell.newer.push(Newer { completed, bytes });
        if was_durable {
            self.volatile.push(block);
        }
    }

    /// Completes a write with the given fate, and returns the result that the disk reports.
    pub(crate) fn end(
        &mut self,
        block: u64,
        data: &[Block],
        fate: Fate,
        rng: &mut Rng,
    ) -> Result<(), DiskError> {
        match fate {
            Fate::Done => {
                self.writing.retain(|&(b, _)| b != block);
                self.clock += 1;
                for (b, bytes) in (block..).zip(data) {
                    self.push(b, self.clock, bytes);
                }
                Ok(())
            }
            Fate::Fails(error) => {
                self.tear(block, data, rng);
                Err(error)
            }
            Fate::Lost => {
                self.forget(block, data.len());
                Ok(())
            }
            Fate::Stray(by) => {
                self.forget(block, data.len());
                self.clock += 1;
                for (b, bytes) in (block + by..).zip(data) {
                    self.record_corruption(b);
                    self.push(b, self.clock, &bytes.clone().corrupt());
                }
                Ok(())
            }
        }
    }

    /// Drops a write in flight. The blocks keep their stale contents and count as corrupt.
    fn forget(&mut self, block: u64, blocks: usize) {
        self.writing.retain(|&(b, _)| b != block);
        for b in block..block + blocks as u64 {
            self.record_corruption(b);
            let cell = self.cell(b);
            cell.newer.retain(|n| n.completed != u64::MAX);
            let old = cell.newest().clone().corrupt();
            cell.replace(old);
        }
    }

    /// Ends a failed or interrupted write, and keeps a random part of it.
    pub(crate) fn tear(&mut self, block: u64, data: &[Block], rng: &mut Rng) {
        self.writing.retain(|&(b, _)| b != block);
        self.clock += 1;
        let mode = rng.below(5);
        let prefix = rng.below(data.len() as u64 + 1);
        for (b, bytes) in (block..).zip(data) {
            let kept = match mode {
                0 => continue,
                1 => bytes.clone(),
                2 if rng.chance(50) => continue,
                2 => bytes.clone(),
                3 if b >= block + prefix => continue,
                3 => bytes.clone(),
                _ => {
                    let old = self.block(b).cloned().unwrap_or_else(Block::zero);
                    mix(&old, bytes, rng)
                }
            };
            self.push(b, self.clock, &kept);
        }
    }

    /// Returns the blocks before `end` whose contents a power cut could lose.
    pub(crate) fn unflushed_before(&self, end: u64) -> impl Iterator<Item = u64> {
        let writing = self.writing.iter().map(|&(b, _)| b);
        let volatile = self.volatile.iter().copied();
        volatile.chain(writing).filter(move |&b| b < end)
    }

    /// Returns the mark for a flush that starts now. The flush covers only the writes that have
    /// completed.
    pub(crate) fn flush_mark(&self) -> u64 {
        self.clock
    }

    /// Completes a flush: makes the writes that had completed at `mark` durable.
    pub(crate) fn complete_flush(&mut self, mark: u64) {
        if self.lies {
            return;
        }
        let cells = &mut self.cells;
        self.volatile.retain(|&block| {
            let cell = cells[index(block)].as_mut();
            let cell = cell.expect("a volatile block has a cell");
            if let Some(last) = cell.newer.iter().rposition(|n| n.completed <= mark) {
                cell.durable = cell
                    .newer
                    .drain(..=last)
                    .next_back()
                    .expect("at least one")
                    .bytes;
            }
            !cell.newer.is_empty()
        });
    }

    /// Fails a flush. Some unflushed blocks revert to their durable contents, and a later flush
    /// does not bring them back.
    pub(crate) fn fail_flush(&mut self, rng: &mut Rng) {
        let cells = &mut self.cells;
        self.volatile.retain(|&block| {
            let cell = cells[index(block)].as_mut();
            let cell = cell.expect("a volatile block has a cell");
            if rng.chance(50) {
                cell.newer.retain(|n| n.completed == u64::MAX);
            }
            !cell.newer.is_empty()
        });
    }

    /// Cuts the power. Each unflushed block is kept, dropped or torn by sector.
    pub(crate) fn power_cut(&mut self, rng: &mut Rng) {
        let mut volatile = std::mem::take(&mut self.volatile);
        volatile.sort_unstable();
        for block in volatile {
            let cell = self.cells[index(block)].as_mut();
            let cell = cell.expect("a volatile block has a cell");
            let newer = std::mem::take(&mut cell.newer);
            if newer.is_empty() {
                continue;
            }
            let last = &newer[rng.index(newer.len())].bytes;
            match rng.below(3) {
                0 => {}
                1 => cell.durable = last.clone(),
                _ => cell.durable = mix(&cell.durable, last, rng),
            }
        }
        self.writing.clear();
    }

    /// Ends the lie about durability, and makes the writes that were reported as durable so.
    pub(crate) fn stop_lying(&mut self) {
        self.lies = false;
        if self.write_through {
            self.complete_flush(u64::MAX - 1);
        }
    }

    /// Flips a bit of a block, if the block was ever written.
    pub(crate) fn flip_bit(&mut self, block: u64, bit: usize) {
        self.record_corruption(block);
        if let Some(Some(cell)) = self.cells.get_mut(index(block)) {
            let mut bytes = cell.newest().to_vec();
            bytes[bit / 8 % BLOCK_BYTES] ^= 1 << (bit % 8);
            cell.replace(Block::owned(bytes).corrupt());
        }
    }

    /// Overwrites block `to` with the contents of block `from`.
    pub(crate) fn misdirect(&mut self, from: u64, to: u64) {
        self.record_corruption(to);
        let other = self.block(from).cloned().unwrap_or_else(Block::zero);
        self.cell(to).replace(other.corrupt());
    }

    /// Reverts a block to its contents before the last write, as if that write had been lost.
    pub(crate) fn revert(&mut self, block: u64) {
        self.record_corruption(block);
        let cell = self.cell(block);
        let before = cell.before.clone().corrupt();
        cell.replace(before);
    }

    /// Marks a block as corrupt without changing its bytes.
    pub(crate) fn mark_corrupt(&mut self, block: u64) {
        self.record_corruption(block);
        let cell = self.cell(block);
        let old = cell.newest().clone().corrupt();
        cell.replace(old);
    }

    fn record_corruption(&mut self, block: u64) {
        self.ever_corrupted.insert(block);
        self.corruptions += 1;
    }

    /// Returns whether the disk has ever corrupted a block.
    pub(crate) fn was_corrupted(&self, block: u64) -> bool {
        self.ever_corrupted.contains(&block)
    }

    /// Returns the number of corruptions so far.
    pub(crate) fn corruptions(&self) -> u64 {
        self.corruptions
    }

    /// Returns whether a block is unreadable, or differs from the bytes written to it.
    pub(crate) fn is_corrupt(&self, block: u64) -> bool {
        self.bad.contains(&block)
            || self.worn.contains(&block)
            || self.block(block).is_some_and(|b| b.is_corrupt())
    }

    /// Returns the blocks that are unreadable, or whose newest or durable contents are corrupt.
    pub(crate) fn corrupt_blocks(&self) -> impl Iterator<Item = u64> {
        let corrupt = |c: &Cell| c.newest().is_corrupt() || c.durable.is_corrupt();
        let cells = (0..).zip(&self.cells);
        let cells = cells.filter(move |&(_, c)| c.as_ref().is_some_and(corrupt));
        let cells = cells.map(|(b, _)| b);
        cells.chain(self.bad.iter().chain(&self.worn).copied())
    }

    /// Returns whether a block stays unreadable even after a write.
    pub(crate) fn is_worn(&self, block: u64) -> bool {
        self.worn.contains(&block)
    }

    /// Makes a block unreadable, even after a write.
    pub(crate) fn wear_out(&mut self, block: u64) {
        self.record_corruption(block);
        self.worn.insert(block);
    }

    /// Makes all worn blocks writable again, as a replaced disk does. Their contents stay lost.
    pub(crate) fn replace_worn(&mut self) {
        let worn = std::mem::take(&mut self.worn);
        self.bad.extend(worn);
    }

    /// Fills a block with junk, unless it was written or is being written.
    pub(crate) fn fill_with_junk(&mut self, block: u64) {
        if self.block(block).is_none()
            && !self.writing.iter().any(|&(b, e)| (b..e).contains(&block))
        {
            self.set(block, Block::owned(vec![LITTER; BLOCK_BYTES]));
        }
    }

    /// Discards all blocks from `blocks` on.
    pub(crate) fn truncate(&mut self, blocks: u64) {
        self.cells.truncate(index(blocks));
        self.volatile.retain(|&b| b < blocks);
        self.bad.retain(|&b| b < blocks);
    }

    /// Makes a block unreadable until it is written again.
    pub(crate) fn make_unreadable(&mut self, block: u64) {
        self.record_corruption(block);
        self.bad.insert(block);
    }
}

/// An adapter through which recovery reads a disk.
pub(crate) struct Reading<'a>(pub(crate) &'a Disk);

impl BlockRead for Reading<'_> {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        self.0.read(block_at(offset), buffer)
    }

    fn next_data(&mut self, offset: u64) -> Option<u64> {
        let next = self.0.next_written(block_at(offset))?;
        Some(next * BLOCK_BYTES_U64)
    }
}
