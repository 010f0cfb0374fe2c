//! Who may touch a node's files.
//!
//! `DATA_DIR/lock` keeps a second process out of a data directory: `repld` holds it as long as it runs, and `replctl create` while it
//! formats. The kernel lets go of it when the process ends, however it ends.
//!
//! That a process has ended does not mean that its writes have: what a disk has not answered yet can reach it after the process was
//! killed, and then covers what a successor has written. So the files and devices are claimed as well, by the very descriptors that
//! they are written through ([`claim`]). An operation in flight keeps its descriptor open, and with it the claim: who gets it knows that
//! all is over. A device is also kept from `mkfs`, `mount`, `pvcreate` and other nodes by it.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::stat::{major, minor};

use crate::file_id::device_number;
use crate::lossy;
use crate::stores::loops::{WritableLoop, writable_loop};

/// Who is busy with a file for so long uses it. Programs that only look at one are done sooner.
const PASSING: Duration = Duration::from_secs(5);
/// After so long it is told why nothing goes on, and then again and again.
const TOLD_AFTER: Duration = Duration::from_secs(1);
const TOLD_EVERY: Duration = Duration::from_secs(30);
/// How long to wait before the next attempt: this at first, and then longer.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Takes a sentence about what is waited for: the daemon logs it, a command shows it.
pub type Tell<'a> = &'a dyn Fn(&str);

/// The lock on a data directory, held until it is dropped.
#[derive(Debug)]
pub struct DataDirLock {
    _file: File,
}

/// Why the lock was not taken.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Another process has it.
    #[error(
        "{} is locked by another repld or replctl create; stop that process first",
        data_dir.display()
    )]
    Held {
        /// The directory.
        data_dir: PathBuf,
    },
    /// The lock file can not be opened or locked.
    #[error(
        "cannot lock {}: {source}; data_dir must be a directory with free space that this user \
         can write to", path.display()
    )]
    Io {
        /// The lock file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
}

impl DataDirLock {
    /// Takes the lock, or says who keeps it from being taken. The directory must exist. A process that was killed and waits for a disk
    /// before it is gone is waited for.
    ///
    /// # Errors
    /// [`LockError::Held`] if another process has it.
    pub fn take(data_dir: &Path, tell: Tell<'_>) -> Result<Self, LockError> {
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
        let mut waiting = Waiting::new(data_dir, tell);
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(Self { _file: file }),
                Err(TryLockError::Error(error)) => return Err(failed(error)),
                Err(TryLockError::WouldBlock) => {}
            }
            // Whoever only looks whether it is held shares it, for a moment. Who has it shares it with nobody.
            if file.try_lock_shared().is_ok() {
                file.unlock().map_err(failed)?;
                waiting.pause("another process is checking the lock");
                continue;
            }
            match locked_by(&path) {
                User::Ended(_) => waiting.pause("a killed process has not exited yet"),
                _ => {
                    let data_dir = data_dir.to_owned();
                    return Err(LockError::Held { data_dir });
                }
            }
        }
    }
}

/// Who has a file or device.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum User {
    /// A process that has ended: what it began to write has not.
    Ended(i32),
    /// A process, and what it is called.
    Process(i32, String),
    /// Somebody who can not be seen from here, in another container or on another host.
    Unseen,
    /// It is mounted, part of another device, or open in a program that wants it for itself.
    Other,
}

/// Why a file or device can not be claimed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// A process has it.
    #[error(
        "{} is in use by process {pid} ({name}); stop it, or set another file or device in the \
         config", path.display()
    )]
    InUse {
        /// The file or device.
        path: PathBuf,
        /// The process.
        pid: i32,
        /// What it is called.
        name: String,
    },
    /// It is used for two things.
    #[error(
        "{} is in use by this node already; the journal and each volume need their own file or \
         device: correct the config", .0.display()
    )]
    Twice(PathBuf),
    /// A device that is no longer for this.
    #[error("{} is in use, mounted or part of another device; release it, or set another device \
         in the config", .0.display())]
    DeviceBusy(PathBuf),
    /// A loop device can write to it.
    #[error("{0}: run {remedy}", remedy = .0.remedy())]
    Loop(WritableLoop),
    /// It can not be opened.
    #[error("{}: {source}", path.display())]
    Open {
        /// The file or device.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
}

/// Opens a file or device, with `flags` besides, so that no other node, and no program that asks, has it as well until the last operation
/// through this descriptor, or a duplicate of it, has ended. Waits for what a process that has ended began to write.
///
/// # Errors
/// Who has it, or why it can not be opened.
pub fn claim(
    path: &Path,
    options: &OpenOptions,
    flags: i32,
    tell: Tell<'_>,
) -> Result<File, ClaimError> {
    let failed = |source| ClaimError::Open {
        path: path.to_owned(),
        source,
    };
    let mut waiting = Waiting::new(path, tell);
    loop {
        if let Some(file) = attempt(path, options, flags, tell).map_err(failed)? {
            let Some(found) = writable_loop(path) else {
                return Ok(file);
            };
            // The kernel detaches a loop device a moment after its file system is unmounted.
            if waiting.since.elapsed() >= PASSING {
                return Err(ClaimError::Loop(found));
            }
            waiting.pause("a loop device is attached to it");
            continue;
        }
        let error = match user(path) {
            // It has just become free.
            None => {
                waiting.pause("it is busy");
                continue;
            }
            Some(User::Ended(pid)) => {
                waiting.pause(&format!(
                    "process {pid} has exited, but its writes are still in progress; check that \
                     device"
                ));
                continue;
            }
            Some(User::Unseen) => {
                waiting.pause("it is locked from another container or host");
                continue;
            }
            Some(User::Process(pid, _)) if pid == own_pid() => ClaimError::Twice(path.to_owned()),
            Some(User::Process(pid, name)) => {
                let path = path.to_owned();
                ClaimError::InUse { path, pid, name }
            }
            Some(User::Other) => ClaimError::DeviceBusy(path.to_owned()),
        };
        if waiting.since.elapsed() >= PASSING {
            return Err(error);
        }
        waiting.pause("it is in use");
    }
}

