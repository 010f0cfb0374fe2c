//! Creates, grows, shrinks and retires backing files while the data path runs.
//!
//! File system calls can block for any length of time. Each change therefore runs on a new thread,
//! which also makes it durable and opens any new files.

mod capacity;

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::eventfd::EventFd;
use replicator::io::{DiskError, VolumeTrouble};
use replicator::meta::config::Name;
use replicator::meta::volumes::{VolumeRecord, Volumes};
use replicator::store::sums;
use replicator::types::{Ticket, VolumeId};

pub use self::capacity::checksum_shortage;
use super::available_bytes;
use super::file::{OpenError, OpenedFile};
use crate::host::inspect::{Kind, inspect};
use crate::host::lock::{self, ClaimError, User};
use crate::host::mounts;

/// Looks up a volume by name in the current config file, for volumes added after startup. Returns
/// the store's path and the volume's size in bytes, or `None` if the volume is not listed.
pub type Finder = Arc<dyn Fn(&str) -> Option<(PathBuf, u64)> + Send + Sync>;

/// The store of a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Store {
    /// The volume's name.
    pub name: Name,
    /// The required size of the store.
    pub bytes: u64,
    /// The path of the file or device.
    pub path: PathBuf,
}

/// The paths of a node's stores, checksum file and stage.
#[derive(Clone)]
pub struct BackingFiles {
    /// The stores, indexed by volume id.
    pub stores: Vec<Option<Store>>,
    /// The checksum file. A witness has none.
    pub sums: Option<PathBuf>,
    /// The stage, which holds the data of a resync until it is complete. A witness has none.
    pub stage: Option<PathBuf>,
    /// Locates the stores of new volumes.
    pub finder: Finder,
}

impl std::fmt::Debug for BackingFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackingFiles")
            .field("stores", &self.stores)
            .finish_non_exhaustive()
    }
}

/// A requested change of the backing files.
#[derive(Debug)]
pub enum Wanted {
    /// Grows the files so that they can hold `volumes`. The stores of the current volumes are kept.
    /// If `volumes` equals `own`, the space reserved for an abandoned change is released instead.
    Room {
        /// The node's current volumes.
        own: Box<Volumes>,
        /// The volumes after the change.
        volumes: Box<Volumes>,
    },
    /// Makes the stores match `volumes`: truncates those that are too long, renames those of
    /// removed volumes, and creates missing ones.
    Fit {
        /// The node's current volumes.
        volumes: Box<Volumes>,
    },
}

/// The open backing files after a change, with their new sizes.
#[derive(Debug)]
pub struct Opened {
    /// The stores, indexed by volume id.
    pub stores: Vec<Option<OpenedFile>>,
    /// The checksum file.
    pub sums: Option<OpenedFile>,
    /// The stage of a resync.
    pub stage: Option<OpenedFile>,
}

/// The outcome of a change of the backing files.
#[derive(Debug)]
pub struct Moved {
    /// The ticket of the core's disk operation.
    pub ticket: Ticket,
    /// The paths after the change. They are valid after a failure too, which may have left the
    /// change partly done.
    pub places: BackingFiles,
    /// The files that the data path must use from now on.
    pub result: Result<Opened, DiskError>,
}

/// Runs each change on its own thread and collects the outcomes.
#[derive(Debug)]
pub struct Movers {
    done: Receiver<Moved>,
    sender: Sender<Moved>,
    bell: Option<Arc<EventFd>>,
    /// Store files that were created for a change, and are removed if it does not happen.
    created: Arc<Mutex<Vec<PathBuf>>>,
}

impl Movers {
    /// Creates an idle instance. `bell` is signalled whenever a change finishes.
    pub fn new(bell: Option<Arc<EventFd>>) -> Self {
        let (sender, done) = channel();
        Self {
            done,
            sender,
            bell,
            created: Arc::default(),
        }
    }

