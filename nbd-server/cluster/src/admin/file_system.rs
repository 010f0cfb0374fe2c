//! The use of a file system that is mounted from a volume.

use serde::{Deserialize, Serialize};

/// The numbers of `df` and `df -i` for one file system.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSystem {
    /// The name of the volume.
    pub volume: String,
    /// Where the file system is mounted. Further mounts of it are not listed.
    pub mount_point: String,
    /// The space in use.
    pub used_bytes: u64,
    /// The space that users other than root can still fill.
    pub available_bytes: u64,
    /// The inodes in use.
    pub used_inodes: u64,
    /// The free inodes. Both counts are 0 if the file system has no such limit.
    pub available_inodes: u64,
    /// Whether the file system takes no writes.
    pub read_only: bool,
}

impl FileSystem {
    /// From this use on, the status has a notice.
    pub const FILLING_PERCENT: u8 = 80;
    /// From this use on, the node is degraded.
    pub const FULL_PERCENT: u8 = 90;

    /// Returns the mount point for a screen.
    #[must_use]
    pub fn place(&self) -> String {
        let remark = if self.read_only { " (read-only)" } else { "" };
        format!("{}{remark}", self.mount_point)
    }

    /// Returns the share of the space that is in use.
    #[must_use]
    pub fn bytes_percent(&self) -> u8 {
        percent(self.used_bytes, self.available_bytes)
    }

    /// Returns the share of the inodes that is in use.
    #[must_use]
    pub fn inodes_percent(&self) -> u8 {
        percent(self.used_inodes, self.available_inodes)
    }

    /// Returns the higher of the two shares.
    #[must_use]
    pub fn percent(&self) -> u8 {
        self.bytes_percent().max(self.inodes_percent())
    }
}

/// Rounds up, as `df` does.
fn percent(used: u64, available: u64) -> u8 {
    let (used, available) = (u128::from(used), u128::from(available));
    u8::try_from((used * 100).div_ceil((used + available).max(1))).unwrap_or(100)
}
