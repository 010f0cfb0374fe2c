//! Gives one process exclusive access to a node's files.
//!
//! `DATA_DIR/lock` keeps a second process out of a data directory. `repld` holds this lock while it
//! runs, and `replctl create` while it formats. The kernel releases it when the process exits, for
//! any reason.
//!
//! The writes of a process can outlive it: a write that is still in flight at a kill can reach the
//! disk later and overwrite the successor's data. Each file and device is therefore also claimed
//! ([`claim`]) through the descriptor that writes to it. An operation in flight keeps that
//! descriptor open, so a successful claim proves that all earlier writes have finished. The claim
//! on a device also keeps out `mkfs`, `mount`, `pvcreate` and other nodes.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::stat::makedev;
use procfs::process::Stat;
use procfs::{LockType, Locks};

use crate::host::file_id::device_number;
use crate::host::loops::{WritableLoop, writable_loop};
use crate::host::lossy;

/// How long to wait for a busy file before it is reported as in use. Programs that only probe a
/// file, such as udev, finish sooner.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// How long to wait for a locked data directory, whose holder may be exiting. A killed process looks
/// alive until it is scheduled. A holder that exits during [`locked_by`] appears as [`User::Unseen`].
const DATA_DIR_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The delay before a wait is first reported. The report is repeated every `REPORT_EVERY`.
const REPORT_AFTER: Duration = Duration::from_secs(1);
const REPORT_EVERY: Duration = Duration::from_secs(30);
/// The first pause between two attempts. It doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// A callback for progress messages during a wait. The daemon logs them; a command prints them.
pub type Tell<'a> = &'a dyn Fn(&str);

/// The lock on a data directory, held until it is dropped.
#[derive(Debug)]
pub struct DataDirLock {
    file: File,
}

impl AsFd for DataDirLock {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// The reason why the lock on a data directory could not be taken.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error(
        "{} is locked by another repld or replctl create; stop that process first",
        data_dir.display()
    )]
    Held {
        /// The data directory.
        data_dir: PathBuf,
    },
    /// The lock file cannot be opened or locked.
    #[error(
        "cannot lock {}: {source}; data_dir must be a directory with free space and inodes that this user \
         can write to", path.display()
    )]
    Io {
        /// The lock file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl DataDirLock {
    /// Wraps the lock that the previous program of this process left open.
    pub fn inherited(fd: OwnedFd) -> Self {
        Self { file: fd.into() }
    }

    /// Takes the lock on `data_dir`, which must exist. If the holder was killed but is still
    /// blocked on a disk, this waits until that process is gone.
    ///
    /// # Errors
    /// Returns [`LockError::Held`] if a running process still holds the lock after a short wait.
    pub fn take(data_dir: &Path, report: Tell<'_>) -> Result<Self, LockError> {
        let path = data_dir.join("lock");
        let failed = |source| LockError::Io {
            path: path.clone(),
            source,
        };
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(libc::O_CLOEXEC | libc::O_NOFOLLOW)
            .open(&path)
            .map_err(failed)?;
        let mut backoff = Backoff::new(data_dir, report);
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self { file }),
                Err(TryLockError::Error(error)) => return Err(failed(error)),
                Err(TryLockError::WouldBlock) => {}
            }
            // A real holder locks exclusively. If a shared lock succeeds, the other process is only
            // probing the lock and will release it soon.
            if file.try_lock_shared().is_ok() {
                file.unlock().map_err(failed)?;
                backoff.pause("another process is checking the lock");
                continue;
            }
            match locked_by(&path) {
                User::Ended(_) => backoff.pause("a killed process has not exited yet"),
                _ if backoff.has_been_in_use_for(DATA_DIR_GRACE_PERIOD) => {
                    let data_dir = data_dir.to_owned();
                    return Err(LockError::Held { data_dir });
                }
                _ => backoff.pause("it is in use"),
            }
        }
    }
}

/// The current user of a file or device.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum User {
    /// A process, by pid, that has exited while its writes are still in flight.
    Ended(i32),
    /// A running process, with its pid and name.
    Process(i32, String),
    /// A process that is not visible from here, in another container or on another host.
    Unseen,
    /// The device is mounted, is part of another device, or was opened exclusively by another
    /// program.
    Other,
}

