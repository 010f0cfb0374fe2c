//! `replctl create`: formats a node's journal, metadata and stores, and makes the files beside the stores.
//!
//! Everything is looked at before anything is written. The metadata is written last and removed first, so a node is
//! either created in full or not created: `repld` starts only where there is metadata.

mod drbd;
mod format;
mod image;
mod owners;
mod place;
mod seed;
#[cfg(test)]
mod tests;

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nbd_server::config::{Config, ConfigError, Node, NodeRole, size};
use nbd_server::lock::{ClaimError, DataDirLock, LockError};
use nbd_server::mounts::{self, Unmounted};
use nbd_server::stores::{Devices, space};
use replicator::meta::superblock::META_BYTES;
use replicator::store::sums;

use crate::known;
pub(crate) use drbd::refuse_stale;
pub(crate) use owners::refuse_foreign;
use place::Place;

/// Why a node was not created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CreateError {
    /// A volume or the journal does not fit its device.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Somebody uses the directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// A place that is below a mount point without its file system.
    #[error(
        "{}: {why}; mount it first, or add --allow-unmounted to create the node on the parent \
         file system", place.display()
    )]
    Unmounted {
        /// The place.
        place: PathBuf,
        /// The mount point.
        why: Unmounted,
    },
    /// The data of another node.
    #[error(
        "{} belongs to node {found}, not to {meant}: run this command on the host of {meant}, or \
         correct --node. To discard the data of that node instead, remove the file first", path.display()
    )]
    OtherNode {
        /// Its metadata.
        path: PathBuf,
        /// Whose it is, and of which resource.
        found: String,
        /// The node that was to be created, and its resource.
        meant: String,
    },
    /// There is a node, or what is left of one.
    #[error(
        "{} exists: this node was created before, or a create was interrupted. To use the node, start repld. \
         To destroy all its data and start empty, run replctl create --wipe", .0.display()
    )]
    Exists(PathBuf),
    /// The same, where what the stores hold is kept.
    #[error(
        "{} is in the way: this node was created before, or a create was interrupted. To discard its journal, with \
         any writes that the stores lack, and keep what the stores hold, run replctl create {option} --wipe", path.display()
    )]
    BesideStores {
        /// What is there.
        path: PathBuf,
        /// How it was to be created.
        option: &'static str,
    },
    /// A device with something on it.
    #[error(
        "{} is not blank: its first or last MiB contains data. Choose another device. To destroy \
         everything on it instead, add --wipe to replctl create", .0.display()
    )]
    NotBlank(PathBuf),
    /// A store that holds data.
    #[error(
        "{} is not blank: it may hold files. To keep them, run replctl create --adopt (the first node of a new \
         resource) or replctl create --seed (a node that joins one). To destroy everything on it instead, run \
         replctl create --wipe", .0.display()
    )]
    StoreHasData(PathBuf),
    /// A store or journal of another resource.
    #[error(
        "{} is {owner}: name another file or device in the config. If that resource is no longer used and its data \
         may be destroyed, remove {} first", path.display(), meta.display()
    )]
    OtherResource {
        /// The file or device.
        path: PathBuf,
        /// Its use, and the resource.
        owner: String,
        /// The metadata of that resource's node.
        meta: PathBuf,
    },
    /// A DRBD disk that does not have the current data.
    #[error(
        "DRBD's metadata marks {} as {state}. Adopting it would copy that data to every node. Run create --adopt \
         on the host that was DRBD's last Primary, or let DRBD resync this disk first. If no better disk is left, \
         accept the loss with replctl create --adopt --allow-stale, and run fsck on the volume", path.display()
    )]
    StaleDrbd {
        /// The disk.
        path: PathBuf,
        /// DRBD's disk state, and its meaning.
        state: &'static str,
    },
    /// A file or device that somebody uses.
    #[error(transparent)]
    InUse(#[from] ClaimError),
    /// A device that is not there.
    #[error("there is no device {}; create it, or correct the path in the config or the link to it", .0.display())]
    NoDevice(PathBuf),
    /// Neither file nor block device.
    #[error("{} is neither a regular file nor a block device; name another path", .0.display())]
    WrongType(PathBuf),
    /// A device where a file belongs.
    #[error("{} is a device, but must be a regular file; remove it", .0.display())]
    NoFile(PathBuf),
    /// A seed that is larger than its volume.
    #[error(
        "{} has {}, but its volume has only {}: a seed cannot be larger than its volume; correct \
         the size in the config, or use the right image", path.display(), size::texts(*bytes, *volume).0, size::texts(*bytes, *volume).1
    )]
    SeedTooLarge {
        /// The seed.
        path: PathBuf,
        /// Its size.
        bytes: u64,
        /// The volume's.
        volume: u64,
    },
    /// An image and a volume of different sizes.
    #[error(
        "{} has {} of data{after}: set size = \"{}\" for its volume in the config file of every \
         node", path.display(),
        size::text(*data), size::format(*data)
    )]
    ImageSize {
        /// The device.
        path: PathBuf,
        /// Bytes that belong to the image.
        data: u64,
        /// What comes after them.
        after: &'static str,
    },
    /// No image.
    #[error("there is nothing to adopt: {} does not exist; set `store` of its volume to the disk or \
         image", .0.display())]
    NoImage(PathBuf),
    /// A witness has no stores.
    #[error("a witness has no data: create it without {0}")]
    NoStores(&'static str),
    /// Two paths that lead to one thing.
    #[error("{} and {} are the same file or device; set a separate path for each in the config", .0.display(), .1.display())]
    SamePlace(PathBuf, PathBuf),
    /// No room.
    #[error("no room for {} of {}: {source}; free some space, or reduce its size in the config", path.display(), size::text(*bytes))]
    NoSpace {
        /// What there is no room for.
        path: PathBuf,
        /// How large it is.
        bytes: u64,
        /// What the system said.
        source: io::Error,
    },
    /// The system refused something.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// No randomness.
    #[error("cannot get random numbers from the system: {0}")]
    Random(getrandom::Error),
    /// A name that does not fit the metadata.
    #[error("{0:?} is too long; names have at most 63 bytes")]
    LongName(String),
}

