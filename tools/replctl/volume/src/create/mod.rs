//! `replctl create`: formats a node's journal, metadata, stores, checksum file and stage.
//!
//! All checks run before the first write. `repld` starts only if the metadata exists, so the old
//! metadata is removed first and the new metadata is written last. A failure in between rolls back
//! the new files. Only `data_dir`, `run_dir` and the lock file remain, because another process may
//! be waiting for that lock.

mod backing_file;
pub mod copy_on_write;
mod drbd;
mod format;
mod image;
mod owners;
pub mod pools;
mod seed;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use repl_base::nodes::on_disk;
use repl_base::procedure::rollback::Rollback;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::durable;
use repl_cluster::host::lock::DataDirLock;
use repl_cluster::node::mounts;
use repl_cluster::node::stores::{Devices, space};
use replicator::meta::superblock::META_BYTES;
use replicator::store::sums;

use crate::hiding;
use backing_file::BackingFile;
pub use drbd::{refuse_drbd_metadata, refuse_stale};
pub use owners::refuse_foreign;
pub use repl_base::failure::CreateError;

/// How [`create`] treats the existing contents of the stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contents {
    /// The stores are emptied, and read as zeroes.
    Zeroed,
    /// The contents are kept as a seed. A resync later copies only the blocks that differ.
    Seed,
    /// The contents are kept, and become the initial data of a new resource.
    Image,
}

impl Contents {
    /// Returns the command-line option that selects this variant.
    fn option(self) -> &'static str {
        match self {
            Self::Zeroed => "--wipe",
            Self::Seed => "--seed",
            Self::Image => "--adopt",
        }
    }
}

/// Prints the reason for a wait to stderr.
fn report_wait(text: &str) {
    eprintln!("replctl: {text}");
}

/// Returns a function that adds the operation and the path to an I/O error.
fn failed<'p>(what: &'static str, path: &'p Path) -> impl FnOnce(io::Error) -> CreateError + 'p {
    move |source| CreateError::Io {
        what,
        path: path.to_owned(),
        source,
    }
}

/// Refuses a node with a path below a mount point on which nothing is mounted.
///
/// Files created there would be on the wrong disk, and hidden as soon as the right one is mounted.
///
/// # Errors
/// [`CreateError::Unmounted`] with the first such path.
pub fn refuse_unmounted(config: &Config, node: &Node) -> Result<(), CreateError> {
    let undo = || {
        let path = config.undo_file(node)?.path;
        mounts::unmounted_above(&path, &node.meta_path()).map(|why| (path, why))
    };
    match mounts::unmounted(config, node).or_else(undo) {
        None => Ok(()),
        Some((place, why)) => Err(CreateError::Unmounted { place, why }),
    }
}

