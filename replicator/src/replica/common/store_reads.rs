//! Reads blocks from a store and compares each with its recorded checksum.
//!
//! A client's range is read in one operation, and any other in pieces. If an operation fails, each of
//! its blocks is read separately to find the bad ones. `env::rereads` ensures that a block does not
//! fail because of its neighbour.

use std::ops::Range;

use crate::disk::Disk;
use crate::env::{Background, DataFile, Env, For};
use crate::io::{DiskError, DiskOp};
use crate::memory::{Buffer, Memory};
use crate::store::block_set::BlockSet;
use crate::types::*;

/// A buffer for a range of blocks, which tracks the blocks that have their contents.
#[derive(Debug)]
pub(crate) struct BlockBuffer<B> {
    volume: VolumeId,
    start: u64,
    buffer: B,
    filled: BlockSet,
    /// Blocks that the store failed to return, or that did not match their checksums.
    bad: BlockSet,
    /// The generation of the stores in which `bad` was determined.
    generation: u64,
}

fn byte_range(index: u32) -> Range<usize> {
    let at = index as usize * BLOCK_BYTES;
    at..at + BLOCK_BYTES
}

impl<B: Buffer> BlockBuffer<B> {
    pub(crate) fn new(volume: VolumeId, start: u64, buffer: B, generation: u64) -> Self {
        Self {
            volume,
            start,
            buffer,
            filled: BlockSet::default(),
            bad: BlockSet::default(),
            generation,
        }
    }

    pub(crate) fn volume(&self) -> VolumeId {
        self.volume
    }

    pub(crate) fn range(&self) -> Range<u64> {
        self.start..self.start + u64::from(self.buffer.blocks())
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// The index of `block` within the range.
    pub(crate) fn index_of(&self, block: u64) -> u32 {
        u32::try_from(block - self.start).expect("a block of the range")
    }

    pub(crate) fn bytes(&self, block: u64) -> &[u8] {
        &self.buffer.bytes()[byte_range(self.index_of(block))]
    }

    pub(crate) fn has(&self, block: u64) -> bool {
        self.filled.has(self.index_of(block))
    }

    /// Fills a block with `bytes`, or with zeroes for `None`.
    pub(crate) fn put(&mut self, block: u64, bytes: Option<&[u8]>) {
        let range = byte_range(self.index_of(block));
        let target = &mut self.buffer.bytes_mut()[range];
        match bytes {
            Some(bytes) => target.copy_from_slice(bytes),
            None => target.fill(0),
        }
        self.skip(block);
    }

    /// Counts a block as filled without writing it, because its contents are not needed.
    pub(crate) fn skip(&mut self, block: u64) {
        let index = self.index_of(block);
        self.filled.add(index, 1);
        self.bad.remove(index);
    }

    pub(crate) fn bad(&self) -> impl Iterator<Item = u64> + use<B> {
        let start = self.start;
        self.bad.iter().map(move |index| start + u64::from(index))
    }

    /// Clears the list of bad blocks if the stores have changed since it was made.
    pub(crate) fn expire_bad(&mut self, generation: u64) {
        if self.generation != generation {
            (self.bad, self.generation) = (BlockSet::default(), generation);
        }
    }

    fn missing(&self) -> BlockSet {
        let mut all = BlockSet::default();
        all.add(0, self.buffer.blocks());
        all.without(self.filled)
    }

    /// Whether no block is filled or bad.
    pub(crate) fn is_untouched(&self) -> bool {
        self.filled.is_empty() && self.bad.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.missing().is_empty()
    }

    /// Whether some block is neither filled nor bad, and so has to be read.
    pub(crate) fn needs_read(&self) -> bool {
        !self.missing().without(self.bad).is_empty()
    }

    pub(crate) fn into_buffer(self) -> B {
        self.buffer
    }
}

/// Identifies a client request by its slot, and by a counter that changes when the slot is reused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestKey {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
}

/// The recipient of a finished read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reader {
    Client(RequestKey),
    /// A client's write, which needs the old contents of its first (0) or last (1) block.
    Edge(RequestKey, usize),
    /// An operator's request to zero a lost block.
    LostBlock(AdminId),
    BlockServer {
        serial: u64,
    },
    Verification {
        serial: u64,
    },
}

#[derive(Debug)]
struct Read<B> {
    reader: Reader,
    blocks: BlockBuffer<B>,
    /// Blocks of a scan that wait for room on the disk.
    unread: BlockSet,
    /// Blocks that the volume lost before they were read. Their store may have shrunk already.
    removed: BlockSet,
    /// Blocks that are unreadable.
    failed: BlockSet,
    ops_in_flight: u32,
}

/// The store reads in progress.
#[derive(Debug)]
pub(crate) struct StoreReads<B> {
    slots: Vec<Option<Read<B>>>,
    free: Vec<usize>,
    /// Reads whose disk operations have ended, and which wait to be compared with their checksums.
    unchecked: Vec<usize>,
}

