//! The first copy of each block that was saved after a point (U3).
//!
//! A full undo file has tens of millions of entries in any order. So adding one only tests a bit
//! and appends to a list, and a lookup searches one short list.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::store::sums::BlockSum;
use crate::undo::chunk::Entry;

/// The blocks that one leaf covers.
const LEAF_BLOCKS: u64 = 1024;

/// The first copy of one block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Saved {
    Zeroes,
    Lost,
    Data { file_block: u64, sum: BlockSum },
}

/// Blocks that are consecutive in the volume, in the undo file, and in [`Leaf::sums`].
#[derive(Clone, Copy, Debug)]
struct Run {
    file_block: u64,
    first: u16,
    blocks: u16,
    first_sum: u16,
}

/// A bit for each block of a leaf.
#[derive(Debug, Default)]
struct Bits([u64; LEAF_BLOCKS as usize / 64]);

impl Bits {
    fn has(&self, at: u16) -> bool {
        self.0[usize::from(at / 64)] >> (at % 64) & 1 == 1
    }
}

#[derive(Debug, Default)]
struct Leaf {
    /// The blocks that have a copy. One that is not in `zeroes` or `runs` is lost.
    saved: Bits,
    zeroes: Bits,
    runs: Vec<Run>,
    sums: Vec<BlockSum>,
}

impl Leaf {
    /// Adds `blocks` blocks from `at` on, which share one word of the bits.
    fn add(&mut self, at: u16, blocks: u64, sum: BlockSum, file_block: u64) {
        let word = usize::from(at / 64);
        let mut new = u64::MAX >> (64 - blocks) << (at % 64);
        if !planted!(LastCopyWins) {
            new &= !self.saved.0[word];
        }
        self.saved.0[word] |= new;
        match sum {
            BlockSum::ZERO => self.zeroes.0[word] |= new,
            BlockSum::UNKNOWN => {}
            _ if new == 0 => {}
            _ => {
                let end = |run: &Run| {
                    (
                        run.first + run.blocks,
                        run.file_block + u64::from(run.blocks),
                    )
                };
                match self.runs.last_mut() {
                    Some(run) if end(run) == (at, file_block) => run.blocks += 1,
                    _ => self.runs.push(Run {
                        file_block,
                        first: at,
                        blocks: 1,
                        first_sum: self.sums.len() as u16,
                    }),
                }
                self.sums.push(sum);
            }
        }
    }

    fn get(&self, at: u16) -> Option<Saved> {
        if !self.saved.has(at) {
            return None;
        }
        if self.zeroes.has(at) {
            return Some(Saved::Zeroes);
        }
        let run = self
            .runs
            .iter()
            .rfind(|run| at.wrapping_sub(run.first) < run.blocks);
        Some(run.map_or(Saved::Lost, |run| Saved::Data {
            file_block: run.file_block + u64::from(at - run.first),
            sum: self.sums[usize::from(run.first_sum + (at - run.first))],
        }))
    }
}

/// The first copies of one volume.
#[derive(Debug, Default)]
pub(super) struct Copies {
    leaves: Vec<Leaf>,
    /// The index in `leaves`, by the leaf's number in the volume.
    places: BTreeMap<u64, usize>,
    /// The entry of `places` that was used last.
    last: Option<(u64, usize)>,
}

impl Copies {
    /// Adds those blocks of an entry that have no earlier copy. Its data is at `file_block`.
    pub(super) fn add(&mut self, entry: &Entry, file_block: u64) {
        let mut block = entry.block;
        while block < entry.end() {
            let blocks = (64 - block % 64).min(entry.end() - block);
            let at = (block % LEAF_BLOCKS) as u16;
            self.leaf_mut(block / LEAF_BLOCKS)
                .add(at, blocks, entry.sum, file_block);
            block += blocks;
        }
    }

    fn leaf_mut(&mut self, number: u64) -> &mut Leaf {
        let place = match self.last {
            Some((last, place)) if last == number => place,
            _ => *self.places.entry(number).or_insert_with(|| {
                self.leaves.push(Leaf::default());
                self.leaves.len() - 1
            }),
        };
        self.last = Some((number, place));
        &mut self.leaves[place]
    }

    pub(super) fn get(&self, block: u64) -> Option<Saved> {
        let place = self.places.get(&(block / LEAF_BLOCKS))?;
        self.leaves[*place].get((block % LEAF_BLOCKS) as u16)
    }

    /// Returns the blocks in a range that have a copy, in order, and whether each copy is zeroes.
    pub(super) fn within(&self, blocks: Range<u64>) -> impl Iterator<Item = (u64, bool)> {
        let numbers = blocks.start / LEAF_BLOCKS..blocks.end.div_ceil(LEAF_BLOCKS);
        self.places.range(numbers).flat_map(move |(number, place)| {
            let (leaf, start) = (&self.leaves[*place], number * LEAF_BLOCKS);
            let part = start.max(blocks.start)..blocks.end.min(start + LEAF_BLOCKS);
            part.filter_map(move |block| {
                let at = (block - start) as u16;
                leaf.saved.has(at).then(|| (block, leaf.zeroes.has(at)))
            })
        })
    }
}
