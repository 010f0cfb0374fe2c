//! Encodes the state of the undo file. Every sample is 0 while the node saves nothing.

use std::fmt;
use std::time::Duration;

use repl_cluster::admin::undo::{RING_NAMES, RingStatus, UndoState, UndoStatus};

use super::page::Page;

pub(super) fn encode(page: &mut Page<'_>, undo: &UndoStatus) -> fmt::Result {
    let help = "Whether the node saves old blocks to its undo file";
    page.gauge("undo_saving", help, Some(undo.state == UndoState::Saving))?;
    let [keep, oldest, newest] = [undo.keep_ms, undo.oldest_ms, undo.newest_ms]
        .map(|ms| Some(Duration::from_millis(ms.unwrap_or(0))));
    let help = "The age at which a point is erased";
    page.gauge("undo_keep_seconds", help, keep)?;
    let help = "The time of the oldest point";
    page.gauge("undo_oldest_point_timestamp_seconds", help, oldest)?;
    let help = "The time of the newest point";
    page.gauge("undo_newest_point_timestamp_seconds", help, newest)?;
    let rings = |number: fn(&RingStatus) -> u64| {
        RING_NAMES.map(|name| {
            let ring = undo.rings.iter().find(|ring| ring.name == name);
            ([("ring", name)], ring.map_or(0, number))
        })
    };
    page.gauges("undo_points", "The points in a ring", rings(|r| r.points))?;
    page.gauges("undo_size_bytes", "The size of a ring", rings(|r| r.size))?;
    let help = "The part of a ring that its points need";
    page.gauges("undo_used_bytes", help, rings(|r| r.used))?;
    let help = "Data appended to a ring";
    page.counters("undo_written_bytes", help, rings(|r| r.written))?;
    let help = "Old blocks that could not be saved";
    page.counter("undo_lost_blocks", help, Some(undo.lost_blocks))
}
