//! Runs the programs that only a move from DRBD needs.

use std::path::Path;

use crate::Failure;
use crate::programs::output_of;

/// Runs `drbdadm WORDS... RESOURCE`.
pub(super) fn drbdadm(words: &[&str], resource: &str) -> Result<String, Failure> {
    output_of("drbdadm", &[words, &[resource]].concat())
}

/// Returns the logical sector size of a block device, which its file system may rely on.
pub(super) fn sector_bytes(disk: &Path) -> u32 {
    let text = output_of("blockdev", &["--getss", &disk.to_string_lossy()]);
    text.ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(512)
}
