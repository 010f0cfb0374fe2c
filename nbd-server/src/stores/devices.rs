//! Which devices a node's stores are on: the names that a disk keeps when it gets another one in `/dev`. Kept in
//! `DATA_DIR/devices.json`. A file that is lost costs a hint, and nothing else: what a store holds says more.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};
use serde::{Deserialize, Serialize};

use crate::atomic_file;
use crate::config::Node;
use crate::file_id::device_number;
use crate::lossy;

/// Where udev has the names that a disk keeps.
const BY_ID: &str = "/dev/disk/by-id";

/// How a loop device is called here, with the file that it shows.
const LOOP: &str = "loop device of ";

/// The devices, as they were last known to be a node's.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Devices {
    /// By the names of the volumes. A store that is a file has none.
    stores: BTreeMap<String, Vec<String>>,
}

impl Devices {
    /// What a node keeps of them; nothing if it keeps nothing that can be read.
    pub fn load(node: &Node) -> Self {
        let text = fs::read(path(node)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Those that the stores of these volumes are on now.
    pub fn of(stores: impl Iterator<Item = (String, PathBuf)>) -> Self {
        let stores = stores.map(|(volume, path)| (volume, names_of(&path)));
        Self {
            stores: stores.filter(|(_, names)| !names.is_empty()).collect(),
        }
    }

    /// Keeps them.
    ///
    /// # Errors
    /// They can not be written.
    pub fn save(&self, node: &Node) -> io::Result<()> {
        if Self::load(node) == *self {
            return Ok(());
        }
        atomic_file::write(
            &path(node),
            &serde_json::to_string_pretty(self)?,
            0o644,
            true,
        )
    }

    /// The volume whose store was last known to be the device at `path`.
    #[must_use]
    pub fn volume_at(&self, path: &Path) -> Option<&str> {
        let mut volumes = self.stores.keys();
        volumes.find(|v| self.is_at(v, path)).map(String::as_str)
    }

    /// Whether what is at `path` is another device than the one that is known of a volume.
    pub(super) fn is_another(&self, volume: &str, path: &Path) -> bool {
        self.stores.contains_key(volume) && !self.is_at(volume, path)
    }

    /// Whether the device that is known of a volume is at `path`.
    pub(super) fn is_at(&self, volume: &str, path: &Path) -> bool {
        let here = names_of(path);
        let known = self.stores.get(volume).into_iter().flatten();
        known.into_iter().any(|name| here.contains(name))
    }

    /// The device that is known of a volume, and where it is now, if it is there.
    pub(super) fn whereabouts(&self, volume: &str) -> Option<(&str, Option<PathBuf>)> {
        let names = self.stores.get(volume)?;
        let now = names.iter().find_map(|name| find(name));
        Some((names.first()?, now))
    }
}

fn path(node: &Node) -> PathBuf {
    node.data_dir.join("devices.json")
}

/// The names that a device keeps; none of a file.
fn names_of(path: &Path) -> Vec<String> {
    let Some(device) = device_number(path) else {
        return Vec::new();
    };
    let links = fs::read_dir(BY_ID).into_iter().flatten().flatten();
    let mut names: Vec<String> = links
        .filter(|link| device_number(&link.path()) == Some(device))
        .filter_map(|link| link.file_name().into_string().ok())
        .collect();
    names.extend(shown_by_loop(&format!(
        "/sys/dev/block/{}:{}",
        major(device),
        minor(device)
    )));
    names.sort();
    names
}

fn shown_by_loop(device: &str) -> Option<String> {
    let file = lossy::read(format!("{device}/loop/backing_file")).ok()?;
    Some(format!("{LOOP}{}", file.trim_end()))
}

/// Where a device is that keeps this name.
fn find(name: &str) -> Option<PathBuf> {
    if !name.starts_with(LOOP) {
        return fs::canonicalize(Path::new(BY_ID).join(name)).ok();
    }
    let devices = fs::read_dir("/sys/block").ok()?.flatten();
    let mut devices = devices.filter_map(|d| d.file_name().into_string().ok());
    let device =
        devices.find(|d| shown_by_loop(&format!("/sys/block/{d}")).as_deref() == Some(name))?;
    Some(Path::new("/dev").join(device))
}
