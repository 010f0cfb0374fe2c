//! Formats the paths between nodes that have several addresses.

use repl_cluster::admin::Status;
use repl_cluster::admin::paths::PathStatus;

use super::{Colour, aligned, cell, headings, plain};
use crate::ui::output::readable;

/// Formats a table with a row for each address that a node tests, followed by the errors.
pub(super) fn table<'a>(reports: impl IntoIterator<Item = &'a Status>, colour: bool) -> String {
    let (mut rows, mut errors) = (headings("PATH FROM,TO,ADDRESS,STATE"), String::new());
    for report in reports {
        for path in report.paths.iter().filter(|p| !p.is_needless(report.role)) {
            let colour = match (path.state.is_fault(), path.in_use) {
                (true, _) => Colour::Bad,
                (false, true) => Colour::Good,
                (false, false) => Colour::Plain,
            };
            let names = [&report.node, &path.peer, &path.address].map(plain);
            rows.push(
                names
                    .into_iter()
                    .chain([cell(state(path), colour)])
                    .collect(),
            );
            if let Some(reason) = &path.reason {
                errors += &format!("  {} to {}: {reason}\n", report.node, path.address);
            }
        }
    }
    aligned(&rows, colour) + &readable(errors)
}

fn state(path: &PathStatus) -> String {
    let words = path.state.words();
    match (path.in_use, path.state.is_fault()) {
        (true, false) => "in use".to_owned(),
        (true, true) => format!("in use, {words}"),
        (false, _) => words.to_owned(),
    }
}
