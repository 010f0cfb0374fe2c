//! The state of a node's undo file, as `status --json` has it.

use std::time::Duration;

use replicator::meta::bookmark::UnixMs;
use replicator::undo::driver::{RingView, UndoView};
use serde::{Deserialize, Serialize};

use crate::config::undo::UndoFile;

/// The names of the rings, in the order of the file.
pub const RING_NAMES: [&str; 2] = ["recent", "hourly"];

/// Whether a node saves old blocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UndoState {
    /// The node's config has no undo file.
    #[default]
    Off,
    /// The node saves every block before it overwrites it.
    Saving,
    /// The file was given up.
    Failed,
    /// The file has no points yet. A state from a later version is read as this one.
    #[serde(other)]
    Starting,
}

/// The undo file of one node. Times of day are in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UndoStatus {
    /// Whether the node saves old blocks.
    pub state: UndoState,
    /// The file's path; null if undo is off.
    pub path: Option<String>,
    /// The file's size in bytes; null if undo is off.
    pub size: Option<u64>,
    /// The age at which a point is erased; null if undo is off.
    pub keep_ms: Option<u64>,
    /// The time of the oldest point; null without points.
    pub oldest_ms: Option<u64>,
    /// The time of the newest point; null without points.
    pub newest_ms: Option<u64>,
    /// Both rings; empty unless the node saves.
    pub rings: Vec<RingStatus>,
    /// Whether a point that would be younger than `keep` was dropped for lack of room.
    pub lacks_room: bool,
    /// An unexplained jump of the node's clock, forwards if positive.
    pub clock_jump_ms: Option<i64>,
    /// The old blocks that were recorded as lost since `repld` started.
    pub lost_blocks: u64,
}

/// One ring of an undo file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RingStatus {
    /// `recent` or `hourly`.
    pub name: String,
    /// The number of points.
    pub points: u64,
    /// The time of the oldest point.
    pub oldest_ms: Option<u64>,
    /// The time of the newest point.
    pub newest_ms: Option<u64>,
    /// The ring's size in bytes.
    pub size: u64,
    /// The bytes that its points need.
    pub used: u64,
    /// The bytes that were appended since undo last started afresh.
    pub written: u64,
}

impl UndoStatus {
    /// Combines the file in the active config with the data thread's view.
    pub fn new(file: Option<&UndoFile>, view: UndoView) -> Self {
        let Some(file) = file else {
            return Self::default();
        };
        let without_points = |state| Self {
            state,
            path: Some(file.path.display().to_string()),
            size: Some(file.bytes),
            keep_ms: Some(file.keep_ms),
            ..Self::default()
        };
        let view = match view {
            UndoView::Off | UndoView::Starting => return without_points(UndoState::Starting),
            UndoView::Failed(_) => return without_points(UndoState::Failed),
            UndoView::Saving(view) => view,
        };
        let ring = |(name, ring): (&str, RingView)| RingStatus {
            name: name.to_owned(),
            points: ring.points,
            oldest_ms: ring.range.map(|(oldest, _)| oldest.0),
            newest_ms: ring.range.map(|(_, newest)| newest.0),
            size: ring.bytes,
            used: ring.used_bytes,
            written: ring.written_bytes,
        };
        let rings = Vec::from_iter(RING_NAMES.into_iter().zip(view.rings).map(ring));
        Self {
            oldest_ms: rings.iter().filter_map(|ring| ring.oldest_ms).min(),
            newest_ms: rings.iter().filter_map(|ring| ring.newest_ms).max(),
            rings,
            lacks_room: view.lacks_room,
            clock_jump_ms: view.clock_jump_ms,
            lost_blocks: view.lost_blocks,
            ..without_points(UndoState::Saving)
        }
    }

    /// Returns the times of the oldest and the newest point.
    #[must_use]
    pub fn range(&self) -> Option<(UnixMs, UnixMs)> {
        self.oldest_ms.map(UnixMs).zip(self.newest_ms.map(UnixMs))
    }

    /// Whether `file` is the node's present file, apart from `keep`.
    pub fn has_file(&self, file: &UndoFile) -> bool {
        self.size == Some(file.bytes) && self.path == Some(file.path.display().to_string())
    }

    /// Returns the range of the points that are destroyed if the node changes to `wanted` at `now`.
    #[must_use]
    pub fn lost_by(&self, wanted: Option<&UndoFile>, now: UnixMs) -> Option<(UnixMs, UnixMs)> {
        let (oldest, newest) = self.range()?;
        let Some(file) = wanted.filter(|file| self.has_file(file)) else {
            return Some((oldest, newest));
        };
        let limit = UnixMs(now.0.saturating_sub(file.keep_ms));
        (Some(file.keep_ms) < self.keep_ms && oldest < limit).then(|| (oldest, newest.min(limit)))
    }
}

/// Formats `keep` as the config has it, such as `14d`.
#[must_use]
pub fn keep_text(keep_ms: u64) -> String {
    let seconds = keep_ms / 1000;
    let mut units = [(86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter();
    let (length, unit) = units
        .find(|(length, _)| seconds.is_multiple_of(*length))
        .unwrap_or((1, 's'));
    format!("{}{unit}", seconds / length)
}

/// Formats a range of points for the daemon's messages, which are in UTC.
pub fn range_text((oldest, newest): (UnixMs, UnixMs)) -> String {
    // Later times have no such form, and a peer's clock supplies them.
    const END_OF_9999_MS: u64 = 253_402_300_799_000;
    let [oldest, newest] = [oldest, newest].map(|time| {
        let since = Duration::from_millis(time.0.min(END_OF_9999_MS));
        humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since)
    });
    format!("from {oldest} to {newest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_file_loses_all_points_and_a_shorter_keep_only_the_older_ones() {
        let file = |path: &str, bytes, keep_ms| {
            Some(UndoFile {
                path: path.into(),
                bytes,
                keep_ms,
            })
        };
        let mut status = UndoStatus::new(file("/a", 1, 50).as_ref(), UndoView::Starting);
        assert_eq!(status.lost_by(None, UnixMs(100)), None);
        (status.oldest_ms, status.newest_ms) = (Some(60), Some(90));
        for (wanted, now, lost_until) in [
            (None, 100, Some(90)),
            (file("/b", 1, 50), 100, Some(90)),
            (file("/a", 2, 50), 100, Some(90)),
            (file("/a", 1, 30), 100, Some(70)),
            (file("/a", 1, 45), 100, None),
            (file("/a", 1, 50), 900, None),
        ] {
            let lost = lost_until.map(|until| (UnixMs(60), UnixMs(until)));
            assert_eq!(
                status.lost_by(wanted.as_ref(), UnixMs(now)),
                lost,
                "{wanted:?}"
            );
        }
    }

    #[test]
    fn every_time_has_a_text() {
        assert_eq!(
            [90, 7200, 14 * 86_400].map(|s| keep_text(s * 1000)),
            ["90s", "2h", "14d"]
        );
        assert!(range_text((UnixMs(0), UnixMs(u64::MAX))).ends_with("9999-12-31T23:59:59Z"));
    }
}
