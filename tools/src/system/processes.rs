//! Lists processes by reading only the directory `/proc` and their names. Unlike a process's `stat`
//! or `cmdline`, those never wait for a hung mount. Other readers use the crate `procfs`.

use std::path::PathBuf;

use crate::system::paths::entries_in;

pub(crate) fn all() -> impl Iterator<Item = i32> {
    entries_in("/proc").filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

pub(crate) fn dir(pid: i32) -> PathBuf {
    format!("/proc/{pid}").into()
}

pub(crate) fn name(pid: i32) -> Option<String> {
    let name = nbd_server::lossy::read(dir(pid).join("comm")).ok()?;
    Some(name.trim().to_owned())
}

/// Returns a path of this program that still works after an upgrade has replaced its file.
pub(crate) fn own_program() -> String {
    format!("/proc/{}/exe", std::process::id())
}
