//! Opens a node's files and devices with O_DIRECT, and reads them during startup.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::sys::stat::{SFlag, fstat};
use nix::sys::statfs::{
    BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, TMPFS_MAGIC, XFS_SUPER_MAGIC, fstatfs,
};
use replicator::io::DiskError;
use replicator::memory::Buffer;
use replicator::recover::BlockRead;
use replicator::types::BLOCK_BYTES;

use super::pool::{Pool, PoolBuffer};
use super::ring::{Medium, Target};
use super::submission;
use super::thin::Storage;
use crate::host::bounded;
use crate::host::file_id::FileId;
use crate::host::inspect;
use crate::host::lock::{self, ClaimError};

/// The size of the bounce buffer, which is also the largest single read.
const BOUNCE_BLOCKS: u32 = 256;

/// How often a read during startup is retried after a transient error.
const RETRIES_MAX: u32 = 200;
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The reason why a file or device cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The file system does not support O_DIRECT.
    #[error(
        "{path}: the filesystem does not support O_DIRECT (ramfs, tmpfs before Linux 6.6, some \
         network and FUSE filesystems): use ext4, XFS or a block device"
    )]
    NoDirect {
        /// The path of the file.
        path: PathBuf,
    },
    /// The device's sectors are larger than a block, the smallest unit that the node writes.
    #[error(
        "{path}: has sectors of {bytes} bytes, but at most {BLOCK_BYTES} are supported; use \
         another device"
    )]
    Sectors {
        /// The path of the device.
        path: PathBuf,
        /// The logical sector size.
        bytes: u64,
    },
    /// The file or device is in use.
    #[error(transparent)]
    InUse(ClaimError),
    /// The file or device cannot be opened or read.
    #[error("{path}: {error}")]
    Other {
        /// The path of the file or device.
        path: PathBuf,
        /// The underlying error.
        #[source]
        error: io::Error,
    },
}

impl OpenError {
    /// Returns whether the expected file or device is absent. A device that is mounted or otherwise
    /// taken also counts, because its name probably refers to a different disk now.
    pub fn is_absence(&self) -> bool {
        match self {
            Self::InUse(ClaimError::DeviceBusy(_)) => true,
            Self::Other { error, .. } => matches!(
                error.raw_os_error().map(Errno::from_raw),
                Some(Errno::ENOENT | Errno::ENXIO | Errno::ENODEV | Errno::ENOMEDIUM)
            ),
            _ => false,
        }
    }
}

/// A file or device that is read and written without the page cache.
#[derive(Clone, Debug)]
pub struct DirectFile {
    pub(super) fd: Rc<OwnedFd>,
    bytes: u64,
    pub(super) path: Rc<Path>,
    pub(super) properties: Properties,
}

/// The properties of a file or device that affect how I/O is issued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Properties {
    /// Whether this is a block device.
    pub(super) device: bool,
    /// Whether a range can be deallocated without writing zeroes to it.
    pub(super) can_deallocate: bool,
    /// Whether this is thin storage that is zeroed only where it holds data.
    pub(super) skips_zeroes: bool,
    /// The kind of storage behind the file.
    pub(super) medium: Medium,
    /// Whether the submission of an operation can wait for the disk.
    pub(super) can_sleep: bool,
}

/// A [`DirectFile`] that can be sent between threads. Opening can block, so a helper thread may do
/// it for the data thread.
#[derive(Debug)]
pub struct OpenedFile {
    file: File,
    bytes: u64,
    path: PathBuf,
    properties: Properties,
}

impl From<OpenedFile> for DirectFile {
    fn from(file: OpenedFile) -> Self {
        Self {
            fd: Rc::new(file.file.into()),
            bytes: file.bytes,
            path: file.path.into(),
            properties: file.properties,
        }
    }
}