/// What becomes of what the stores hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contents {
    /// They read as zeroes afterwards.
    Zeroed,
    /// It stays, and a resync brings what differs in the resource.
    Seed,
    /// It stays, and is the first image of the resource.
    Image,
}

impl Contents {
    /// How one asks for it.
    fn option(self) -> &'static str {
        match self {
            Self::Zeroed => "--wipe",
            Self::Seed => "--seed",
            Self::Image => "--adopt",
        }
    }
}

/// Says what is waited for.
fn tell(text: &str) {
    eprintln!("replctl: {text}");
}

/// Adds to a system error what was tried and on what.
fn failed<'p>(what: &'static str, path: &'p Path) -> impl FnOnce(io::Error) -> CreateError + 'p {
    move |source| CreateError::Io {
        what,
        path: path.to_owned(),
        source,
    }
}

/// Refuses places below a mount point of this host on which nothing is mounted: what is made there is on the wrong disk, and hidden as
/// soon as the right one is mounted.
///
/// # Errors
/// [`CreateError::Unmounted`] with the first of them.
pub fn refuse_unmounted(config: &Config, node: &Node) -> Result<(), CreateError> {
    match mounts::unmounted(config, node) {
        None => Ok(()),
        Some((place, why)) => Err(CreateError::Unmounted { place, why }),
    }
}

/// Refuses what another node has left: with one `data_dir` for all nodes a wrong name is enough to destroy its data.
fn refuse_other_node(config: &Config, node: &Node) -> Result<(), CreateError> {
    let Some((found_node, found_resource)) = known::created_as(node) else {
        return Ok(());
    };
    if found_node == node.name && found_resource == config.resource {
        return Ok(());
    }
    Err(CreateError::OtherNode {
        path: node.meta_path(),
        found: format!("{found_node} of resource {found_resource}"),
        meant: format!("{} of {}", node.name, config.resource),
    })
}

