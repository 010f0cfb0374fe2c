//! Finds a disk that has stopped taking writes, before a node needs it.
//!
//! A witness writes only when it votes, and an idle data node does not write at all. The probe has
//! one unlinked file in each directory. Every [`LOOK_PERIOD`] it asks the kernel whether that file
//! is still writable, which causes no I/O. Every [`WRITE_PERIOD`] it overwrites one block, flushes
//! it and reads it back. That is 8 MB of data a day, however many clusters a witness serves. A
//! block device has no room for a probe, so it is only read.
//!
//! A write of no bytes reaches no disk, and waits only while the file system is frozen. So the probe
//! can tell a freeze from a disk that hangs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::libc;
use nix::sys::statvfs::{FsFlags, fstatvfs};

use crate::host::bounded;
use crate::host::threads::lock;
use crate::host::ticks::tick;
use crate::host::worker::Worker;

const LOOK_PERIOD: Duration = Duration::from_secs(2);
const WRITE_PERIOD: Duration = Duration::from_secs(45);
/// The pause between two writes to a disk that fails.
const RETRY_PERIOD: Duration = Duration::from_secs(5);
/// The shortest time after which a probe counts as hung. An SD card can take seconds for a flush.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(15);
/// A write of no bytes that takes this long has met a freeze.
const FROZEN_AFTER: Duration = Duration::from_millis(200);
const BLOCK_BYTES: usize = 4096;
/// The name that the probe's file has between its creation and its removal.
const FILE: &str = ".write-test";

/// A directory or device on which the next write would not succeed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub path: PathBuf,
    pub cause: Cause,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cause {
    ReadOnly,
    Frozen,
    Hangs,
    Fails(String),
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::ReadOnlyFilesystem => Self::ReadOnly,
            _ => Self::Fails(error.to_string()),
        }
    }
}

/// The step in which the probe's thread is, and may be blocked.
#[derive(Debug, Clone, Default)]
pub struct Progress(Arc<Mutex<Step>>);

#[derive(Debug, Clone, Default)]
struct Step {
    path: PathBuf,
    empty_write_since: Option<Instant>,
}

impl Progress {
    fn step(&self) -> MutexGuard<'_, Step> {
        lock(&self.0)
    }

    fn begin(&self, path: &Path) {
        path.clone_into(&mut self.step().path);
    }

    /// Runs a write of no bytes to a file in `dir`.
    fn write_nothing<T>(&self, dir: &Path, write: impl FnOnce() -> T) -> T {
        self.begin(dir);
        self.step().empty_write_since = Some(Instant::now());
        let result = write();
        self.step().empty_write_since = None;
        result
    }

    /// Returns the directory on whose frozen file system the probe waits.
    pub fn frozen_dir(&self) -> Option<PathBuf> {
        let step = self.step();
        (step.empty_write_since?.elapsed() >= FROZEN_AFTER).then(|| step.path.clone())
    }

    /// Returns the fault of a probe that is overdue.
    fn overdue(&self) -> Fault {
        let (path, cause) = match self.frozen_dir() {
            Some(dir) => (dir, Cause::Frozen),
            None => (self.step().path.clone(), Cause::Hangs),
        };
        Fault { path, cause }
    }
}

/// Probes the disks of the files and directories that `paths` returns, and reports each result.
/// `paths` also returns the time after which a probe counts as hung.
pub async fn watch(
    worker: &Worker,
    progress: &Progress,
    paths: impl Fn() -> (Vec<PathBuf>, Duration),
    report: impl Fn(Option<Fault>),
) -> std::convert::Infallible {
    let probes = Arc::new(Mutex::new(Probes::default()));
    loop {
        let ((paths, hang_timeout), probes, shown) =
            (paths(), Arc::clone(&probes), progress.clone());
        let job = worker.run(move || {
            let mut probes = lock(&probes);
            probes.check(&paths, Instant::now(), &shown)
        });
        tokio::pin!(job);
        let result = if let Ok(result) = tokio::time::timeout(hang_timeout, &mut job).await {
            result
        } else {
            report(Some(progress.overdue()));
            job.await
        };
        // Without a thread the last result stays.
        if let Ok(fault) = result {
            report(fault);
        }
        tick(LOOK_PERIOD).await;
    }
}

