//! Inspects and formats one backing file: a regular file or a block device.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use data_path::reactor::thin::{self, Storage};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, FcntlArg, OFlag, fallocate, fcntl};
use nix::libc;
use repl_base::procedure::rollback::Rollback;
use repl_base::ui::bar;
use repl_cluster::host::inspect::{Kind, inspect};
use repl_cluster::host::lock::{self, ClaimError};
use repl_cluster::node::mounts;

use super::{CreateError, failed, image, make_dir, report_wait, sync_name};

const BLOCK_BYTES: usize = 4096;
/// The size of one read, or of one write of zeroes.
const CHUNK_BYTES: usize = 4 << 20;

/// The regular file or block device for a journal, store, checksum file or stage.
#[derive(Debug)]
pub(super) enum BackingFile {
    /// A regular file, which may not exist yet.
    File(PathBuf),
    /// A block device that this process has claimed exclusively.
    Device {
        path: PathBuf,
        file: File,
        bytes: u64,
    },
}

impl BackingFile {
    /// Inspects a path, and claims it if it is a device. Without `wipe`, a file must not exist and
    /// a device must be blank.
    pub(super) fn inspect(path: &Path, wipe: bool) -> Result<Self, CreateError> {
        let found = inspect(path).map_err(failed("inspect", path))?;
        match found.kind() {
            Kind::File if !wipe => return Err(CreateError::Exists(path.to_owned())),
            _ if found.is_missing_device() => {
                return Err(CreateError::NoDevice(mounts::real(path)));
            }
            // The file is created at the target of a link, and the link stays.
            Kind::Missing | Kind::File => return Ok(Self::File(mounts::real(path))),
            Kind::Device => {}
            _ => return Err(CreateError::WrongType(path.to_owned())),
        }
        let mut options = OpenOptions::new();
        options.read(true).write(true);
        let claimed = lock::claim(path, &options, 0, &report_wait);
        let file = claimed.map_err(|error| match error {
            ClaimError::Open { source, .. } => {
                match Errno::from_raw(source.raw_os_error().unwrap_or(0)) {
                    Errno::ENXIO | Errno::ENODEV => CreateError::NoDevice(path.to_owned()),
                    _ => failed("open", path)(source),
                }
            }
            other => other.into(),
        })?;
        let bytes = found.bytes().map_err(failed("read the size of", path))?;
        if !wipe && !found.is_blank().map_err(failed("read", path))? {
            return Err(CreateError::NotBlank(path.to_owned()));
        }
        Ok(Self::Device {
            path: path.to_owned(),
            file,
            bytes,
        })
    }

