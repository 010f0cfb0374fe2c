//! Reads a volume as it was at a point, without any help from the node (U4).
//!
//! A block's contents are the first copy that was saved after the point. A block without such a
//! copy is still in the store. The node may overwrite it at any moment, but only after a header
//! lists the copy. So the store is read first and the header second: if that header has no copy
//! either, the store still had the old contents.

mod copies;
mod indexes;
mod pages;
#[cfg(test)]
mod tests;
mod zeroes;

pub use self::zeroes::Stretch;

use std::ops::Range;

use self::copies::{Copies, Saved};
use self::indexes::{Chunk, Indexes};
use self::pages::Pages;
use super::catalogue::{ATTEMPTS, PointError, superblock};
use super::chunk::Shared;
use super::contents::read_table;
use super::files::{FileRead, NodeFile, NodeFiles, One};
use super::geometry::{HEADER_BLOCKS, RingId};
use super::header::Header;
use super::point::Point;
use crate::io::disk::DiskError;
use crate::meta::superblock::copy_offset;
use crate::types::*;

/// One volume at one point.
#[derive(Debug)]
pub struct Image {
    point: Point,
    volume: VolumeId,
    /// The last header that offered the point, and a [`sample`] from before it was read.
    header: Header,
    sample: Option<Vec<u8>>,
    /// The position of the first chunk that is not in `copies` yet, and its predecessor.
    position: u64,
    chain: u32,
    copies: Copies,
    pages: Pages,
}

/// One block of a read.
struct Wanted {
    block: u64,
    /// `None` if the block is in the store.
    saved: Option<Saved>,
    result: Result<(), DiskError>,
}

impl Image {
    /// Reads the index of every chunk after `point`.
    ///
    /// # Errors
    /// If the point is no longer offered, or one of these chunks is damaged.
    pub fn open(
        files: &mut dyn NodeFiles,
        point: &Point,
        volume: VolumeId,
    ) -> Result<Self, PointError> {
        let mut image = Self {
            point: *point,
            volume,
            sample: sample(files),
            header: header(files, point)?,
            position: point.position,
            chain: point.chain,
            copies: Copies::default(),
            pages: Pages::default(),
        };
        // The later points only make the reads concurrent, so the table may be unreadable.
        let later = read_table(
            &mut One(files, NodeFile::Undo),
            &image.header,
            point.ring,
            point.number + 1,
        );
        image.add_chunks(files, &later.unwrap_or_default())?;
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
        let mut blocks = self
            .copies
            .within(0..u64::MAX)
            .map(|(block, _)| block)
            .peekable();
        std::iter::from_fn(move || {
            let mut range = blocks.next().map(|first| first..first + 1)?;
            while blocks.next_if_eq(&range.end).is_some() {
                range.end += 1;
            }
            Some(range)
        })
    }

    /// Returns the blocks that this node could not read when they were overwritten.
    pub fn lost(&self) -> impl Iterator<Item = u64> {
        let saved = self.copies.within(0..self.bytes() / BLOCK_BYTES_U64);
        saved.filter_map(|(block, is_zero)| (!is_zero && self.is_lost(block)).then_some(block))
    }

    /// Whether a block is among [`Self::lost`].
    #[must_use]
    pub fn is_lost(&self, block: u64) -> bool {
        self.copies.get(block) == Some(Saved::Lost)
    }

    /// Whether the point shares a block with the live volume, so that a peer's copy can repair it.
    #[must_use]
    pub fn is_in_store(&self, block: u64) -> bool {
        self.copies.get(block).is_none()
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
        files: &mut dyn NodeFiles,
        first: u64,
        buffer: &mut [u8],
    ) -> Result<(), PointError> {
        assert!(buffer.len().is_multiple_of(BLOCK_BYTES));
        let blocks = first..first + (buffer.len() / BLOCK_BYTES) as u64;
        self.read_ranges(files, &[blocks], buffer)
    }

