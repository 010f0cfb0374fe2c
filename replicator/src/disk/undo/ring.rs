//! One ring of the undo file: its points, its room, and the blocks that it has saved since its
//! newest point.

use std::collections::VecDeque;

use super::queue::Queue;
use crate::env::Env;
use crate::memory::{Buffer, Memory};
use crate::meta::bookmark::UnixMs;
use crate::types::*;
use crate::undo::chunk::Index;
use crate::undo::driver::{RingView, UndoOp};
use crate::undo::geometry::{Area, POINTS_PER_BLOCK, Part, SLACK_DIVISOR};
use crate::undo::header::Bounds;
use crate::undo::point::Point;

/// The most blocks of its table that a ring changes between two headers.
pub(super) const TABLE_WRITE_BLOCKS: u32 = 2;

/// The most cells in the record of saved blocks (3 MiB). They cover 32 GiB of the volumes.
const CELLS_MAX: u64 = 1 << 17;

/// The most blocks that one step erases (64 MiB), because write-backs wait meanwhile.
const ERASED_BLOCKS_MAX: u64 = 1 << 14;

/// The fields of a point that decide when it is dropped.
#[derive(Clone, Copy, Debug)]
struct Kept {
    number: u64,
    position: u64,
    hourly_head: u64,
    time: UnixMs,
    made_at: UnixMs,
}

/// Lists which of 64 consecutive blocks were saved.
#[derive(Clone, Copy, Debug, Default)]
struct Cell {
    /// The number of the next point at that time, and the place of the blocks.
    key: (u64, u64),
    bits: u64,
}

#[derive(Debug)]
pub(super) struct Ring {
    area: Area,
    /// The bounds that the ring's own points need.
    bounds: Bounds,
    /// The position from which the other ring's points need this ring, as of the last commit.
    lent_from: Option<u64>,
    /// The bounds in the last durable header. Only the room before its tail may be reused.
    durable: Bounds,
    points: VecDeque<Kept>,
    /// The newest points in full, from which the last blocks of the table are written.
    latest: VecDeque<Point>,
    /// A cache of the saved blocks. A block that it forgets is saved again, which is harmless.
    cells: Vec<Cell>,
}

impl Ring {
    const LATEST_MAX: usize = TABLE_WRITE_BLOCKS as usize * POINTS_PER_BLOCK as usize;

    /// Restores a ring. A point after the `applied` record is dropped, because the replay of its
    /// write-back will save blocks that are older than the point (U3).
    pub(super) fn new(area: Area, mut bounds: Bounds, points: &[Point], applied: Seq) -> Self {
        let is_complete = |p: &&Point| p.record.seq <= applied || planted!(UnfinishedPointKept);
        let points = &points[..points.iter().take_while(is_complete).count()];
        bounds.next = points.last().map_or(bounds.first, |p| p.number + 1);
        let mut ring = Self {
            area,
            bounds,
            lent_from: None,
            durable: bounds,
            points: VecDeque::with_capacity(area.points_max() as usize + 1),
            latest: VecDeque::with_capacity(Self::LATEST_MAX),
            cells: vec![Cell::default(); area.blocks.min(CELLS_MAX) as usize],
        };
        points.iter().for_each(|point| ring.keep(*point));
        ring.move_tail();
        ring
    }

    /// Returns the bounds for a header.
    pub(super) fn bounds(&self) -> Bounds {
        let tail = self.lent_from.unwrap_or(u64::MAX).min(self.bounds.tail);
        Bounds {
            tail,
            ..self.bounds
        }
    }

    /// Keeps the chunks from `position` on for the other ring. Room that is free stays free.
    pub(super) fn lend_from(&mut self, position: Option<u64>) {
        self.lent_from = position.map(|position| position.max(self.durable.tail));
    }

    /// Returns the head that the hourly ring had at this ring's oldest point.
    pub(super) fn oldest_hourly_head(&self) -> Option<u64> {
        Some(self.points.front()?.hourly_head)
    }

    pub(super) fn blocks(&self) -> u64 {
        self.area.blocks
    }

    /// Whether the ring has no point, and so no use for old blocks.
    pub(super) fn is_empty(&self) -> bool {
        self.points.is_empty()
    }

    /// Whether the newest point still equals the stores, apart from their size.
    pub(super) fn is_current(&self) -> bool {
        let newest = self.points.back();
        newest.is_some_and(|point| point.position == self.bounds.head)
    }

    /// When the oldest and the newest point were made.
    pub(super) fn ages(&self) -> Option<(UnixMs, UnixMs)> {
        Some((self.points.front()?.made_at, self.points.back()?.made_at))
    }

    /// Adds a point at the head, and fills in its place.
    pub(super) fn add<M: Memory>(&mut self, env: &mut Env<M>, point: Point) {
        if self.is_empty() {
            // An empty ring saves nothing. Break the chain, so that no earlier entry can continue.
            self.bounds.chain = env.random() as u32;
        }
        self.keep(Point {
            number: self.bounds.next,
            position: self.bounds.head,
            chain: self.bounds.chain,
            ..point
        });
        self.bounds.next += 1;
        while self.bounds.next - self.bounds.first > self.area.points_max() {
            self.displace_oldest();
        }
    }

    fn keep(&mut self, point: Point) {
        self.limit_ages(point.made_at);
        self.points.push_back(Kept {
            number: point.number,
            position: point.position,
            hourly_head: point.hourly_head,
            time: point.time,
            made_at: point.made_at,
        });
        if self.latest.len() == Self::LATEST_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(point);
    }