    /// Starts a change on a new thread. `open` holds duplicates of the descriptors that the data
    /// path has open.
    pub fn begin(
        &self,
        ticket: Ticket,
        wanted: Wanted,
        places: BackingFiles,
        open: Vec<OpenedFile>,
    ) {
        let before = places.clone();
        let (sender, bell) = (self.sender.clone(), self.bell.clone());
        let created = Arc::clone(&self.created);
        let work = move || {
            let mut created = created.lock().unwrap_or_else(PoisonError::into_inner);
            let moved = places.apply_change(ticket, &wanted, open, &mut created);
            send_outcome(&sender, bell.as_deref(), moved);
        };
        if let Err(error) = thread::Builder::new().name("places".to_owned()).spawn(work) {
            let moved = Moved {
                ticket,
                places: before,
                result: Err(disk_error(&error)),
            };
            send_outcome(&self.sender, self.bell.as_deref(), moved);
        }
    }

    /// Returns the outcome of the next finished change, without blocking.
    pub fn ended(&self) -> Option<Moved> {
        self.done.try_recv().ok()
    }
}

fn send_outcome(sender: &Sender<Moved>, bell: Option<&EventFd>, moved: Moved) {
    // The data thread may have exited.
    let _ = sender.send(moved);
    if let Some(bell) = bell {
        let _ = bell.write(1);
    }
}

pub(super) fn disk_error(error: &io::Error) -> DiskError {
    DiskError::Os(error.raw_os_error().unwrap_or(Errno::EIO as i32))
}

impl BackingFiles {
    /// Returns backing files with one given store for each volume. No volume can be added later.
    pub fn fixed(
        volumes: &Volumes,
        stores: impl Iterator<Item = PathBuf>,
        sums: PathBuf,
        stage: PathBuf,
    ) -> Self {
        let store = |(path, volume): (PathBuf, &VolumeRecord)| {
            let (name, bytes) = (volume.name, volume.bytes);
            Some(Store { name, bytes, path })
        };
        Self {
            stores: stores.zip(volumes.slots()).map(store).collect(),
            sums: Some(sums),
            stage: Some(stage),
            finder: Arc::new(|_| None),
        }
    }

    /// Returns the required size of each store, in the order of volume ids. An empty slot has size
    /// 0.
    pub fn sizes(&self) -> impl Iterator<Item = u64> + Clone {
        self.stores
            .iter()
            .map(|s| s.as_ref().map_or(0, |s| s.bytes))
    }

    /// Returns the path of each store, indexed by volume id.
    pub fn paths(&self) -> Vec<Option<PathBuf>> {
        let path = |store: &Option<Store>| store.as_ref().map(|s| s.path.clone());
        self.stores.iter().map(path).collect()
    }

    /// Waits until an earlier process has no more writes in flight to these files.
    ///
    /// # Errors
    /// Fails if another program uses one of the files or devices.
    pub fn await_quiet(&self) -> Result<(), ClaimError> {
        let stores = self.stores.iter().flatten().map(|store| &store.path);
        let mut files = stores.chain(&self.sums).chain(&self.stage);
        files.try_for_each(|path| lock::await_quiet(path, &|text| tracing::warn!("{text}")))
    }

    /// Creates or extends the stores whose slots are set in the bit mask `moved`. A resync switches
    /// to its staged image before these stores are resized, and the node may have stopped in
    /// between.
    ///
    /// # Errors
    /// Returns the path of a store that cannot be extended, with the cause.
    pub fn complete(&self, moved: u16) -> Result<(), String> {
        let stores = self.stores.iter().enumerate();
        let mut stores = stores.filter(|(slot, _)| moved >> slot & 1 == 1);
        stores.try_for_each(|(_, store)| {
            let Some(store) = store else { return Ok(()) };
            let result = extend(&store.path, store.bytes);
            result.map_err(|error| format!("{}: {error}", store.path.display()))
        })
    }

