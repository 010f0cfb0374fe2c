//! Opening a node's files and devices, and reading them before the data path runs.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::stat::{self, SFlag, fstat};
use nix::unistd::{Whence, lseek};
use replicator::io::DiskError;
use replicator::memory::Buffer;
use replicator::recover::BlockRead;
use replicator::types::BLOCK_BYTES;

use super::pool::{Pool, PoolBuffer};
use super::ring::{Medium, Target};
use crate::file_id::FileId;
use crate::lock::{self, ClaimError};

/// Blocks that are read at once.
const BOUNCE_BLOCKS: u32 = 256;

/// How often a read that meets an error which passes is tried again before the data path runs, and after what pause.
const PASSING_MAX: u32 = 200;
const PASSING_PAUSE: Duration = Duration::from_millis(10);

/// Why a file can not be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The filesystem has no O_DIRECT.
    #[error(
        "{path}: the filesystem does not support O_DIRECT (ramfs, tmpfs before Linux 6.6, some \
         network and FUSE filesystems): use ext4, XFS, btrfs or a block device"
    )]
    NoDirect {
        /// Which file.
        path: PathBuf,
    },
    /// A device whose smallest write is larger than what is written.
    #[error(
        "{path}: has sectors of {bytes} bytes, but at most {BLOCK_BYTES} are supported; use \
         another device"
    )]
    Sectors {
        /// Which device.
        path: PathBuf,
        /// Bytes of a logical sector.
        bytes: u64,
    },
    /// Somebody else uses it.
    #[error(transparent)]
    InUse(ClaimError),
    /// It can not be opened or read.
    #[error("{path}: {error}")]
    Other {
        /// Which file.
        path: PathBuf,
        /// Why.
        #[source]
        error: io::Error,
    },
}

impl OpenError {
    /// Whether what should be there is not: nothing is, or a device that is mounted, or somebody else's otherwise.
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
    pub(super) traits: Traits,
}

/// What a file or device does in its own way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Traits {
    /// Whether it is a device.
    pub(super) device: bool,
    /// Whether a range can be given back without writing zeroes there.
    pub(super) gives_back: bool,
    /// What it is on.
    pub(super) medium: Medium,
}

/// The same before the data thread has it: opening can take long, and may be done by another one.
#[derive(Debug)]
pub struct OpenedFile {
    file: File,
    bytes: u64,
    path: PathBuf,
    traits: Traits,
}

impl From<OpenedFile> for DirectFile {
    fn from(file: OpenedFile) -> Self {
        Self {
            fd: Rc::new(file.file.into()),
            bytes: file.bytes,
            path: file.path.into(),
            traits: file.traits,
        }
    }
}

impl OpenedFile {
    /// Opens an existing file or device for reading and writing, keeps others from it ([`lock::claim`]), and makes durable what is in it.
    ///
    /// # Errors
    /// It can not be opened so, or somebody else has it.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        let tell = |text: &str| tracing::warn!("{text}");
        let claimed = lock::claim(path, &read_write(), libc::O_DIRECT, &tell);
        let file = claimed.map_err(|error| match error {
            ClaimError::Open { path, source } => not_open(path, source),
            other => OpenError::InUse(other),
        })?;
        Self::new(file, path)
    }

    fn new(mut file: File, path: &Path) -> Result<Self, OpenError> {
        let other = |error| OpenError::Other {
            path: path.to_owned(),
            error,
        };
        // A process before this one may have been killed while what it wrote was in the device's cache only. What is read here is relied
        // on as durable, and so it has to be.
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
        let traits = Traits {
            device: metadata.file_type().is_block_device(),
            gives_back: gives_back(&metadata),
            medium,
        };
        Ok(Self {
            file,
            bytes,
            path: path.to_owned(),
            traits,
        })
    }

    /// Whether this is what a path leads to now.
    pub(super) fn is_at(&self, path: &Path) -> bool {
        let open = self.file.metadata();
        open.is_ok_and(|open| FileId::at(path) == Some(FileId::of(&open)))
    }

    /// The same, with the size that it has by now.
    pub(super) fn measured(mut self) -> io::Result<Self> {
        self.bytes = self.file.seek(SeekFrom::End(0))?;
        Ok(self)
    }
}

fn read_write() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    options
}

fn not_open(path: PathBuf, error: io::Error) -> OpenError {
    match error.raw_os_error() {
        Some(libc::EINVAL) => OpenError::NoDirect { path },
        _ => OpenError::Other { path, error },
    }
}

impl DirectFile {
    /// Opens an existing file or device, as [`OpenedFile::open`] does.
    ///
    /// # Errors
    /// It can not be opened so.
    pub fn open(path: &Path) -> Result<Self, OpenError> {
        OpenedFile::open(path).map(Self::from)
    }

    /// Opens it as [`DirectFile::open`] does, to look at it: whoever uses it goes on.
    ///
    /// # Errors
    /// It can not be opened so.
    pub fn look_at(path: &Path) -> Result<Self, OpenError> {
        let file = read_write().custom_flags(libc::O_DIRECT).open(path);
        let file = file.map_err(|error| not_open(path.to_owned(), error))?;
        OpenedFile::new(file, path).map(Self::from)
    }

