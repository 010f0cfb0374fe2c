//! Both rings of an undo file: when each gets a point, how long shared data stays, and how changes
//! become durable.

use super::clock::Clock;
use super::queue::Queue;
use super::ring::{Ring, TABLE_WRITE_BLOCKS};
use crate::env::Env;
use crate::memory::{Buffer, Memory, Purpose};
use crate::meta::bookmark::{Bookmark, UnixMs};
use crate::meta::volumes::Volumes;
use crate::types::*;
use crate::undo::contents::Contents;
use crate::undo::driver::{UndoOp, UndoTimes};
use crate::undo::geometry::RingId;
use crate::undo::header::{COPIES, Header};
use crate::undo::point::{CLOSE_MS, Point};

/// The blocks of [`Purpose::Core`] that an undo file holds while it is in use.
pub const RESERVED_BLOCKS: u32 = 2 * TABLE_WRITE_BLOCKS;

/// Points expire in groups, at most this fraction of an hour or of `keep` late.
const LATENESS_DIVISOR: u64 = 60;

/// The volumes at one record.
#[derive(Clone, Copy, Debug)]
pub(super) struct State<'a> {
    pub(super) record: RecordId,
    pub(super) volumes: &'a Volumes,
}

/// The operations that a commit has in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Commit {
    Idle,
    Tables,
    FirstFlush,
    Header,
    SecondFlush,
}

#[derive(Debug)]
pub(super) struct Rings<B> {
    /// The next header, without the rings' bounds.
    pub(super) header: Header,
    pub(super) each: [Ring; 2],
    pub(super) clock: Clock,
    commit: Commit,
    /// The memory for tables and headers. It is reserved, because a write-back may hold all other
    /// memory while it waits for a commit.
    buffer: B,
}

impl<B: Buffer> Rings<B> {
    /// Returns `None` if there is no memory at the moment.
    pub(super) fn new<M: Memory<Buffer = B>>(
        env: &mut Env<M>,
        Contents { header, points }: &Contents,
        applied: Seq,
        clock: Clock,
    ) -> Option<Self> {
        Some(Self {
            buffer: env.alloc(Purpose::Core, RESERVED_BLOCKS)?,
            header: *header,
            each: RingId::ALL.map(|id| {
                let at = id as usize;
                Ring::new(header.area(id), header.rings[at], &points[at], applied)
            }),
            clock,
            commit: Commit::Idle,
        })
    }

    pub(super) fn ring(&self, id: RingId) -> &Ring {
        &self.each[id as usize]
    }

    /// Lets later chunks share data. The first header that lists such a chunk also records this, so
    /// a file of an older version needs no other conversion.
    pub(super) fn begin_sharing(&mut self) {
        let head = self.ring(RingId::Hourly).bounds().head;
        self.header.shared_from.get_or_insert(head);
    }

    /// Returns the position from which the recent points need the hourly ring (U11).
    fn borrowed_from(&self) -> Option<u64> {
        let shared_from = self
            .header
            .shared_from
            .filter(|_| !planted!(SharedRoomFreed))?;
        let oldest = self.ring(RingId::Recent).oldest_hourly_head()?;
        if planted!(UnsharedPointDisplaced) {
            return Some(oldest);
        }
        Some(
            oldest
                .max(shared_from)
                .min(self.ring(RingId::Hourly).bounds().head),
        )
    }

    /// Returns whether a chunk of `blocks` fits into a ring. If not, drops the points of both rings
    /// that need its room, which is free after the next commit.
    pub(super) fn make_room(&mut self, id: RingId, blocks: u32) -> bool {
        if self.each[id as usize].make_room(blocks) {
            return true;
        }
        // A ring that has lost its last point no longer takes the chunk.
        if id == RingId::Hourly
            && !self.ring(id).is_empty()
            && let Some(from) = self.borrowed_from()
            && let Some(wanted) = self.ring(id).wanted_tail(from, blocks)
        {
            while self.borrowed_from().is_some_and(|from| from < wanted) {
                self.each[RingId::Recent as usize].displace_oldest();
            }
        }
        false
    }

    /// Whether the stores are exactly the image of record `seq` once they have reached it (U3).
    fn is_image(&self, seq: Seq) -> bool {
        seq > Seq(0) && (seq >= self.header.written_until || planted!(PointDuringReplay))
    }

    /// Returns when a ring is due to get a point for the `applied` record.
    fn point_due(&self, id: RingId, applied: Seq, times: UndoTimes) -> Option<UnixMs> {
        let follows_gap = applied > self.header.written_until;
        match (id, self.ring(id).ages().filter(|_| !follows_gap)) {
            _ if !self.is_image(applied) => None,
            (_, None) => Some(UnixMs(0)),
            (RingId::Recent, _) => None,
            (RingId::Hourly, Some((_, newest))) => {
                Some(UnixMs((newest.0 + 1).next_multiple_of(times.hour_ms)))
            }
        }
    }

    /// Returns when [`Self::expire`] or [`Self::add_due_points`] has work.
    pub(super) fn upkeep_due(&self, applied: Seq, times: UndoTimes) -> Option<UnixMs> {
        let age_ms = times.keep_ms + times.keep_ms.min(times.hour_ms) / LATENESS_DIVISOR;
        let ages = self.each.iter().filter_map(Ring::ages);
        let expiries = ages.map(|(oldest, _)| UnixMs(oldest.0.saturating_add(age_ms)));
        let expiries = expiries.filter(|_| self.clock.jump_ms().is_none());
        let points = RingId::ALL.map(|id| self.point_due(id, applied, times));
        expiries.chain(points.into_iter().flatten()).min()
    }

