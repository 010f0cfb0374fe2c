//! Facts about a block device: its size, its mounts and its users.

use std::fs::File;
use std::io::{ErrorKind, Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use repl_base::system::paths::entries_in;
use repl_base::system::processes;
use repl_cluster::host::bounded;
use repl_cluster::host::mount_table::{self, Mount};

/// Returns the mounts of the file system on a block device.
pub(super) fn mounts(device: &Path) -> Vec<Mount> {
    let number = attribute(device, "dev");
    let table = mount_table::read().unwrap_or_default();
    number.map_or_else(Vec::new, |number| mounts_in(&table, &number))
}

/// Returns the mounts of the device `MAJOR:MINOR` in the text of `mountinfo`.
pub(super) fn mounts_in(table: &str, number: &str) -> Vec<Mount> {
    let mounts = mount_table::parse(table).into_iter();
    mounts.filter(|mount| mount.device == number).collect()
}

/// Returns the mount points of the file system on a block device.
pub(super) fn mounted_at(device: &Path) -> Vec<String> {
    let mounts = mounts(device).into_iter();
    Vec::from_iter(mounts.map(|mount| mount.point.display().to_string()))
}

/// Returns the sysfs directory of a block device.
fn block(device: &Path) -> Option<PathBuf> {
    let target = std::fs::canonicalize(device).ok()?;
    Some(Path::new("/sys/class/block").join(target.file_name()?))
}

/// Returns the trimmed text of a file in the sysfs directory of a block device.
fn attribute(device: &Path, name: &str) -> Option<String> {
    let text = bounded::text(block(device)?.join(name)).ok()?;
    Some(text.trim().to_owned())
}

pub(super) fn is_read_only(device: &Path) -> bool {
    attribute(device, "ro").is_some_and(|ro| ro != "0")
}

/// Describes a user of a block device, such as a mount. Does no I/O on the device, which may hang.
pub(super) fn user(device: &Path) -> Option<String> {
    if let Some(mount_point) = mounted_at(device).first() {
        return Some(format!("the file system at {mount_point}"));
    }
    let block = block(device)?;
    let mut holders = std::fs::read_dir(block.join("holders")).ok()?;
    if let Some(holder) = holders.find_map(Result::ok) {
        return Some(holder.file_name().to_string_lossy().into_owned());
    }
    // An exclusive open fails if the kernel has claimed the device for a user that is not visible
    // here.
    let exclusive = OFlag::O_EXCL | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let opened = File::options()
        .read(true)
        .custom_flags(exclusive.bits())
        .open(device);
    let is_taken = |error: std::io::Error| error.kind() == ErrorKind::ResourceBusy;
    let taken = "a mount in a container, a mounted partition, swap, LVM, RAID or a file system of several disks";
    opened.is_err_and(is_taken).then(|| taken.to_owned())
}

/// Returns whether a process has a block device or one of its partitions open. Only file names are
/// compared, because the process may see `/dev` at another path.
pub(super) fn has_open(process: &Path, device: &Path) -> bool {
    let Some(block) = block(device) else {
        return false;
    };
    entries_in(process.join("fd")).any(|file| {
        let target = std::fs::read_link(file.path()).unwrap_or_default();
        let is_named =
            |name| block.file_name() == Some(name) || block.join(name).join("partition").exists();
        // The name comes first, because the status of a file on a hung mount would block.
        target.file_name().is_some_and(is_named)
            && std::fs::metadata(file.path()).is_ok_and(|m| m.file_type().is_block_device())
    })
}

/// Returns the name and pid of a process that has the device open.
pub(super) fn opener(device: &Path) -> Option<String> {
    let pid = processes::all().find(|pid| has_open(&processes::dir(*pid), device))?;
    Some(format!("{} ({pid})", processes::name(pid)?))
}

/// Returns the size of a block device without opening it, or 0 if the size is unknown.
pub(super) fn bytes(device: &Path) -> u64 {
    const SECTOR_BYTES: u64 = 512;
    let sectors = attribute(device, "size").and_then(|text| text.parse().ok());
    sectors.unwrap_or(0) * SECTOR_BYTES
}

/// Returns whether the device can be opened and has a size.
pub(super) fn is_usable(device: &Path) -> bool {
    let end = File::open(device).and_then(|mut file| file.seek(SeekFrom::End(0)));
    end.is_ok_and(|bytes| bytes > 0)
}