    /// Frees the space in the stage. This is needed if the node stopped after a resync had finished
    /// but before it had released that space.
    ///
    /// # Errors
    /// Returns any I/O error. That is not fatal, because the next resync also empties the stage.
    pub fn empty_stage(&self) -> io::Result<()> {
        let Some(path) = &self.stage else {
            return Ok(());
        };
        let stage = OpenOptions::new().write(true).open(path)?;
        let metadata = stage.metadata()?;
        let (true, Ok(bytes)) = (metadata.blocks() > 0, i64::try_from(metadata.len())) else {
            return Ok(());
        };
        let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        fallocate(&stage, hole, 0, bytes)?;
        Ok(())
    }

    /// Performs the change and opens the files that are not in `open`. Both steps can block.
    fn apply_change(
        mut self,
        ticket: Ticket,
        wanted: &Wanted,
        open: Vec<OpenedFile>,
        created: &mut Vec<PathBuf>,
    ) -> Moved {
        let done = match wanted {
            Wanted::Room { own, volumes } if own == volumes => {
                self.release_room(own, created);
                Ok(())
            }
            Wanted::Room { own, volumes } => self.make_room(own, volumes, created),
            Wanted::Fit { volumes } => self.fit(volumes),
        };
        let result = done.and_then(|()| self.open(open));
        Moved {
            ticket,
            places: self,
            result,
        }
    }

    fn open(&self, mut open: Vec<OpenedFile>) -> Result<Opened, DiskError> {
        let mut open = |path: &PathBuf| {
            // Reuse the open descriptor: our own claim would make a second open fail.
            if let Some(index) = open.iter().position(|file| file.is_at(path)) {
                let file = open.swap_remove(index);
                return file.with_current_size().map_err(|error| disk_error(&error));
            }
            OpenedFile::open(path).map_err(|error| {
                tracing::error!("{error}");
                let errno = match error {
                    OpenError::InUse(_) => Errno::EBUSY,
                    _ => Errno::EIO,
                };
                DiskError::Os(errno as i32)
            })
        };
        let mut stores = Vec::with_capacity(self.stores.len());
        for store in &self.stores {
            stores.push(store.as_ref().map(|s| open(&s.path)).transpose()?);
        }
        Ok(Opened {
            stores,
            sums: self.sums.as_ref().map(&mut open).transpose()?,
            stage: self.stage.as_ref().map(&mut open).transpose()?,
        })
    }

    /// Returns the configured location for the store of a new volume.
    fn locate_new_store(&self, volume: &VolumeRecord) -> Result<Store, DiskError> {
        let found = (self.finder)(&volume.name);
        let (path, bytes) = found.ok_or(VolumeTrouble::NotInConfig)?;
        if bytes != volume.bytes {
            return Err(VolumeTrouble::OtherSize { bytes }.into());
        }
        if let Some(beside) = &self.sums
            && let Some(unmounted) = mounts::unmounted_above(&path, beside)
        {
            tracing::error!(
                "{}: {unmounted}: mount it first, or remove the entry from that file",
                path.display()
            );
            return Err(DiskError::Os(Errno::ENODEV as i32));
        }
        Ok(Store {
            name: volume.name,
            bytes,
            path,
        })
    }