    /// Lets no point count as made after `time`. After the clock was set back, such a point would
    /// keep all later ones from expiring.
    pub(super) fn limit_ages(&mut self, time: UnixMs) {
        let newest_first = self.points.iter_mut().rev();
        for point in newest_first.take_while(|point| point.made_at > time) {
            point.made_at = time;
        }
    }

    /// Drops the points that were made at or before `time`.
    pub(super) fn expire(&mut self, time: UnixMs) {
        let expired = self.points.partition_point(|point| point.made_at <= time);
        self.points.drain(..expired);
        self.move_tail();
    }

    pub(super) fn displace_oldest(&mut self) {
        if let Some(oldest) = self.points.pop_front() {
            self.bounds.displaced = oldest.made_at;
        }
        self.move_tail();
    }

    fn move_tail(&mut self) {
        let (bounds, oldest) = (&mut self.bounds, self.points.front());
        (bounds.first, bounds.tail) =
            oldest.map_or((bounds.next, bounds.head), |p| (p.number, p.position));
    }

    /// Returns the position that `tail` should advance to, if it leaves no room for a chunk of
    /// `blocks`.
    pub(super) fn wanted_tail(&self, tail: u64, blocks: u32) -> Option<u64> {
        let (end, size) = (self.bounds.head + u64::from(blocks), self.area.blocks);
        (end > tail + size).then(|| end + size / SLACK_DIVISOR - size)
    }

    /// Returns whether a chunk of `blocks` fits. If not, drops the oldest points. Their room is
    /// free once the next header is durable.
    pub(super) fn make_room(&mut self, blocks: u32) -> bool {
        if self.wanted_tail(self.durable.tail, blocks).is_none() {
            return true;
        }
        if let Some(wanted) = self.wanted_tail(self.bounds.tail, blocks) {
            while !self.is_empty() && self.bounds.tail < wanted {
                self.displace_oldest();
            }
        }
        planted!(RingReusedTooEarly) && !self.is_empty()
    }

    /// Returns whether the ring needs the old contents of a block. From now on, it does not.
    pub(super) fn claim(&mut self, volume: VolumeId, block: u64) -> bool {
        if self.is_empty() {
            return false;
        }
        let (volume, count) = (volume.0, self.cells.len() as u64);
        // The volumes start far apart in the cache: at 0, a half, a quarter, and so on.
        let start = (u64::from(volume.reverse_bits()) * count) >> u16::BITS;
        let cell = &mut self.cells[((start + block / 64) % count) as usize];
        let point = if planted!(SavedOnceForAllPoints) {
            1
        } else {
            self.bounds.next
        };
        let key = (point, u64::from(volume) << 48 | (block / 64));
        if cell.key != key {
            *cell = Cell { key, bits: 0 };
        }
        let before = cell.bits;
        cell.bits |= 1 << (block % 64);
        cell.bits != before
    }

    /// Writes a chunk at the head. `buffer` has a free block for the index, and then the data.
    pub(super) fn append<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        queue: &mut Queue<M::Buffer>,
        index: &Index,
        mut buffer: M::Buffer,
    ) {
        assert_eq!(index.position, self.bounds.head);
        self.bounds.chain = index.encode(&mut buffer.bytes_mut()[..BLOCK_BYTES]);
        queue.write(
            env,
            self.area.parts(index.position, buffer.blocks()),
            &buffer,
        );
        self.bounds.head += u64::from(buffer.blocks());
    }

    /// Encodes the blocks of the table that have new points into `bytes`, and returns their places.
    pub(super) fn encode_table(&self, bytes: &mut [u8]) -> impl Iterator<Item = Part> + use<> {
        let new = self.durable.next..self.bounds.next;
        let first = new.start / POINTS_PER_BLOCK;
        let blocks = new.last().map_or(0, |n| n / POINTS_PER_BLOCK + 1 - first) as u32;
        assert!(blocks <= TABLE_WRITE_BLOCKS);
        bytes.fill(0);
        for point in &self.latest {
            if let Some(block) = (point.number / POINTS_PER_BLOCK).checked_sub(first) {
                point.encode(&mut bytes[block as usize * BLOCK_BYTES..]);
            }
        }
        self.area.table_parts(first, blocks)
    }

    pub(super) fn on_header_durable(&mut self) {
        self.durable = self.bounds();
    }

    /// Erases the next piece of the free room. Returns `false` if all of it is erased.
    pub(super) fn erase<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        queue: &mut Queue<M::Buffer>,
    ) -> bool {
        let from = self.bounds.erased.max(self.bounds.head);
        let end = self.durable.tail + self.area.blocks;
        let blocks = end.saturating_sub(from).min(ERASED_BLOCKS_MAX);
        for part in self.area.parts(from, blocks as u32) {
            let (offset, length) = (part.offset, u64::from(part.blocks) * BLOCK_BYTES_U64);
            queue.issue(env, UndoOp::Erase { offset, length });
        }
        self.bounds.erased = from + blocks;
        blocks > 0
    }

    pub(super) fn view(&self) -> RingView {
        let ends = self.points.front().zip(self.points.back());
        RingView {
            points: self.points.len() as u64,
            range: ends.map(|(oldest, newest)| (oldest.time, newest.time)),
            bytes: self.area.blocks * BLOCK_BYTES_U64,
            used_bytes: (self.bounds.head - self.bounds.tail) * BLOCK_BYTES_U64,
            written_bytes: self.bounds.head.saturating_mul(BLOCK_BYTES_U64),
        }
    }
}
