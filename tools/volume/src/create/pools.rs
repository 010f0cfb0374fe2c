//! Keeps a node from filling the thin pools below its files and devices, which others use too.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use nbd_server::admin::Code;
use nbd_server::config::{Config, Node, NodeRole};
use nbd_server::inspect::inspect;
use nbd_server::internal::admin::Problem;
use nbd_server::internal::host::thin::{self, Demand, Shortage, Storage, ThinPool, ThinVolume};
use nbd_server::stores::space;
use repl_base::nodes::on_disk;
use repl_base::system::programs;

use super::{Contents, CreateError};

/// A file or device of a node, and the thin storage below it.
#[derive(Clone, Debug)]
struct Place {
    path: PathBuf,
    /// The size when it is full.
    bytes: u64,
    /// The part that is known to have its space.
    held_bytes: u64,
    storage: Storage,
}

impl Place {
    fn at(path: PathBuf, bytes: u64) -> Self {
        Self {
            held_bytes: space::allocated_bytes(&path),
            storage: examine(&path),
            path,
            bytes,
        }
    }

    fn filling(&self) -> Vec<Demand> {
        (self.storage).filling(&self.path, self.bytes, self.held_bytes)
    }

    /// Describes a store whose unwritten parts would change by themselves. A file system never shows
    /// such parts.
    fn instability(&self) -> Option<Problem> {
        let is_unstable = |d: &Demand| d.bytes > 0 && !d.volume.pool.clears_chunks;
        let demand = self.filling().into_iter().find(is_unstable);
        let pool = demand.filter(|_| self.storage.is_device)?.volume.pool;
        let seen = format!(
            "the thin pool {} does not clear new chunks, so other volumes' old data would appear \
             in the unwritten parts of {}",
            pool.name,
            self.path.display()
        );
        Some(Problem::warning(Code::ThinPool, seen).fix(pool.clearing_advice()))
    }
}

/// Returns the first reason why the journal cannot be written, and the stores zeroed or kept.
fn refusal(journal: &Place, zeroed: &[Place], kept: &[Place]) -> Result<(), String> {
    if let Some(problem) = kept.iter().find_map(Place::instability) {
        return Err(problem.to_string());
    }
    let mut demands = journal.filling();
    for store in zeroed {
        demands.extend(store.storage.zeroing(&store.path, store.bytes, 0)?);
    }
    first_refusal(&demands)
}

fn first_refusal(demands: &[Demand]) -> Result<(), String> {
    let shortage = thin::shortages(demands).into_iter().next();
    shortage.map_or(Ok(()), |shortage| Err(shortage.refusal()))
}

/// Refuses to create a node whose journal or zeroes do not fit their pool.
pub(super) fn refuse(config: &Config, node: &Node, contents: Contents) -> Result<(), CreateError> {
    let stores = config.volumes.iter();
    let stores = Vec::from_iter(stores.map(|v| Place::at(node.store_path(v), v.size_bytes)));
    let result = match contents {
        Contents::Zeroed => refusal(&journal(config, node), &stores, &[]),
        Contents::Seed | Contents::Image => refusal(&journal(config, node), &[], &stores),
    };
    result.map_err(CreateError::ThinPool)
}

/// Refuses to zero a store up to that size, unless its pool has the room.
pub fn refuse_zeroes(store: &Path, bytes: u64) -> Result<(), String> {
    first_refusal(&examine(store).zeroing(store, bytes, 0)?)
}

/// Refuses to add that many bytes to a store, unless its pool has the room.
pub fn refuse_copy(store: &Path, bytes: u64) -> Result<(), String> {
    copy_refusal(&Place::at(store.to_owned(), bytes))
}

/// The size of `copy` is that of the new data. Its file system may put that into unused chunks.
fn copy_refusal(copy: &Place) -> Result<(), String> {
    first_refusal(&copy.storage.writing(&copy.path, copy.bytes))
}

/// Refuses stores whose pools lack the room for contents of these sizes.
pub fn refuse_contents(stores: Vec<(PathBuf, u64)>) -> Result<(), String> {
    let stores = stores.into_iter();
    contents_refusal(stores.map(|(path, bytes)| Place::at(path, bytes)))
}

fn contents_refusal(stores: impl Iterator<Item = Place>) -> Result<(), String> {
    first_refusal(&Vec::from_iter(stores.flat_map(|store| store.filling())))
}

/// Returns the free space of the pool below a directory, if that is less than its volume can take.
pub fn room_bytes(dir: &Path) -> Option<u64> {
    let demands = examine(dir).writing(dir, u64::MAX).into_iter();
    let limits = demands.filter(|demand| demand.bytes > demand.volume.pool.free_bytes);
    limits.map(|demand| demand.volume.pool.free_bytes).min()
}