    /// Fills `buffer` with one range of blocks after the other. Their reads are concurrent, and
    /// share one look at the header.
    ///
    /// # Errors
    /// As [`Self::read`].
    ///
    /// # Panics
    /// If a range is outside the volume, or `buffer` does not have the size of all ranges.
    pub fn read_ranges(
        &mut self,
        files: &mut dyn NodeFiles,
        ranges: &[Range<u64>],
        buffer: &mut [u8],
    ) -> Result<(), PointError> {
        assert!(
            ranges
                .iter()
                .all(|range| range.end <= self.bytes() / BLOCK_BYTES_U64)
        );
        let mut failures = 0;
        loop {
            if planted!(HeaderBeforeStore) {
                self.catch_up(files)?;
                self.pages.clear();
            }
            let (wanted, position) = (self.fetch(files, ranges, buffer), self.position);
            if !planted!(HeaderBeforeStore) {
                self.catch_up(files)?;
            }
            // A block gets its first copy only once, so this cannot repeat for ever.
            if self.position != position
                && wanted.iter().any(|w| self.copies.get(w.block) != w.saved)
            {
                continue;
            }
            let mut blocks = wanted.iter().zip(buffer.chunks_exact(BLOCK_BYTES));
            let result = blocks.try_for_each(|(wanted, data)| self.check(wanted, data));
            let Err(PointError::BadBlock(_)) = result else {
                return result;
            };
            // The node may have been rewriting a checksum page, or may have repaired the block.
            self.pages.clear();
            failures += 1;
            if failures == ATTEMPTS {
                return result;
            }
        }
    }

    /// Reads blocks from their last known places, and loads their checksums.
    fn fetch(
        &mut self,
        files: &mut dyn NodeFiles,
        ranges: &[Range<u64>],
        mut buffer: &mut [u8],
    ) -> Vec<Wanted> {
        let blocks = ranges.iter().cloned().flatten();
        let mut wanted = Vec::from_iter(blocks.map(|block| Wanted {
            block,
            saved: self.copies.get(block),
            result: Ok(()),
        }));
        assert_eq!(buffer.len(), wanted.len() * BLOCK_BYTES);
        let store = NodeFile::Store(self.volume);
        let place = |wanted: &Wanted| match wanted.saved {
            None => Some((store, wanted.block * BLOCK_BYTES_U64)),
            Some(Saved::Data { file_block, .. }) => {
                Some((NodeFile::Undo, file_block * BLOCK_BYTES_U64))
            }
            Some(Saved::Zeroes | Saved::Lost) => None,
        };
        let is_adjacent = |a: &Wanted, b: &Wanted| {
            place(a).map(|(file, at)| (file, at + BLOCK_BYTES_U64)) == place(b)
        };
        let (mut reads, mut runs) = (Vec::new(), Vec::new());
        for run in wanted.chunk_by_mut(is_adjacent) {
            let (data, rest) = buffer.split_at_mut(run.len() * BLOCK_BYTES);
            buffer = rest;
            if let Some((file, offset)) = place(&run[0]) {
                reads.push(FileRead::new(file, offset, data));
                runs.push(run);
            } else {
                data.fill(0);
            }
        }
        files.read_all(&mut reads);
        // One unreadable block fails a whole read, and the error must name that block.
        for (read, run) in reads
            .iter_mut()
            .zip(runs)
            .filter(|(read, _)| read.result.is_err())
        {
            let blocks = (read.offset..)
                .step_by(BLOCK_BYTES)
                .zip(read.buffer.chunks_exact_mut(BLOCK_BYTES));
            for (wanted, (offset, data)) in run.iter_mut().zip(blocks) {
                wanted.result = files.read(read.file, offset, data);
            }
        }
        let stored = wanted.iter().filter(|wanted| wanted.saved.is_none());
        self.pages
            .load(files, self.volume, stored.map(|wanted| wanted.block));
        wanted
    }

    fn check(&self, wanted: &Wanted, data: &[u8]) -> Result<(), PointError> {
        let (volume, block) = (self.volume, wanted.block);
        let is_exact = match wanted.saved {
            None => self
                .pages
                .of(block)
                .entry(block)
                .is_some_and(|(sum, changed)| {
                    // A change after `saved_until` means that the stores went on without this file.
                    wanted.result.is_ok()
                        && (changed <= self.header.saved_until || planted!(HeaderBeforeStore))
                        && (sum.admits(volume, block, data) || planted!(StoredBlockUnchecked))
                }),
            Some(Saved::Zeroes) => true,
            Some(Saved::Lost) => false,
            Some(Saved::Data { sum, .. }) => {
                wanted.result?;
                sum.admits(volume, block, data) || planted!(SavedBlockUnchecked)
            }
        };
        is_exact.then_some(()).ok_or(PointError::BadBlock(block))
    }