/// Waits until nothing is in flight any more that a process which has ended wrote to a file or device: what is read there before may
/// change. What can not be opened is left to whoever needs it.
///
/// # Errors
/// Who has it.
pub fn await_quiet(path: &Path, tell: Tell<'_>) -> Result<(), ClaimError> {
    let mut options = OpenOptions::new();
    // A device that was open for writing is looked at by udev when it is closed.
    options.read(true).write(!is_device(path));
    match claim(path, &options, 0, tell) {
        Err(ClaimError::Open { .. }) => Ok(()),
        other => other.map(drop),
    }
}

/// Who has a file or device that a node writes to; `None` if nobody does, or it can not be told.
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
        // Whoever has claimed it as this module does has a shared lock besides.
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

/// `None` if somebody else has it.
fn attempt(
    path: &Path,
    options: &OpenOptions,
    flags: i32,
    tell: Tell<'_>,
) -> io::Result<Option<File>> {
    let device = is_device(path);
    // With O_EXCL a device belongs to this descriptor, for everybody else who opens it so: mkfs, mount, LVM, md, other nodes.
    let exclusive = if device { libc::O_EXCL } else { 0 };
    let file = match options.clone().custom_flags(flags | exclusive).open(path) {
        Err(error) if device && error.raw_os_error() == Some(libc::EBUSY) => return Ok(None),
        other => other?,
    };
    // That of a device only tells who has it. udev looks at devices under a shared lock, and would wait for an exclusive one.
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
            tell(&format!(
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
    // A file system without such locks has no such protection, and works all the same.
    let _ = fcntl(file, FcntlArg::F_OFD_SETLK(&lock));
}

/// Who has locked a file or the node of a device.
fn locked_by(path: &Path) -> User {
    let locks = std::fs::read_to_string("/proc/locks").unwrap_or_default();
    let pid = std::fs::metadata(path)
        .ok()
        .and_then(|file| holder(&locks, (file.dev(), file.ino())));
    match pid {
        Some(pid) if pid > 0 => {
            running(pid).map_or(User::Ended(pid), |name| User::Process(pid, name))
        }
        _ => User::Unseen,
    }
}

/// The process that has locked a file, as `/proc/locks` tells.
fn holder(locks: &str, (device, inode): (u64, u64)) -> Option<i32> {
    let (device, inode) = (
        format!("{:02x}:{:02x}:", major(device), minor(device)),
        format!(":{inode}"),
    );
    let lock = |line: &str| {
        let mut words = line.split_whitespace().skip(1);
        let kind = words.next()?;
        let (pid, file) = (words.nth(2)?, words.next()?);
        let ours = kind == "FLOCK" && file.ends_with(&inode);
        ours.then(|| Some((pid.parse::<i32>().ok()?, file.starts_with(&device))))?
    };
    let found = || locks.lines().filter_map(lock);
    // btrfs and overlayfs tell programs another device than the kernel has for the file.
    let same = found().find(|(_, same_device)| *same_device);
    same.or_else(|| found().next()).map(|(pid, _)| pid)
}

/// What a process is called that has not ended.
fn running(pid: i32) -> Option<String> {
    let stat = lossy::read(format!("/proc/{pid}/stat")).ok()?;
    let (before, after) = stat.rsplit_once(") ")?;
    let ended = after.starts_with(['Z', 'X']);
    (!ended).then(|| {
        before
            .split_once('(')
            .map_or("", |(_, name)| name)
            .to_owned()
    })
}

fn own_pid() -> i32 {
    i32::try_from(std::process::id()).unwrap_or(0)
}

fn is_device(path: &Path) -> bool {
    device_number(path).is_some()
}

/// Waits between attempts, and tells of it now and then.
struct Waiting<'a> {
    path: &'a Path,
    tell: Tell<'a>,
    since: Instant,
    told: Option<Instant>,
    pause: Duration,
}

impl<'a> Waiting<'a> {
    fn new(path: &'a Path, tell: Tell<'a>) -> Self {
        Self {
            path,
            tell,
            since: Instant::now(),
            told: None,
            pause: PAUSE_MIN,
        }
    }

    fn pause(&mut self, why: &str) {
        let due = match self.told {
            None => self.since.elapsed() >= TOLD_AFTER,
            Some(told) => told.elapsed() >= TOLD_EVERY,
        };
        if due {
            (self.tell)(&format!("waiting for {}: {why}", self.path.display()));
            self.told = Some(Instant::now());
        }
        std::thread::sleep(self.pause);
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}

#[cfg(test)]
mod tests;
