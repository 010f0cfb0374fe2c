//! Checks that the stores at the configured paths are the ones that this node wrote.
//!
//! The contents of a store decide. If they are inconclusive, the persistent name of the device
//! decides. `repld` runs this check at startup, and `replctl check` runs it in advance.

mod devices;

use std::fmt::Write;
use std::path::PathBuf;

pub use data_path::host::space;
use replicator::meta::label;
use replicator::recover::{BlockRead, Recovered};
use replicator::store::recognition::{Expected, Likeness, Strange};
use replicator::types::{BLOCK_BYTES, VolumeId};

pub use devices::Devices;

use crate::config::{Config, Node};
use crate::host::inspect::inspect;
pub use crate::host::loops;

/// The location of a volume's store on this node.
#[derive(Clone, Debug)]
pub struct StoreAt {
    /// The volume's id.
    pub volume: VolumeId,
    /// The volume's name.
    pub name: String,
    /// The path of the file or device.
    pub path: PathBuf,
}

/// Returns the store location of each volume in the superblock.
fn store_locations(recovered: &Recovered, node: &Node) -> Vec<StoreAt> {
    let volumes = recovered.superblock.volumes.iter();
    let store = |(volume, v): (VolumeId, &replicator::meta::volumes::VolumeRecord)| StoreAt {
        volume,
        name: v.name.to_string(),
        path: node.store_of(&v.name),
    };
    volumes.map(store).collect()
}

/// Returns the persistent names of the devices that currently hold the stores.
pub fn devices_of(recovered: &Recovered, node: &Node) -> Devices {
    Devices::of(
        store_locations(recovered, node)
            .into_iter()
            .map(|at| (at.name, at.path)),
    )
}

/// Returns whether the store of `volume` cannot be located: the config file no longer lists the
/// volume, and the store is not at the default path either.
#[must_use]
pub fn is_store_unlocated(config: &Config, node: &Node, volume: &str) -> bool {
    let is_listed = config.volumes.iter().any(|v| v.name == volume);
    !is_listed && !node.store_of(volume).exists()
}

/// Returns advice for a journal device that does not hold this node's journal. Device names can
/// change at a reboot, so the path may now lead to a store or an unrelated disk.
///
/// The text is a prefix for the error message: it is empty or ends with a colon and a space.
pub fn about_journal(config: &Config, node: &Node) -> String {
    let (journal, file) = (node.journal_path(), config.file.display());
    if journal.starts_with(&node.data_dir) {
        return String::new();
    }
    let holds_journal = |path: &PathBuf| inspect(path).is_ok_and(|file| file.has_journal_label());
    let mut stores = config.volumes.iter().map(|v| node.store_path(v));
    match stores.find(holds_journal) {
        Some(store) => format!(
            "{} holds a journal, and {} does not: swap them in {file}, and wipe nothing: ",
            store.display(),
            journal.display()
        ),
        None => format!(
            "if device names changed at a reboot, correct [journal] device in {file}, and wipe nothing: "
        ),
    }
}

/// A warning if the config file lacks a volume of the resource and has a new one: it may be an
/// attempt to rename the volume.
#[must_use]
pub fn rename_hint<T: AsRef<str>>(of_resource: &[T], in_file: &[T]) -> Option<String> {
    let only_in = |these: &[T], others: &[T]| {
        let names = these.iter().map(AsRef::as_ref);
        let names = names.filter(|name| others.iter().all(|other| other.as_ref() != *name));
        Some(names.collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    };
    let (old, new) = (
        only_in(of_resource, in_file)?,
        only_in(in_file, of_resource)?,
    );
    Some(format!(
        "the config file has {new} and no longer {old}. A volume cannot be renamed: the data stays in {old}, and a new volume starts empty. To keep using the data, restore the old name"
    ))
}

/// The advice for a new volume whose `store` on `node` already belongs to the volume `owner`.
pub(crate) fn store_taken_advice(node: &str, store: &std::path::Path, owner: &str) -> String {
    format!(
        "{node}: {} is the store of volume {owner} and holds its data; a volume cannot be renamed, \
         so set name = \"{owner}\" again, or give the new volume another store",
        store.display()
    )
}

/// The result of [`look`].
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The stores that are missing or foreign.
    pub strange: Strange,
    /// A description and a remedy for each of those stores. Empty if all stores are this node's.
    pub advice: String,
}

/// Compares each store with the contents that this node expects. `open` must return `None` for a
/// store that is missing, in use by another program, or too small for its volume.
pub fn look<R: BlockRead>(
    config: &Config,
    node: &Node,
    recovered: &Recovered,
    mut open: impl FnMut(&StoreAt) -> Option<R>,
) -> Findings {
    let known = Devices::load(node);
    let expected = Expected::new(recovered);
    let mut findings = Findings::default();
    for at in store_locations(recovered, node) {
        let bit = 1 << at.volume.0;
        let Some(mut store) = open(&at) else {
            findings.strange.missing |= bit;
            findings.add(&missing_store_advice(config, &known, &at));
            continue;
        };
        let is_foreign = match expected.compare(at.volume, &mut store) {
            Likeness::Same => false,
            Likeness::Other => true,
            // The contents are inconclusive, for example all zero. Only the device's persistent
            // name can tell two such disks apart.
            Likeness::Unknown => known.is_other_device(&at.name, &at.path),
        };
        if is_foreign {
            findings.strange.other |= bit;
            let mut block = [0; BLOCK_BYTES];
            let journal = store.read(0, &mut block).is_ok() && label::is_label(&block);
            findings.add(&foreign_store_advice(config, &known, &at, journal));
        }
    }
    findings
}

