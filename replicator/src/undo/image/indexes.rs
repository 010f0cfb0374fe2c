//! Reads the indexes of a ring's chunks in their order, with many reads in flight.
//!
//! Only an index tells where the next one is. But each point also names the position of a chunk, so
//! a *lane* starts at each of the next points. While a lane's chunks have one length, as during a
//! bulk copy, it also guesses their positions. A guess counts only if the lane arrives there.

use std::collections::VecDeque;

use crate::io::disk::DiskError;
use crate::types::*;
use crate::undo::chunk::{Entry, Index, Shared};
use crate::undo::files::{FileRead, NodeFile, NodeFiles};
use crate::undo::geometry::Area;
use crate::undo::header::Generation;

/// The most lanes that read at once.
const LANES_MAX: usize = 64;

/// The most reads of one lane in a round.
const READS_MAX: u64 = 32;

/// Only the first lane reads while the waiting chunks take this much memory.
const AHEAD_BYTES_MAX: usize = 64 << 20;

/// The index of one chunk.
pub(super) struct Chunk {
    pub(super) position: u64,
    pub(super) applied: Seq,
    pub(super) previous: u32,
    pub(super) checksum: u32,
    pub(super) blocks: u64,
    pub(super) shared: Option<Shared>,
    pub(super) entries: Vec<Entry>,
}

impl Chunk {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.entries[..])
    }
}

/// The chunks between two known positions.
#[derive(Default)]
struct Lane {
    position: u64,
    end: u64,
    /// The length of the last chunk, and how many chunks before it had the same length.
    stride: u64,
    repeats: u64,
    chunks: VecDeque<Chunk>,
    /// Set if the index at `position` is damaged (`Ok`) or unreadable.
    stop: Option<Result<(), DiskError>>,
}

impl Lane {
    fn next_reads(&self) -> impl Iterator<Item = u64> {
        let all = (0..self.repeats.clamp(1, READS_MAX)).map(|n| self.position + n * self.stride);
        all.take_while(|position| *position < self.end && self.stop.is_none())
    }

    /// Takes the block at the lane's position. Returns the memory that its chunk needs.
    fn advance(&mut self, block: &[u8], generation: Generation) -> Option<usize> {
        let (index, checksum) = Index::decode(block)?;
        if (index.generation, index.position) != (generation, self.position) {
            return None;
        }
        let blocks = index.blocks();
        self.repeats = if blocks == self.stride {
            self.repeats + 1
        } else {
            0
        };
        (self.stride, self.position) = (blocks, self.position + blocks);
        self.chunks.push_back(Chunk {
            position: index.position,
            applied: index.applied,
            previous: index.previous,
            checksum,
            blocks,
            shared: index.shared,
            entries: index.entries.to_vec(),
        });
        self.chunks.back().map(Chunk::memory_bytes)
    }
}

pub(super) struct Indexes {
    area: Area,
    generation: Generation,
    lanes: VecDeque<Lane>,
    ahead_bytes: usize,
    buffer: Vec<u8>,
}

impl Indexes {
    /// Prepares to read the chunks from the first of the ascending `positions` to the last one.
    pub(super) fn new(area: Area, generation: Generation, positions: &[u64]) -> Self {
        let pairs = positions.windows(2).filter(|pair| pair[0] < pair[1]);
        let lanes = pairs.map(|pair| Lane {
            position: pair[0],
            end: pair[1],
            ..Lane::default()
        });
        Self {
            area,
            generation,
            lanes: lanes.collect(),
            ahead_bytes: 0,
            buffer: Vec::new(),
        }
    }

    /// Returns `None` at the end, or at a damaged index. The caller must check the chain.
    pub(super) fn next(&mut self, files: &mut dyn NodeFiles) -> Result<Option<Chunk>, DiskError> {
        while let Some(lane) = self.lanes.front_mut() {
            if let Some(chunk) = lane.chunks.pop_front() {
                self.ahead_bytes -= chunk.memory_bytes();
                return Ok(Some(chunk));
            } else if let Some(stop) = lane.stop {
                return stop.map(|()| None);
            } else if lane.position >= lane.end {
                self.lanes.pop_front();
            } else {
                self.read_round(files);
            }
        }
        Ok(None)
    }

    fn read_round(&mut self, files: &mut dyn NodeFiles) {
        let lanes = if self.ahead_bytes < AHEAD_BYTES_MAX {
            LANES_MAX
        } else {
            1
        };
        let lanes = self.lanes.iter().take(lanes).enumerate();
        let wanted =
            lanes.flat_map(|(at, lane)| lane.next_reads().map(move |position| (at, position)));
        let wanted = Vec::from_iter(wanted);
        self.buffer
            .resize(self.buffer.len().max(wanted.len() * BLOCK_BYTES), 0);
        let blocks = self.buffer.chunks_exact_mut(BLOCK_BYTES).zip(&wanted);
        let mut reads = Vec::from_iter(blocks.map(|(block, (_, position))| {
            FileRead::new(NodeFile::Undo, self.area.offset(*position), block)
        }));
        files.read_all(&mut reads);
        for (read, (at, position)) in reads.iter().zip(wanted) {
            let lane = &mut self.lanes[at];
            if lane.position == position {
                match read
                    .result
                    .map(|()| lane.advance(read.buffer, self.generation))
                {
                    Ok(Some(bytes)) => self.ahead_bytes += bytes,
                    _ => lane.stop = Some(read.result),
                }
            }
        }
    }
}
