//! Formats the paths between nodes that have several addresses.

use nbd_server::admin::Report;
use nbd_server::internal::admin::paths::PathStatus;

use super::{Colour, aligned, cell, headings, plain};

/// Formats a table with a row for each address that a node tests.
pub(super) fn table<'a>(reports: impl IntoIterator<Item = &'a Report>, colour: bool) -> String {
    let mut rows = headings("PATH FROM,TO,ADDRESS,STATE");
    for report in reports {
        rows.extend(report.paths.iter().map(|path| {
            let colour = match (path.state.is_fault(), path.in_use) {
                (true, _) => Colour::Bad,
                (false, true) => Colour::Good,
                (false, false) => Colour::Plain,
            };
            vec![
                plain(&report.node),
                plain(&path.peer),
                plain(&path.address),
                cell(state(path), colour),
            ]
        }));
    }
    aligned(&rows, colour)
}

fn state(path: &PathStatus) -> String {
    let words = path.state.words();
    match (path.in_use, path.state.is_fault()) {
        (true, false) => "in use".to_owned(),
        (true, true) => format!("in use, {words}"),
        (false, _) => words.to_owned(),
    }
}
