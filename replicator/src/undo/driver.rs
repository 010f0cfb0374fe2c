//! The types in which the core and its driver talk about the undo file.

use super::contents::Contents;
use crate::io::disk::DiskError;
use crate::meta::bookmark::UnixMs;

/// The times that govern an undo file, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UndoTimes {
    /// The age at which a point is erased.
    pub keep_ms: u64,
    /// The interval between hourly points. Only tests shorten it.
    pub hour_ms: u64,
    /// How long the file may complete no operation before it is given up.
    pub hang_ms: u64,
}

impl UndoTimes {
    /// Returns the times of a real node.
    #[must_use]
    pub fn keeping(keep_ms: u64) -> Self {
        Self {
            keep_ms,
            hour_ms: 3_600_000,
            hang_ms: 30_000,
        }
    }
}

/// The state in which the driver has found the undo file.
#[derive(Debug)]
pub enum Found {
    /// The driver has just created the file, and it reads as zeroes.
    Blank,
    /// The file has no intact header, but may hold old data.
    Unknown,
    /// The result of [`Contents::load`], after a flush of the file.
    Contents(Box<Contents>),
}

/// A change of the undo file. Each one except `Times` ends the use of the previous file.
#[derive(Debug)]
pub enum UndoChange {
    /// A file is ready. It keeps its points only if it is reported before the first turn, and after
    /// the time of day.
    Opened {
        /// The file's size, at least [`FILE_BYTES_MIN`](super::geometry::FILE_BYTES_MIN).
        bytes: u64,
        /// The times from the config.
        times: UndoTimes,
        /// The state of the file.
        found: Found,
    },
    /// The config has other times.
    Times(UndoTimes),
    /// The file cannot be opened or created.
    Failed(UndoFault),
    /// The node has no undo file any more.
    Closed,
}

/// An operation on the undo file. Offsets and lengths are in bytes, and are multiples of 4 KiB.
#[derive(Debug)]
pub enum UndoOp<B> {
    /// A write, which need not be durable until the next flush.
    Write {
        /// The offset to write at.
        offset: u64,
        /// The data to write.
        buffer: B,
    },
    /// Makes a range read as zeroes, and keeps its space reserved.
    Erase {
        /// The start of the range.
        offset: u64,
        /// The length of the range.
        length: u64,
    },
    /// Makes all completed operations durable.
    Flush,
}

/// Why an undo file was given up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UndoFault {
    /// An operation failed.
    #[error(transparent)]
    Error(DiskError),
    /// No operation completed for [`UndoTimes::hang_ms`].
    #[error("its disk does not respond")]
    Hung,
}

/// The state of undo on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UndoView {
    /// The node has no undo file.
    #[default]
    Off,
    /// The file has no points, and starts afresh once the stores hold an image.
    Starting,
    /// The file was given up.
    Failed(UndoFault),
    /// The node saves every block before it overwrites it.
    Saving(RingsView),
}

/// The state of an undo file that is in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RingsView {
    /// The recent ring, then the hourly ring.
    pub rings: [RingView; 2],
    /// Whether the hourly ring has dropped a point that would still be younger than `keep`.
    pub lacks_room: bool,
    /// An unexplained jump of this node's clock, forwards if positive. No point expires meanwhile.
    pub clock_jump_ms: Option<i64>,
    /// The old blocks that were recorded as lost since the start of the process. A verification
    /// resets the count once the blocks that no node had are gone, if there were no others.
    pub lost_blocks: u64,
}

/// The state of one ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RingView {
    /// The number of points.
    pub points: u64,
    /// The times of the oldest and the newest point.
    pub range: Option<(UnixMs, UnixMs)>,
    /// The size of the ring.
    pub bytes: u64,
    /// The bytes of this ring that its own points need.
    pub used_bytes: u64,
    /// The bytes that were appended since undo last started afresh.
    pub written_bytes: u64,
}