    /// Checks that the point is still offered, and adds the chunks that were saved meanwhile.
    fn catch_up(&mut self, files: &mut dyn NodeFiles) -> Result<(), PointError> {
        let sample = sample(files);
        if self.sample.take() != sample || sample.is_none() {
            self.header = header(files, &self.point)?;
            self.add_chunks(files, &[])?;
        }
        self.sample = sample;
        Ok(())
    }

    /// Adds the chunks that the header lists. `later` has any points among them.
    fn add_chunks(&mut self, files: &mut dyn NodeFiles, later: &[Point]) -> Result<(), PointError> {
        let Point {
            ring,
            generation,
            record,
            ..
        } = self.point;
        let bounds = self.header.rings[ring as usize];
        let hourly = self.header.rings[RingId::Hourly as usize];
        let is_kept = |shared: Shared| (hourly.tail..hourly.head).contains(&shared.position);
        let mut positions = vec![self.position];
        positions.extend(
            later
                .iter()
                .map(|point| point.position)
                .chain([bounds.head]),
        );
        let mut indexes = Indexes::new(self.header.area(ring), generation, &positions);
        while let Some(chunk) = indexes.next(files)?
            && (chunk.position, chunk.previous) == (self.position, self.chain)
            && chunk.applied >= record.seq
            && chunk.shared.is_none_or(is_kept)
        {
            (self.position, self.chain) = (self.position + chunk.blocks, chunk.checksum);
            self.add_copies(&chunk);
        }
        if (self.position, self.chain) != (bounds.head, bounds.chain) && !planted!(BrokenRingRead) {
            // The node may have dropped the point meanwhile, and reused its room.
            header(files, &self.point)?;
            return Err(PointError::Damaged);
        }
        Ok(())
    }

    fn add_copies(&mut self, chunk: &Chunk) {
        let shared = chunk
            .shared
            .map(|s| (RingId::Hourly, s.position, s.entries.into()));
        let own = (self.point.ring, chunk.position + 1, usize::MAX);
        let mut entries = chunk.entries.iter();
        for (ring, position, count) in shared.into_iter().chain([own]) {
            let mut file_blocks = self.header.area(ring).file_blocks(position);
            for entry in entries.by_ref().take(count) {
                let file_block = entry.has_data().then(|| file_blocks.next()).flatten();
                if entry.volume == self.volume {
                    self.copies.add(entry, file_block.unwrap_or(0));
                }
            }
        }
    }
}

/// Returns the current header, if it still offers the point.
fn header(files: &mut dyn NodeFiles, point: &Point) -> Result<Header, PointError> {
    let superblock = superblock(files)?;
    let header = Header::load(&mut One(files, NodeFile::Undo))?
        .filter(|h| h.matches(&superblock) && h.generation == point.generation)
        .ok_or(PointError::Withdrawn)?;
    if point.number < header.rings[point.ring as usize].first {
        return Err(PointError::Dropped);
    }
    Ok(header)
}

/// Returns the bytes of the headers and of two copies of the superblock. The node writes all copies
/// of one of these before it overwrites a block. So while the bytes stay the same, [`header`] needs
/// no repetition, even if the disk has lost one write.
fn sample(files: &mut dyn NodeFiles) -> Option<Vec<u8>> {
    let mut bytes = vec![0; (2 + HEADER_BLOCKS as usize) * BLOCK_BYTES];
    let (first, rest) = bytes.split_at_mut(BLOCK_BYTES);
    let (second, headers) = rest.split_at_mut(BLOCK_BYTES);
    let mut reads = [
        FileRead::new(NodeFile::Meta, copy_offset(0), first),
        FileRead::new(NodeFile::Meta, copy_offset(1), second),
        FileRead::new(NodeFile::Undo, 0, headers),
    ];
    files.read_all(&mut reads);
    reads
        .iter()
        .all(|read| read.result.is_ok())
        .then_some(bytes)
}
