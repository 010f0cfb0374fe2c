//! What a resync has staged is laid over the stores, piece by piece. That can be begun again any number of times, and needs nobody.

use super::pages::Pages;
use crate::env::{Env, For};
use crate::io::{DiskOp, Parts, SideFile};
use crate::memory::{Buffer, Memory, Purpose};
use crate::store::sums::{BlockSum, GROUP_BLOCKS, PAGE_BLOCKS, SumTable};
use crate::types::*;

/// Blocks of the stage that are read at once, at most (1 MiB).
const PIECE_BLOCKS_MAX: u64 = 256;

/// Writes that are under way, at most.
const WRITES_MAX: u32 = 32;

/// Blocks and groups of which something is noted in one turn: a TiB takes seconds, and others wait for this one.
const RECORDED_MAX: u64 = 1 << 16;

/// So far ahead checksums are read back.
const AHEAD_BLOCKS: u64 = 4 * PAGE_BLOCKS;

/// Without memory it goes on after this long.
const RETRY_NS: u64 = 1_000_000;

/// How far it is.
#[derive(Debug)]
pub(crate) struct Merge<B> {
    /// What was brought is in the stores already: only their checksums do not know yet.
    direct: bool,
    cursor: (VolumeId, u64),
    /// From which group on it has to be noted still that the others of that volume are kept.
    next_group: u64,
    /// Where what is being laid over the stores begins.
    writing_at: (VolumeId, u64),
    /// Where what could not be written last began.
    failed_at: (VolumeId, u64),
    /// The stage did not give all: before here it is read block by block.
    single_reads_before: (VolumeId, u64),
    piece: Option<Piece<B>>,
}

/// Some blocks of the stage, from the first to the last of those that were brought.
#[derive(Debug)]
struct Piece<B> {
    volume: VolumeId,
    first: u64,
    /// The first one that is not on its way to the store. As long as that is the first of all, the stage is being read.
    next: u64,
    end: u64,
    /// Their contents; `None` where all that was brought are zeroes.
    buffer: Option<B>,
}

/// What becomes of a block of a store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Keep,
    Zero,
    Write,
}

/// What a step came to.
pub(super) enum Step {
    /// So many operations were started.
    Started(u32),
    Later(Time),
    /// Checksums have to be read back first.
    Wait,
    Done,
}

impl<B: Buffer> Merge<B> {
    pub(crate) fn new(direct: bool) -> Self {
        Self {
            direct,
            cursor: (VolumeId(0), 0),
            next_group: 0,
            writing_at: (VolumeId(0), 0),
            failed_at: (VolumeId(0), 0),
            single_reads_before: (VolumeId(0), 0),
            piece: None,
        }
    }

    /// Lays everything over the stores once more.
    pub(super) fn start_over(&mut self) {
        *self = Self::new(self.direct);
    }

    /// An operation has failed. Whether that was a read of the stage: what can not be read stays out, like what rotted there.
    pub(super) fn handle_error(&mut self) -> bool {
        let Some(piece) = self.piece.take().filter(|p| p.next == p.first) else {
            (self.cursor, self.failed_at) = (self.writing_at, self.writing_at);
            return false;
        };
        if piece.end - piece.first > 1 {
            self.cursor = self.writing_at;
            self.single_reads_before = (piece.volume, piece.end);
        }
        true
    }

    /// Whether the stores have taken what could not be written before.
    pub(super) fn is_past_failure(&self) -> bool {
        self.writing_at != self.failed_at
    }

