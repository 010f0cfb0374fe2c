//! Encodes the state of the undo file. Every sample is 0 while the node saves nothing.

use std::fmt;
use std::time::Duration;

use prometheus_client::registry::Unit;

use super::page::{Number, Page};
use crate::admin::undo::{RING_NAMES, RingStatus, UndoState, UndoStatus};

pub(super) fn encode(page: &mut Page<'_>, undo: &UndoStatus) -> fmt::Result {
    let help = "Whether the node saves old blocks to its undo file";
    page.gauge("undo_saving", help, undo.state == UndoState::Saving)?;
    for (name, help, ms) in [
        (
            "undo_keep",
            "The age at which a point is erased",
            undo.keep_ms,
        ),
        (
            "undo_oldest_point_timestamp",
            "The time of the oldest point",
            undo.oldest_ms,
        ),
        (
            "undo_newest_point_timestamp",
            "The time of the newest point",
            undo.newest_ms,
        ),
    ] {
        let seconds = Duration::from_millis(ms.unwrap_or(0)).as_secs_f64();
        page.gauges(
            (name, Some(Unit::Seconds), help),
            [([], Number::Real(seconds))],
        )?;
    }
    let rings = |number: fn(&RingStatus) -> u64| {
        RING_NAMES.map(|name| {
            let ring = undo.rings.iter().find(|ring| ring.name == name);
            ([("ring", name)], Number::from(ring.map_or(0, number)))
        })
    };
    let bytes = |name, help| (name, Some(Unit::Bytes), help);
    page.gauges(
        ("undo_points", None, "The points in a ring"),
        rings(|r| r.points),
    )?;
    page.gauges(bytes("undo_size", "The size of a ring"), rings(|r| r.size))?;
    page.gauges(
        bytes("undo_used", "The part of a ring that its points need"),
        rings(|r| r.used),
    )?;
    page.counters(
        bytes("undo_written", "Data appended to a ring"),
        rings(|r| r.written),
    )?;
    let help = "Old blocks that could not be saved";
    page.counters(
        ("undo_lost_blocks", None, help),
        [([], undo.lost_blocks.into())],
    )
}
