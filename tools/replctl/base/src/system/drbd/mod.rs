//! Asks DRBD's programs for a resource's configuration and state.

mod resource;
mod state;

use std::path::Path;
use std::process::Command;

use crate::Failure;
use crate::system::programs::{CHANGE, ask, output};
pub use resource::{Disk, Host, Resource};
pub use state::{Peer, State};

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
