//! Records which devices hold a node's stores, by names that survive a renumbering of `/dev`.
//!
//! The record is `DATA_DIR/devices.json`. Losing it only costs a hint, because the contents of a
//! store are the stronger evidence.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};
use serde::{Deserialize, Serialize};

use crate::config::Node;
use crate::host::bounded;
use crate::host::file_id::device_number;
use crate::host::{atomic_file, lossy};

/// The directory with udev's persistent disk names.
const BY_ID: &str = "/dev/disk/by-id";

/// The prefix of a loop device's persistent name. The path of its backing file follows.
const LOOP: &str = "loop device of ";

/// The devices that were last known to hold a node's stores.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Devices {
    /// The persistent device names, by volume name. Stores in regular files have no entry.
    stores: BTreeMap<String, Vec<String>>,
}

impl Devices {
    /// Loads the node's record. Returns an empty record if the file is missing or unreadable.
    pub fn load(node: &Node) -> Self {
        let text = bounded::read(path(node)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Looks up the current devices for pairs of volume name and store path.
    pub fn of(stores: impl Iterator<Item = (String, PathBuf)>) -> Self {
        let stores = stores.map(|(volume, path)| (volume, persistent_names(&path)));
        Self {
            stores: stores.filter(|(_, names)| !names.is_empty()).collect(),
        }
    }

    /// Writes the record, unless the saved one is identical.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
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

    /// Returns whether `volume` has a recorded device and `path` does not lead to it.
    pub(super) fn is_other_device(&self, volume: &str, path: &Path) -> bool {
        self.stores.contains_key(volume) && !self.is_at(volume, path)
    }

    /// Returns whether `path` leads to the recorded device of `volume`.
    pub(super) fn is_at(&self, volume: &str, path: &Path) -> bool {
        let here = persistent_names(path);
        let known = self.stores.get(volume).into_iter().flatten();
        known.into_iter().any(|name| here.contains(name))
    }

    /// Returns the name of the recorded device of `volume`, and its current path if it is attached.
    pub(super) fn locate(&self, volume: &str) -> Option<(&str, Option<PathBuf>)> {
        let names = self.stores.get(volume)?;
        let now = names.iter().find_map(|name| find(name));
        Some((names.first()?, now))
    }
}

fn path(node: &Node) -> PathBuf {
    node.data_dir.join("devices.json")
}

/// Returns the persistent names of the device at `path`. A regular file has none.
fn persistent_names(path: &Path) -> Vec<String> {
    let Some(device) = device_number(path) else {
        return Vec::new();
    };
    let links = fs::read_dir(BY_ID).into_iter().flatten().flatten();
    let mut names: Vec<String> = links
        .filter(|link| device_number(&link.path()) == Some(device))
        .filter_map(|link| link.file_name().into_string().ok())
        .collect();
    names.extend(loop_name(&format!(
        "/sys/dev/block/{}:{}",
        major(device),
        minor(device)
    )));
    names.sort();
    names
}

fn loop_name(device: &str) -> Option<String> {
    let file = lossy::read(format!("{device}/loop/backing_file")).ok()?;
    Some(format!("{LOOP}{}", file.trim_end()))
}

/// Returns the current path of the device with this persistent name.
fn find(name: &str) -> Option<PathBuf> {
    if !name.starts_with(LOOP) {
        return fs::canonicalize(Path::new(BY_ID).join(name)).ok();
    }
    let devices = fs::read_dir("/sys/block").ok()?.flatten();
    let mut devices = devices.filter_map(|d| d.file_name().into_string().ok());
    let device =
        devices.find(|d| loop_name(&format!("/sys/block/{d}")).as_deref() == Some(name))?;
    Some(Path::new("/dev").join(device))
}
