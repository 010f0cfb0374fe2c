//! The mount tables in which a volume's file system can appear.
//!
//! The sandbox of `repld` hides `/home`, `/root` and `/tmp`, and shows all else as read-only. So the
//! host's table is that of process 1. A container can also mount a device for itself alone.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::host::lossy;
use crate::host::mount_table::{self, Mount};

/// The mounts that one process sees.
pub(super) struct View {
    /// The directory below which this process reaches those mounts.
    pub(super) root: PathBuf,
    pub(super) table: Vec<Mount>,
}

fn table_in(dir: &Path) -> io::Result<Vec<Mount>> {
    lossy::read(dir.join("mountinfo")).map(|text| mount_table::parse(&text))
}

/// Returns the view of the process with this directory in `/proc`, if this process may enter it.
fn of_process(dir: &Path) -> Option<View> {
    let root = dir.join("root");
    fs::read_link(&root).ok()?;
    let table = table_in(dir).ok()?;
    Some(View { root, table })
}

/// Returns the host's view, and then this process's own.
pub(super) fn usual(root: &Path) -> io::Result<Vec<View>> {
    let own = View {
        root: "/".into(),
        table: table_in(&root.join("proc/self"))?,
    };
    let host = of_process(&root.join("proc/1"));
    Ok(host.into_iter().chain([own]).collect())
}

/// Returns the views of all processes.
pub(super) fn all(root: &Path) -> impl Iterator<Item = View> {
    let entries = fs::read_dir(root.join("proc")).into_iter().flatten();
    entries.filter_map(|entry| of_process(&entry.ok()?.path()))
}

/// Returns the mounts of each device from the first of the [`usual`] views that has any.
pub(super) fn merged(root: &Path) -> io::Result<Vec<Mount>> {
    let mut all = Vec::<Mount>::new();
    for mut view in usual(root)? {
        view.table
            .retain(|mount| all.iter().all(|known| known.device != mount.device));
        all.append(&mut view.table);
    }
    Ok(all)
}
