//! Asks DRBD's programs for a resource's configuration and state.

mod resource;
mod state;

use std::path::Path;
use std::process::Command;

use crate::Failure;
use crate::system::programs::{CHANGE, ask, output};
use crate::system::systemd::unit_is;
pub use resource::{Disk, Host, Resource};
pub use state::State;

pub const DRBD_UNIT: &str = "drbd.service";

/// Runs `drbdadm WORDS... RESOURCE`.
pub fn drbdadm(words: &[&str], resource: &str) -> Result<String, Failure> {
    output(Command::new("drbdadm").args(words).arg(resource), CHANGE)
}

/// Returns the logical sector size of a block device, which its file system may rely on.
pub fn sector_bytes(disk: &Path) -> u32 {
    let text = ask("blockdev", &["--getss", &disk.to_string_lossy()]);
    text.ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(512)
}

/// Whether `drbd.service` is enabled on this host, or may be.
pub fn has_drbd_unit() -> bool {
    unit_is("is-enabled", DRBD_UNIT).unwrap_or(true)
}