impl OpenedFile {
    /// Opens an existing file or device for reading and writing, claims it ([`lock::claim`]), and
    /// flushes it.
    ///
    /// # Errors
    /// Fails if the path cannot be opened with O_DIRECT, or is in use.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let tell = |text: &str| tracing::warn!("{text}");
        let claimed = lock::claim(path, &read_write(), libc::O_DIRECT, &tell);
        let file = claimed.map_err(|error| match error {
            ClaimError::Open { path, source } => open_error(path, source),
            other => OpenError::InUse(other),
        })?;
        Self::new(file, path)
    }

    fn new(mut file: File, path: &Path) -> Result<Self, OpenError> {
        let other = |error| OpenError::Other {
            path: path.to_owned(),
            error,
        };
        // A killed process may have left writes in the device's volatile cache. Recovery treats
        // everything that it reads as durable, so flush first.
        file.sync_all().map_err(other)?;
        let bytes = file.seek(SeekFrom::End(0)).map_err(other)?;
        if let Some(sector_bytes) = sector_bytes(&file)
            && sector_bytes > BLOCK_BYTES as u64
        {
            return Err(OpenError::Sectors {
                path: path.to_owned(),
                bytes: sector_bytes,
            });
        }
        let metadata = file.metadata().map_err(other)?;
        let medium = medium_of(&file).map_err(|errno| other(errno.into()))?;
        // Each update of the access time would cost the disk a write.
        let _ = turn_off_access_time(&file);
        let properties = Properties {
            device: metadata.file_type().is_block_device(),
            can_deallocate: can_deallocate(&metadata),
            skips_zeroes: skips_zeroes(&metadata),
            medium,
            can_sleep: submission::can_sleep(&metadata, medium),
        };
        Ok(Self {
            file,
            bytes,
            path: path.to_owned(),
            properties,
        })
    }

    /// Returns whether `path` currently leads to this open file.
    pub(super) fn is_at(&self, path: &Path) -> bool {
        let open = self.file.metadata();
        open.is_ok_and(|open| FileId::at(path) == Some(FileId::of(&open)))
    }

    /// Returns the file with its recorded size brought up to date.
    pub(super) fn with_current_size(mut self) -> io::Result<Self> {
        self.bytes = self.file.seek(SeekFrom::End(0))?;
        // The new space is zeroed next, and the pool's settings may have changed.
        self.properties.skips_zeroes = skips_zeroes(&self.file.metadata()?);
        Ok(self)
    }
}

/// Fails if the file belongs to another account.
fn turn_off_access_time(file: &File) -> nix::Result<()> {
    let flags = OFlag::from_bits_retain(fcntl(file, FcntlArg::F_GETFL)?);
    fcntl(file, FcntlArg::F_SETFL(flags | OFlag::O_NOATIME)).map(drop)
}

fn read_write() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options
}

fn open_error(path: PathBuf, error: io::Error) -> OpenError {
    match error.raw_os_error() {
        Some(libc::EINVAL) => OpenError::NoDirect { path },
        _ => OpenError::Other { path, error },
    }
}

impl DirectFile {
    /// Opens and claims an existing file or device; see [`OpenedFile::open`].
    ///
    /// # Errors
    /// Fails if the path cannot be opened with O_DIRECT, or is in use.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        OpenedFile::open(path).map(Self::from)
    }

    /// Opens a file or device like [`DirectFile::open`], but without claiming it. A running node
    /// that uses it is not disturbed.
    ///
    /// # Errors
    /// Fails if the path cannot be opened with O_DIRECT.
    pub fn look_at(path: &Path) -> Result<Self, OpenError> {
        let file = read_write().custom_flags(libc::O_DIRECT).open(path);
        let file = file.map_err(|error| open_error(path.to_owned(), error))?;
        OpenedFile::new(file, path).map(Self::from)
    }

    /// Duplicates the descriptor. Opening the path again would conflict with our own claim.
    pub(super) fn duplicate(&self) -> io::Result<OpenedFile> {
        Ok(OpenedFile {
            file: self.fd.as_fd().try_clone_to_owned()?.into(),
            bytes: self.bytes,
            path: self.path.to_path_buf(),
            properties: self.properties,
        })
    }

    /// Returns the size that the file or device had when it was opened or last resized.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn target(&self) -> Target<'_> {
        Target {
            file: &self.fd,
            medium: match self.properties.can_sleep {
                true => Medium::Other,
                false => self.properties.medium,
            },
        }
    }

    pub(super) fn is_device(&self) -> bool {
        self.properties.device
    }

    /// Returns whether a write with RWF_DSYNC is durable on completion. If not, a flush must
    /// follow.
    pub(super) fn syncs_writes(&self) -> bool {
        self.properties.medium != Medium::Other
    }

    pub(super) fn can_deallocate(&self) -> bool {
        self.properties.can_deallocate
    }

    pub(super) fn contains(&self, offset: u64, length: u64) -> bool {
        offset
            .checked_add(length)
            .is_some_and(|end| end <= self.bytes)
    }
}

/// Returns the logical sector size of a block device, or `None` for a regular file.
fn sector_bytes(file: &File) -> Option<u64> {
    queue_limit(&file.metadata().ok()?, "logical_block_size")
}