    /// Like [`Self::inspect`], but refuses a device.
    pub(super) fn inspect_file(path: &Path, wipe: bool) -> Result<Self, CreateError> {
        match Self::inspect(path, wipe)? {
            Self::Device { path, .. } => Err(CreateError::NoFile(path)),
            file @ Self::File(_) => Ok(file),
        }
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::File(path) | Self::Device { path, .. } => path,
        }
    }

    /// Returns whether the file or device exists.
    pub(super) fn exists(&self) -> bool {
        match self {
            Self::File(path) => path.exists(),
            Self::Device { .. } => true,
        }
    }

    /// Waits for writes that an exited process still has in flight. Refuses a file that is in use.
    pub(super) fn await_quiet(&self) -> Result<(), CreateError> {
        match self {
            Self::File(path) => Ok(lock::await_quiet(path, &report_wait)?),
            // `inspect` has already claimed the device.
            Self::Device { .. } => Ok(()),
        }
    }

    /// Refuses a seed file that is larger than its volume of `volume` bytes.
    pub(super) fn check_seed(&self, volume: u64) -> Result<(), CreateError> {
        match self {
            Self::File(path) => match std::fs::metadata(path) {
                Ok(metadata) if metadata.len() > volume => Err(CreateError::SeedTooLarge {
                    path: path.clone(),
                    bytes: metadata.len(),
                    volume,
                }),
                _ => Ok(()),
            },
            Self::Device { .. } => Ok(()),
        }
    }

    /// Refuses an image that a volume of `volume` bytes would truncate. On a device, the data must
    /// have exactly that size.
    pub(super) fn check_image(&self, volume: u64) -> Result<(), CreateError> {
        let Self::Device { path, file, bytes } = self else {
            return self.check_seed(volume);
        };
        let (data, is_drbd) = image::data_bytes(file, *bytes).map_err(failed("read", path))?;
        if data == volume {
            return Ok(());
        }
        Err(CreateError::ImageSize {
            path: path.clone(),
            data,
            after: if is_drbd {
                " before DRBD's metadata"
            } else {
                ""
            },
        })
    }

    /// Keeps an existing store, extends a file to `bytes`, and flushes the store.
    pub(super) fn keep_store(
        &self,
        bytes: u64,
        rollback: &mut Rollback,
    ) -> Result<(), CreateError> {
        match self {
            Self::File(path) => OpenOptions::new()
                .write(true)
                .open(path)
                .and_then(|file| {
                    let (kept, old_bytes) = (file.try_clone()?, file.metadata()?.len());
                    rollback.on_failure(move || kept.set_len(old_bytes));
                    file.set_len(bytes)?;
                    file.sync_all()
                })
                .map_err(|error| no_space(error, "extend", path, bytes)),
            // The blocks must be durable before their checksums are.
            Self::Device { file, path, .. } => file
                .sync_all()
                .map_err(|error| no_space(error, "sync", path, bytes)),
        }
    }

    /// Returns the size of a device, or `None` for a regular file.
    pub(super) fn device_bytes(&self) -> Option<u64> {
        match self {
            Self::File(_) => None,
            Self::Device { bytes, .. } => Some(*bytes),
        }
    }

    /// Returns whether both paths lead to the same file or device.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (inspect(self.path()), inspect(other.path())) {
            (Ok(this), Ok(other)) if this.is_same(&other) => true,
            _ => self.path() == other.path(),
        }
    }

    /// Creates a store that reads as zeroes: a sparse file, or a device whose first `bytes` are
    /// zeroed.
    pub(super) fn make_store(
        &self,
        bytes: u64,
        rollback: &mut Rollback,
    ) -> Result<(), CreateError> {
        match self {
            Self::File(path) => {
                let file = make_file(path, 0, rollback)?;
                file.set_len(bytes)
                    .and_then(|()| file.sync_all())
                    .map_err(|error| no_space(error, "create", path, bytes))?;
                sync_name(path)
            }
            Self::Device { path, file, .. } => {
                zero_store(file, path, bytes)?;
                file.sync_all().map_err(failed("sync", path))
            }
        }
    }

    /// Creates a file that reads as zeroes, and preallocates the `used` ranges (offset, length).
    /// Writes to those ranges cannot fail for lack of space.
    pub(super) fn make_reserved(
        &self,
        bytes: u64,
        mut used: impl Iterator<Item = (u64, u64)>,
        rollback: &mut Rollback,
    ) -> Result<(), CreateError> {
        let path = self.path();
        let file = make_file(path, 0, rollback)?;
        file.set_len(bytes)
            .and_then(|()| used.try_for_each(|range| preallocate(&file, range)))
            .and_then(|()| file.sync_all())
            .map_err(|error| no_space(error, "create", path, bytes))?;
        sync_name(path)
    }

    /// Creates a journal: the label, followed by zeroes.
    ///
    /// The zeroes are really written, so that overwriting them needs no file system metadata
    /// update, and no space from a thin pool.
    pub(super) fn make_journal(
        &self,
        bytes: u64,
        label: &[u8],
        rollback: &mut Rollback,
    ) -> Result<(), CreateError> {
        let path = self.path();
        let opened;
        let file = match self {
            Self::File(path) => {
                opened = match make_file(path, libc::O_DIRECT, rollback) {
                    // The file system does not support `O_DIRECT`.
                    Err(CreateError::Io { source, .. })
                        if source.raw_os_error() == Some(libc::EINVAL) =>
                    {
                        make_file(path, 0, rollback)?
                    }
                    other => other?,
                };
                preallocate(&opened, (0, bytes))
                    .and_then(|()| write_zeroes(&opened, bytes))
                    .map_err(|error| no_space(error, "write", path, bytes))?;
                &opened
            }
            Self::Device { path, file, .. } => {
                zero_device(file, path, bytes)?;
                // A device that keeps its label is not blank, so a retry would refuse it.
                let device = file.try_clone().map_err(failed("open", path))?;
                rollback.on_failure(move || {
                    device.write_all_at(&[0; BLOCK_BYTES], 0)?;
                    device.sync_all()
                });
                file
            }
        };
        file.sync_all().map_err(failed("sync", path))?;
        let mut aligned = Aligned::zeroed(BLOCK_BYTES);
        aligned.bytes_mut()[..label.len()].copy_from_slice(label);
        file.write_all_at(aligned.bytes(), 0)
            .and_then(|()| file.sync_all())
            .map_err(failed("write", path))?;
        match self {
            Self::File(path) => sync_name(path),
            Self::Device { .. } => Ok(()),
        }
    }
}