/// Formats `node`. With `wipe` also what exists is replaced, but for contents of the stores that are to stay.
///
/// # Errors
/// Nothing was changed if it is about something that exists, is in use or does not fit.
pub fn create(
    config: &Config,
    node: &Node,
    wipe: bool,
    contents: Contents,
) -> Result<(), CreateError> {
    let keeps = contents != Contents::Zeroed;
    // Before the lock is looked at: to stop that node would be the wrong thing to do.
    refuse_other_node(config, node)?;
    refuse_foreign(config, node)?;
    make_dir(&node.data_dir)?;
    make_dir(&node.run_dir)?;
    let _lock = DataDirLock::take(&node.data_dir, &tell)?;

    let meta = node.meta_path();
    let in_the_way = |error| match error {
        CreateError::Exists(path) if keeps => {
            let option = contents.option();
            CreateError::BesideStores { path, option }
        }
        other => other,
    };
    if !wipe && std::fs::symlink_metadata(&meta).is_ok() {
        return Err(in_the_way(CreateError::Exists(meta)));
    }
    if keeps && node.role == NodeRole::Witness {
        return Err(CreateError::NoStores(contents.option()));
    }
    if node.role == NodeRole::Witness {
        let bytes = format::witness_format(config, node)?;
        remove_meta(&meta, node)?;
        let mut made = Made::default();
        write_meta(&meta, &bytes, &mut made)?;
        made.keep();
        return Ok(());
    }
    let journal = Place::inspect(&node.journal_path(), wipe).map_err(in_the_way)?;
    if let Some(bytes) = journal.device_bytes() {
        config.check_journal(journal.path(), bytes)?;
    }
    let mut stores: Vec<(Place, u64)> = Vec::new();
    for volume in &config.volumes {
        let store = Place::inspect(&node.store_path(volume), wipe || keeps);
        let store = store.map_err(|error| match error {
            CreateError::Exists(path) | CreateError::NotBlank(path) => {
                CreateError::StoreHasData(path)
            }
            other => other,
        })?;
        match contents {
            Contents::Zeroed => {}
            Contents::Seed => store.check_seed(volume.size_bytes)?,
            Contents::Image => store.check_image(volume.size_bytes)?,
        }
        if let Some(bytes) = store.device_bytes() {
            config.check_store(volume, store.path(), bytes)?;
        }
        stores.push((store, volume.size_bytes));
    }
    if contents == Contents::Image
        && let Some((store, _)) = stores.first()
        && !stores.iter().any(|(store, _)| store.is_there())
    {
        return Err(CreateError::NoImage(store.path().to_owned()));
    }
    let sums = Place::inspect_file(&node.sums_path(), wipe).map_err(in_the_way)?;
    let stage = Place::inspect_file(&node.stage_path(), wipe).map_err(in_the_way)?;
    let places: Vec<&Place> = [&journal, &sums, &stage]
        .into_iter()
        .chain(stores.iter().map(|(store, _)| store))
        .collect();
    for (index, place) in places.iter().enumerate() {
        if let Some(other) = places[..index].iter().find(|other| other.is_same(place)) {
            return Err(CreateError::SamePlace(
                other.path().to_owned(),
                place.path().to_owned(),
            ));
        }
    }
    places.iter().try_for_each(|place| place.await_quiet())?;
    let volumes = || config.volumes.iter().map(|volume| volume.size_bytes);
    let replaced = stores.iter().filter(|_| !keeps).map(|(store, _)| store);
    check_space(config, node, replaced.chain([&stage]))?;
    let format = format::node_format(config, node, contents)?;

    // From here on there is no node until the metadata is back.
    remove_meta(&meta, node)?;
    // When its copies were last found sound was about others.
    let _ = std::fs::remove_file(node.verify_file());
    let _ = std::fs::remove_file(node.data_dir.join(sums::SUMMARY_FILE));
    let mut made = Made::default();
    for (store, bytes) in &stores {
        if keeps && store.is_there() {
            store.keep_store(*bytes, &mut made)?;
        } else {
            store.make_store(*bytes, &mut made)?;
        }
    }
    let (bytes, used) = (sums::file_bytes(volumes()), sums::used(volumes()));
    sums.make_reserved(bytes, used, &mut made)?;
    let kept: Vec<_> = stores.iter().map(|(s, bytes)| (s.path(), *bytes)).collect();
    match contents {
        Contents::Zeroed => {}
        Contents::Seed => seed::sum(&kept, sums.path())?,
        Contents::Image => image::record(&kept, sums.path())?,
    }
    stage.make_store(volumes().sum(), &mut made)?;
    journal.make_journal(config.journal.size_bytes, &format.journal_label, &mut made)?;
    write_meta(&meta, &format.meta, &mut made)?;
    made.keep();
    // By these names the node knows its disks again while there is nothing on them.
    let stores = config.volumes.iter();
    let devices = Devices::of(stores.map(|v| (v.name.clone(), node.store_path(v))));
    devices
        .save(node)
        .map_err(failed("write to", &node.data_dir))
}

