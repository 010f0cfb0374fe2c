//! Inspects a backing file: the journal, a store, the checksum file or the stage.
//!
//! `replctl create`, `replctl check` and `repld` all get their facts from [`inspect`], so they
//! agree on the meaning of "missing", "blank" and "in use". Each caller decides what a fact means
//! for its own task. Nothing in this module creates, changes or claims a file.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use replicator::meta::label;
use replicator::types::BLOCK_BYTES;

use crate::host::file_id::FileId;
use crate::host::lock::{self, User};
use crate::host::loops::{self, WritableLoop};
use crate::host::mounts;

/// A device counts as blank if this many bytes at each end are zero.
const ENDS_BYTES: u64 = 1 << 20;

/// Returns the first offset at or after `offset` that may hold data, or `None` if only holes follow.
pub fn next_data(file: impl AsFd, offset: u64) -> Option<u64> {
    match lseek(file, offset.cast_signed(), Whence::SeekData) {
        Ok(at) => Some(at.cast_unsigned()),
        Err(Errno::ENXIO) => None,
        // Devices and some file systems do not report holes.
        Err(_) => Some(offset),
    }
}

/// The type of object that a path leads to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The path does not exist, or is a dangling link.
    Missing,
    /// A regular file.
    File,
    /// A block device.
    Device,
    /// An object that cannot be a backing file, such as a directory or a socket.
    Unsupported,
}

/// The result of [`inspect`].
///
/// Kind and identity are recorded by [`inspect`]. The other facts need I/O that can block on a hung
/// disk, so they are read on demand. A caller can therefore claim a device first ([`lock::claim`])
/// and read its contents afterwards.
#[derive(Clone, Debug)]
pub struct Inspection {
    path: PathBuf,
    kind: Kind,
    id: Option<FileId>,
}

/// Inspects the object that `path` leads to, following links. A missing path is not an error.
///
/// # Errors
/// Fails if the path cannot be looked up, for example without permission.
pub fn inspect(path: &Path) -> io::Result<Inspection> {
    let metadata = match fs::metadata(path) {
        Ok(metadata) => Some(metadata),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let kind = match &metadata {
        None => Kind::Missing,
        Some(metadata) if metadata.is_file() => Kind::File,
        Some(metadata) if metadata.file_type().is_block_device() => Kind::Device,
        Some(_) => Kind::Unsupported,
    };
    Ok(Inspection {
        path: path.to_owned(),
        kind,
        id: metadata.as_ref().map(FileId::of),
    })
}

impl Inspection {
    /// Returns the type of the object.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Returns whether the path leads into `/dev` but no device is there. A regular file in `/dev`
    /// does not count as a backing file, because it would be lost at the next boot.
    #[must_use]
    pub fn is_missing_device(&self) -> bool {
        matches!(self.kind, Kind::Missing | Kind::File) && mounts::is_for_devices(&self.path)
    }

    /// Returns whether both objects exist and are the same file or device.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.id.is_some() && self.id == other.id
    }

    /// Returns the current size in bytes. A device without a medium has size 0.
    ///
    /// # Errors
    /// Fails if the object is missing, or is a device that cannot be opened.
    pub fn bytes(&self) -> io::Result<u64> {
        match self.kind {
            Kind::Device => File::open(&self.path)?.seek(SeekFrom::End(0)),
            _ => Ok(fs::metadata(&self.path)?.len()),
        }
    }

    /// Returns whether overwriting the object would destroy no data. That is true for a missing
    /// path, a file without allocated data, and a device that passes [`device_is_blank`].
    ///
    /// # Errors
    /// Fails if the object cannot be opened or read.
    pub fn is_blank(&self) -> io::Result<bool> {
        match self.kind {
            Kind::Missing => Ok(true),
            Kind::Unsupported => Ok(false),
            Kind::Device => device_is_blank(&mut File::open(&self.path)?, self.bytes()?),
            Kind::File => {
                let first_data = lseek(File::open(&self.path)?, 0, Whence::SeekData);
                Ok(first_data == Err(Errno::ENXIO) || self.bytes()? == 0)
            }
        }
    }

    /// Returns whether the object starts with the label of a journal, of any node. Returns `false`
    /// if the first block cannot be read.
    #[must_use]
    pub fn has_journal_label(&self) -> bool {
        let mut block = [0; BLOCK_BYTES];
        let read = |block: &mut [u8]| File::open(&self.path)?.read_exact(block);
        matches!(self.kind, Kind::File | Kind::Device)
            && read(&mut block).is_ok()
            && label::is_label(&block)
    }

    /// Returns the current user of the object; see [`lock::user`].
    #[must_use]
    pub fn user(&self) -> Option<User> {
        lock::user(&self.path)
    }

    /// Returns a loop device that can write to the object. Locks do not keep loop devices out.
    #[must_use]
    pub fn writable_loop(&self) -> Option<WritableLoop> {
        loops::writable_loop(&self.path)
    }
}

/// Returns whether the first and the last MiB of a device of size `bytes` are zero. File systems,
/// partition tables and RAID labels have their signatures there.
///
/// # Errors
/// Fails if the device cannot be read.
pub fn device_is_blank(device: &mut File, bytes: u64) -> io::Result<bool> {
    for start in [0, bytes.saturating_sub(ENDS_BYTES)] {
        device.seek(SeekFrom::Start(start))?;
        let mut end = Vec::new();
        device.take(ENDS_BYTES).read_to_end(&mut end)?;
        if end.iter().any(|&byte| byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests;