    /// The next operations. None of those before is in flight.
    pub(super) fn step<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        staged: &mut SumTable,
        sums: &mut SumTable,
        pages: &mut Pages<B>,
    ) -> Step {
        let mut recorded = 0;
        while recorded < RECORDED_MAX {
            if let Some(piece) = self.piece.take() {
                if !pages.load(env, staged, piece.volume, piece.next..piece.end) {
                    self.piece = Some(piece);
                    return Step::Wait;
                }
                match self.write_piece(env, staged, piece) {
                    0 => continue,
                    started => return Step::Started(started),
                }
            }
            let (volume, block) = self.cursor;
            if volume.0 >= staged.volumes() {
                return Step::Done;
            }
            let end = staged.blocks(volume);
            let Some(first) = staged.first_known(volume, block..end) else {
                self.cursor = (volume, end);
                // What the stores had already did change since the record that they were at.
                let Some(group) = staged.next_changed(volume, self.next_group) else {
                    (self.next_group, self.cursor) = (0, (VolumeId(volume.0 + 1), 0));
                    continue;
                };
                self.next_group = group;
                let block = group * GROUP_BLOCKS;
                if !pages.load(env, staged, volume, block..block + 1) {
                    return Step::Wait;
                }
                if staged.is_marked(volume, group) {
                    sums.raise_changed(volume, group, staged.changed(volume, group));
                }
                self.next_group += 1;
                recorded += 1;
                continue;
            };
            // What is before it was looked at, and may be on the disk only again.
            self.cursor = (volume, first);
            let mut load = |blocks: u64| {
                let blocks = first..end.min(first + blocks);
                pages.load(env, staged, volume, blocks.clone())
                    & pages.load(env, sums, volume, blocks)
            };
            if !load(PIECE_BLOCKS_MAX) {
                // What comes next is needed soon.
                load(AHEAD_BLOCKS);
                return Step::Wait;
            }
            let is_staged = |b: &u64| staged.sum(volume, *b) != BlockSum::UNKNOWN;
            if !is_staged(&first) {
                // It may have been, as long as that was on the disk only.
                continue;
            }
            let blocks_max = if (volume, first) < self.single_reads_before {
                1
            } else {
                PIECE_BLOCKS_MAX
            };
            let last = (first..end.min(first + blocks_max)).rfind(is_staged);
            let end = last.unwrap_or(first) + 1;
            let has_contents =
                |b| ![BlockSum::UNKNOWN, BlockSum::ZERO].contains(&staged.sum(volume, b));
            let mut buffer = None;
            if !self.direct && (first..end).any(has_contents) {
                let count = u32::try_from(end - first).expect("256 blocks");
                buffer = env.alloc(Purpose::Apply, count);
                if buffer.is_none() {
                    return Step::Later(env.now().after(RETRY_NS));
                }
            }
            for block in (first..end).filter(is_staged) {
                record_merged_block(volume, block, staged, sums);
            }
            recorded += end - first;
            self.cursor = (volume, end);
            if self.direct {
                continue;
            }
            self.writing_at = (volume, first);
            self.piece = Some(Piece {
                volume,
                first,
                next: first,
                end,
                buffer: buffer.clone(),
            });
            if let Some(buffer) = buffer {
                let base: u64 = (0..volume.0).map(|v| staged.blocks(VolumeId(v))).sum();
                let op = DiskOp::SideRead {
                    file: SideFile::Stage,
                    offset: (base + first) * BLOCK_BYTES_U64,
                    buffer,
                };
                env.issue(For::Job, op);
                return Step::Started(1);
            }
        }
        Step::Later(env.now())
    }

    /// Writes what it can of a piece, and keeps the rest for the next step.
    fn write_piece<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        staged: &SumTable,
        mut piece: Piece<B>,
    ) -> u32 {
        let (volume, mut started) = (piece.volume, 0);
        while piece.next < piece.end && started < WRITES_MAX {
            let (from, action) = (piece.next, piece.action(staged, piece.next));
            let mut others = (from..piece.end).skip_while(|b| piece.action(staged, *b) == action);
            let to = others.next().unwrap_or(piece.end);
            piece.next = to;
            let offset = from * BLOCK_BYTES_U64;
            let op = match (action, &piece.buffer) {
                (Action::Zero, _) => DiskOp::StoreZero {
                    volume,
                    offset,
                    length: (to - from) * BLOCK_BYTES_U64,
                    may_deallocate: true,
                },
                (Action::Write, Some(buffer)) => {
                    let part = buffer.slice((from - piece.first) as u32, (to - from) as u32);
                    DiskOp::StoreWrite {
                        volume,
                        offset,
                        parts: Parts::from_iter([part]),
                    }
                }
                _ => continue,
            };
            env.issue(For::Job, op);
            started += 1;
        }
        if piece.next < piece.end {
            self.piece = Some(piece);
        }
        started
    }
}

impl<B: Buffer> Piece<B> {
    /// What becomes of a block. One that rotted in the stage stays out; its sum says what belongs there, and a peer has it.
    fn action(&self, staged: &SumTable, block: u64) -> Action {
        let sum = staged.sum(self.volume, block);
        let is_sound = |buffer: &B| {
            let at = (block - self.first) as usize * BLOCK_BYTES;
            sum.admits(self.volume, block, &buffer.bytes()[at..at + BLOCK_BYTES])
        };
        match sum {
            BlockSum::UNKNOWN => Action::Keep,
            BlockSum::ZERO => Action::Zero,
            _ if self.buffer.as_ref().is_some_and(is_sound) => Action::Write,
            _ => Action::Keep,
        }
    }
}

/// What the stores hold of a block after the merge.
fn record_merged_block(volume: VolumeId, block: u64, staged: &SumTable, sums: &mut SumTable) {
    let (sum, group) = (staged.sum(volume, block), block / GROUP_BLOCKS);
    let seq = staged.changed(volume, group);
    sums.write(volume, block, 1, seq, |_| sum);
    // What is staged is as of no earlier record than any that changed it. A later one is of another history.
    sums.set_changed(volume, group, seq);
    if sum == BlockSum::LOST {
        // Here as where it came from: nobody is told that this is what belongs there.
        sums.mark(volume, group);
    }
}
