//! Decides which disk operations the data thread may submit itself: only those that cannot sleep
//! (P7). A kernel worker submits all others.
//!
//! io_uring asks the kernel not to sleep in a submission, but only the plain block layer obeys. A file
//! system waits for a place in the device's queue, for its own journal, and for extents that are not
//! cached. md can wait for a running check, and the device mapper passes the request on to such
//! devices.

use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};

use super::ring::Medium;

/// The names of devices whose drivers wait for the network or the card in the submitting thread.
const WAITING_DRIVERS: [&str; 2] = ["nbd", "mmcblk"];

/// Returns whether the submission of a read or write can wait for a disk.
pub(super) fn can_sleep(file: &Metadata, medium: Medium) -> bool {
    match disk_in_sysfs(file) {
        Some(disk) => !is_plain_disk(&disk),
        None => medium != Medium::Memory,
    }
}

/// Returns the directory of a block device, or that of its disk if it is a partition.
pub(super) fn disk_in_sysfs(file: &Metadata) -> Option<PathBuf> {
    if !file.file_type().is_block_device() {
        return None;
    }
    let (major, minor) = (major(file.rdev()), minor(file.rdev()));
    let mut device = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    if device.join("partition").exists() {
        device.pop();
    }
    Some(device)
}

/// Whether a disk has a queue of its own, and no other device below it.
fn is_plain_disk(disk: &Path) -> bool {
    let name = disk.file_name().unwrap_or_default().to_string_lossy();
    disk.join("mq").is_dir()
        && fs::read_dir(disk.join("slaves")).is_ok_and(|mut below| below.next().is_none())
        && !WAITING_DRIVERS.iter().any(|start| name.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacked_and_unknown_devices_can_sleep() {
        let sysfs = tempfile::tempdir().unwrap();
        for (name, directories, is_plain) in [
            ("sda", &["mq", "slaves"][..], true),
            ("md0", &["slaves/sda", "slaves/sdb"], false),
            ("dm-0", &["slaves/md0"], false),
            // Multipath has a queue.
            ("dm-1", &["mq", "slaves/sda"], false),
            ("zd0", &["slaves"], false),
            ("nbd0", &["mq", "slaves"], false),
            ("hidden", &[], false),
        ] {
            let disk = sysfs.path().join(name);
            for directory in directories {
                fs::create_dir_all(disk.join(directory)).unwrap();
            }
            assert_eq!(is_plain_disk(&disk), is_plain, "{name}");
        }
    }

    #[test]
    fn every_file_can_sleep_unless_it_is_in_memory() {
        let file = tempfile::tempfile().unwrap().metadata().unwrap();
        assert!(can_sleep(&file, Medium::Disk) && can_sleep(&file, Medium::Other));
        assert!(!can_sleep(&file, Medium::Memory));
    }
}
