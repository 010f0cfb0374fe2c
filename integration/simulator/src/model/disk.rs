//! Disks in memory, at the grain of sectors: they lose, keep and tear what was not durable when the power fails, and do
//! everything else that disks do to people. Contents are shared, not copied: a block of a batch is the same memory in
//! every journal, stream and store.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use replicator::io::DiskError;
use replicator::meta::superblock::{COPIES, Superblock, choose, copy_offset};
use replicator::recover::BlockRead;
use replicator::types::{BLOCK_BYTES, BLOCK_BYTES_U64};

use super::block::{Block, Shared, mix};
use crate::rng::Rng;

/// What a device has where nobody has written.
pub(crate) const LITTER: u8 = 0xd1;

/// The error number of a device that failed.
pub(crate) const EIO: i32 = 5;

/// The error number of a device that is full.
pub(crate) const ENOSPC: i32 = 28;

/// What becomes of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    /// It is done.
    Done,
    /// It fails, and says so; some of it may be there.
    Fails(DiskError),
    /// The disk says that it is done, and nothing is.
    Lost,
    /// The disk says that it is done, and did it so many blocks further on.
    Stray(u64),
}

impl Fate {
    /// Whether something is lost by it of which nobody is told.
    pub(crate) fn is_silent_loss(&self) -> bool {
        matches!(self, Self::Lost | Self::Stray(_))
    }
}

/// A completed write that no flush has covered, or one that is only begun.
struct Newer {
    /// When it was completed; `u64::MAX` while it is not.
    completed: u64,
    bytes: Block,
}

/// A block's durable contents, and what came after, in order.
struct Cell {
    durable: Block,
    newer: Vec<Newer>,
    /// What it held before the last write that was completed.
    before: Block,
}

impl Cell {
    fn newest(&self) -> &Block {
        self.newer.last().map_or(&self.durable, |n| &n.bytes)
    }

    /// Replaces what it holds, without a write.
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
    /// By the number of the block; `None` if nobody has written there.
    cells: Vec<Option<Cell>>,
    /// Blocks that have something newer than what is durable, in any order; some are named twice.
    volatile: Vec<u64>,
    clock: u64,
    /// Block ranges that are being written: two writes in flight never overlap.
    writing: Vec<(u64, u64)>,
    /// Every completed write is durable.
    write_through: bool,
    /// Nothing is durable before the disk tells the truth again, whatever it says.
    pub(crate) lies: bool,
    /// Blocks that can not be read until they are written.
    bad: BTreeSet<u64>,
    /// Blocks that it ever harmed, and how often it did harm.
    ever_corrupted: BTreeSet<u64>,
    corruptions: u64,
    /// Blocks that can not be read, whatever is written to them.
    worn: BTreeSet<u64>,
    /// What was read from it as a superblock last, and from which blocks.
    superblock: RefCell<Option<SuperblockRead>>,
}

/// A superblock, or none, and the blocks that it was made of.
type SuperblockRead = ([Option<Block>; COPIES], Option<Rc<Superblock>>);

/// Where the cell of a block is.
fn index(block: u64) -> usize {
    usize::try_from(block).expect("disks are small")
}

