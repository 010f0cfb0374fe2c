//! Serializes `attach` and `detach` for one device or volume.
//!
//! Each lock is one byte of a file that only root can open.

use std::fs::File;
use std::path::Path;
use std::thread::sleep;
use std::time::Instant;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use repl_cluster::host::lock_file;
use sha2::{Digest, Sha256};

use super::PAUSE;

const FILE: &str = "/run/replicator-attach.lock";

/// The lock on one name in the file. It lasts while any process has this descriptor.
#[derive(Debug)]
pub(super) struct Byte(pub(super) Option<File>);

impl Byte {
    /// Returns `None` if the lock is held. An account that cannot open the file continues unlocked.
    pub(super) fn try_take(name: &str) -> Option<Self> {
        let Ok(file) = lock_file::open(FILE.as_ref()) else {
            return Some(Self(None));
        };
        // Containers may share /run, and use the same names for different devices.
        let network = std::fs::read_link("/proc/self/ns/net").unwrap_or_default();
        let hash = Sha256::digest(format!("{}{name}", network.display()));
        let byte = libc::flock {
            l_type: libc::F_WRLCK as _,
            l_whence: 0,
            l_start: hash[..7].iter().fold(0, |at, b| at << 8 | i64::from(*b)),
            l_len: 1,
            l_pid: 0,
        };
        fcntl(&file, FcntlArg::F_OFD_SETLK(&byte)).ok()?;
        Some(Self(Some(file)))
    }
}

/// An exclusive lock, released when it is dropped.
#[derive(Debug)]
pub(super) struct Lock {
    _byte: Byte,
}

impl Lock {
    /// Waits for the lock on `device`. Returns `None` if another process still holds it at `until`.
    pub(super) fn take(device: &Path, until: Instant) -> Option<Self> {
        let name = format!("replctl-attach:{}", device.display());
        loop {
            if let Some(_byte) = Byte::try_take(&name) {
                return Some(Self { _byte });
            }
            (Instant::now() + PAUSE < until).then(|| sleep(PAUSE))?;
        }
    }
}
