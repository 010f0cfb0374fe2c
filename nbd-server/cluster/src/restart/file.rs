//! `RUN_DIR/restart`, which exists while `repld` restarts in place.
//!
//! Programs that watch `repld` read it to tell a restart from a failure. A `repld` that finds it
//! at its start continues the restart.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::libc;
use serde::{Deserialize, Serialize};

use crate::host::clock::now_ms;
use crate::host::lossy;

/// The name of the file in `run_dir`.
const NAME: &str = "restart";
/// The longest file that is read.
const BYTES_MAX: u64 = 4096;

/// A restart in progress. Times are on the clock of [`now_ms`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// When the restart counts as failed. On a Primary, the reservation holds at least until then.
    pub until_ms: u64,
    /// Whether the node was Primary and has a reservation. Otherwise any node may be promoted.
    pub reserved: bool,
    /// The epoch before the restart.
    pub epoch: u64,
    /// The process that restarts.
    pub pid: i32,
    /// The length of the Primary's lease when the reservation was granted.
    pub lease_ms: u32,
    /// When the old program stopped serving.
    pub since_ms: u64,
    /// Identifies the boot to which the times belong. `run_dir` may survive a reboot.
    boot: String,
}

impl Restart {
    /// Describes a restart that begins now.
    #[must_use]
    pub fn new(until_ms: u64, reserved: bool, epoch: u64, pid: i32, lease_ms: u32) -> Self {
        Self {
            until_ms,
            reserved,
            epoch,
            pid,
            lease_ms,
            since_ms: now_ms(),
            boot: boot_id(),
        }
    }

    /// Returns until when a reader may rely on the reservation without reading the file again.
    /// `read_at_ms` must have been taken before the call of [`current`]. The voters wait one lease
    /// after a release, and `repld` removes the file before it releases.
    #[must_use]
    pub fn reliable_until_ms(&self, read_at_ms: u64) -> u64 {
        self.until_ms
            .min(read_at_ms.saturating_add(self.lease_ms.into()))
    }

    /// Creates or replaces the file atomically. It need not be durable, because a reboot ends it.
    ///
    /// # Errors
    /// Fails if `run_dir` is missing, read-only or full.
    pub fn write(&self, run_dir: &Path) -> io::Result<()> {
        let mut new = tempfile::NamedTempFile::new_in(run_dir)?;
        new.write_all(&serde_json::to_vec(self)?)?;
        new.as_file()
            .set_permissions(fs::Permissions::from_mode(0o644))?;
        new.persist(run_dir.join(NAME))?;
        Ok(())
    }
}

/// Returns the restart that is in progress on the node with this `run_dir`. Returns `None` if the
/// file is missing, unreadable or expired. Does not contact `repld`.
#[must_use]
pub fn current(run_dir: &Path) -> Option<Restart> {
    read(run_dir).filter(|restart| now_ms() < restart.until_ms)
}

/// Returns the restart that a starting `repld` has to complete. Only a reservation can run out.
pub fn unfinished(run_dir: &Path) -> Option<Restart> {
    read(run_dir).filter(|restart| !restart.reserved || now_ms() < restart.until_ms)
}

fn read(run_dir: &Path) -> Option<Restart> {
    let file = fs::File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(run_dir.join(NAME));
    let mut bytes = Vec::new();
    file.ok()?.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
    let restart: Restart = serde_json::from_slice(&bytes).ok()?;
    (restart.boot == boot_id()).then_some(restart)
}

/// Removes the file, if it exists.
pub fn remove(run_dir: &Path) -> io::Result<()> {
    let path = run_dir.join(NAME);
    // On a read-only file system, removing a missing file fails with another error.
    fs::remove_file(&path).or_else(|error| if path.exists() { Err(error) } else { Ok(()) })
}

fn boot_id() -> String {
    let id = lossy::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    id.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_counts_only_before_its_end_and_in_its_own_boot() {
        let dir = tempfile::tempdir().unwrap();
        let read_back = |restart: &Restart| {
            restart.write(dir.path()).unwrap();
            current(dir.path())
        };
        assert_eq!(current(dir.path()), None);
        let mut restart = Restart::new(u64::MAX, true, 3, 77, 2000);
        assert_eq!(read_back(&restart), Some(restart.clone()));
        restart.boot = "another".to_owned();
        assert_eq!(read_back(&restart), None);
        assert_eq!(read_back(&Restart::new(now_ms(), true, 3, 77, 2000)), None);
        assert_eq!(unfinished(dir.path()), None);
        assert_eq!(read_back(&Restart::new(now_ms(), false, 3, 77, 2000)), None);
        assert!(unfinished(dir.path()).is_some());
        fs::write(dir.path().join(NAME), "{").unwrap();
        assert_eq!(current(dir.path()), None);
    }

    #[test]
    fn a_reader_relies_on_it_for_one_lease_and_never_past_its_end() {
        let restart = Restart::new(10_000, true, 3, 77, 2000);
        assert_eq!(restart.reliable_until_ms(1000), 3000);
        assert_eq!(restart.reliable_until_ms(9000), 10_000);
    }
}