/// Returns whether the store at `path` can zero a range without writing to it. Paths outside `/dev`
/// are assumed to support that and are not accessed, because the thread that negotiates with
/// clients must not block on a disk.
pub fn gives_ranges_back(path: &Path) -> bool {
    let device = path.starts_with("/dev").then(|| std::fs::metadata(path));
    let Some(Ok(device)) = device else {
        return true;
    };
    can_deallocate(&device)
}

/// Returns whether zeroing deallocates. A device needs both write-zeroes and discard for that:
/// write-zeroes alone may write real zeroes, and discard alone may leave arbitrary data.
fn can_deallocate(metadata: &Metadata) -> bool {
    let limit = |name| queue_limit(metadata, name);
    let discards = limit("discard_max_bytes") != Some(0);
    // Newer kernels report explicitly that a device's write-zeroes deallocates.
    let unmaps = limit("write_zeroes_unmap_max_bytes").is_some_and(|bytes| bytes > 0);
    limit("write_zeroes_max_bytes") != Some(0) && (discards || unmaps)
}

fn skips_zeroes(metadata: &Metadata) -> bool {
    metadata.file_type().is_block_device() && Storage::of(metadata).skips_zeroes
}

/// Reads a queue attribute of a block device from sysfs. Returns `None` for a regular file.
fn queue_limit(metadata: &Metadata, name: &str) -> Option<u64> {
    let queue = submission::disk_in_sysfs(metadata)?.join("queue");
    let text = bounded::text(queue.join(name)).ok()?;
    text.trim().parse().ok()
}

/// Returns whether the file system of `path` is known to make a write with RWF_DSYNC durable. FUSE
/// (virtiofs, GlusterFS) leaves that to its server, which may ignore it. Returns `None` if the path
/// cannot be examined.
pub fn syncs_writes(path: &Path) -> Option<bool> {
    let medium = medium_of(&File::open(path).ok()?).ok()?;
    Some(medium != Medium::Other)
}

/// Classifies the storage behind a file. Block devices and local disk file systems honour RWF_DSYNC.
fn medium_of(file: &File) -> nix::Result<Medium> {
    let kind = SFlag::from_bits_truncate(fstat(file)?.st_mode) & SFlag::S_IFMT;
    if kind == SFlag::S_IFBLK {
        return Ok(Medium::Disk);
    }
    Ok(match fstatfs(file)?.filesystem_type() {
        BTRFS_SUPER_MAGIC | EXT4_SUPER_MAGIC | XFS_SUPER_MAGIC => Medium::Disk,
        TMPFS_MAGIC => Medium::Memory,
        _ => Medium::Other,
    })
}

/// Reads a [`DirectFile`] synchronously during startup, through an aligned bounce buffer.
#[derive(Debug)]
pub struct BlockingReader<'a> {
    file: &'a DirectFile,
    bounce: PoolBuffer,
}

impl<'a> BlockingReader<'a> {
    /// Creates a reader with a buffer from `pool`. Returns `None` if the pool is exhausted.
    pub fn new(file: &'a DirectFile, pool: &Pool) -> Option<Self> {
        let bounce = pool.alloc_connection(BOUNCE_BLOCKS)?;
        Some(Self { file, bounce })
    }
}

impl BlockRead for BlockingReader<'_> {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let (mut offset, mut rest) = (offset, buffer);
        let mut retries = 0;
        while !rest.is_empty() {
            let bounce = self.bounce.bytes_mut();
            let wanted = rest.len().min(bounce.len());
            let at = i64::try_from(offset).map_err(|_| DiskError::Short)?;
            let aligned = wanted.next_multiple_of(BLOCK_BYTES);
            let moved = match nix::sys::uio::pread(&self.file.fd, &mut bounce[..aligned], at) {
                Ok(0) => return Err(DiskError::Short),
                Ok(moved) => moved.min(wanted),
                Err(Errno::EINTR) => continue,
                // Transient: the kernel is short of memory or of queue space.
                Err(Errno::EAGAIN | Errno::EBUSY | Errno::ENOMEM) if retries < RETRIES_MAX => {
                    retries += 1;
                    std::thread::sleep(RETRY_PAUSE);
                    continue;
                }
                Err(errno) => return Err(DiskError::Os(errno as i32)),
            };
            let (filled, left) = rest.split_at_mut(moved);
            filled.copy_from_slice(&bounce[..moved]);
            offset += moved as u64;
            rest = left;
        }
        Ok(())
    }

    fn next_data(&mut self, offset: u64) -> Option<u64> {
        inspect::next_data(&self.file.fd, offset)
    }
}
