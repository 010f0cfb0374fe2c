//! The points that a node offers. They are read from its files, whether or not the node runs.

use std::cmp::Reverse;

use super::contents::read_table;
use super::files::{NodeFile, NodeFiles, One};
use super::geometry::RingId;
use super::header::Header;
use super::point::Point;
use crate::io::disk::DiskError;
use crate::meta::bookmark::UnixMs;
use crate::meta::superblock::{MetaError, Superblock};
use crate::meta::volumes::Volumes;
use crate::recover::read_superblock;

/// How often a read is tried whose result a concurrent write of the node may have spoiled.
pub(super) const ATTEMPTS: usize = 4;

/// Why a point cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PointError {
    /// The metadata is unusable.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The undo file is unreadable.
    #[error("the undo file cannot be read: {0}")]
    Read(#[from] DiskError),
    /// The undo file does not match the stores, or has no points yet.
    #[error("this node's undo file is not in use, or has started afresh")]
    Withdrawn,
    /// The point was dropped for its age, or for lack of room.
    #[error("the point has expired, or newer changes have taken its room")]
    Dropped,
    /// A chunk after the point is damaged or missing.
    #[error("the undo file is damaged after this point")]
    Damaged,
    /// The contents of one block are lost or damaged.
    #[error("block {0} of the point is damaged")]
    BadBlock(u64),
}

/// Reads the superblock. A running node may replace one copy after the other during an attempt.
pub(super) fn superblock(files: &mut dyn NodeFiles) -> Result<Superblock, MetaError> {
    let mut read = || read_superblock(&mut One(files, NodeFile::Meta));
    let chosen = (1..ATTEMPTS).fold(read(), |result, _| result.or_else(|_| read()));
    Ok(chosen?.superblock)
}

/// The points of one node.
#[derive(Clone, Debug, Default)]
pub struct Catalogue {
    /// One point for each record, in the order of the records.
    pub points: Vec<Point>,
    /// The node's current volumes. Each has the same slot in all points.
    pub volumes: Volumes,
}

impl Catalogue {
    /// Reads the points from the metadata and the undo file.
    ///
    /// # Errors
    /// If one of these is unreadable, or the node has withdrawn its points.
    pub fn load(files: &mut dyn NodeFiles) -> Result<Self, PointError> {
        Tables::default().catalogue(files)
    }

    /// Like [`Self::load`], with only the hourly points, which include all marks. After two days of
    /// use, the recent points are a hundred times as many, and their table has 16 MiB.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn load_marks(files: &mut dyn NodeFiles) -> Result<Self, PointError> {
        Tables::default().catalogue_of(files, &[RingId::Hourly])
    }

    /// Returns the last point before `time` (U8). There are several if a clock was set back, so that
    /// this time occurred more than once. There is none if all points are later.
    #[must_use]
    pub fn last_before(&self, time: UnixMs) -> Vec<&Point> {
        let runs = self.points.split(|point| point.time >= time);
        runs.filter_map(<[Point]>::last).collect()
    }
}

/// The entries that earlier reads have found, so that the next catalogue costs only the new ones.
#[derive(Debug, Default)]
pub struct Tables([Table; 2]);

#[derive(Debug, Default)]
struct Table {
    /// The number from which on the entries were read.
    first: u64,
    known: Vec<Point>,
}

impl Tables {
    /// Returns what [`Catalogue::load`] returns.
    ///
    /// # Errors
    /// As [`Catalogue::load`].
    pub fn catalogue(&mut self, files: &mut dyn NodeFiles) -> Result<Catalogue, PointError> {
        self.catalogue_of(files, &RingId::ALL)
    }

    fn catalogue_of(
        &mut self,
        files: &mut dyn NodeFiles,
        rings: &[RingId],
    ) -> Result<Catalogue, PointError> {
        // The header runs ahead of the superblock, so it is read second.
        let superblock = superblock(files)?;
        let file = &mut One(files, NodeFile::Undo);
        let header = Header::load(file)?.filter(|header| header.matches(&superblock));
        let header = header.ok_or(PointError::Withdrawn)?;
        let mut points = Vec::<Point>::new();
        for ring in rings {
            points.extend(self.update(file, &header, *ring)?);
        }
        // A point enters the table before its write-back begins (U2).
        let applied = superblock.applied.id.seq;
        points.retain(|point| point.record.seq <= applied || planted!(PointBeforeWriteBack));
        // Among the points of one record, keep the named one, or else the one that lasts longest.
        points.sort_by_key(|p| {
            (
                p.record.seq,
                Reverse((p.bookmark.is_some(), p.ring, p.number)),
            )
        });
        points.dedup_by(|other, kept| {
            let is_same = other.record == kept.record;
            kept.follows_gap |= is_same && other.follows_gap;
            kept.follows_backlog |= is_same && other.follows_backlog;
            is_same
        });
        let volumes = superblock.volumes;
        Ok(Catalogue { points, volumes })
    }

    /// Brings the entries of one ring up to `header`, and returns them.
    fn update(
        &mut self,
        file: &mut One<'_>,
        header: &Header,
        ring: RingId,
    ) -> Result<&[Point], DiskError> {
        let Table { first, known } = &mut self.0[ring as usize];
        let before = std::mem::replace(first, header.rings[ring as usize].first);
        // A power cut can bring back an earlier header, which lists older entries.
        known.retain(|point| point.number >= *first && before <= *first);
        let from = known.last().map_or(0, |last| last.number);
        let newer = read_table(file, header, ring, from)?;
        // A restart may have taken entries back, or begun the file afresh. Then the last one differs.
        match known.pop() {
            Some(last) if newer.first() != Some(&last) => {
                known.clear();
                known.extend(read_table(file, header, ring, 0)?);
            }
            _ => known.extend(newer),
        }
        Ok(known)
    }
}