/// The probe of each directory and device.
#[derive(Default)]
struct Probes(BTreeMap<PathBuf, Probe>);

impl Probes {
    /// Returns the first fault.
    fn check(&mut self, paths: &[PathBuf], now: Instant, progress: &Progress) -> Option<Fault> {
        let (mut before, mut fault) = (std::mem::take(&mut self.0), None);
        for path in paths {
            progress.begin(path);
            let (place, device) = match fs::metadata(path) {
                Ok(found) if found.file_type().is_block_device() => {
                    (path.clone(), Some(found.rdev()))
                }
                Ok(found) if found.is_file() => {
                    let real = crate::host::mounts::real(path);
                    (real.parent().unwrap_or(path).to_owned(), None)
                }
                // The probe's open file still shows the fault of a directory that cannot be read.
                _ if before.contains_key(path) || path.is_dir() => {
                    (crate::host::mounts::real(path), None)
                }
                _ => continue,
            };
            if self.0.contains_key(&place) {
                continue;
            }
            let mut probe = before.remove(&place).unwrap_or_default();
            let result = match device {
                Some(number) => probe.check_device(&place, number, now),
                None => probe.check_directory(&place, now, progress),
            };
            let path = place.clone();
            fault = fault.or(result.err().map(|cause| Fault { path, cause }));
            self.0.insert(place, probe);
        }
        fault
    }
}

#[derive(Default)]
struct Probe {
    /// The unlinked file. `None` until its first write has succeeded.
    file: Option<File>,
    /// The time and the result of the last I/O.
    last: Option<(Instant, Result<(), Cause>)>,
    /// Makes each write differ from the one before.
    round: u8,
}