    /// Another descriptor of the same opened file: opened anew it would be somebody else's, and kept out.
    pub(super) fn duplicate(&self) -> io::Result<OpenedFile> {
        Ok(OpenedFile {
            file: self.fd.as_fd().try_clone_to_owned()?.into(),
            bytes: self.bytes,
            path: self.path.to_path_buf(),
            traits: self.traits,
        })
    }

    /// Its size.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn target(&self) -> Target<'_> {
        Target {
            file: &self.fd,
            medium: self.traits.medium,
        }
    }

    pub(super) fn is_device(&self) -> bool {
        self.traits.device
    }

    /// Whether a write with RWF_DSYNC is durable when it has ended. Elsewhere a flush has to follow.
    pub(super) fn syncs_writes(&self) -> bool {
        self.traits.medium != Medium::Other
    }

    pub(super) fn gives_ranges_back(&self) -> bool {
        self.traits.gives_back
    }

    pub(super) fn has(&self, offset: u64, length: u64) -> bool {
        offset
            .checked_add(length)
            .is_some_and(|end| end <= self.bytes)
    }
}

/// Bytes of a logical sector of a block device, as the kernel shows it; `None` of a file.
fn sector_bytes(file: &File) -> Option<u64> {
    queue_limit(&file.metadata().ok()?, "logical_block_size")
}

/// Whether a store makes a range zeroes without writing them. Of files that is taken for granted, and they are not looked at: what answers
/// clients must not wait for a disk.
pub fn gives_ranges_back(path: &Path) -> bool {
    let device = path.starts_with("/dev").then(|| std::fs::metadata(path));
    let Some(Ok(device)) = device else {
        return true;
    };
    gives_back(&device)
}

/// A device that makes ranges zeroes by itself may write them, one that can discard may leave other things there: it takes both.
fn gives_back(metadata: &Metadata) -> bool {
    let limit = |name| queue_limit(metadata, name);
    let discards = limit("discard_max_bytes") != Some(0);
    // Newer kernels know it for certain of some.
    let unmaps = limit("write_zeroes_unmap_max_bytes").is_some_and(|bytes| bytes > 0);
    limit("write_zeroes_max_bytes") != Some(0) && (discards || unmaps)
}

/// What the kernel says of a block device; `None` of a file.
fn queue_limit(metadata: &Metadata, name: &str) -> Option<u64> {
    if !metadata.file_type().is_block_device() {
        return None;
    }
    let (major, minor) = (stat::major(metadata.rdev()), stat::minor(metadata.rdev()));
    let device = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    // A partition has the queue of its disk.
    let queues = ["queue", "../queue"].map(|queue| device.join(queue).join(name));
    let text = queues
        .iter()
        .find_map(|path| std::fs::read_to_string(path).ok())?;
    text.trim().parse().ok()
}

/// Whether the file system of a path makes a write with RWF_DSYNC durable by itself. FUSE (virtiofs, GlusterFS) leaves that to a server,
/// which may not; of others it is not known. `None` if it can not be told.
pub fn syncs_writes(path: &Path) -> Option<bool> {
    let medium = medium_of(&File::open(path).ok()?).ok()?;
    Some(medium != Medium::Other)
}

/// Block devices and file systems of disks say in time if an operation would block, and the kernel goes on by itself; and they do what
/// RWF_DSYNC asks for. FUSE (seen on Linux 6.18) and others just block the thread.
fn medium_of(file: &File) -> nix::Result<Medium> {
    use nix::sys::statfs::{
        BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, TMPFS_MAGIC, XFS_SUPER_MAGIC, fstatfs,
    };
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

/// Reads a file before the data path runs, by way of an aligned buffer.
#[derive(Debug)]
pub struct BlockingReader<'a> {
    file: &'a DirectFile,
    bounce: PoolBuffer,
}

impl<'a> BlockingReader<'a> {
    /// A reader with a buffer from `pool`; `None` if that is used up.
    pub fn new(file: &'a DirectFile, pool: &Pool) -> Option<Self> {
        let bounce = pool.alloc_connection(BOUNCE_BLOCKS)?;
        Some(Self { file, bounce })
    }
}

impl BlockRead for BlockingReader<'_> {
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let (mut offset, mut rest) = (offset, buffer);
        let mut passing = 0;
        while !rest.is_empty() {
            let bounce = self.bounce.bytes_mut();
            let wanted = rest.len().min(bounce.len());
            let at = i64::try_from(offset).map_err(|_| DiskError::Short)?;
            let aligned = wanted.next_multiple_of(BLOCK_BYTES);
            let moved = match nix::sys::uio::pread(&self.file.fd, &mut bounce[..aligned], at) {
                Ok(0) => return Err(DiskError::Short),
                Ok(moved) => moved.min(wanted),
                Err(Errno::EINTR) => continue,
                // The kernel is short of memory, or of room in a queue.
                Err(Errno::EAGAIN | Errno::EBUSY | Errno::ENOMEM) if passing < PASSING_MAX => {
                    passing += 1;
                    std::thread::sleep(PASSING_PAUSE);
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
        let Ok(from) = i64::try_from(offset) else {
            return Some(offset);
        };
        match lseek(&self.file.fd, from, Whence::SeekData) {
            Ok(at) => u64::try_from(at).ok(),
            Err(Errno::ENXIO) => None,
            // A device, or a file system that does not tell.
            Err(_) => Some(offset),
        }
    }
}
