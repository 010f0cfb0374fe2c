//! Compares the free space of this host's disks and thin pools with the needs of its node. These calls
//! block if a disk hangs.

#[cfg(test)]
mod tests;
mod zvols;

use std::io::ErrorKind;
use std::path::PathBuf;

use data_path::reactor::backing_files::checksum_shortage;
use data_path::reactor::thin::{self, Demand, Storage};
use replicator::meta::volumes::Volumes;
use replicator::recover::read_superblock;

use super::stores::space;
use crate::admin::facts::Seen;
use crate::admin::room::{Data, Need, Outgrown, Outlook};
use crate::config::{Config, Node, VOLUME_BYTES_MAX, VOLUMES_MAX};
use crate::host::cached::CachedFile;

/// Data must leave a tenth of its size free in a file system, up to this much.
const SPARE_BYTES_MAX: u64 = 1 << 30;

/// A file or device of a node, and the thin storage below it.
#[derive(Clone, Debug)]
pub struct Place {
    /// The file or device, which need not exist yet.
    pub path: PathBuf,
    /// The size when it is full.
    pub bytes: u64,
    /// The part that is known to have its space.
    pub held_bytes: u64,
    /// The thin storage.
    pub storage: Storage,
}

impl Place {
    /// Examines a path.
    #[must_use]
    pub fn at(path: PathBuf, bytes: u64) -> Self {
        Self {
            held_bytes: space::allocated_bytes(&path),
            storage: zvols::examine(&path),
            path,
            bytes,
        }
    }

    /// Examines an undo file. Its reservation in a file system takes no space from the pool below.
    #[must_use]
    pub fn of_undo_file(path: PathBuf, bytes: u64) -> Self {
        Self {
            held_bytes: 0,
            ..Self::at(path, bytes)
        }
    }

    /// Limits the place to the part that has its space, for a journal. That keeps the size that it
    /// was created with, whatever the config says.
    #[must_use]
    pub fn into_written(self) -> Self {
        let unwritten_bytes = self.storage.unwritten_bytes(self.bytes, self.held_bytes);
        // Only a thin volume itself knows how much of a device is written.
        let is_known = !self.storage.is_device || self.used_bytes().is_some();
        let bytes = self.bytes - if is_known { unwritten_bytes } else { 0 };
        Self {
            bytes,
            held_bytes: bytes,
            ..self
        }
    }

    /// Returns the space that the place can still take from thin pools.
    #[must_use]
    pub fn filling(&self) -> Vec<Demand> {
        (self.storage).filling(&self.path, self.bytes, self.held_bytes)
    }

    /// Says why the pool below the place is unknown, if it is.
    #[must_use]
    pub fn unchecked(&self) -> Option<String> {
        let (path, why) = (self.path.display(), self.storage.unknown.as_ref()?);
        Some(format!(
            "the thin pool below {path} was not checked ({why})"
        ))
    }

    /// Returns the space that a sparse file or a thin volume takes.
    fn used_bytes(&self) -> Option<u64> {
        let bytes = match &self.storage.volumes[..] {
            [volume] if volume.is_direct => volume.used_bytes,
            _ if self.storage.is_device => return None,
            _ => self.held_bytes,
        };
        Some(bytes.min(self.bytes))
    }
}

/// The store of one volume, as a command leaves it.
#[derive(Debug)]
struct Store {
    volume: String,
    place: Place,
    /// The volume's size before the command.
    old_bytes: u64,
    data: Option<Data>,
}

impl Store {
    /// Returns the space that the command takes from thin pools.
    fn demands(&self) -> Result<Vec<Demand>, String> {
        let Place {
            path,
            bytes,
            held_bytes,
            storage,
        } = &self.place;
        let mut demands = match self.data {
            None => Vec::new(),
            Some(Data::Contents { bytes: data }) => {
                storage.filling(path, data.min(*bytes), *held_bytes)
            }
            Some(Data::Writes { bytes, new_bytes }) => storage.overwriting(path, bytes, new_bytes),
        };
        if self.old_bytes < *bytes {
            demands.extend(storage.zeroing(path, *bytes, self.old_bytes)?);
        }
        Ok(demands)
    }

    /// Returns how much more data the new contents have than the store is known to have now.
    fn lacking_bytes(&self) -> u64 {
        let Some(Data::Contents { bytes }) = self.data else {
            return 0;
        };
        let bytes = bytes.min(self.place.bytes);
        bytes.saturating_sub(self.place.used_bytes().unwrap_or(bytes))
    }

    /// Returns the space that a file has after the command, with its reserve, if the file grows.
    fn grown_file(&self) -> Option<(PathBuf, u64)> {
        let (size, held_bytes) = (self.place.bytes, self.place.held_bytes);
        let bytes = match self.data? {
            Data::Contents { bytes } => bytes,
            Data::Writes { new_bytes, .. } => held_bytes.saturating_add(new_bytes),
        };
        let bytes = bytes.min(size);
        let growth = bytes.checked_sub(held_bytes).filter(|growth| *growth > 0)?;
        let spare_bytes = (growth / 10).min(SPARE_BYTES_MAX);
        Some((self.place.path.clone(), bytes + spare_bytes))
    }
}

