//! The question whether a host has the room for a command, and its answer.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The changes that a command makes to one host's files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Need {
    /// The volumes that are added or grow, by name.
    pub sizes: BTreeMap<String, Size>,
    /// The data that the volumes get, by name.
    pub data: BTreeMap<String, Data>,
    /// Whether a resync collects the data in its stage, before the stores get it.
    pub is_staged: bool,
    /// The path and the size in bytes of a new undo file.
    pub undo_file: Option<(PathBuf, u64)>,
}

/// The new size of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    /// The size.
    pub bytes: u64,
    /// The place of the store, if the volume is new. The host may not have the new config yet.
    pub store: PathBuf,
}

/// The data that a store gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Data {
    /// Data that replaces the store's contents, and can use their space.
    Contents {
        /// The amount.
        bytes: u64,
    },
    /// Writes beside the store's contents.
    Writes {
        /// The amount.
        bytes: u64,
        /// The part that may go to places without data.
        new_bytes: u64,
    },
}

/// A host's room for a [`Need`]. The texts do not name the host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outlook {
    /// The disks and pools that the command itself would fill, each with the remedy.
    pub refusals: Vec<String>,
    /// Those that cannot hold the stores once these are full, or that cannot be examined.
    pub warnings: Vec<String>,
    /// The space that each volume's store takes now. A store that is not sparse has no entry.
    pub used_bytes: BTreeMap<String, u64>,
}

/// Storage that a host's files can outgrow. Sizes would change all the time, so it has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Outgrown {
    /// The file system of this file.
    FileSystem(PathBuf),
    /// The thin pool with this name.
    Pool(String),
}
