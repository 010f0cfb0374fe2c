//! Formats the state of the undo files.

use repl_cluster::admin::Status;
use repl_cluster::admin::undo::{UndoState, keep_text};

use super::{Colour, aligned, bytes, cell, headings, plain};
use crate::ui::when::Clock;

/// Formats a table with a row for each node that has an undo file.
pub(super) fn table<'a>(reports: impl IntoIterator<Item = &'a Status>, colour: bool) -> String {
    let row = |report: &Status| {
        let undo = report.undo.as_ref()?;
        let points = match (undo.state, undo.range()) {
            (UndoState::Off, _) => return None,
            (UndoState::Failed, _) => cell("none: the file has FAILED", Colour::Bad),
            (_, None) => cell("none yet", Colour::Warn),
            (_, Some((oldest, newest))) => {
                let clock = Clock::system();
                let [oldest, newest] =
                    [oldest, newest].map(|time| clock.format(time, "%Y-%m-%d %H:%M"));
                plain(format!("{oldest} to {newest}"))
            }
        };
        let used = undo
            .rings
            .iter()
            .map(|ring| ring.used)
            .fold(0, u64::saturating_add);
        let used = format!("{} of {}", bytes(used), bytes(undo.size?));
        Some(vec![
            plain(&report.node),
            plain(used),
            plain(keep_text(undo.keep_ms?)),
            points,
        ])
    };
    let mut rows = headings("UNDO ON,USED,KEEP,POINTS");
    rows.extend(reports.into_iter().filter_map(row));
    aligned(&rows, colour)
}
