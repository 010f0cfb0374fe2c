//! Checks which points a node offers: each write-back and bookmark makes one (U7, U9), a resync
//! leaves a gap (U3), and no point is lost without a cause (U2, U5 to U8, U11).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use replicator::meta::bookmark::UnixMs;
use replicator::meta::superblock::Superblock;
use replicator::types::*;
use replicator::undo::catalogue::{Catalogue, PointError, Tables};
use replicator::undo::driver::*;
use replicator::undo::geometry::RingId;
use replicator::undo::point::Point;

use crate::checks::log::LogChecker;
use crate::model::disks::{Files, STORES};
use crate::model::ids::volume_id;
use crate::model::node::Node;
use crate::model::undo::{HEADER_BLOCKS, UndoConfig};

/// The blocks that a node has written to one ring and to its table.
#[derive(Clone, Copy, Default)]
struct Written {
    ring: u64,
    table: u64,
}

/// The time by which a node may let points expire.
#[derive(Clone, Copy, Default)]
enum Ageing {
    #[default]
    TimeOfDay,
    /// The clock has jumped away from `before`. No point ages until the clock shows `until`.
    Suspended { before: UnixMs, until: UnixMs },
    /// After further jumps, the checker cannot tell the age of a point.
    Unknown,
}

/// Tracks the points of one node.
#[derive(Default)]
pub(crate) struct Points {
    /// The durable points at the last check.
    known: Vec<Point>,
    /// The superblock's applied record and undo flag at the last check.
    floor: (Seq, bool),
    /// Whether the file was closed, has failed or has hung since the node last used it.
    may_withdraw: bool,
    written: [Written; 2],
    /// The value of `written` when each applied floor became durable.
    written_at: BTreeMap<Seq, [Written; 2]>,
    /// The last record that may have reached the stores before a crash.
    replay_until: Seq,
    /// The records at which resyncs have ended.
    merges: BTreeSet<Seq>,
    ageing: Ageing,
    /// The sum of the clock's small steps backwards.
    set_back_ms: u64,
    /// The tables of a reader that outlives the node's restarts.
    tables: Tables,
}

impl Points {
    /// Records a cause for the withdrawal of all points.
    pub(crate) fn on_file_lost(&mut self) {
        self.may_withdraw = true;
    }

    /// Records that the node has handled all events, and still saves old blocks.
    pub(crate) fn on_saving(&mut self) {
        self.may_withdraw = false;
    }

    pub(crate) fn on_write(&mut self, config: UndoConfig, blocks: Range<u64>) {
        for (ring, written) in RingId::ALL.into_iter().zip(&mut self.written) {
            if config.ring(ring).contains(&blocks.start) {
                written.ring += blocks.end - blocks.start;
            } else if config.table(ring).contains(&blocks.start) {
                written.table += blocks.end - blocks.start;
            }
        }
    }

    pub(crate) fn on_start(&mut self, committed: Seq) {
        self.replay_until = committed;
    }

    pub(crate) fn on_clock_step(&mut self, times: UndoTimes, before: UnixMs, after: UnixMs) {
        if before.0.abs_diff(after.0) <= times.hour_ms / 12 {
            self.set_back_ms += before.0.saturating_sub(after.0);
        } else if matches!(self.ageing, Ageing::TimeOfDay) && !self.known.is_empty() {
            // One hour of the day is left for small steps.
            let until = UnixMs(after.0 + 23 * times.hour_ms);
            self.ageing = Ageing::Suspended { before, until };
        } else {
            self.ageing = Ageing::Unknown;
        }
    }

    /// Returns whether the superblock offers other points than at the last check.
    pub(crate) fn is_outdated(&self, n: &Node) -> bool {
        n.superblock()
            .is_some_and(|s| (s.applied.id.seq, s.has_undo) != self.floor)
    }

    /// Reads a node's points, checks them, and returns them.
    pub(crate) fn check(&mut self, n: &Node, now: u64, log: &LogChecker) -> Vec<Point> {
        let Some((config, superblock)) = n.undo.zip(n.superblock()) else {
            return Vec::new();
        };
        let applied = superblock.applied.id.seq;
        self.written_at.entry(applied).or_insert(self.written);
        if superblock.resync.is_some_and(|r| r.merging) && applied > self.floor.0 {
            self.merges.insert(applied);
        }
        let loaded = Catalogue::load(&mut Files(&n.disks)).map(|catalogue| catalogue.points);
        let continued = self.tables.catalogue(&mut Files(&n.disks));
        match &loaded {
            _ if n.disks.undo.is_damaged || n.damage.severe => self.tables = Tables::default(),
            Ok(points) => {
                assert!(
                    continued.is_ok_and(|catalogue| catalogue.points == *points),
                    "a reader that has kept the tables finds other points than a new one"
                );
                self.check_losses(n, config, points, n.time_of_day(now));
                self.check_gaps(n, points);
                self.check_write_back(n, applied, points, log);
            }
            Err(error) => self.check_withdrawal(n, &superblock, error, log),
        }
        if loaded.is_err() && matches!(self.ageing, Ageing::Suspended { .. }) {
            self.ageing = Ageing::Unknown;
        }
        let points = loaded.unwrap_or_default();
        for point in points
            .iter()
            .filter(|p| find(&self.known, p.record.seq) != Some(p))
        {
            check_labels(n, point, log);
        }
        self.floor = (applied, superblock.has_undo);
        // A power cut may take back a header that readers have already seen.
        if n.disks
            .undo
            .disk
            .unflushed_before(HEADER_BLOCKS)
            .next()
            .is_none()
        {
            self.known.clone_from(&points);
        } else {
            self.known.retain(|p| find(&points, p.record.seq).is_some());
        }
        points
    }

