//! Finds out whether an error has stopped a file system, without any I/O on its device.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use nix::libc::EIO;

use super::now_ms;
use crate::host::lossy;
use crate::host::mount_table::Mount;

/// The unit of the times in `/proc/PID/stat`.
const TICK_MS: u64 = 10;
/// ext4's own number for `EROFS`, in its record of the last error.
const READ_ONLY_CODE: &str = "8";
/// The function in which each write finds that the journal was aborted.
const JOURNAL_CHECK: &str = "ext4_journal_check_start";

/// Whether the file system has met an error, and refuses writes since. The last component of `block`
/// is the kernel's name for its device.
///
/// # Errors
/// The reason why the kernel's files below `root` cannot be read.
pub fn is_stopped(root: &Path, block: &Path, mount: &Mount) -> io::Result<bool> {
    let result = match &*mount.kind {
        // After a shutdown, XFS fails even the calls that it answers from memory.
        "xfs" => fs::metadata(&mount.point).map(|_| false),
        _ => is_stopped_ext4(root, block.file_name().unwrap_or_default().as_ref()),
    };
    match result {
        Err(error) if error.raw_os_error() == Some(EIO) => Ok(true),
        // The file system is of another kind, or has just been unmounted.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result,
    }
}

fn is_stopped_ext4(root: &Path, name: &Path) -> io::Result<bool> {
    let options = lossy::read(root.join("proc/fs/ext4").join(name).join("options"))?;
    let has = |option| options.lines().any(|line| line == option);
    if has("emergency_ro") || has("shutdown") || has("abort") {
        return Ok(true);
    }
    // Before Linux 6.15 the options show either nothing, or an `ro` like the operator's.
    let dir = root.join("sys/fs/ext4").join(name);
    let last = |file, value| lossy::read(dir.join(file)).map(|text| text.trim() == value);
    // With `errors=continue`, only an aborted journal stops the writes.
    Ok(has_new_error(root, &dir)?
        && (has("ro")
            || has("errors=remount-ro")
            || last("last_error_func", JOURNAL_CHECK)?
            || last("last_error_errcode", READ_ONLY_CODE)?))
}

/// Whether the ext4 with the directory `dir` in `/sys` has met an error since it was mounted. It also
/// remembers older errors, until it is checked.
fn has_new_error(root: &Path, dir: &Path) -> io::Result<bool> {
    let number = |text: &str| text.trim().parse::<u64>().map_err(io::Error::other);
    let error_seconds = number(&lossy::read(dir.join("last_error_time"))?)?;
    if error_seconds == 0 {
        return Ok(false);
    }
    // The journal's thread has started with the mount.
    let thread = lossy::read(dir.join("journal_task"))?;
    let stat = lossy::read(root.join("proc").join(thread.trim()).join("stat"))?;
    let fields = stat.rsplit(") ").next().unwrap_or_default();
    let start_ticks = number(fields.split(' ').nth(19).unwrap_or_default())?;
    let age = Duration::from_millis(now_ms().saturating_sub(start_ticks * TICK_MS));
    Ok(UNIX_EPOCH + Duration::from_secs(error_seconds + 1) + age > SystemTime::now())
}