/// Refuses a data directory that belongs to another node.
///
/// All nodes often use the same `data_dir` path, so a wrong `--node` could otherwise destroy data.
fn refuse_other_node(config: &Config, node: &Node) -> Result<(), CreateError> {
    let Some((found_node, found_resource)) = on_disk::created_as(node) else {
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

/// Refuses a device that a boot needs, because hiding or wiping it would stop the boot. Also refuses a
/// store that a boot could mount, because udev cannot hide it.
fn refuse_used_at_boot(config: &Config, node: &Node) -> Result<(), CreateError> {
    let stores = config.volumes.iter().map(|volume| node.store_path(volume));
    let paths = stores.chain([node.journal_path()]);
    for path in paths.filter(|_| node.role == NodeRole::Data) {
        let why = match hiding::needed_at_boot(&path) {
            Ok(None) => continue,
            Ok(Some(place)) => format!(
                "the next boot would stop, because it waits for {place}. Remove or disable that, or \
                 give a line the option noauto, and run this command again"
            ),
            Err(why) => format!("it is unknown whether a boot needs it: {why}"),
        };
        return Err(failed("use", &path)(io::Error::other(why)));
    }
    for volume in config
        .volumes
        .iter()
        .filter(|_| node.role == NodeRole::Data)
    {
        let path = node.store_path(volume);
        let why = hiding::lacks_name(config, &volume.name, &path)
            .unwrap_or_else(|why| Some(format!("it is unknown whether udev can hide it: {why}")));
        why.map_or(Ok(()), |why| {
            Err(failed("use", &path)(io::Error::other(why)))
        })?;
    }
    Ok(())
}

/// Formats `node`. With `wipe`, replaces an existing node, except for stores that `contents` keeps.
///
/// # Errors
/// If a file exists, is in use or does not fit, the error comes before any data is changed. After a
/// later error the new files are removed and kept stores have their old length. Data that `wipe`
/// has destroyed by then is not restored.
pub fn create(
    config: &Config,
    node: &Node,
    wipe: bool,
    contents: Contents,
) -> Result<(), CreateError> {
    format_node(config, node, wipe, contents, None)?;
    hiding::begin(config, node);
    hiding::warn(config, node);
    Ok(())
}

/// Like [`create`], for stores that DRBD has used. The caller has compared the volumes' sizes with
/// DRBD's. `release` runs after all slow steps, and the node exists only if it succeeds.
pub fn take_over(
    config: &Config,
    node: &Node,
    wipe: bool,
    contents: Contents,
    release: &dyn Fn() -> io::Result<()>,
) -> Result<(), CreateError> {
    assert!(contents != Contents::Zeroed, "the stores keep their data");
    // Once DRBD's metadata is gone, udev would see the contents.
    let release = || {
        hiding::begin(config, node);
        release()
    };
    format_node(config, node, wipe, contents, Some(&release))?;
    hiding::warn(config, node);
    Ok(())
}

/// Runs the checks of [`take_over`] that need no store, so that DRBD may still use the stores.
pub fn check_take_over(config: &Config, node: &Node, wipe: bool) -> Result<(), CreateError> {
    refuse_unmounted(config, node)?;
    refuse_other_node(config, node)?;
    refuse_foreign(config, node)?;
    refuse_used_at_boot(config, node)?;
    let journal = BackingFile::inspect(&node.journal_path(), wipe)?;
    if let Some(bytes) = journal.device_bytes() {
        config.check_journal(journal.path(), bytes)?;
    }
    BackingFile::inspect_file(&node.sums_path(), wipe)?;
    let stage = BackingFile::inspect_file(&node.stage_path(), wipe)?;
    pools::refuse(config, node, Contents::Image)?;
    check_space(config, node, [&stage].into_iter())
}

fn format_node(
    config: &Config,
    node: &Node,
    wipe: bool,
    contents: Contents,
    release: Option<&dyn Fn() -> io::Result<()>>,
) -> Result<(), CreateError> {
    let keeps = contents != Contents::Zeroed;
    // These checks precede the lock, whose error message would advise stopping the other node.
    refuse_other_node(config, node)?;
    refuse_foreign(config, node)?;
    // DRBD's service has stopped by now, so a take-over must go on. It leaves such a disk visible.
    if release.is_none() {
        refuse_used_at_boot(config, node)?;
    }
    make_dir(&node.data_dir)?;
    make_dir(&node.run_dir)?;
    let _lock = DataDirLock::take(&node.data_dir, &report_wait)?;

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
        remove_meta(&meta)?;
        remove_undo_file(config, node)?;
        let mut rollback = Rollback::default();
        write_meta(&meta, &bytes, &mut rollback)?;
        rollback.commit();
        return Ok(());
    }
    let journal = BackingFile::inspect(&node.journal_path(), wipe).map_err(in_the_way)?;
    if let Some(bytes) = journal.device_bytes() {
        config.check_journal(journal.path(), bytes)?;
    }
    let mut stores: Vec<(BackingFile, u64)> = Vec::new();
    for volume in &config.volumes {
        let store = BackingFile::inspect(&node.store_path(volume), wipe || keeps);
        let store = store.map_err(|error| match error {
            CreateError::Exists(path) | CreateError::NotBlank(path) => {
                CreateError::StoreHasData(path)
            }
            other => other,
        })?;
        match contents {
            Contents::Zeroed => {}
            Contents::Image if release.is_none() => store.check_image(volume.size_bytes)?,
            Contents::Seed | Contents::Image => store.check_seed(volume.size_bytes)?,
        }
        if let Some(bytes) = store.device_bytes() {
            config.check_store(volume, store.path(), bytes)?;
        }
        stores.push((store, volume.size_bytes));
    }
    if contents == Contents::Image
        && let Some((store, _)) = stores.first()
        && !stores.iter().any(|(store, _)| store.exists())
    {
        return Err(CreateError::NoImage(store.path().to_owned()));
    }
    let sums = BackingFile::inspect_file(&node.sums_path(), wipe).map_err(in_the_way)?;
    let stage = BackingFile::inspect_file(&node.stage_path(), wipe).map_err(in_the_way)?;
    let backing_files: Vec<&BackingFile> = [&journal, &sums, &stage]
        .into_iter()
        .chain(stores.iter().map(|(store, _)| store))
        .collect();
    for (index, file) in backing_files.iter().enumerate() {
        if let Some(other) = backing_files[..index]
            .iter()
            .find(|other| other.is_same(file))
        {
            return Err(CreateError::SamePlace(
                other.path().to_owned(),
                file.path().to_owned(),
            ));
        }
    }
    backing_files
        .iter()
        .try_for_each(|file| file.await_quiet())?;
    let volumes = || config.volumes.iter().map(|volume| volume.size_bytes);
    let replaced = stores.iter().filter(|_| !keeps).map(|(store, _)| store);
    check_space(config, node, replaced.chain([&stage]))?;
    pools::refuse(config, node, contents)?;
    let format = format::node_format(config, node, contents)?;
    if let Some(undo) = config.undo_file(node) {
        make_dir(undo.dir())?;
    }

    // From here until the new metadata is written, `repld` cannot start.
    remove_meta(&meta)?;
    remove_undo_file(config, node)?;
    if release.is_none() {
        // The record of an adoption would let `drbd revert` give blank disks to DRBD.
        let _ = std::fs::remove_file(repl_cluster::node::migration::record_path(node));
    }
    // The last verification result and the checksum summary describe the old data.
    let _ = std::fs::remove_file(node.verify_file());
    for name in [sums::SUMMARY_FILE, sums::PREVIOUS_SUMMARY_FILE] {
        let _ = std::fs::remove_file(node.data_dir.join(name));
    }
    // A new cluster has no backup, and a replaced node gets the results from its peers.
    for file in repl_cluster::node::backups::ResultFile::ALL {
        let _ = std::fs::remove_file(file.path(node));
    }
    // A new cluster starts without orders, and a replaced node gets them from its peers.
    let _ = std::fs::remove_file(repl_cluster::manager::admin::placement::Orders::path(node));
    let _ = std::fs::remove_file(repl_cluster::manager::admin::offer::record_path(node));
    let _ = std::fs::remove_file(repl_cluster::manager::admin::offer::failure_path(node));
    let mut rollback = Rollback::default();
    for (store, bytes) in &stores {
        if release.is_none() {
            // The bytes of an image are the volume's data, whatever they look like.
            let from = if contents == Contents::Image {
                *bytes
            } else {
                0
            };
            drbd::disown(store.path(), from, keeps.then_some(&mut rollback))
                .map_err(failed("erase DRBD's metadata on", store.path()))?;
        }
        if keeps && store.exists() {
            store.keep_store(*bytes, &mut rollback)?;
        } else {
            store.make_store(*bytes, &mut rollback)?;
        }
    }
    let (bytes, used) = (sums::file_bytes(volumes()), sums::used(volumes()));
    sums.make_reserved(bytes, used, &mut rollback)?;
    let kept: Vec<_> = stores.iter().map(|(s, bytes)| (s.path(), *bytes)).collect();
    match contents {
        Contents::Zeroed => {}
        Contents::Seed => seed::sum(&kept, sums.path())?,
        Contents::Image => image::record(&kept, sums.path())?,
    }
    stage.make_store(volumes().sum(), &mut rollback)?;
    journal.make_journal(
        config.journal.size_bytes,
        &format.journal_label,
        &mut rollback,
    )?;
    // DRBD's tools open the devices exclusively too.
    drop(stores);
    if let Some(release) = release {
        release().map_err(failed("take DRBD's disks for", &node.data_dir))?;
    }
    write_meta(&meta, &format.meta, &mut rollback)?;
    // The node recognizes blank stores by the persistent names of their devices.
    let stores = config.volumes.iter();
    let devices = Devices::of(stores.map(|v| (v.name.clone(), node.store_path(v))));
    devices
        .save(node)
        .map_err(failed("write to", &node.data_dir))?;
    rollback.commit();
    Ok(())
}

/// Refuses a node whose reserved files do not fit, before the old node is destroyed.
///
/// `replaced` are the other files that will be emptied. Their space counts as free.
fn check_space<'p>(
    config: &Config,
    node: &Node,
    replaced: impl Iterator<Item = &'p BackingFile> + Clone,
) -> Result<(), CreateError> {
    let sizes = config.volumes.iter().map(|volume| volume.size_bytes);
    let (undo_bytes, what) = match config.undo_file(node) {
        Some(undo) => (undo.bytes, "journal, checksums and undo file"),
        None => (0, "journal and checksums"),
    };
    let files = [
        (node.journal_path(), config.journal.size_bytes),
        (node.sums_path(), sums::used(sizes).map(|(_, b)| b).sum()),
        (node.meta_path(), META_BYTES),
        (config.undo_path(node), undo_bytes),
    ];
    let id = |path: &Path| space::file_system(path).map(|(id, _)| id);
    for shortage in space::shortages(files.clone()) {
        let is_here = |path: &Path| id(path) == id(&shortage.files[0]);
        let here = files.iter().filter(|(path, _)| is_here(path));
        // An old file may be larger than its replacement.
        let shrink =
            |(path, bytes): &(PathBuf, u64)| space::allocated_bytes(path).saturating_sub(*bytes);
        let emptied = replaced
            .clone()
            .map(BackingFile::path)
            .filter(|p| is_here(p));
        let freed: u64 = emptied
            .map(space::allocated_bytes)
            .chain(here.clone().map(shrink))
            .sum();
        let free = shortage.free_bytes + freed;
        if let Some((path, bytes)) = here.max_by_key(|(_, bytes)| *bytes)
            && shortage.needed_bytes > free
        {
            let text = format!(
                "{what} need {}, {} are free, and nothing was changed",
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

fn remove_meta(meta: &Path) -> Result<(), CreateError> {
    durable::remove(meta).map_err(failed("remove", meta))
}

/// Removes the old data of a former node. `repld` creates a new undo file when it starts.
fn remove_undo_file(config: &Config, node: &Node) -> Result<(), CreateError> {
    let paths = [
        node.undo_path_in_use(),
        config.undo_path(node),
        node.undo_record_path(),
    ];
    let mut files = paths.iter().filter(|path| path.is_file());
    files.try_for_each(|path| durable::remove(path).map_err(failed("remove", path)))
}

fn make_dir(dir: &Path) -> Result<(), CreateError> {
    durable::create_dirs(dir, 0o700).map_err(failed("create the directory", dir))
}

fn sync_name(path: &Path) -> Result<(), CreateError> {
    durable::sync_name(path).map_err(failed("sync the directory of", path))
}

fn write_meta(path: &Path, bytes: &[u8], rollback: &mut Rollback) -> Result<(), CreateError> {
    rollback.track_file(path);
    durable::write_under_lock(path, bytes).map_err(failed("write", path))
}
