//! The files by which other processes learn the state of a device's holder.
//!
//! Nothing here is an interface of this crate.

use std::fs::File;
use std::path::Path;

use crate::host::bounded;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use serde::{Deserialize, Serialize};

/// The file in a record that the running holder locks.
pub const LOCK_FILE: &str = "lock";

/// The file in a record that has the holder's [`Report`].
pub const REPORT_FILE: &str = "report";

/// The holder's account of its device. An update may leave the holder older than the reader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// When the holder's program began, as returned by [`now_ms`](super::now_ms).
    pub started_ms: u64,
    /// Whether the device has a connection.
    pub connected: bool,
    /// Whether the current or last connection leads to another host.
    pub remote: bool,
    /// The node on that host. A holder of version 0.2 does not name it.
    pub server: Option<String>,
    /// Whether the device was attached to reconnect only to its own host.
    pub stays_local: bool,
    /// Whether the kernel is changing the device's size, and depends on the holder for that.
    pub resizing: bool,
    /// Why the last attempt to connect has failed; empty if none has.
    pub problem: String,
    /// When and why a replacement in place has failed.
    pub not_replaced: Option<(u64, String)>,
}

impl Report {
    /// Returns the report in a device's record, or `None` if no holder runs.
    #[must_use]
    pub fn read(record: &Path) -> Option<Self> {
        pid(record)?;
        let text = bounded::read(record.join(REPORT_FILE)).unwrap_or_default();
        Some(serde_json::from_slice(&text).unwrap_or_default())
    }
}

/// Returns the lock that a holder takes on [`LOCK_FILE`].
#[must_use]
pub fn write_lock() -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

/// Returns the pid of the running holder. It is 0 for one outside this PID namespace.
#[must_use]
pub fn pid(record: &Path) -> Option<i32> {
    let mut lock = write_lock();
    let file = File::open(record.join(LOCK_FILE)).ok()?;
    fcntl(&file, FcntlArg::F_GETLK(&mut lock)).ok()?;
    (i32::from(lock.l_type) != libc::F_UNLCK).then_some(lock.l_pid)
}