    fn make_room(
        &mut self,
        own: &Volumes,
        volumes: &Volumes,
        created: &mut Vec<PathBuf>,
    ) -> Result<(), DiskError> {
        let more =
            sums::memory_bytes(volumes.sizes()).saturating_sub(sums::memory_bytes(own.sizes()));
        if available_bytes().is_some_and(|available| more > available) {
            // Reject the change now. Once it is in the log, every later start needs this memory.
            return Err(DiskError::Os(Errno::ENOMEM as i32));
        }
        self.check_space(own, volumes)?;
        self.check_pools(own, volumes)?;
        for (id, volume) in volumes.iter() {
            let slot = usize::from(id.0);
            if self.stores.len() <= slot {
                self.stores.resize(slot + 1, None);
            }
            let may_have = own.may_have(id, &volume.name);
            // A store without a current volume is left over from an abandoned change. Its file may
            // have been removed or reused since then, so treat it as new.
            let has = own.get(id).is_some_and(|v| v.name == volume.name);
            let here = self.stores[slot].as_mut();
            if let Some(store) = here.filter(|s| has && s.name == volume.name) {
                // Do not recreate a store that was deleted or moved: its data is not at this path.
                std::fs::metadata(&store.path).map_err(|error| disk_error(&error))?;
                extend(&store.path, volume.bytes)?;
                store.bytes = store.bytes.max(volume.bytes);
                continue;
            }
            let store = self.locate_new_store(volume)?;
            if may_have {
                self.reject_in_use(own, &store.path)?;
                require_blank(&store.path)?;
                if !store.path.exists() && !created.contains(&store.path) {
                    created.push(store.path.clone());
                }
                extend(&store.path, volume.bytes)?;
                self.stores[slot] = Some(store);
            } else if !self.is_file_of(own, &store.path) {
                // A file that a volume has until then will be put aside. A device cannot be put
                // aside, so it must be blank.
                require_blank(&store.path)?;
                if store.path.exists() && !is_file(&store.path) {
                    extend(&store.path, volume.bytes)?;
                }
            }
        }
        if let Some(sums) = &self.sums {
            extend(sums, sums::file_bytes(volumes.sizes()))?;
            reserve(sums, sums::used(volumes.sizes()))?;
        }
        if let Some(stage) = &self.stage {
            extend(stage, volumes.sizes().sum())?;
        }
        self.warn_of_sparse_stores();
        Ok(())
    }