impl<B: Buffer> StoreReads<B> {
    /// Reserves space for `capacity` concurrent reads, so that the data path does not allocate.
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Self {
            slots: Vec::with_capacity(capacity),
            free: Vec::with_capacity(capacity),
            unchecked: Vec::with_capacity(capacity),
        }
    }

    /// Starts to read the blocks that `blocks` lacks. [`Self::poll`] returns the buffer.
    pub(crate) fn start<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        reader: Reader,
        mut blocks: BlockBuffer<B>,
    ) {
        // An earlier read may have used this buffer. `bytes_mut` asserts that no other handle is
        // left.
        let _ = blocks.buffer.bytes_mut();
        (blocks.bad, blocks.generation) = (BlockSet::default(), disk.generation());
        // Load the checksums in parallel with the data.
        disk.load_sums(env, blocks.volume, blocks.range());
        let missing = blocks.missing();
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        let read = self.slots[slot].insert(Read {
            reader,
            blocks,
            unread: BlockSet::default(),
            removed: BlockSet::default(),
            failed: BlockSet::default(),
            ops_in_flight: 0,
        });
        if read.is_scan() {
            read.unread = missing;
            return read.continue_scan(env, slot);
        }
        for run in missing.runs() {
            read.issue(env, slot, run);
        }
    }

    /// Handles the completion of one disk operation, which covered `part` of the read in `slot`.
    pub(crate) fn on_completion<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        slot: usize,
        part: Range<u32>,
        result: Result<(), DiskError>,
    ) {
        let read = self.slots[slot].as_mut().expect("the read is in flight");
        read.ops_in_flight -= 1;
        read.fit_to_volume(disk);
        match result {
            Ok(()) => {}
            Err(_) if part.len() == 1 => read.failed.add(part.start, 1),
            Err(_) => {
                let removed = read.removed;
                for index in part.filter(|&index| !removed.has(index)) {
                    read.issue(env, slot, index..index + 1);
                }
            }
        }
        if read.is_scan() {
            read.continue_scan(env, slot);
        }
        if read.ops_in_flight == 0 {
            self.unchecked.push(slot);
        }
    }

    /// Returns the next finished read whose checksums are in memory. A block that is neither filled
    /// nor bad was overwritten during the read, and must be read again.
    pub(crate) fn poll<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
    ) -> Option<(Reader, BlockBuffer<B>)> {
        let slots = &self.slots;
        let at = self.unchecked.iter().position(|&slot| {
            let blocks = slots[slot].as_ref().map(|r| &r.blocks);
            let has_sums = |b: &BlockBuffer<B>| disk.load_sums(env, b.volume, b.range());
            blocks.is_some_and(has_sums) || planted!(SumsNotAwaited)
        })?;
        let slot = self.unchecked.remove(at);
        self.free.push(slot);
        let mut read = self.slots[slot].take()?;
        read.check(disk);
        Some((read.reader, read.blocks))
    }
}

impl<B: Buffer> Read<B> {
    fn is_scan(&self) -> bool {
        matches!(
            self.reader,
            Reader::BlockServer { .. } | Reader::Verification { .. }
        )
    }

    /// Gives up the blocks past the end of the volume.
    fn fit_to_volume<M: Memory<Buffer = B>>(&mut self, disk: &Disk<M>) {
        let range = self.blocks.range();
        let volume_end = disk.sums().blocks(self.blocks.volume);
        for block in volume_end.max(range.start)..range.end {
            let index = self.blocks.index_of(block);
            self.removed.add(index, 1);
            self.unread.remove(index);
        }
    }

    /// Starts the pieces that the disk has room for. One is always in flight, because only its
    /// completion continues this read.
    fn continue_scan<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>, slot: usize) {
        let file = DataFile::Store(self.blocks.volume);
        while self.ops_in_flight == 0 || env.disk_time().has_catch_up_room(Background::Scan, file) {
            let Some(mut piece) = self.unread.runs().next() else {
                return;
            };
            let blocks_max = u32::try_from(env.disk_time().catch_up_blocks()).unwrap_or(u32::MAX);
            piece.end = piece.end.min(piece.start.saturating_add(blocks_max));
            piece.clone().for_each(|index| self.unread.remove(index));
            self.issue(env, slot, piece);
        }
    }

    fn issue<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>, slot: usize, part: Range<u32>) {
        let (first, end) = (part.start, part.end);
        let op = DiskOp::StoreRead {
            volume: self.blocks.volume,
            offset: (self.blocks.start + u64::from(first)) * BLOCK_BYTES_U64,
            buffer: self.blocks.buffer.slice(first, end - first),
        };
        env.issue(
            For::Read {
                read: slot,
                first,
                end,
                is_scan: self.is_scan(),
            },
            op,
        );
        self.ops_in_flight += 1;
    }

    fn check<M: Memory<Buffer = B>>(&mut self, disk: &Disk<M>) {
        let blocks = &mut self.blocks;
        let (volume, sums) = (blocks.volume, disk.sums());
        let may_be_overwritten = blocks.generation != disk.generation();
        let bytes = blocks.buffer.bytes();
        for index in blocks.missing().without(self.removed).iter() {
            let block = blocks.start + u64::from(index);
            if block >= sums.blocks(volume) {
                // The volume shrank during the read.
                continue;
            }
            let has_failed = self.failed.has(index);
            let matches_sum = || {
                let bytes = &bytes[byte_range(index)];
                sums.sum(volume, block).admits(volume, block, bytes) || planted!(SumsUnchecked)
            };
            if !has_failed && matches_sum() {
                blocks.filled.add(index, 1);
            } else if has_failed || !may_be_overwritten {
                blocks.bad.add(index, 1);
            }
        }
    }
}