/// Refuses a node whose journal and checksums do not fit, before the old node is destroyed.
/// `replaced` are the other places that will be emptied.
fn check_space<'p>(
    config: &Config,
    node: &Node,
    replaced: impl Iterator<Item = &'p Place> + Clone,
) -> Result<(), CreateError> {
    let sizes = config.volumes.iter().map(|volume| volume.size_bytes);
    let files = [
        (node.journal_path(), config.journal.size_bytes),
        (node.sums_path(), sums::used(sizes).map(|(_, b)| b).sum()),
        (node.meta_path(), META_BYTES),
    ];
    let id = |path: &Path| space::file_system(path).map(|(id, _)| id);
    for shortage in space::shortages(files.clone()) {
        let is_here = |path: &Path| id(path) == id(&shortage.files[0]);
        let here = files.iter().filter(|(path, _)| is_here(path));
        // An old file may be larger than its replacement.
        let shrink =
            |(path, bytes): &(PathBuf, u64)| space::allocated_bytes(path).saturating_sub(*bytes);
        let emptied = replaced.clone().map(Place::path).filter(|p| is_here(p));
        let freed: u64 = emptied
            .map(space::allocated_bytes)
            .chain(here.clone().map(shrink))
            .sum();
        let free = shortage.free_bytes + freed;
        if let Some((path, bytes)) = here.max_by_key(|(_, bytes)| *bytes)
            && shortage.needed_bytes > free
        {
            let text = format!(
                "journal and checksums need {}, {} are free, and nothing was changed",
                space::rounded(shortage.needed_bytes),
                space::rounded(free)
            );
            return Err(CreateError::NoSpace {
                path: path.clone(),
                bytes: *bytes,
                source: io::Error::new(io::ErrorKind::StorageFull, text),
            });
        }
    }
    Ok(())
}

fn remove_meta(meta: &Path, node: &Node) -> Result<(), CreateError> {
    match std::fs::remove_file(meta) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", meta)(error)),
        _ => sync_dir(&node.data_dir),
    }
}

/// Files that were made; they are removed again unless all goes well.
#[derive(Debug, Default)]
struct Made {
    files: Vec<PathBuf>,
    /// Kept stores that were extended, with their former length in bytes.
    extended: Vec<(PathBuf, u64)>,
}

impl Made {
    fn file(&mut self, path: &Path) {
        self.files.push(path.to_owned());
    }

    fn keep(mut self) {
        self.files.clear();
        self.extended.clear();
    }
}

impl Drop for Made {
    fn drop(&mut self) {
        for (path, bytes) in self.extended.drain(..) {
            let file = OpenOptions::new().write(true).open(path);
            // The first failure is the one that is reported.
            let _ = file.and_then(|file| file.set_len(bytes));
        }
        for path in self.files.drain(..) {
            // The first failure is what is reported.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn make_dir(dir: &Path) -> Result<(), CreateError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(failed("create the directory", dir))
}

fn sync_dir(dir: &Path) -> Result<(), CreateError> {
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(failed("sync", dir))
}

fn sync_parent(path: &Path) -> Result<(), CreateError> {
    path.parent().map_or(Ok(()), sync_dir)
}

fn write_meta(path: &Path, bytes: &[u8], made: &mut Made) -> Result<(), CreateError> {
    let new = path.with_extension("new");
    made.file(&new);
    made.file(path);
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&new)
        .and_then(|mut file| {
            file.write_all(bytes)?;
            file.sync_all()
        })
        .map_err(failed("write", &new))?;
    std::fs::rename(&new, path).map_err(failed("write", path))?;
    sync_parent(path)
}