/// Returns the warnings for existing stores with these sizes.
pub fn warnings(stores: impl Iterator<Item = (PathBuf, u64)>) -> Vec<Problem> {
    let stores = Vec::from_iter(stores.map(|(path, bytes)| Place::at(path, bytes)));
    judge(None, &[], &stores, None)
}

/// Examines the pools of a node, which need not be created yet. A failure is the reason why `create`
/// would refuse the node.
pub fn problems(config: &Config, node: &Node) -> Vec<Problem> {
    if node.role != NodeRole::Data {
        return Vec::new();
    }
    let is_created = node.meta_path().exists();
    let stores = on_disk::stores(config, node).into_iter();
    let stores = stores.map(|(path, bytes)| Place::at(path, bytes));
    // `create` zeroes other stores only with `--wipe`.
    let is_blank = |store: &Place| inspect(&store.path).and_then(|found| found.is_blank());
    let (zeroed, kept): (Vec<_>, Vec<_>) =
        stores.partition(|store| !is_created && is_blank(store).unwrap_or(false));
    // A reservation in a file system takes no space from the pool below it.
    let undo = config.undo_file(node).map(|undo| Place {
        held_bytes: 0,
        ..Place::at(undo.path, undo.bytes)
    });
    let journal = (!is_created).then(|| journal(config, node));
    judge(journal.as_ref(), &zeroed, &kept, undo.as_ref())
}

/// `journal` is `None` if it has been written.
fn judge(
    journal: Option<&Place>,
    zeroed: &[Place],
    kept: &[Place],
    undo: Option<&Place>,
) -> Vec<Problem> {
    let warning = |seen: String| Problem::warning(Code::ThinPool, seen);
    let refusal = journal.and_then(|journal| refusal(journal, zeroed, &[]).err());
    let is_refused = refusal.is_some();
    let mut found = Vec::from_iter(refusal.map(|why| Problem::failure(Code::ThinPool, why)));
    found.extend(kept.iter().filter_map(Place::instability));
    let places = || (zeroed.iter().chain(kept)).chain(journal).chain(undo);
    if !is_refused {
        let shortages = thin::shortages(&Vec::from_iter(places().flat_map(Place::filling)));
        found.extend(shortages.iter().map(Shortage::warning).map(warning));
        found.extend(places().find_map(|place| {
            let (path, why) = (place.path.display(), place.storage.unknown.as_ref()?);
            let seen = format!("the thin pool below {path} was not checked ({why})");
            Some(warning(seen).fix("run replctl check as root"))
        }));
    }
    let is_filled = |store: &&Place| store.storage.is_device && store.storage.has_undefined_holes;
    found.extend(zeroed.iter().filter(is_filled).map(|store| {
        let (path, size) = (store.path.display(), space::rounded(store.bytes));
        let seen = format!(
            "{path} is thin, but does not promise that its unused blocks read as zeroes, so create \
             zeroes all {size}"
        );
        warning(seen).fix("make sure that its storage has that room, or use a file as the store")
    }));
    found
}

fn journal(config: &Config, node: &Node) -> Place {
    Place::at(node.journal_path(), config.journal.size_bytes)
}

/// Like [`Storage::below`], and adds the volumes of ZFS.
fn examine(path: &Path) -> Storage {
    let mut storage = Storage::below(path);
    if !storage.zvols.is_empty() {
        let columns = "name,volsize,referenced,available";
        let list = programs::ask("zfs", &["list", "-Hp", "-t", "volume", "-o", columns]);
        let device_of = |name: &str| Path::new("/dev/zvol").join(name).canonicalize().ok();
        add_zvols(&mut storage, list.map_err(|why| why.line()), device_of);
    }
    storage
}

/// Adds the zvols in the output of `zfs list`. The available space includes a zvol's reservation
/// and obeys its quotas, so each zvol counts as a pool of its own.
fn add_zvols(
    storage: &mut Storage,
    list: Result<String, String>,
    device_of: impl Fn(&str) -> Option<PathBuf>,
) {
    for (device, is_direct) in &storage.zvols {
        let volume = |line: &str| {
            let mut columns = line.split('\t');
            let is_meant = |name: &&str| device_of(name).is_some_and(|at| at.ends_with(device));
            let name = columns.next().filter(is_meant)?;
            let mut number = || columns.next()?.parse().ok();
            Some(ThinVolume {
                device: device.clone(),
                bytes: number()?,
                used_bytes: number()?,
                pool: ThinPool {
                    name: format!("of the zvol {name}"),
                    is_lvm: false,
                    free_bytes: number()?,
                    clears_chunks: true,
                },
                is_direct: *is_direct,
            })
        };
        match list.as_ref().map(|list| list.lines().find_map(volume)) {
            Ok(Some(volume)) => storage.volumes.push(volume),
            Ok(None) => storage.unknown = Some(format!("zfs does not list {device}")),
            Err(why) => storage.unknown = Some(why.clone()),
        }
    }
}