/// Creates an empty file and any missing directories. An existing file is removed first.
fn make_file(path: &Path, flags: i32, rollback: &mut Rollback) -> Result<File, CreateError> {
    rollback.track_missing_parents(path);
    if let Some(parent) = path.parent() {
        make_dir(parent)?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(failed("remove", path)(error));
        }
        _ => rollback.track_file(path),
    }
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .custom_flags(flags)
        .open(path)
        .map_err(failed("create", path))
}

fn no_space(source: io::Error, what: &'static str, path: &Path, bytes: u64) -> CreateError {
    match source.raw_os_error() {
        Some(libc::ENOSPC | libc::EFBIG | libc::EDQUOT) => CreateError::NoSpace {
            path: path.to_owned(),
            bytes,
            source,
        },
        _ => failed(what, path)(source),
    }
}

fn preallocate(file: &File, (offset, bytes): (u64, u64)) -> io::Result<()> {
    let number = |n| i64::try_from(n).map_err(|_| io::Error::from(Errno::EFBIG));
    let (from, length) = (number(offset)?, number(bytes)?);
    match fallocate(file, FallocateFlags::empty(), from, length) {
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => {
            let end = offset + bytes;
            if file.metadata()?.len() < end {
                file.set_len(end)?;
            }
            Ok(())
        }
        other => other.map_err(Into::into),
    }
}

/// Zeroes the first `bytes` of a device, and leaves as much of them unallocated as is safe.
fn zero_store(file: &File, path: &Path, bytes: u64) -> Result<(), CreateError> {
    if !Storage::below(path).skips_zeroes {
        // Unlike a discard, this guarantees zeroes, or fails.
        let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        return match i64::try_from(bytes).map(|length| fallocate(file, hole, 0, length)) {
            Ok(Ok(())) => Ok(()),
            _ => zero_device(file, path, bytes),
        };
    }
    // Overwriting old data would need new space if a snapshot shares it. The data that a failed or
    // partial discard leaves is overwritten next.
    let _ = thin::discard(file, bytes);
    if Storage::below(path).is_empty() {
        return Ok(());
    }
    // The reads must not displace the host's page cache.
    let direct = fcntl(file, FcntlArg::F_SETFL(OFlag::O_DIRECT)).map_err(io::Error::from);
    (direct.and_then(|_| clear_data(file, bytes))).map_err(failed("zero", path))
}

/// Reads the first `bytes` of a device, and overwrites the parts that are not zero.
fn clear_data(file: &File, bytes: u64) -> io::Result<()> {
    let (mut chunk, zeroes) = (Aligned::zeroed(CHUNK_BYTES), Aligned::zeroed(CHUNK_BYTES));
    let bar = bar::bytes(bytes, "looking for old data");
    for start in (0..bytes).step_by(CHUNK_BYTES) {
        let length = (bytes - start).min(CHUNK_BYTES as u64);
        let chunk = &mut chunk.bytes_mut()[..length as usize];
        file.read_exact_at(chunk, start)?;
        let mut at = start;
        while let Some(data) = thin::first_data(&chunk[(at - start) as usize..], at) {
            let zeroes = &zeroes.bytes()[..(data.end - data.start) as usize];
            file.write_all_at(zeroes, data.start)?;
            at = data.end;
        }
        bar.inc(length);
    }
    bar.finish_and_clear();
    Ok(())
}

/// Zeroes and allocates the first `bytes` of a device, with `FALLOC_FL_ZERO_RANGE` if the device
/// supports it.
fn zero_device(file: &File, path: &Path, bytes: u64) -> Result<(), CreateError> {
    let length = i64::try_from(bytes).map_err(|_| failed("write", path)(Errno::EFBIG.into()))?;
    let flags = FallocateFlags::FALLOC_FL_ZERO_RANGE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    match fallocate(file, flags, 0, length) {
        Ok(()) => Ok(()),
        Err(Errno::EOPNOTSUPP | Errno::EINVAL | Errno::ENOSYS | Errno::ENODEV) => {
            write_zeroes(file, bytes).map_err(failed("write", path))
        }
        Err(errno) => Err(failed("write", path)(errno.into())),
    }
}

