//! Encodes the use of the mounted volumes.

use std::fmt;

use repl_cluster::admin::file_system::FileSystem;

use super::page::Page;

pub(super) fn encode(page: &mut Page<'_>, all: &[FileSystem]) -> fmt::Result {
    let mut family = |name: &str, help: &str, number: fn(&FileSystem) -> u64| {
        let samples = all.iter().map(|used| {
            let labels = [
                ("volume", used.volume.as_str()),
                ("mount_point", &used.mount_point),
            ];
            (labels, number(used))
        });
        page.gauges(name, help, samples)
    };
    let help = "Space in use on a mounted volume";
    family("file_system_used_bytes", help, |f| f.used_bytes)?;
    let help = "Space on a mounted volume that users other than root can still fill";
    family("file_system_available_bytes", help, |f| f.available_bytes)?;
    let help = "Inodes in use on a mounted volume";
    family("file_system_used_inodes", help, |f| f.used_inodes)?;
    let help = "Free inodes on a mounted volume";
    family("file_system_available_inodes", help, |f| f.available_inodes)
}