/// The reason why a file or device cannot be claimed.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// Another process uses the file or device.
    #[error(
        "{} is in use by process {pid} ({name}); stop it, or set another file or device in the \
         config", path.display()
    )]
    InUse {
        /// The file or device.
        path: PathBuf,
        /// The id of the process.
        pid: i32,
        /// The name of the process.
        name: String,
    },
    /// This process has already claimed the file or device for another purpose.
    #[error(
        "{} is in use by this node already; the journal and each volume need their own file or \
         device: correct the config", .0.display()
    )]
    Twice(PathBuf),
    /// The device is mounted, is part of another device, or is open exclusively elsewhere.
    #[error("{} is in use, mounted or part of another device; first save any files that were \
         written to it directly, then release it, or set another device in the config", .0.display())]
    DeviceBusy(PathBuf),
    /// A writable loop device is attached to the file or device.
    #[error("{0}: run {remedy}", remedy = .0.remedy())]
    Loop(WritableLoop),
    /// The file or device cannot be opened.
    #[error("{}: {source}", path.display())]
    Open {
        /// The file or device.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Opens a file or device exclusively, adding `flags` to `options`. Waits for the late writes of an
/// exited process.
///
/// The claim keeps out other nodes and all programs that respect locks. It lasts until the
/// descriptor and its duplicates are closed and their last operation has completed.
///
/// # Errors
/// Fails if the path is in use or cannot be opened.
pub fn claim(
    path: &Path,
    options: &OpenOptions,
    flags: i32,
    report: Tell<'_>,
) -> Result<File, ClaimError> {
    let failed = |source| ClaimError::Open {
        path: path.to_owned(),
        source,
    };
    let mut backoff = Backoff::new(path, report);
    loop {
        if let Some(file) = try_claim(path, options, flags, report).map_err(failed)? {
            let Some(found) = writable_loop(path) else {
                return Ok(file);
            };
            // The kernel detaches a loop device a moment after its file system is unmounted.
            if backoff.has_been_in_use_for(GRACE_PERIOD) {
                return Err(ClaimError::Loop(found));
            }
            backoff.pause("a loop device is attached to it");
            continue;
        }
        let error = match user(path) {
            // The user has just released the file.
            None => {
                backoff.pause("it is busy");
                continue;
            }
            Some(User::Ended(pid)) => {
                backoff.pause(&format!(
                    "process {pid} has exited, but its writes are still in progress; check that \
                     device"
                ));
                continue;
            }
            Some(User::Unseen) => {
                backoff.pause("it is locked from another container or host");
                continue;
            }
            Some(User::Process(pid, _)) if pid == own_pid() => ClaimError::Twice(path.to_owned()),
            Some(User::Process(pid, name)) => {
                let path = path.to_owned();
                ClaimError::InUse { path, pid, name }
            }
            Some(User::Other) => ClaimError::DeviceBusy(path.to_owned()),
        };
        if backoff.has_been_in_use_for(GRACE_PERIOD) {
            return Err(error);
        }
        backoff.pause("it is in use");
    }
}

/// Waits until an exited process has no more writes in flight to `path`. Data read earlier than
/// that can still change. A path that cannot be opened is ignored; its later user reports it.
///
/// # Errors
/// Fails if the path is in use.
pub fn await_quiet(path: &Path, report: Tell<'_>) -> Result<(), ClaimError> {
    let mut options = OpenOptions::new();
    // Open a device read-only: closing a writable descriptor makes udev probe the device.
    options.read(true).write(!is_device(path));
    match claim(path, &options, 0, report) {
        Err(ClaimError::Open { .. }) => Ok(()),
        other => other.map(drop),
    }
}

/// Returns the current user of a backing file or device. Returns `None` if the path is unused or
/// cannot be opened.
#[must_use]
pub fn user(path: &Path) -> Option<User> {
    let locked = |result| matches!(result, Err(TryLockError::WouldBlock));
    let mut options = OpenOptions::new();
    options.read(true);
    if is_device(path) {
        options.custom_flags(libc::O_EXCL);
    }
    match options.open(path) {
        Ok(file) => locked(file.try_lock_shared()).then(|| locked_by(path)),
        // `claim` takes a shared lock in addition to O_EXCL, and that lock reveals the process.
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
            let file = File::open(path).ok()?;
            Some(if locked(file.try_lock()) {
                locked_by(path)
            } else {
                User::Other
            })
        }
        Err(_) => None,
    }
}

