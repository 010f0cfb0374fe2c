//! Reads `/proc`. [`all`] and [`name`] never wait for a hung mount, unlike a process's `stat` or
//! `cmdline`. [`read`] accepts names that are not UTF-8, which the crate `procfs` may reject.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use procfs::process::{Process, Stat};

use crate::system::paths::entries_in;

pub fn all() -> impl Iterator<Item = i32> {
    entries_in("/proc").filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns the directory of a process. `pid` is a number or `self`.
pub fn dir(pid: impl Display) -> PathBuf {
    format!("/proc/{pid}").into()
}

pub fn read(pid: impl Display, file: &str) -> io::Result<String> {
    // These files have no size, so `bounded::read` would ask for it in vain, and begin with tiny reads.
    let mut bytes = Vec::with_capacity(8 << 10);
    File::open(dir(pid).join(file))?
        .take(u64::MAX)
        .read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub fn stat(pid: i32) -> Option<Stat> {
    Process::new(pid).ok()?.stat().ok()
}

pub fn with_stats() -> impl Iterator<Item = (Process, Stat)> {
    let all = procfs::process::all_processes().into_iter().flatten();
    all.flatten()
        .filter_map(|process| process.stat().ok().map(|stat| (process, stat)))
}

/// Returns the id of the mount through which a process has opened a file.
pub fn mount_id(pid: impl Display, fd: i32) -> Option<u64> {
    let info = read(pid, &format!("fdinfo/{fd}")).ok()?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?;
    id.trim().parse().ok()
}

pub fn name(pid: i32) -> Option<String> {
    Some(crate::text::line(read(pid, "comm").ok()?.trim()))
}

/// Returns the account that has started a process. Unlike its name, a process cannot choose that.
pub fn account(pid: i32) -> Option<u32> {
    let status = read(pid, "status").ok()?;
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    ids.split_whitespace().next()?.parse().ok()
}

/// Returns a path of this program that still works after an upgrade has replaced its file.
pub fn own_program() -> String {
    format!("/proc/{}/exe", std::process::id())
}
