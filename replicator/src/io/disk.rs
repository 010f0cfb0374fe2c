//! What disks answer, and how those of a node are read that does not run.

/// Why a disk operation failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskError {
    /// The operating system's error number.
    #[error("operating system error {}{}", .0, meaning(*.0))]
    Os(i32),
    /// The device moved fewer bytes than asked, and went on doing so.
    #[error("short read or write")]
    Short,
    /// A store can not have the volume that it should.
    #[error(transparent)]
    Volume(#[from] VolumeTrouble),
}

/// What those mean that an operator can do something about: they are told on other nodes, too, where nobody has this one's log.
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

/// Why a store can not have the volume that it should.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VolumeTrouble {
    /// A device has its own size.
    #[error("the store's device has {bytes} bytes, less than the volume: enlarge the device first")]
    Device {
        /// How many.
        bytes: u64,
    },
    /// The config file does not say where it goes.
    #[error(
        "its config file has no volume of this name, or cannot be read: add the volume to the \
         file on every node first"
    )]
    NotInConfig,
    /// The config file says otherwise.
    #[error(
        "its config file gives the volume {bytes} bytes: set the same size in the file on every \
         node"
    )]
    OtherSize {
        /// How many.
        bytes: u64,
    },
    /// There is something that may be needed.
    #[error(
        "the new volume's store already contains data, perhaps of a renamed or removed volume: \
         set another store, or back up that data before you clear the store"
    )]
    NotBlank,
}

/// Reads the disks of a node that is not running yet. Blocking.
pub trait BlockRead {
    /// Fills `buffer` (a multiple of 4 KiB, any alignment in memory) from byte `offset` (a multiple of 4 KiB) on.
    ///
    /// # Errors
    /// The operating system's error number, or [`DiskError::Short`] past the end.
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError>;

    /// From byte `offset` on, where something is that may not read as zeroes; `None` if nothing is. Who knows of holes spares others the time
    /// to read them.
    fn next_data(&mut self, offset: u64) -> Option<u64> {
        Some(offset)
    }
}