    fn check_withdrawal(
        &self,
        n: &Node,
        superblock: &Superblock,
        error: &PointError,
        log: &LogChecker,
    ) {
        let is_cut = |volume| log.is_cut_between(volume, self.floor.0.0, u64::MAX);
        assert!(
            self.known.is_empty()
                || self.may_withdraw
                || superblock.resync.is_some_and(|r| r.in_place)
                || (0..STORES).any(is_cut),
            "U6: node {} loses all points without a cause: {error}",
            n.index
        );
    }

    fn check_losses(&self, n: &Node, config: UndoConfig, points: &[Point], time: UnixMs) {
        let time = match self.ageing {
            Ageing::TimeOfDay => time,
            Ageing::Suspended { before, until } if time < until => before,
            _ => return,
        };
        for lost in self
            .known
            .iter()
            .filter(|p| find(points, p.record.seq).is_none())
        {
            let has_expired = lost.made_at.0 + config.times.keep_ms <= time.0 + self.set_back_ms;
            assert!(
                has_expired || self.may_lack_room(config, lost),
                "U7, U8: node {} drops the {:?} point {}, which is young and has room",
                n.index,
                lost.ring,
                lost.record
            );
        }
    }

    /// Returns whether the writes since a point may have filled its table, its ring, or the hourly
    /// ring, which has the shared data.
    fn may_lack_room(&self, config: UndoConfig, point: &Point) -> bool {
        let size = |blocks: Range<u64>| blocks.end - blocks.start;
        let before = self.written_at.range(..=point.record.seq).next_back();
        let before: [Written; 2] = before.map_or_else(Default::default, |(_, all)| *all);
        let next_chunk = 1 + size(config.ring(RingId::Recent)) / 4;
        let is_full = |ring: RingId| {
            let (at, room) = (ring as usize, size(config.ring(ring)));
            self.written[at].ring - before[at].ring + next_chunk + room / 32 > room
        };
        let at = point.ring as usize;
        // A block of the table has eight entries, and one write adds at most two.
        is_full(point.ring)
            || is_full(RingId::Hourly)
            || 2 * (self.written[at].table - before[at].table)
                >= 8 * (size(config.table(point.ring)) - 2)
    }

    fn check_gaps(&self, n: &Node, points: &[Point]) {
        for (older, point) in points.iter().zip(points.iter().skip(1)) {
            let merge = self.merges.range(..=point.record.seq).next_back();
            assert!(
                point.follows_gap == merge.is_some_and(|seq| *seq > older.record.seq),
                "U3: node {} shows a gap between the points {} and {}: {}, and its last resync ended at {merge:?}",
                n.index,
                older.record,
                point.record,
                point.follows_gap
            );
        }
    }

    /// Checks the points of a write-back that has just reached record `applied`.
    fn check_write_back(&self, n: &Node, applied: Seq, points: &[Point], log: &LogChecker) {
        let (node, before) = (n.index, self.floor.0);
        if applied <= before || !self.floor.1 || self.merges.contains(&applied) {
            return;
        }
        // A file that starts afresh during a replay misses the bookmarks of that replay.
        let is_due = |seq: &Seq| *seq >= self.replay_until || !self.known.is_empty();
        for seq in (before.0 + 1..=applied.0).map(Seq).filter(is_due) {
            assert!(
                log.bookmark_at(seq.0) == find(points, seq).and_then(|p| p.bookmark),
                "U9: node {node} applies the bookmark in record {seq}, and has no such point"
            );
        }
        let is_current = |p: &Point| log.is_same_image(p.record.seq.0, applied.0);
        assert!(
            applied < self.replay_until || points.last().is_some_and(is_current),
            "U7: node {node} has no point for its write-back through record {applied}"
        );
    }
}

fn find(points: &[Point], seq: Seq) -> Option<&Point> {
    let at = points.binary_search_by_key(&seq, |p| p.record.seq).ok()?;
    Some(&points[at])
}

/// Checks that a point has a committed record, and the sizes and the name of that record.
fn check_labels(n: &Node, point: &Point, log: &LogChecker) {
    let seq = point.record.seq.0;
    let sizes = std::array::from_fn(|slot| log.volumes_at(seq).bytes(volume_id(slot)));
    assert!(
        log.ends_committed_batch(point.record)
            && point.sizes == sizes
            && (point.bookmark.is_none() || point.bookmark == log.bookmark_at(seq)),
        "P12: node {} offers a point that the log does not have: {point:?}",
        n.index
    );
}
