//! The merge: copies a resync's staged data to the stores, piece by piece. It is idempotent, so it
//! can restart at any time, and it needs no peer.

use super::pages::Pages;
use crate::env::{Background, DataFile, Env, For};
use crate::io::{DiskOp, Parts, SideFile};
use crate::memory::{Buffer, Memory, Purpose};
use crate::store::sums::{BlockSum, GROUP_BLOCKS, PAGE_BLOCKS, SumTable};
use crate::types::*;

/// The most blocks in one read of the stage (1 MiB).
const PIECE_BLOCKS_MAX: u64 = 256;

/// The most store writes in flight.
const WRITES_MAX: u32 = 32;

/// The most blocks and groups whose checksums are updated in one turn. A TiB takes seconds, which
/// would stall all other work on the thread.
const RECORDED_MAX: u64 = 1 << 16;

/// How far ahead of the cursor checksums are prefetched.
const AHEAD_BLOCKS: u64 = 4 * PAGE_BLOCKS;

/// The delay before a retry when no memory is free.
const RETRY_NS: u64 = 1_000_000;

/// The progress of a merge.
#[derive(Debug)]
pub(crate) struct Merge<B> {
    /// Whether the resync wrote directly to the stores, so that only their checksums need updating.
    direct: bool,
    cursor: (VolumeId, u64),
    /// The next group of this volume to examine for changes that needed no data transfer.
    next_group: u64,
    /// The start of the piece that is being written.
    writing_at: (VolumeId, u64),
    /// The start of the last piece whose write failed.
    failed_at: (VolumeId, u64),
    /// Up to this position the stage is read block by block, because a larger read failed.
    single_reads_before: (VolumeId, u64),
    piece: Option<Piece<B>>,
    is_done: bool,
}

/// A range of the stage whose first and last blocks are staged.
#[derive(Debug)]
struct Piece<B> {
    volume: VolumeId,
    first: u64,
    /// The first block whose write has not been issued. While it equals `first`, the operation in
    /// flight is the read of the stage.
    next: u64,
    end: u64,
    /// The blocks' contents, or `None` if all staged blocks in the range are zeroes.
    buffer: Option<B>,
}

/// The effect of the merge on one block of a store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Keep,
    Zero,
    Write,
}

/// The outcome of [`Merge::step`].
pub(super) enum Step {
    /// This many operations were issued.
    Started(u32),
    Later(Time),
    /// Checksum pages must be loaded first.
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
            is_done: false,
        }
    }

    /// Restarts the merge from the first block.
    pub(super) fn start_over(&mut self) {
        *self = Self::new(self.direct);
    }

    /// Handles a failed operation. Returns `true` if it was a read of the stage. That is not fatal:
    /// an unreadable block is skipped, like a corrupt one.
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

    /// Returns whether the merge has advanced past the piece whose write last failed.
    pub(super) fn is_past_failure(&self) -> bool {
        self.writing_at != self.failed_at
    }

    /// Returns whether every staged block has been merged.
    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns whether no piece is partly written.
    pub(super) fn is_between_pieces(&self) -> bool {
        self.piece.is_none()
    }

    /// Issues the next operations. All earlier operations must have completed.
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
                self.is_done = true;
                return Step::Done;
            }
            let end = staged.blocks(volume);
            let Some(first) = staged.first_known(volume, block..end) else {
                self.cursor = (volume, end);
                // No staged block is left in this volume. A marked group changed, but the store
                // already held the right data, so only the group's last-changed record is updated.
                let Some(group) = staged.next_marked(volume, self.next_group) else {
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
            // Advance now: the pages before `first` are done, and may be evicted again while this
            // step waits.
            self.cursor = (volume, first);
            let mut load = |blocks: u64| {
                let blocks = first..end.min(first + blocks);
                pages.load(env, staged, volume, blocks.clone())
                    & pages.load(env, sums, volume, blocks)
            };
            if !load(PIECE_BLOCKS_MAX) {
                // Prefetch the pages that will be needed next.
                load(AHEAD_BLOCKS);
                return Step::Wait;
            }
            let is_staged = |b: &u64| staged.sum(volume, *b) != BlockSum::UNKNOWN;
            if !is_staged(&first) {
                // `first_known` also reports blocks of evicted pages, which may turn out not to be
                // staged.
                continue;
            }
            let blocks_max = if (volume, first) < self.single_reads_before {
                1
            } else {
                let time = env.disk_time();
                let step_blocks = time.step_blocks(DataFile::Store(volume));
                PIECE_BLOCKS_MAX.min(step_blocks.max(time.catch_up_blocks()))
            };
            let last = (first..end.min(first + blocks_max)).rfind(is_staged);
            let end = last.unwrap_or(first) + 1;
            let has_contents =
                |b| ![BlockSum::UNKNOWN, BlockSum::ZERO].contains(&staged.sum(volume, b));
            let mut buffer = None;
            if !self.direct && (first..end).any(has_contents) {
                let count = u32::try_from(end - first).expect("a piece has at most 256 blocks");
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

    /// Issues up to [`WRITES_MAX`] writes for a piece, and keeps the remainder for the next step.
    /// Returns the number issued.
    fn write_piece<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        staged: &SumTable,
        mut piece: Piece<B>,
    ) -> u32 {
        let (volume, mut started) = (piece.volume, 0);
        while piece.next < piece.end
            && started < WRITES_MAX
            && env
                .disk_time()
                .has_catch_up_room(Background::Job, DataFile::Store(volume))
        {
            let (from, action) = (piece.next, piece.action(staged, piece.next));
            let mut others = (from..piece.end).skip_while(|b| piece.action(staged, *b) == action);
            let to = others.next().unwrap_or(piece.end);
            let to = to.min(from + env.disk_time().catch_up_blocks());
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
    /// Returns the action for a block. A block that is corrupt in the stage is not written. Its
    /// checksum is still recorded, so it will be detected as bad and repaired from a peer.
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

/// Copies a staged block's checksum and last-changed record to the stores' table.
fn record_merged_block(volume: VolumeId, block: u64, staged: &SumTable, sums: &mut SumTable) {
    let (sum, group) = (staged.sum(volume, block), block / GROUP_BLOCKS);
    let seq = staged.changed(volume, group);
    sums.write(volume, block, 1, seq, |_| sum);
    // The staged data is at least as new as every record that changed it. A later record in the
    // stores' table belongs to another history, so the value may go down.
    sums.set_changed(volume, group, seq);
    if sum == BlockSum::LOST {
        // Mark the group as in doubt, as on the source, so that this checksum is never reported as
        // the right one.
        sums.mark(volume, group);
    }
}
