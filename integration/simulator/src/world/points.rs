//! Reads the points of the nodes, and reports the results to the checkers.

use std::ops::Range;

use replicator::io::DiskError;
use replicator::undo::catalogue::PointError;
use replicator::undo::driver::*;
use replicator::undo::files::{NodeFile, NodeFiles};
use replicator::undo::point::Point;

use super::cluster::Cluster;
use crate::checks::undo::{Reader, unerased_block};
use crate::model::clock::{MS, SECOND};
use crate::model::disks::{Files, STORES};

/// The blocks in one read. Most requests go to about this many blocks at the start of a volume.
const READ_BLOCKS: u64 = 16;

/// The final check waits for all points to expire if `keep` is at most this.
const AWAITED_KEEP_MS_MAX: u64 = 2000;

/// A node's files, with a script that runs the cluster before each read.
struct Racing<'a, F> {
    cluster: &'a mut Cluster,
    node: usize,
    before_read: F,
}

impl<F: FnMut(&mut Cluster, NodeFile)> NodeFiles for Racing<'_, F> {
    fn read(&mut self, file: NodeFile, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        (self.before_read)(self.cluster, file);
        Files(&self.cluster.nodes[self.node].disks).read(file, offset, buffer)
    }
}

impl Cluster {
    /// Returns the points that a node offers, and checks that none is missing.
    pub(crate) fn points(&mut self, node: usize) -> Vec<Point> {
        self.within(node, |c| match c.is_unrecoverable() {
            true => Vec::new(),
            false => c.checks.points[node].check(&c.nodes[node], c.now, &c.history.log),
        })
    }

    /// Checks the points after a superblock write.
    pub(super) fn observe_points(&mut self, node: usize) {
        let n = &self.nodes[node];
        if n.undo.is_some() && self.checks.points[node].is_outdated(n) {
            let points = self.points(node);
            if !points.is_empty() && self.rng.points.chance(15) {
                let point = self.rng.points.pick(&points);
                self.sample_point(node, point);
            }
        }
    }

    /// Checks some blocks of a node's oldest point, its newest one, and a random one.
    pub(crate) fn sample_points(&mut self, node: usize) {
        let points = self.points(node);
        if let Some(last) = points.len().checked_sub(1) {
            let mut chosen = vec![0, self.rng.points.index(last + 1), last];
            chosen.dedup();
            chosen
                .into_iter()
                .for_each(|at| self.sample_point(node, points[at]));
        }
        if let Some(mut reader) = self.checks.readers.remove(&node)
            && self.sample(node, &mut reader)
        {
            self.checks.readers.insert(node, reader);
        }
    }

    fn sample_point(&mut self, node: usize, point: Point) {
        self.undo_tally.points += 1;
        let volume = self.rng.points.pick(&[0, 0, 0, 1, 2]);
        let mut reader = Reader::new(point, if point.sizes[volume] > 0 { volume } else { 0 });
        if self.sample(node, &mut reader) {
            self.checks.readers.entry(node).or_insert(reader);
        }
    }

    /// Reads the first blocks of a volume and some others. Returns whether that succeeded.
    fn sample(&mut self, node: usize, reader: &mut Reader) -> bool {
        let other = self.rng.points.below(reader.blocks());
        self.read_point(node, reader, 0) && self.read_point(node, reader, other)
    }

    /// Checks all blocks of a point. Returns whether all were readable.
    pub(crate) fn read_whole_point(&mut self, node: usize, point: Point) -> bool {
        self.undo_tally.points += 1;
        let mut is_readable = true;
        for mut reader in (0..STORES).map(|volume| Reader::new(point, volume)) {
            for first in (0..reader.blocks()).step_by(READ_BLOCKS as usize) {
                is_readable &= self.read_point(node, &mut reader, first);
            }
        }
        is_readable
    }

    fn read_point(&mut self, node: usize, reader: &mut Reader, first: u64) -> bool {
        let blocks = first..reader.blocks().min(first + READ_BLOCKS);
        let result = reader.read(&mut Files(&self.nodes[node].disks), blocks.clone());
        self.check_point_read(node, reader, blocks, &result);
        result.is_ok()
    }

    /// Reads the first blocks of a point, and calls `before_read` before each read from a file.
    pub(crate) fn race_point(
        &mut self,
        node: usize,
        point: Point,
        before_read: impl FnMut(&mut Self, NodeFile),
    ) {
        self.undo_tally.points += 1;
        let mut reader = Reader::new(point, 0);
        let mut files = Racing {
            cluster: self,
            node,
            before_read,
        };
        let result = reader.read(&mut files, 0..READ_BLOCKS);
        // A failed flush takes back a header that the reader may have seen.
        if result != Err(PointError::Damaged) || !self.nodes[node].damage.undo_failed {
            self.check_point_read(node, &reader, 0..READ_BLOCKS, &result);
        }
    }

    fn check_point_read(
        &mut self,
        node: usize,
        reader: &Reader,
        blocks: Range<u64>,
        result: &Result<Vec<u8>, PointError>,
    ) {
        self.within(node, |c| match result {
            _ if c.is_unrecoverable() => {}
            Ok(bytes) => {
                c.undo_tally.blocks += blocks.end - blocks.start;
                reader.check_data(&c.nodes[node], blocks.start, bytes, &c.history.log);
            }
            Err(error) => {
                c.undo_tally.errors += 1;
                reader.check_error(&c.nodes[node], error);
            }
        });
    }

    /// Checks samples of each node's points, and one point in full.
    pub(super) fn check_final_points(&mut self) {
        for node in 0..self.options.nodes {
            self.sample_points(node);
            let points = self.points(node);
            if !points.is_empty() {
                let point = self.rng.points.pick(&points);
                self.read_whole_point(node, point);
            }
        }
    }

    /// Checks that an idle node has a point, and erases all old blocks once they expire (U7).
    pub(crate) fn check_idle_undo(&mut self, node: usize) {
        let n = &self.nodes[node];
        let is_intact = !n.disks.undo.is_damaged && !n.damage.severe;
        let Some(times) = n.undo.filter(|_| is_intact).map(|config| config.times) else {
            return;
        };
        let limit = self.now + 20 * SECOND;
        loop {
            let fault = match self.nodes[node].undo_view() {
                UndoView::Off | UndoView::Failed(_) => return,
                UndoView::Saving(view) if !self.points(node).is_empty() => {
                    if view.clock_jump_ms.is_some() || times.keep_ms > AWAITED_KEEP_MS_MAX {
                        return;
                    }
                    let Some(block) = unerased_block(&self.nodes[node]) else {
                        self.undo_tally.erased_files += 1;
                        return;
                    };
                    format!("keeps expired data in block {block} of its undo file")
                }
                view => format!("has no point: {view:?}"),
            };
            assert!(self.now < limit, "U7: the idle node {node} {fault}");
            self.run_for(300 * MS);
        }
    }
}
