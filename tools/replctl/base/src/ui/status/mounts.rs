//! Formats the use of the mounted volumes.

use repl_cluster::admin::Status;
use repl_cluster::admin::file_system::FileSystem;

use super::{Cell, Colour, aligned, bytes, cell, headings, plain};

/// Formats a table of the file systems in these reports. Returns nothing if there is none.
pub(super) fn table<'a>(reports: impl IntoIterator<Item = &'a Status>, colour: bool) -> String {
    let mut rows = headings("VOLUME,USED,FREE,SPACE,INODES,MOUNTED AT");
    for report in reports {
        rows.extend(report.file_systems.iter().flatten().map(|used| {
            vec![
                plain(&used.volume),
                plain(bytes(used.used_bytes)),
                plain(bytes(used.available_bytes)),
                share(used.bytes_percent()),
                share(used.inodes_percent()),
                plain(format!("{} on {}", used.place(), report.node)),
            ]
        }));
    }
    aligned(&rows, colour)
}

fn share(percent: u8) -> Cell {
    let colour = match percent {
        FileSystem::FULL_PERCENT.. => Colour::Bad,
        FileSystem::FILLING_PERCENT..FileSystem::FULL_PERCENT => Colour::Warn,
        _ => Colour::Plain,
    };
    cell(format!("{percent}%"), colour)
}