impl Findings {
    fn add(&mut self, text: &str) {
        let and = if self.advice.is_empty() { "" } else { "; " };
        // Writing to a string does not fail.
        let _ = write!(self.advice, "{and}{text}");
    }
}

fn missing_store_advice(config: &Config, known: &Devices, at: &StoreAt) -> String {
    let (path, name, file) = (at.path.display(), &at.name, config.file.display());
    match known.locate(&at.name) {
        Some((_, Some(now))) => format!(
            "{path}, the store of volume {name}, is missing, too small or in use: its disk is {} now; set store to that path in {file} and restart repld",
            now.display()
        ),
        Some((disk, None)) => format!(
            "{path}, the store of volume {name}, is missing, too small or in use: attach its disk ({disk}) and restart repld"
        ),
        None => format!(
            "{path}, the store of volume {name}, is missing, too small or in use: mount or attach it and restart repld, or run replctl check if it is there; if it is lost, create an empty store of the volume's size there"
        ),
    }
}

fn foreign_store_advice(
    config: &Config,
    known: &Devices,
    at: &StoreAt,
    is_journal: bool,
) -> String {
    let (path, name, file) = (at.path.display(), &at.name, config.file.display());
    let refill = "if it is a replacement or its files are saved, overwrite all its contents from the Primary with `replctl invalidate`";
    if is_journal {
        return format!(
            "{path} is a journal, and not the store of volume {name}: correct store and [journal] device in {file}, and restart repld"
        );
    }
    match known.locate(&at.name) {
        Some((_, Some(now))) if now != at.path && !known.is_at(&at.name, &at.path) => format!(
            "{path} is not this node's disk for volume {name}: that disk is {} now; set store to that path in {file} and restart repld; {refill}",
            now.display()
        ),
        Some((disk, None)) => format!(
            "{path} is not this node's disk for volume {name}: that disk ({disk}) is missing; attach it and restart repld; {refill}"
        ),
        _ => {
            format!(
                "{path} does not hold the data that this node wrote to volume {name}; if the disks have changed their names, set store to the right one in {file} and restart repld; if it was mounted directly, first save the files that were written there: stop repld, mount it read-only, and copy them; {refill}"
            )
        }
    }
}

/// Why a volume of the config file cannot be added, if its store belongs to one of `volumes`.
pub fn store_taken(
    node: &Node,
    new: &std::path::Path,
    volumes: &replicator::meta::volumes::Volumes,
) -> Option<String> {
    let real = crate::host::mounts::real(new);
    let store = |name: &str| crate::host::mounts::real(&node.store_of(name));
    let (_, owner) = volumes.iter().find(|(_, v)| store(&v.name) == real)?;
    Some(store_taken_advice(&node.name, new, &owner.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_volume_cannot_reach_an_existing_store_through_a_link() {
        let site = crate::fixtures::Site::new("ab");
        std::fs::write(site.path("a/db.img"), "").unwrap();
        std::os::unix::fs::symlink(site.path("a/db.img"), site.path("link")).unwrap();
        let is_taken = |name| store_taken(site.node(), &site.path(name), &site.volumes()).is_some();
        assert_eq!(
            ["a/db.img", "link", "b/db.img"].map(is_taken),
            [true, true, false]
        );
    }

    #[test]
    fn a_rename_is_suspected_only_if_one_volume_leaves_and_another_comes() {
        assert_eq!(rename_hint(&["db"], &["db", "rec"]), None);
        assert_eq!(rename_hint(&["db", "rec"], &["db"]), None);
        let hint = rename_hint(&["db", "rec"], &["db", "x", "y"]).unwrap();
        assert!(hint.contains("has x, y and no longer rec."), "{hint}");
    }

    #[test]
    fn a_store_is_located_by_the_config_or_at_its_default_path() {
        let site = crate::fixtures::Site::new("a");
        std::fs::write(site.path("a/rec.img"), "").unwrap();
        let is_unlocated = |name| is_store_unlocated(&site.config, site.node(), name);
        assert_eq!(["db", "rec", "old"].map(is_unlocated), [false, false, true]);
    }

    #[test]
    fn only_a_volume_with_a_recorded_device_can_be_on_another_one() {
        let site = crate::fixtures::Site::new("a");
        let store = site.path("a/db.img");
        let of_files = Devices::of([("db".to_owned(), store.clone())].into_iter());
        assert!(!of_files.is_other_device("db", &store));
        std::fs::write(
            site.path("a/devices.json"),
            r#"{"stores": {"db": ["no-such-disk"]}}"#,
        )
        .unwrap();
        let known = Devices::load(site.node());
        assert!(known.is_other_device("db", &store) && !known.is_other_device("rec", &store));
        assert_eq!(known.locate("db"), Some(("no-such-disk", None)));
    }
}