    /// Rejects a path for a new store that belongs to a volume of this node or to another process,
    /// even if it is still blank.
    fn reject_in_use(&self, own: &Volumes, path: &Path) -> Result<(), DiskError> {
        let mut stores = self.stores.iter().flatten();
        let real = mounts::real(path);
        let owner = stores.find(|s| own.find(&s.name).is_some() && mounts::real(&s.path) == real);
        if let Some(owner) = owner {
            tracing::error!("{} is the store of volume {}", path.display(), owner.name);
            return Err(VolumeTrouble::NotBlank.into());
        }
        match inspect(path).ok().and_then(|found| found.user()) {
            Some(User::Process(pid, name)) if u32::try_from(pid) != Ok(std::process::id()) => {
                tracing::error!("{} is in use by process {pid} ({name})", path.display());
                Err(DiskError::Os(Errno::EBUSY as i32))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether `path` is a regular file and the store of one of the `own` volumes.
    fn is_file_of(&self, own: &Volumes, path: &Path) -> bool {
        let stores = (0..).map(VolumeId).zip(&self.stores);
        let mut of_own = stores.filter_map(|(id, store)| {
            let store = store.as_ref()?;
            own.get(id).filter(|v| v.name == store.name).map(|_| store)
        });
        of_own.any(|store| store.path == path) && is_file(path)
    }

    fn fit(&mut self, volumes: &Volumes) -> Result<(), DiskError> {
        let kept = |id: VolumeId, store: &Store| {
            let volume = volumes.get(id);
            volume.filter(|v| v.name == store.name).copied()
        };
        let stores = (0..).map(VolumeId).zip(&self.stores);
        let stores =
            stores.filter_map(|(id, store)| store.as_ref().filter(|s| kept(id, s).is_some()));
        let used: Vec<PathBuf> = stores.map(|store| store.path.clone()).collect();
        for (id, slot) in (0..).map(VolumeId).zip(&mut self.stores) {
            let Some(store) = slot else { continue };
            match kept(id, store) {
                Some(volume) => {
                    if is_file(&store.path) {
                        truncate(&store.path, volume.bytes)?;
                    }
                    store.bytes = volume.bytes;
                }
                None => {
                    if is_file(&store.path) && !used.contains(&store.path) {
                        retire_store(&store.path)?;
                    }
                    *slot = None;
                }
            }
        }
        for (id, volume) in volumes.iter() {
            let slot = usize::from(id.0);
            if self.stores.len() <= slot {
                self.stores.resize(slot + 1, None);
            }
            if self.stores[slot].is_none() {
                let store = self.locate_new_store(volume)?;
                require_blank(&store.path)?;
                extend(&store.path, store.bytes)?;
                self.stores[slot] = Some(store);
            }
        }
        Ok(())
    }
}

fn is_file(path: &Path) -> bool {
    inspect(path).is_ok_and(|found| found.kind() == Kind::File)
}

/// Extends a file durably to at least `bytes`, creating it if necessary. For a device this only
/// checks the size.
fn extend(path: &Path, bytes: u64) -> Result<(), DiskError> {
    // Resolve links, so that the directory that is synced is the one that holds the file.
    let path = &mounts::real(path);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(!mounts::is_for_devices(path))
        .truncate(false)
        .mode(0o600)
        .open(path)
        .map_err(|error| disk_error(&error))?;
    let metadata = file.metadata().map_err(|error| disk_error(&error))?;
    if metadata.file_type().is_block_device() {
        let has = file
            .seek(SeekFrom::End(0))
            .map_err(|error| disk_error(&error))?;
        return match has < bytes {
            true => Err(VolumeTrouble::Device { bytes: has }.into()),
            false => Ok(()),
        };
    }
    if metadata.len() < bytes {
        file.set_len(bytes).map_err(|error| disk_error(&error))?;
    }
    file.sync_all().map_err(|error| disk_error(&error))?;
    sync_parent(path)
}

fn truncate(path: &Path, bytes: u64) -> Result<(), DiskError> {
    let file = OpenOptions::new().write(true).open(path);
    let file = file.map_err(|error| disk_error(&error))?;
    let long = file.metadata().is_ok_and(|m| m.len() > bytes);
    if long {
        file.set_len(bytes)
            .and_then(|()| file.sync_all())
            .map_err(|error| disk_error(&error))?;
    }
    Ok(())
}

/// Allocates `ranges` (offset and length), so that later writes to them cannot fail with ENOSPC.
fn reserve(path: &Path, ranges: impl Iterator<Item = (u64, u64)>) -> Result<(), DiskError> {
    let file = OpenOptions::new().write(true).open(path);
    let file = file.map_err(|error| disk_error(&error))?;
    for (offset, bytes) in ranges {
        let (Ok(offset), Ok(bytes)) = (i64::try_from(offset), i64::try_from(bytes)) else {
            return Err(DiskError::Os(Errno::EFBIG as i32));
        };
        match fallocate(&file, FallocateFlags::FALLOC_FL_KEEP_SIZE, offset, bytes) {
            Ok(()) => {}
            Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => return Ok(()),
            Err(errno) => return Err(DiskError::Os(errno as i32)),
        }
    }
    file.sync_all().map_err(|error| disk_error(&error))
}

fn sync_parent(path: &Path) -> Result<(), DiskError> {
    let Some(parent) = path.parent() else {
        return Ok(());
    };
    let directory = File::open(parent).map_err(|error| disk_error(&error))?;
    directory.sync_all().map_err(|error| disk_error(&error))
}

/// Fails unless `path` is blank, so that a new store never overwrites data. A sparse file that was
/// created for an abandoned change counts as blank.
fn require_blank(path: &Path) -> Result<(), DiskError> {
    match inspect(path).and_then(|found| found.is_blank()) {
        Ok(true) => Ok(()),
        Ok(false) => Err(VolumeTrouble::NotBlank.into()),
        Err(error) => Err(disk_error(&error)),
    }
}

/// Renames an unused store to `NAME.removed`. Its data stays there until an operator deletes it.
fn retire_store(path: &Path) -> Result<(), DiskError> {
    let named = |n: u32| {
        let mut name = path.as_os_str().to_owned();
        name.push(if n == 0 {
            ".removed".to_owned()
        } else {
            format!(".removed.{n}")
        });
        PathBuf::from(name)
    };
    let free = (0..10_000).map(named).find(|p| !p.exists());
    let to = free.ok_or(DiskError::Os(Errno::EEXIST as i32))?;
    std::fs::rename(path, &to).map_err(|error| disk_error(&error))?;
    tracing::info!("{} was renamed to {}", path.display(), to.display());
    sync_parent(path)
}

#[cfg(test)]
mod tests;
