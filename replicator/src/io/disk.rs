//! Disk errors, and the blocking reads that are used while a node is not running.

/// Why a disk operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskError {
    /// The operating system's error number.
    #[error("operating system error {}{}", .0, meaning(*.0))]
    Os(i32),
    /// The device repeatedly transferred fewer bytes than requested.
    #[error("short read or write")]
    Short,
    /// A store cannot hold its volume.
    #[error(transparent)]
    Volume(#[from] VolumeTrouble),
}

/// Explains the error numbers that an operator can act on. These errors are also shown on other
/// nodes, where this node's log is not available.
fn meaning(errno: i32) -> &'static str {
    match errno {
        2 => " (a file or its directory does not exist)",
        5 => " (the disk failed)",
        12 => " (not enough memory)",
        16 => " (device or resource busy)",
        19 => " (a disk is missing or not mounted)",
        28 | 122 => " (no space left on the disk)",
        30 => " (the file system is read-only)",
        _ => "",
    }
}

/// Why a store cannot hold its volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VolumeTrouble {
    /// The store is a device, and the device is too small.
    #[error("the store's device has {bytes} bytes, less than the volume: enlarge the device first")]
    Device {
        /// The size of the device.
        bytes: u64,
    },
    /// The config file names no store for the volume.
    #[error(
        "its config file has no volume of this name, or cannot be read: add the volume to the \
         file on every node first"
    )]
    NotInConfig,
    /// The config file gives the volume a different size.
    #[error(
        "its config file gives the volume {bytes} bytes: set the same size in the file on every \
         node"
    )]
    OtherSize {
        /// The size in the config file.
        bytes: u64,
    },
    /// The store already contains data, which may still be needed.
    #[error(
        "the new volume's store already contains data, perhaps of a renamed or removed volume: \
         set another store, or back up that data before you clear the store"
    )]
    NotBlank,
}

/// Blocking reads from the disks of a node that is not running yet.
pub trait BlockRead {
    /// Fills `buffer` from byte `offset`. The offset and the buffer's length are multiples of 4
    /// KiB. The buffer may have any alignment in memory.
    ///
    /// # Errors
    /// The operating system's error number, or [`DiskError::Short`] past the end.
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError>;

    /// Returns the first offset at or after `offset` that may hold non-zero data, or `None` if only
    /// holes follow. An implementation that can detect holes saves callers from reading them.
    fn next_data(&mut self, offset: u64) -> Option<u64> {
        Some(offset)
    }
}