/// The files and devices of a data node, as a command leaves them.
#[derive(Debug)]
struct Layout {
    stores: Vec<Store>,
    journal: Place,
    undo: Option<Place>,
    sums: PathBuf,
    /// The stage, if the stores' new data passes through it.
    stage: Option<PathBuf>,
}

impl Layout {
    fn examine(config: &Config, node: &Node, volumes: &Volumes, need: &Need) -> Self {
        let present = volumes.iter().map(|(_, volume)| {
            let name = volume.name.as_str();
            (name, node.store_of(name), volume.bytes)
        });
        let added = need.sizes.iter().filter(|(n, _)| volumes.find(n).is_none());
        let added = added.map(|(name, size)| (name.as_str(), size.store.clone(), 0));
        let store = |(name, path, old_bytes): (&str, PathBuf, u64)| {
            let bytes = need.sizes.get(name).map_or(0, |size| size.bytes);
            Store {
                volume: name.to_owned(),
                place: Place::at(path, bytes.min(VOLUME_BYTES_MAX).max(old_bytes)),
                old_bytes,
                data: need.data.get(name).copied(),
            }
        };
        let own_undo = || config.undo_file(node).map(|file| (file.path, file.bytes));
        let undo = need.undo_file.clone().or_else(own_undo);
        Self {
            stores: present.chain(added).take(VOLUMES_MAX).map(store).collect(),
            journal: Place::at(node.journal_path(), config.journal.size_bytes).into_written(),
            undo: undo.map(|(path, bytes)| Place::of_undo_file(path, bytes.min(VOLUME_BYTES_MAX))),
            sums: node.sums_path(),
            stage: need.is_staged.then(|| node.stage_path()),
        }
    }

    fn places(&self) -> impl Iterator<Item = &Place> {
        let stores = self.stores.iter().map(|store| &store.place);
        stores.chain([&self.journal]).chain(&self.undo)
    }

    fn refusals(&self) -> Vec<String> {
        let (mut refusals, mut demands) = (Vec::new(), Vec::new());
        if self.stores.iter().any(|s| s.old_bytes < s.place.bytes) {
            let old = self.stores.iter().map(|store| store.old_bytes);
            let new = self.stores.iter().map(|store| store.place.bytes);
            refusals.extend(checksum_shortage(&self.sums, old, new));
        }
        let staged_bytes = self.stores.iter().map(Store::lacking_bytes).sum();
        let stage = self.stage.clone().filter(|_| staged_bytes > 0);
        let files = self.stores.iter().filter_map(Store::grown_file);
        let files = space::shortages(files.chain(stage.map(|path| (path, staged_bytes))));
        refusals.extend(files.iter().map(space::Shortage::refusal));
        for store in &self.stores {
            match store.demands() {
                Ok(more) => demands.extend(more),
                Err(unknown) => refusals.push(unknown),
            }
        }
        refusals.extend(
            thin::shortages(&demands)
                .iter()
                .map(thin::Shortage::refusal),
        );
        refusals
    }

    /// Returns the file systems and the pools that cannot hold all files once these are full.
    fn outgrown(&self) -> (Vec<space::Shortage>, Vec<thin::Shortage>) {
        let is_sparse = |place: &&Place| space::allocated_bytes(&place.path) < place.bytes;
        let stores = self.stores.iter().map(|store| &store.place);
        let files = stores.chain(self.undo.iter().filter(is_sparse));
        (
            space::shortages(files.map(|place| (place.path.clone(), place.bytes))),
            thin::shortages(&Vec::from_iter(self.places().flat_map(Place::filling))),
        )
    }

    fn outlook(&self) -> Outlook {
        let (file_systems, pools) = self.outgrown();
        let mut warnings = Vec::from_iter(file_systems.iter().map(space::Shortage::warning));
        warnings.extend(pools.iter().map(thin::Shortage::warning));
        warnings.extend(self.places().find_map(Place::unchecked));
        let used = |store: &Store| Some((store.volume.clone(), store.place.used_bytes()?));
        Outlook {
            refusals: self.refusals(),
            warnings,
            used_bytes: self.stores.iter().filter_map(used).collect(),
        }
    }
}

/// Judges the room of this host's data node, which has `volumes`, for a command. Changes nothing.
#[must_use]
pub fn look(config: &Config, node: &Node, volumes: &Volumes, need: &Need) -> Outlook {
    Layout::examine(config, node, volumes, need).outlook()
}

/// Returns the storage that the node's files can outgrow, for the verdict.
pub(crate) fn outgrown(config: &Config, node: &Node) -> Seen<Vec<Outgrown>> {
    let mut meta = match CachedFile::open(&node.meta_path()) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened.map_err(|error| format!("cannot read its metadata: {error}"))?,
    };
    let chosen = read_superblock(&mut meta).map_err(|_| "cannot read its metadata")?;
    let volumes = chosen.superblock.volumes;
    let layout = Layout::examine(config, node, &volumes, &Need::default());
    let (file_systems, pools) = layout.outgrown();
    let files = file_systems.iter().map(|short| short.files[0].clone());
    let pools = pools.iter().map(|short| short.pool_name().to_owned());
    let found = Vec::from_iter(
        files
            .map(Outgrown::FileSystem)
            .chain(pools.map(Outgrown::Pool)),
    );
    match layout.places().find_map(Place::unchecked) {
        Some(why) if found.is_empty() => Err(why),
        _ => Ok(found),
    }
}
