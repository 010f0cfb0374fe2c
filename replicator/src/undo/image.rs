//! Reads a volume as it was at a point, without any help from the node (U4).
//!
//! A block's contents are the first copy that was saved after the point. A block without such a
//! copy is still in the store. The node may overwrite it at any moment, but only after a header
//! lists the copy. So the store is read first and the header second: if that header has no copy
//! either, the store still had the old contents.

use std::collections::BTreeMap;
use std::ops::Range;

use super::catalogue::{ATTEMPTS, NodeFile, NodeFiles, One, PointError, superblock};
use super::chunk::{Entry, Index};
use super::contents::read_parts;
use super::header::Header;
use super::point::Point;
use crate::store::sums::{BlockSum, PAGE_BLOCKS, StoredPage};
use crate::types::*;

/// Consecutive blocks whose first copies are of one kind.
#[derive(Clone, Copy, Debug)]
struct Run {
    blocks: u64,
    saved: Saved,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Saved {
    Zeroes,
    Lost,
    /// The blocks are consecutive in the ring from `position`, and in [`Image::sums`] from `sum`.
    Data {
        position: u64,
        sum: usize,
    },
}

impl Saved {
    /// Returns the copy of the block that is `blocks` further on in the same run.
    fn after(self, blocks: u64) -> Self {
        match self {
            Self::Data { position, sum } => Self::Data {
                position: position + blocks,
                sum: sum + blocks as usize,
            },
            other => other,
        }
    }
}

/// One volume at one point.
#[derive(Debug)]
pub struct Image {
    point: Point,
    volume: VolumeId,
    /// The position of the first chunk that is not in `runs` yet, and its predecessor.
    position: u64,
    chain: u32,
    /// The first copies, by their first block.
    runs: BTreeMap<u64, Run>,
    sums: Vec<BlockSum>,
}

impl Image {
    /// Reads the index of every chunk after `point`.
    ///
    /// # Errors
    /// If the point is no longer offered, or one of these chunks is damaged.
    pub fn open(
        files: &mut impl NodeFiles,
        point: &Point,
        volume: VolumeId,
    ) -> Result<Self, PointError> {
        let mut image = Self {
            point: *point,
            volume,
            position: point.position,
            chain: point.chain,
            runs: BTreeMap::new(),
            sums: Vec::new(),
        };
        image.catch_up(files)?;
        Ok(image)
    }

    /// Returns the size that the volume had.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.point.sizes[usize::from(self.volume.0)]
    }

    /// Returns, in order, the ranges of blocks that were overwritten between the point and the last
    /// use of this image. Their contents may have stayed the same. If the volume has grown, they
    /// include blocks past [`Self::bytes`].
    pub fn overwritten(&self) -> impl Iterator<Item = Range<u64>> {
        let runs = self.runs.iter();
        runs.map(|(start, run)| *start..start + run.blocks)
    }

    /// Fills `buffer` with whole blocks, from block `first` on.
    ///
    /// # Errors
    /// If the exact contents of a block are not available. `buffer` is then undefined.
    ///
    /// # Panics
    /// If the range is not made of whole blocks of the volume.
    pub fn read(
        &mut self,
        files: &mut impl NodeFiles,
        first: u64,
        buffer: &mut [u8],
    ) -> Result<(), PointError> {
        assert!(buffer.len().is_multiple_of(BLOCK_BYTES));
        let blocks = first..first + (buffer.len() / BLOCK_BYTES) as u64;
        assert!(blocks.end <= self.bytes() / BLOCK_BYTES_U64);
        // The node may have been rewriting a checksum page, or may just have dropped the point.
        for _ in 1..ATTEMPTS {
            match self.read_once(files, blocks.clone(), buffer) {
                Err(PointError::BadBlock(_)) => {}
                result => return result,
            }
        }
        self.read_once(files, blocks, buffer)
    }

    fn read_once(
        &mut self,
        files: &mut impl NodeFiles,
        blocks: Range<u64>,
        buffer: &mut [u8],
    ) -> Result<(), PointError> {
        let index = |block: u64| (block - blocks.start) as usize;
        let bytes =
            |part: &Range<u64>| index(part.start) * BLOCK_BYTES..index(part.end) * BLOCK_BYTES;
        let early = planted!(HeaderBeforeStore).then(|| self.catch_up(files));
        // For each block that matches its checksum, the last record that may have changed it.
        let mut changed = vec![None; index(blocks.end)];
        let mut page = None;
        for (part, _) in self.parts(blocks.clone()).filter(|(_, s)| s.is_none()) {
            let (store, data) = (NodeFile::Store(self.volume), &mut buffer[bytes(&part)]);
            let is_read = files
                .read(store, part.start * BLOCK_BYTES_U64, data)
                .is_ok();
            for (block, data) in part.zip(data.chunks_exact_mut(BLOCK_BYTES)) {
                // One unreadable block fails the whole read, and the error must name that block.
                if is_read || files.read(store, block * BLOCK_BYTES_U64, data).is_ok() {
                    changed[index(block)] = self.check_stored(files, &mut page, block, data);
                }
            }
        }
        let header = early.unwrap_or_else(|| self.catch_up(files))?;
        for (mut part, saved) in self.parts(blocks.clone()) {
            let data = &mut buffer[bytes(&part)];
            let bad = match saved {
                None if planted!(HeaderBeforeStore) => part.find(|b| changed[index(*b)].is_none()),
                // A change after `saved_until` means that the stores went on without this file.
                None => part.find(|b| changed[index(*b)].is_none_or(|c| c > header.saved_until)),
                Some(Saved::Zeroes) => {
                    data.fill(0);
                    None
                }
                Some(Saved::Lost) => Some(part.start),
                Some(Saved::Data { position, sum }) => {
                    let count = u32::try_from(part.end - part.start).expect("within one chunk");
                    let parts = header.area(self.point.ring).parts(position, count);
                    read_parts(&mut One(files, NodeFile::Undo), parts, data)?;
                    let mut all = part
                        .zip(data.chunks_exact(BLOCK_BYTES))
                        .zip(&self.sums[sum..]);
                    all.find(|((block, data), sum)| !sum.admits(self.volume, *block, data))
                        .filter(|_| !planted!(SavedBlockUnchecked))
                        .map(|((block, _), _)| block)
                }
            };
            if let Some(block) = bad {
                return Err(PointError::BadBlock(block));
            }
        }
        Ok(())
    }