    /// Drops the points that are older than `keep`, unless the clock is in doubt (U7, U8).
    pub(super) fn expire(&mut self, now: Time, times: UndoTimes) {
        if self.clock.jump_ms().is_none()
            && let Some(ms) = self.clock.at(now).0.checked_sub(times.keep_ms)
        {
            self.each
                .iter_mut()
                .for_each(|ring| ring.expire(UnixMs(ms)));
        }
    }

    /// Gives the stores' current image a point in each ring that is due for one. Returns whether
    /// there was such a ring. `time` labels the image after a resync, which brings no time along.
    pub(super) fn add_due_points<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        stores: State<'_>,
        time: UnixMs,
        times: UndoTimes,
    ) -> bool {
        let (applied, now) = (stores.record.seq, self.clock.at(env.now()));
        let due = RingId::ALL.map(|id| {
            let at = self.point_due(id, applied, times);
            at.is_some_and(|at| at <= now).then_some(id)
        });
        let follows_gap = applied > self.header.written_until;
        if follows_gap {
            (self.header.written_until, self.header.written_time) = (applied, time);
        }
        for id in due.into_iter().flatten() {
            let mut point = self.point(id, stores, env.now());
            point.follows_gap = follows_gap;
            self.each[id as usize].add(env, point);
        }
        due != [None; 2]
    }

    /// Records that a write-back is about to bring the stores to `end`, and adds its points (U2).
    /// `began` is the time of its first write, and `time` that of its last record.
    pub(super) fn announce_write_back<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        end: State<'_>,
        (began, time): (UnixMs, UnixMs),
        bookmark: Option<Bookmark>,
        times: UndoTimes,
    ) {
        let seq = end.record.seq;
        self.header.saved_until = self.header.saved_until.max(seq);
        if !self.is_image(seq) {
            return;
        }
        (self.header.written_until, self.header.written_time) = (seq, time);
        let has_saved = !self.ring(RingId::Recent).is_current();
        let follows_backlog = has_saved && time.0.saturating_sub(began.0) > CLOSE_MS;
        let point = Point {
            follows_backlog,
            ..self.point(RingId::Recent, end, env.now())
        };
        if has_saved {
            self.each[RingId::Recent as usize].add(env, point);
        }
        // A gap that has cost an hourly point must outlast the recent ring.
        let skips_hour = follows_backlog && began.0 / times.hour_ms < time.0 / times.hour_ms;
        if bookmark.is_some() || skips_hour {
            let ring = RingId::Hourly;
            self.each[ring as usize].add(
                env,
                Point {
                    bookmark,
                    ring,
                    ..point
                },
            );
        }
    }

    fn point(&self, ring: RingId, state: State<'_>, now: Time) -> Point {
        let hourly_head = self.ring(RingId::Hourly).bounds().head;
        Point {
            made_at: self.clock.at(now),
            ring,
            sizes: std::array::from_fn(|slot| state.volumes.bytes(VolumeId(slot as u16))),
            generation: self.header.generation,
            hourly_head: self.header.shared_from.map_or(0, |_| hourly_head),
            ..Point::labelled(state.record, self.header.written_time)
        }
    }

    /// Starts to make all changes durable. Nothing may change until [`Self::is_committed`].
    pub(super) fn commit<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>, queue: &mut Queue<B>) {
        assert_eq!(self.commit, Commit::Idle);
        let borrowed_from = self.borrowed_from();
        self.each[RingId::Hourly as usize].lend_from(borrowed_from);
        let half = TABLE_WRITE_BLOCKS as usize * BLOCK_BYTES;
        let (first, second) = self.buffer.bytes_mut().split_at_mut(half);
        let tables = [
            (0, self.each[0].encode_table(first)),
            (TABLE_WRITE_BLOCKS, self.each[1].encode_table(second)),
        ];
        for (at, parts) in tables {
            queue.write(env, parts, &self.buffer.slice(at, TABLE_WRITE_BLOCKS));
        }
        self.commit = Commit::Tables;
    }

    /// Continues the commit, if there is one. Returns whether it is complete.
    pub(super) fn is_committed<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        queue: &mut Queue<B>,
    ) -> bool {
        if self.commit == Commit::Idle || queue.in_flight > 0 {
            return self.commit == Commit::Idle;
        }
        let (next, op) = match self.commit {
            Commit::Tables if !planted!(HeaderBeforeChunks) => (Commit::FirstFlush, UndoOp::Flush),
            Commit::Tables | Commit::FirstFlush => (Commit::Header, self.next_header(env.now())),
            Commit::Header if !planted!(StoreBeforeUndoFlush) => {
                (Commit::SecondFlush, UndoOp::Flush)
            }
            Commit::Header | Commit::SecondFlush | Commit::Idle => {
                self.each.iter_mut().for_each(Ring::on_header_durable);
                self.commit = Commit::Idle;
                return true;
            }
        };
        self.commit = next;
        queue.issue(env, op);
        false
    }

    fn next_header(&mut self, now: Time) -> UndoOp<B> {
        self.header.version += 1;
        self.header.clock = self.clock.at(now);
        self.header.rings = self.each.each_ref().map(Ring::bounds);
        let offset = self.header.encode(self.buffer.bytes_mut());
        let buffer = self.buffer.slice(0, COPIES);
        UndoOp::Write { offset, buffer }
    }
}