/// The whole block number of a byte offset.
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

    /// These bytes were put there before anybody looked.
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

    /// A disk with the same contents, all of it durable.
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

    /// What a block holds now; `None` for zeroes.
    pub(crate) fn block(&self, block: u64) -> Option<&Block> {
        Some(self.cells.get(index(block))?.as_ref()?.newest())
    }

    /// Reads blocks as a computer does.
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

    /// The same without a copy: the pieces of memory that they are in.
    pub(crate) fn read_shared(&self, block: u64, blocks: u64) -> Result<Vec<Shared>, DiskError> {
        self.readable(block, blocks)?;
        let zeroes = Block::zero();
        let held = |b| self.block(b).unwrap_or(&zeroes);
        let held: Vec<&Block> = (block..block + blocks).map(held).collect();
        let pieces = held.chunk_by(|a, b| a.precedes(b));
        Ok(pieces.map(|piece| piece[0].share(piece.len())).collect())
    }

    fn readable(&self, block: u64, blocks: u64) -> Result<(), DiskError> {
        let overlaps = |set: &BTreeSet<u64>| set.range(block..block + blocks).next().is_some();
        if overlaps(&self.bad) || overlaps(&self.worn) {
            return Err(DiskError::Os(EIO));
        }
        Ok(())
    }

    /// The superblock that a restart would find here. It is asked for with nearly every frame and seldom changes.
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

    /// The blocks that were ever written.
    pub(crate) fn written(&self) -> impl Iterator<Item = (u64, &Block)> {
        let cells = (0..).zip(&self.cells);
        cells.filter_map(|(b, cell)| Some((b, cell.as_ref()?.newest())))
    }

    /// The first block from one on that was ever written, or can not be read.
    fn next_written(&self, block: u64) -> Option<u64> {
        let cells = self.cells.get(index(block)..).unwrap_or_default();
        let cell = cells.iter().position(Option::is_some);
        let bad = [&self.bad, &self.worn].into_iter();
        let bad = bad.filter_map(|set| set.range(block..).next().copied());
        bad.chain(cell.map(|at| block + at as u64)).min()
    }

    /// A write begins; if `early`, reads see it before it is completed.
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

    /// A write ended; what the disk says of it.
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
                    self.push(b, self.clock, &bytes.clone().rotten());
                }
                Ok(())
            }
        }
    }

    /// A write that was begun leaves nothing: what was there before is old now.
    fn forget(&mut self, block: u64, blocks: usize) {
        self.writing.retain(|&(b, _)| b != block);
        for b in block..block + blocks as u64 {
            self.record_corruption(b);
            let cell = self.cell(b);
            cell.newer.retain(|n| n.completed != u64::MAX);
            let old = cell.newest().clone().rotten();
            cell.replace(old);
        }
    }

    /// A write failed or was cut off: some of it is there.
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

    /// The blocks before a place of which a power cut now could lose what they hold.
    pub(crate) fn unflushed_before(&self, end: u64) -> impl Iterator<Item = u64> {
        let writing = self.writing.iter().map(|&(b, _)| b);
        let volatile = self.volatile.iter().copied();
        volatile.chain(writing).filter(move |&b| b < end)
    }

    /// What a flush that begins now will make durable.
    pub(crate) fn flush_mark(&self) -> u64 {
        self.clock
    }

    /// A flush ended.
    pub(crate) fn flushed(&mut self, mark: u64) {
        if self.lies {
            return;
        }
        let cells = &mut self.cells;
        self.volatile.retain(|&block| {
            let cell = cells[index(block)].as_mut();
            let cell = cell.expect("what is newer is in a cell");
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

    /// A flush failed, and is not made up for by the next one: some of what was written is given up, and what was durable is there again.
    pub(crate) fn flush_fails(&mut self, rng: &mut Rng) {
        let cells = &mut self.cells;
        self.volatile.retain(|&block| {
            let cell = cells[index(block)].as_mut();
            let cell = cell.expect("what is newer is in a cell");
            if rng.chance(50) {
                cell.newer.retain(|n| n.completed == u64::MAX);
            }
            !cell.newer.is_empty()
        });
    }

    /// The power fails: of what is not durable, anything may be lost, sector by sector.
    pub(crate) fn power_cut(&mut self, rng: &mut Rng) {
        let mut volatile = std::mem::take(&mut self.volatile);
        volatile.sort_unstable();
        for block in volatile {
            let cell = self.cells[index(block)].as_mut();
            let cell = cell.expect("what is newer is in a cell");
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

    /// The disk tells the truth from now on, and about the past.
    pub(crate) fn stop_lying(&mut self) {
        self.lies = false;
        if self.write_through {
            self.flushed(u64::MAX - 1);
        }
    }

    /// Rot: flips a bit of a block, if it was ever written.
    pub(crate) fn flip_bit(&mut self, block: u64, bit: usize) {
        self.record_corruption(block);
        if let Some(Some(cell)) = self.cells.get_mut(index(block)) {
            let mut bytes = cell.newest().to_vec();
            bytes[bit / 8 % BLOCK_BYTES] ^= 1 << (bit % 8);
            cell.replace(Block::owned(bytes).rotten());
        }
    }

    /// A block holds what was written to another one.
    pub(crate) fn misdirect(&mut self, from: u64, to: u64) {
        self.record_corruption(to);
        let other = self.block(from).cloned().unwrap_or_else(Block::zero);
        self.cell(to).replace(other.rotten());
    }

    /// A block holds what it held before the last write to it, of which the disk said that it is done.
    pub(crate) fn revert(&mut self, block: u64) {
        self.record_corruption(block);
        let cell = self.cell(block);
        let before = cell.before.clone().rotten();
        cell.replace(before);
    }

    /// A block is not what it should be.
    pub(crate) fn mark_corrupt(&mut self, block: u64) {
        self.record_corruption(block);
        let cell = self.cell(block);
        let old = cell.newest().clone().rotten();
        cell.replace(old);
    }

    fn record_corruption(&mut self, block: u64) {
        self.ever_corrupted.insert(block);
        self.corruptions += 1;
    }

    /// Whether the disk ever harmed a block.
    pub(crate) fn was_corrupted(&self, block: u64) -> bool {
        self.ever_corrupted.contains(&block)
    }

    /// How often it did harm.
    pub(crate) fn corruptions(&self) -> u64 {
        self.corruptions
    }

    /// Whether the disk harmed a block: it holds what was not written there, or can not be read.
    pub(crate) fn is_corrupt(&self, block: u64) -> bool {
        self.bad.contains(&block)
            || self.worn.contains(&block)
            || self.block(block).is_some_and(|b| b.is_corrupt())
    }

    /// The blocks that the disk harmed.
    pub(crate) fn corrupt_blocks(&self) -> impl Iterator<Item = u64> {
        let rotten = |c: &Cell| c.newest().is_corrupt() || c.durable.is_corrupt();
        let cells = (0..).zip(&self.cells);
        let cells = cells.filter(move |&(_, c)| c.as_ref().is_some_and(rotten));
        let cells = cells.map(|(b, _)| b);
        cells.chain(self.bad.iter().chain(&self.worn).copied())
    }

    /// Whether a block can not be read, whatever is written to it.
    pub(crate) fn is_worn(&self, block: u64) -> bool {
        self.worn.contains(&block)
    }

    /// A block can not be read any more, whatever is written to it.
    pub(crate) fn wear_out(&mut self, block: u64) {
        self.record_corruption(block);
        self.worn.insert(block);
    }

    /// All blocks can be read again once they are written; what some held is lost.
    pub(crate) fn replace_worn(&mut self) {
        let worn = std::mem::take(&mut self.worn);
        self.bad.extend(worn);
    }

    /// Something is there that nobody has written, unless somebody has.
    pub(crate) fn litter(&mut self, block: u64) {
        if self.block(block).is_none()
            && !self.writing.iter().any(|&(b, e)| (b..e).contains(&block))
        {
            self.set(block, Block::owned(vec![LITTER; BLOCK_BYTES]));
        }
    }

    /// What is behind a place is gone.
    pub(crate) fn truncate(&mut self, blocks: u64) {
        self.cells.truncate(index(blocks));
        self.volatile.retain(|&b| b < blocks);
        self.bad.retain(|&b| b < blocks);
    }

    /// A block can not be read from now on.
    pub(crate) fn make_unreadable(&mut self, block: u64) {
        self.record_corruption(block);
        self.bad.insert(block);
    }
}

/// A disk as recovery reads it.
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
