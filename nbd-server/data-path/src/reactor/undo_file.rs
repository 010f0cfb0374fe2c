//! Creates, opens and removes the undo file as the config demands. These calls can block for any
//! length of time, so they run on another thread, one change at a time.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::libc;
use nix::sys::eventfd::EventFd;
use replicator::io::DiskError;
use replicator::undo::contents::Contents;
use replicator::undo::driver::Found;

use super::backing_files::disk_error;
use super::file::{OpenError, OpenedFile};
use crate::channel::UndoParams;
use crate::host::cached::CachedFile;
use crate::host::{durable, mounts, space};

/// The file that is ready after a change, if the config has one.
pub(super) type Outcome = Result<Option<(OpenedFile, Found)>, DiskError>;

/// A change of the undo file.
#[derive(Debug)]
pub(super) struct Change {
    /// A file whose contents are no longer valid.
    pub(super) obsolete: Option<PathBuf>,
    pub(super) wanted: Option<UndoParams>,
    /// The metadata file, which shows whether the wanted file's disk is a separate one.
    pub(super) meta: PathBuf,
}

/// A change that is being made.
#[derive(Debug)]
pub(super) struct Pending(Receiver<Outcome>);

impl Pending {
    /// Returns the outcome, if it is ready within `limit`.
    pub(super) fn outcome(&self, limit: Duration) -> Option<Outcome> {
        self.0.recv_timeout(limit).ok()
    }
}

impl Change {
    /// Starts the change. `bell` is signalled when it has an outcome.
    pub(super) fn begin(self, bell: &Arc<EventFd>) -> Pending {
        let ((sender, receiver), bell) = (channel(), Arc::clone(bell));
        // The data thread may have exited.
        let report = move |outcome| drop((sender.send(outcome), bell.write(1)));
        let (thread, on_error) = (
            std::thread::Builder::new().name("undo".into()),
            report.clone(),
        );
        if let Err(error) = thread.spawn(move || report(self.make())) {
            on_error(Err(disk_error(&error)));
        }
        Pending(receiver)
    }

    fn make(self) -> Outcome {
        if let Some(path) = &self.obsolete
            && let Err(error) = remove(path)
        {
            tracing::warn!(
                "{} holds old data, and cannot be removed: {error}",
                path.display()
            );
        }
        let Some(wanted) = &self.wanted else {
            return Ok(None);
        };
        open(wanted, &self.meta).map(Some).map_err(|error| {
            tracing::error!("{}: {error}", wanted.path.display());
            disk_error(&error)
        })
    }
}

fn open(
    UndoParams { path, bytes, .. }: &UndoParams,
    meta: &Path,
) -> io::Result<(OpenedFile, Found)> {
    let claim = || {
        OpenedFile::open(path).map_err(|error| match error {
            OpenError::Other { error, .. } => error,
            other => {
                tracing::error!("{other}");
                let is_busy = matches!(other, OpenError::InUse(_));
                if is_busy { Errno::EBUSY } else { Errno::EINVAL }.into()
            }
        })
    };
    if let Ok(found) = path.symlink_metadata() {
        // The claim comes first: it waits for the writes of a killed process, and it fails for the
        // file of another running node.
        let file = claim()?;
        if found.is_file() && found.len() == *bytes {
            match Contents::load(&mut CachedFile::open(path)?) {
                Ok(Some(contents)) => return Ok((file, Found::Contents(contents.into()))),
                Ok(None) => return Ok((file, Found::Unknown)),
                Err(error) => tracing::error!("{}: {error}; replacing it", path.display()),
            }
        }
        remove(path)?;
    } else if let Some(unmounted) = mounts::unmounted_above(path, meta) {
        tracing::error!("{}: {unmounted}", path.display());
        return Err(Errno::ENODEV.into());
    }
    create(path, *bytes)?;
    Ok((claim()?, Found::Blank))
}

fn create(path: &Path, bytes: u64) -> io::Result<()> {
    // A failing reservation would fill the disk for a moment, and could fail a store's write.
    if space::file_system(path).is_some_and(|(_, free)| free < bytes) {
        return Err(Errno::ENOSPC.into());
    }
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let result = reserve(&file, bytes).and_then(|()| durable::sync_name(path));
    result.inspect_err(|_| drop(remove(path)))
}

fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    let length = i64::try_from(bytes).map_err(|_| Errno::EFBIG)?;
    match fallocate(file, FallocateFlags::empty(), 0, length) {
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => file.set_len(bytes),
        result => Ok(result?),
    }
}

/// Removes a file, if it exists. It is truncated first, because the server of an attached point
/// would keep its space and its data.
fn remove(path: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    // A link or a device with this name is not the node's own.
    options
        .write(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    match options.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        file => file?.set_len(0).and_then(|()| durable::remove(path)),
    }
}