fn write_zeroes(mut file: &File, bytes: u64) -> io::Result<()> {
    let chunk = Aligned::zeroed(CHUNK_BYTES);
    file.seek(SeekFrom::Start(0))?;
    let mut left = bytes;
    while left > 0 {
        let length = usize::try_from(left).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
        file.write_all(&chunk.bytes()[..length])?;
        left -= length as u64;
    }
    Ok(())
}

/// A buffer that is aligned to 4 KiB, as `O_DIRECT` requires.
struct Aligned {
    memory: Vec<u8>,
    start: usize,
    length: usize,
}

impl Aligned {
    fn zeroed(length: usize) -> Self {
        let memory = vec![0; length + BLOCK_BYTES];
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        Self {
            memory,
            start,
            length,
        }
    }

    fn bytes(&self) -> &[u8] {
        &self.memory[self.start..self.start + self.length]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..self.start + self.length]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    /// Returns a file of three blocks of sevens that stands in for a device.
    fn device(dir: &tempfile::TempDir) -> BackingFile {
        let path = dir.path().join("device");
        let mut file = File::create_new(&path).unwrap();
        file.write_all(&[7; 3 * BLOCK_BYTES]).unwrap();
        BackingFile::Device {
            path,
            file,
            bytes: 3 * 4096,
        }
    }

    #[test]
    fn a_store_zeroes_only_its_own_part_of_a_device() {
        let dir = tempfile::tempdir().unwrap();
        let device = device(&dir);
        device.make_store(8192, &mut Rollback::default()).unwrap();
        assert!(
            std::fs::read(device.path()).unwrap() == [[0; 4096], [0; 4096], [7; 4096]].concat()
        );
    }

    #[test]
    fn only_old_data_is_overwritten_on_thin_storage() {
        let (file, bytes) = (tempfile::tempfile().unwrap(), 2 * CHUNK_BYTES as u64 + 4096);
        let chunk = CHUNK_BYTES as u64;
        for at in [0, 1 << 20, chunk - 1, chunk, bytes - 1, bytes] {
            file.write_all_at(&[7], at).unwrap();
        }
        clear_data(&file, bytes).unwrap();
        let mut found = vec![1; bytes as usize + 1];
        file.read_exact_at(&mut found, 0).unwrap();
        assert!(found == [vec![0; bytes as usize], vec![7]].concat());
        let blocks = std::os::unix::fs::MetadataExt::blocks(&file.metadata().unwrap());
        assert!(blocks * 512 < 1 << 20, "{blocks} sectors");
    }

    #[test]
    fn a_failed_create_takes_its_label_off_a_journal_device() {
        let dir = tempfile::tempdir().unwrap();
        let (device, mut rollback) = (device(&dir), Rollback::default());
        let mut expected = [[0; 4096], [0; 4096], [7; 4096]].concat();
        device.make_journal(8192, b"label", &mut rollback).unwrap();
        let labelled = std::fs::read(device.path()).unwrap();
        drop(rollback);
        assert!(std::fs::read(device.path()).unwrap() == expected);
        expected[..5].copy_from_slice(b"label");
        assert!(labelled == expected);
    }

    #[test]
    fn zeroes_are_written_from_the_start_and_end_within_a_chunk() {
        let dir = tempfile::tempdir().unwrap();
        let (path, bytes) = (dir.path().join("file"), CHUNK_BYTES + BLOCK_BYTES);
        let mut file = File::create_new(&path).unwrap();
        file.write_all(&vec![7; bytes + 1]).unwrap();
        write_zeroes(&file, bytes as u64).unwrap();
        assert!(std::fs::read(&path).unwrap() == [vec![0; bytes], vec![7]].concat());
    }

    #[test]
    fn a_quota_or_a_size_limit_is_a_lack_of_space_too() {
        let is_full = |code| {
            let error = no_space(
                io::Error::from_raw_os_error(code),
                "write",
                Path::new("file"),
                1,
            );
            matches!(error, CreateError::NoSpace { .. })
        };
        assert_eq!(
            [libc::ENOSPC, libc::EFBIG, libc::EDQUOT, libc::EIO].map(is_full),
            [true, true, true, false]
        );
    }

    #[test]
    fn a_buffer_for_direct_writes_is_aligned() {
        for length in [1, 4096, 5000] {
            let buffer = Aligned::zeroed(length);
            assert_eq!(
                (buffer.bytes().as_ptr().addr() % 4096, buffer.bytes().len()),
                (0, length)
            );
        }
    }
}