impl Probe {
    /// Runs `test` if that is due, and returns its latest result.
    fn when_due(
        &mut self,
        now: Instant,
        test: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> Result<(), Cause> {
        if let Some((at, result)) = &self.last {
            let period = if result.is_ok() {
                WRITE_PERIOD
            } else {
                RETRY_PERIOD
            };
            if now < *at + period {
                return result.clone();
            }
        }
        let result = test(self).map_err(Cause::from);
        self.last = Some((now, result.clone()));
        result
    }

    fn check_directory(
        &mut self,
        dir: &Path,
        now: Instant,
        progress: &Progress,
    ) -> Result<(), Cause> {
        if let Some(file) = &self.file {
            if fstatvfs(file).is_ok_and(|stat| stat.flags().contains(FsFlags::ST_RDONLY)) {
                return Err(Cause::ReadOnly);
            }
            // Since Linux 6.15, ext4 stops writing after an error without setting that flag.
            progress.write_nothing(dir, || file.write_at(&[], 0))?;
        }
        self.when_due(now, |probe| {
            probe.round = probe.round.wrapping_add(1);
            if let Some(file) = &probe.file {
                return write_and_compare(file, probe.round);
            }
            // A directory that is full or takes no new files says nothing about the node's own.
            let file = match create(dir) {
                Ok(file) => file,
                Err(error) if is_one_of(&error, &[libc::EROFS, libc::EIO, libc::EUCLEAN]) => {
                    return Err(error);
                }
                Err(_) => return Ok(()),
            };
            match write_and_compare(&file, probe.round) {
                Ok(()) => probe.file = Some(file),
                Err(error) if is_one_of(&error, &[libc::ENOSPC, libc::EDQUOT]) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        })
    }

    fn check_device(&mut self, device: &Path, number: u64, now: Instant) -> Result<(), Cause> {
        let (major, minor) = (libc::major(number), libc::minor(number));
        let flag = bounded::text(format!("/sys/dev/block/{major}:{minor}/ro"));
        if flag.is_ok_and(|flag| flag.trim() == "1") {
            return Err(Cause::ReadOnly);
        }
        self.when_due(now, |_| {
            let mut options = File::options();
            let file = options
                .read(true)
                .custom_flags(libc::O_DIRECT)
                .open(device)?;
            let mut buffer = vec![0; 2 * BLOCK_BYTES];
            let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
            file.read_exact_at(&mut buffer[start..start + BLOCK_BYTES], 0)
        })
    }
}

fn is_one_of(error: &io::Error, codes: &[i32]) -> bool {
    error
        .raw_os_error()
        .is_some_and(|code| codes.contains(&code))
}

fn create(dir: &Path) -> io::Result<File> {
    // Nodes may share the directory of their stores, and a killed process may have left the file.
    let path = dir.join(FILE);
    let _ = fs::remove_file(&path);
    let mut options = File::options();
    let file = options
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    let _ = fs::remove_file(&path);
    Ok(file)
}

/// A worn SD card can acknowledge writes that it discards, so the block is read from the disk.
fn write_and_compare(file: &File, round: u8) -> io::Result<()> {
    let (written, mut read) = ([round; BLOCK_BYTES], [0; BLOCK_BYTES]);
    file.write_all_at(&written, 0)?;
    file.sync_data()?;
    posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    file.read_exact_at(&mut read, 0)?;
    if read != written {
        return Err(io::Error::other(
            "it does not keep the data that is written",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_of_a_directory_cost_one_write_in_each_period_and_leave_no_file() {
        let (dir, start) = (tempfile::tempdir().unwrap(), Instant::now());
        let paths = [
            dir.path().to_owned(),
            dir.path().join("store"),
            dir.path().join("none"),
        ];
        fs::write(&paths[1], "").unwrap();
        let mut probes = Probes::default();
        for second in 0..3 * WRITE_PERIOD.as_secs() {
            let now = start + Duration::from_secs(second);
            assert_eq!(probes.check(&paths, now, &Progress::default()), None);
        }
        let rounds: Vec<_> = probes.0.values().map(|probe| probe.round).collect();
        assert_eq!(rounds, [3]);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
    }

    #[test]
    fn an_error_stays_until_a_later_write_succeeds() {
        let (mut probe, start) = (Probe::default(), Instant::now());
        let failed = probe.when_due(start, |_| Err(io::Error::other("worn")));
        assert_eq!(failed, Err(Cause::Fails("worn".into())));
        assert_eq!(probe.when_due(start + LOOK_PERIOD, |_| Ok(())), failed);
        assert_eq!(probe.when_due(start + RETRY_PERIOD, |_| Ok(())), Ok(()));
    }

    #[test]
    fn only_a_write_of_no_bytes_that_waits_is_a_freeze() {
        let progress = Progress::default();
        progress.write_nothing("/dir".as_ref(), || {
            progress.step().empty_write_since = Instant::now().checked_sub(FROZEN_AFTER);
            assert_eq!(progress.frozen_dir(), Some("/dir".into()));
            assert_eq!(progress.overdue().cause, Cause::Frozen);
        });
        assert_eq!(progress.overdue().cause, Cause::Hangs);
    }

    #[test]
    fn the_first_of_several_faults_is_reported_and_a_path_that_left_is_forgotten() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let paths = dirs
            .each_ref()
            .map(|dir| dir.path().canonicalize().unwrap());
        let (mut probes, now) = (Probes::default(), Instant::now());
        for (path, result) in paths
            .iter()
            .zip([Ok(()), Err(Cause::ReadOnly), Err(Cause::Hangs)])
        {
            probes.0.entry(path.clone()).or_default().last = Some((now, result));
        }
        assert_eq!(
            probes
                .check(&paths, now, &Progress::default())
                .unwrap()
                .path,
            paths[1]
        );
        assert_eq!(probes.check(&paths[..1], now, &Progress::default()), None);
        assert_eq!(probes.0.len(), 1);
    }
}
