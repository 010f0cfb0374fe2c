//! Lists the open descriptors of a process. Follows no link, so a hung mount cannot block that.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use rustix::fs::{Dir, Mode, OFlags, open, readlinkat};

use super::{processes, shortage};

/// The object of a descriptor.
#[derive(Debug, PartialEq, Eq)]
pub enum Target {
    /// A path in the namespace of the process. That of a removed file ends with ` (deleted)`.
    Path(PathBuf),
    /// The inode of a socket.
    Socket(u64),
    Inotify,
    Other,
}

impl Target {
    /// Reads the text of a descriptor's link.
    pub fn parse(link: Vec<u8>) -> Self {
        if link.starts_with(b"/") {
            return Self::Path(OsString::from_vec(link).into());
        }
        let inode = |text: &str| {
            text.strip_prefix("socket:[")?
                .strip_suffix(']')?
                .parse()
                .ok()
        };
        match str::from_utf8(&link).unwrap_or_default() {
            "anon_inode:inotify" => Self::Inotify,
            text => inode(text).map_or(Self::Other, Self::Socket),
        }
    }
}

/// Calls `visit` with the number and the target of each descriptor. A process that has ended has
/// none. An error means that they are unknown.
pub fn visit(pid: i32, mut visit: impl FnMut(i32, Target)) -> io::Result<()> {
    let mut walk = || {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut dir = Dir::new(open(processes::dir(pid).join("fd"), flags, Mode::empty())?)?;
        while let Some(entry) = dir.read().transpose()? {
            let name = entry.file_name();
            if let Ok(Ok(number)) = name.to_str().map(str::parse)
                && let Some(link) = shortage::or_absent(readlinkat(dir.fd()?, name, []))?
            {
                visit(number, Target::parse(link.into_bytes()));
            }
        }
        io::Result::Ok(())
    };
    shortage::or_absent(walk()).map(drop)
}

/// Returns the paths that [`visit`] finds.
pub fn paths(pid: i32) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    visit(pid, |_, target| {
        if let Target::Path(path) = target {
            found.push(path);
        }
    })?;
    Ok(found)
}

/// Whether a descriptor is open for writing. `None` if it has been closed.
pub fn is_written(pid: i32, number: i32) -> Option<bool> {
    let link = std::fs::symlink_metadata(format!("/proc/{pid}/fd/{number}")).ok()?;
    Some(link.mode() & 0o200 != 0)
}