/// Tries once to claim `path`. Returns `None` if it is in use.
fn try_claim(
    path: &Path,
    options: &OpenOptions,
    flags: i32,
    report: Tell<'_>,
) -> io::Result<Option<File>> {
    let device = is_device(path);
    // O_EXCL keeps out every other exclusive opener of a device: mkfs, mount, LVM, md and other
    // nodes.
    let exclusive = if device { libc::O_EXCL } else { 0 };
    let file = match options.clone().custom_flags(flags | exclusive).open(path) {
        Err(error) if device && error.raw_os_error() == Some(libc::EBUSY) => return Ok(None),
        other => other?,
    };
    // The lock on a device only identifies the holder. It must be shared, because udev takes a
    // shared lock to probe a device and would wait for an exclusive one.
    let locked = if device {
        file.try_lock_shared()
    } else {
        file.try_lock()
    };
    match locked {
        Ok(()) => {
            if !device {
                keep_qemu_from_writing(&file);
            }
            Ok(Some(file))
        }
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => {
            report(&format!(
                "cannot lock {} ({error}): other programs can write to it",
                path.display()
            ));
            Ok(Some(file))
        }
    }
}

/// Keeps QEMU and `qemu-nbd` from opening a file for writing. They ignore `flock`, and treat a
/// lock on byte 201 as "no other writers". Reading, as for a backup, stays possible.
fn keep_qemu_from_writing(file: &File) {
    #[expect(clippy::cast_possible_truncation, reason = "both constants are 0")]
    let lock = libc::flock {
        l_type: libc::F_RDLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 201,
        l_len: 1,
        l_pid: 0,
    };
    // Best effort: a file system without these locks works, but lacks this protection.
    let _ = fcntl(file, FcntlArg::F_OFD_SETLK(&lock));
}

/// Returns the holder of the lock on a file or device node.
fn locked_by(path: &Path) -> User {
    let locks = lossy::parse::<Locks>("/proc/locks");
    let pid = (std::fs::metadata(path).ok())
        .and_then(|file| lock_holder(&locks?, (file.dev(), file.ino())));
    match pid {
        Some(pid) if pid > 0 => {
            process_name(pid).map_or(User::Ended(pid), |name| User::Process(pid, name))
        }
        _ => User::Unseen,
    }
}

/// Finds the pid that holds the `flock` on a file. The kernel lists it before those that wait.
fn lock_holder(locks: &Locks, (device, inode): (u64, u64)) -> Option<i32> {
    let flocks = (locks.0.iter()).filter(|lock| lock.lock_type == LockType::FLock);
    let mut found = flocks.filter(|lock| lock.inode == inode);
    // On btrfs and overlayfs, `stat` and `/proc/locks` report different device numbers. Fall back
    // to a match of the inode alone.
    let same =
        (found.clone()).find(|lock| makedev(lock.devmaj.into(), lock.devmin.into()) == device);
    same.or_else(|| found.next())?.pid
}

/// Returns the name of a process, or `None` if it has exited or is a zombie.
fn process_name(pid: i32) -> Option<String> {
    let stat: Stat = lossy::parse(format!("/proc/{pid}/stat"))?;
    (!['Z', 'X'].contains(&stat.state)).then_some(stat.comm)
}

fn own_pid() -> i32 {
    i32::try_from(std::process::id()).unwrap_or(0)
}

fn is_device(path: &Path) -> bool {
    device_number(path).is_some()
}

/// Sleeps between attempts with exponential backoff, and reports the wait periodically.
struct Backoff<'a> {
    path: &'a Path,
    report: Tell<'a>,
    since: Instant,
    in_use_since: Option<Instant>,
    reported: Option<Instant>,
    pause: Duration,
}

impl<'a> Backoff<'a> {
    fn new(path: &'a Path, report: Tell<'a>) -> Self {
        Self {
            path,
            report,
            since: Instant::now(),
            in_use_since: None,
            reported: None,
            pause: PAUSE_MIN,
        }
    }

    /// Counts from the first call, because a wait for a killed process may have come before it.
    fn has_been_in_use_for(&mut self, time: Duration) -> bool {
        let now = Instant::now();
        now - *self.in_use_since.get_or_insert(now) >= time
    }

    fn pause(&mut self, why: &str) {
        let due = match self.reported {
            None => self.since.elapsed() >= REPORT_AFTER,
            Some(reported) => reported.elapsed() >= REPORT_EVERY,
        };
        if due {
            (self.report)(&format!("waiting for {}: {why}", self.path.display()));
            self.reported = Some(Instant::now());
        }
        std::thread::sleep(self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}

#[cfg(test)]
mod tests;