    /// Returns the last record that may have changed a block of the store, if `data` has the
    /// recorded checksum. `cache` keeps the last checksum page.
    fn check_stored(
        &self,
        files: &mut impl NodeFiles,
        cache: &mut Option<(u64, StoredPage)>,
        block: u64,
        data: &[u8],
    ) -> Option<Seq> {
        let number = block / PAGE_BLOCKS;
        cache.take_if(|(cached, _)| *cached != number);
        let (_, page) = cache.get_or_insert_with(|| {
            let sums = &mut One(files, NodeFile::Sums);
            (number, StoredPage::read(sums, self.volume, number))
        });
        let (sum, changed) = page.entry(block)?;
        (sum.admits(self.volume, block, data) || planted!(StoredBlockUnchecked)).then_some(changed)
    }

    /// Splits `blocks` into the parts that have a first copy, and those between them.
    fn parts(&self, mut blocks: Range<u64>) -> impl Iterator<Item = (Range<u64>, Option<Saved>)> {
        std::iter::from_fn(move || {
            let from = Some(blocks.start).filter(|from| *from < blocks.end)?;
            let (end, saved) = match self.runs.range(..=from).next_back() {
                Some((start, run)) if from < start + run.blocks => {
                    (start + run.blocks, Some(run.saved.after(from - start)))
                }
                _ => {
                    let next = self.runs.range(from..).next();
                    (next.map_or(u64::MAX, |(start, _)| *start), None)
                }
            };
            blocks.start = end.min(blocks.end);
            Some((from..blocks.start, saved))
        })
    }

    /// Returns the current header, if it still offers the point.
    fn header(&self, files: &mut impl NodeFiles) -> Result<Header, PointError> {
        let superblock = superblock(files)?;
        let header = Header::load(&mut One(files, NodeFile::Undo))?
            .filter(|h| h.matches(&superblock) && h.generation == self.point.generation)
            .ok_or(PointError::Withdrawn)?;
        if self.point.number < header.rings[self.point.ring as usize].first {
            return Err(PointError::Dropped);
        }
        Ok(header)
    }

    /// Adds the chunks that the node has saved since the last call. Returns the current header.
    fn catch_up(&mut self, files: &mut impl NodeFiles) -> Result<Header, PointError> {
        let header = self.header(files)?;
        let (bounds, area) = (
            header.rings[self.point.ring as usize],
            header.area(self.point.ring),
        );
        let mut block = [0; BLOCK_BYTES];
        while self.position < bounds.head {
            let parts = area.parts(self.position, 1);
            read_parts(&mut One(files, NodeFile::Undo), parts, &mut block)?;
            match Index::decode(&block).filter(|(index, _)| self.is_next(index)) {
                Some((index, checksum)) => self.add_chunk(&index, checksum),
                None => break,
            }
        }
        if (self.position, self.chain) != (bounds.head, bounds.chain) && !planted!(BrokenRingRead) {
            // The node may have dropped the point meanwhile, and reused its room.
            self.header(files)?;
            return Err(PointError::Damaged);
        }
        Ok(header)
    }

    fn is_next(&self, index: &Index) -> bool {
        index.generation == self.point.generation
            && (index.position, index.previous) == (self.position, self.chain)
            && index.applied >= self.point.record.seq
    }

    fn add_chunk(&mut self, index: &Index, checksum: u32) {
        (self.position, self.chain) = (self.position + 1, checksum);
        for entry in &index.entries {
            if entry.volume == self.volume {
                self.add_entry(entry);
            }
            self.position += u64::from(entry.has_data());
        }
    }

    /// Adds those blocks of an entry that have no earlier copy (U3).
    fn add_entry(&mut self, entry: &Entry) {
        if planted!(LastCopyWins) && self.runs.get(&entry.block).is_some_and(|r| r.blocks == 1) {
            self.runs.remove(&entry.block);
        }
        let mut from = entry.block;
        loop {
            let gap = self.parts(from..entry.end()).find(|(_, s)| s.is_none());
            let Some((Range { start, end }, _)) = gap else {
                return;
            };
            let saved = match entry.sum {
                BlockSum::ZERO => Saved::Zeroes,
                BlockSum::UNKNOWN => Saved::Lost,
                sum => {
                    self.sums.push(sum);
                    let (position, sum) = (self.position, self.sums.len() - 1);
                    Saved::Data { position, sum }
                }
            };
            let blocks = end - start;
            match self.runs.range_mut(..start).next_back() {
                Some((at, run))
                    if at + run.blocks == start && run.saved.after(run.blocks) == saved =>
                {
                    run.blocks += blocks;
                }
                _ => drop(self.runs.insert(start, Run { blocks, saved })),
            }
            from = end;
        }
    }
}
