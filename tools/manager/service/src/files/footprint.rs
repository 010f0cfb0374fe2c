//! The footprint: all that the service uses outside its volumes, as the active host has it.
//!
//! [`opens`] and [`processes`] see the files in use, and [`named`] finds the paths in settings. The
//! [`build`] joins them. Each standby keeps a copy, [`compare`]s itself with it, and continues with
//! it after a failover.

mod accounts;
mod active;
pub mod build;
pub mod compare;
pub mod directories;
mod disks;
mod libraries;
mod look;
pub mod named;
pub mod neighbours;
pub mod opens;
pub(crate) mod processes;
mod references;
mod series;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use repl_base::system::shortage;
use repl_cluster::config::Node;
use repl_cluster::host::{bounded, durable};
use repl_cluster::manager::admin::inventory::Kind;
use serde::{Deserialize, Serialize};

use super::class::Site;
use super::packages::Packages;
use crate::view::ServiceUnits;
use accounts::Account;
use directories::Directory;
use look::{Look, Looks};
use neighbours::Neighbours;
use references::Reference;

/// The most files in a footprint, and the most uses. A package counts as a few.
const FILES_MAX: usize = 4000;
const PATH_BYTES_MAX: usize = 400;

/// Later versions must be able to read this, and so must 0.4.0, which refuses a further variant of
/// [`Reason`] or [`Look`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Footprint {
    /// The host that has observed this.
    pub host: String,
    /// The distribution of `host`.
    system: String,
    /// The files that were opened.
    uses: BTreeMap<PathBuf, Use>,
    /// A package's files are left out, unless they are settings or have been changed.
    pub files: BTreeMap<PathBuf, Item>,
    pub packages: BTreeMap<String, Package>,
    pub accounts: BTreeMap<String, Account>,
    /// The users and groups that carried files need.
    owners: BTreeSet<(Kind, String)>,
    /// Whether a limit has left files out.
    pub is_cut: bool,
    /// The directories to which the service writes.
    pub directories: BTreeMap<PathBuf, Directory>,
    /// The named files, as their settings spell them.
    references: BTreeMap<PathBuf, Reference>,
    /// The Unix time at which each carried certificate ends.
    certificate_ends: BTreeMap<PathBuf, i64>,
    /// The certificates of certbot that are not carried, each with the service's copy of its key.
    pub(super) copied_lineages: BTreeMap<PathBuf, PathBuf>,
    /// Whether the service has each path of `carry`. `files` also lists the missing ones.
    carried_roots: BTreeMap<PathBuf, bool>,
    /// The host's own files below a carried path that the service uses.
    used_own_files: BTreeSet<PathBuf>,
    /// The members of the listed units, including those that only the last active host had.
    members: BTreeSet<String>,
}

/// One process's use of a file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sighting {
    program: String,
    /// The two flags are unset while the file is open, and its mode is unknown.
    is_read: bool,
    is_written: bool,
}

impl Sighting {
    fn read_by(program: &str) -> Self {
        Self {
            program: program.to_owned(),
            is_read: true,
            is_written: false,
        }
    }

    /// Returns whether `other` has added anything.
    fn add(&mut self, other: &Self) -> bool {
        let before = (self.is_read, self.is_written);
        self.is_read |= other.is_read;
        self.is_written |= other.is_written;
        before != (self.is_read, self.is_written)
    }
}

pub(crate) type Sightings = Vec<(PathBuf, Sighting)>;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Use {
    sighting: Sighting,
    /// The month of the last use, counted from 1970.
    month: u64,
    /// The last active host that had the file. A file that is missing elsewhere is still needed.
    host: String,
    /// Whether the file was removed from that host.
    is_removed: bool,
    package: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Item {
    pub reason: Reason,
    pub package: Option<String>,
    /// `None` unless the standbys compare the file.
    look: Option<Look>,
    /// Whether somebody has changed this settings file of a package.
    is_edited: bool,
    /// Whether only root can change the directories above the file.
    is_fixed: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Package {
    /// `None` if the service has used the package on another host, and this one lacks it.
    pub version: Option<String>,
    pub reason: Reason,
}

/// Why a file belongs to the footprint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    Program,
    ReadBy(String),
    /// The program has never been seen to read it.
    WrittenBy(String),
    NamedIn(PathBuf),
    LinkTo(PathBuf),
    /// The directory is above this carried path.
    Above(PathBuf),
    Unit(String),
    JobsOf(String),
    Known,
    Listed,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Program => write!(f, "run by the service"),
            Self::ReadBy(program) => write!(f, "used by {program}"),
            Self::WrittenBy(program) => write!(f, "written by {program}"),
            Self::NamedIn(file) => write!(f, "named in {}", file.display()),
            Self::LinkTo(file) => write!(f, "a link to {}", file.display()),
            Self::Above(path) => write!(f, "the access to {}", path.display()),
            Self::Unit(unit) => write!(f, "a part of {unit}"),
            Self::JobsOf(account) => write!(f, "for the jobs of {account}"),
            Self::Known => write!(f, "a usual file of this server"),
            Self::Listed => write!(f, "listed in the config"),
        }
    }
}

/// Keeps the results that are slow to get from one survey or comparison to the next.
#[derive(Default)]
pub struct Examiner {
    packages: Packages,
    looks: Looks,
    neighbours: Neighbours,
    /// The units of the last survey.
    units: ServiceUnits,
    /// Why the last survey or comparison could not read a file.
    unread: Option<String>,
    /// Whether the cause may have hidden other files too, as a [`shortage`] does.
    is_incomplete: bool,
}

impl Examiner {
    /// Returns `None` if the path cannot be read, which does not mean that it is missing.
    fn look_at(&mut self, path: &Path) -> Option<Look> {
        let look = self.looks.at(path);
        // A link in the path has no error number. Its target is compared instead.
        if let Err(error) = &look
            && error.raw_os_error().is_some()
        {
            self.is_incomplete |= shortage::explains(error);
            self.unread = Some(format!("cannot read {path:?}: {error}"));
        }
        look.ok()
    }

    /// Returns `None` for a missing account. After an error, the whole result does not hold.
    fn account(&mut self, name: &str) -> Option<Account> {
        Account::find(name).unwrap_or_else(|error| {
            self.unread = Some(format!("cannot look up the account {name:?}: {error}"));
            self.is_incomplete = true;
            None
        })
    }

    /// Describes an input that the last survey or comparison could not read.
    pub fn fault(&self) -> Option<String> {
        self.packages.fault.clone().or(self.unread.clone())
    }

    /// Whether that result holds, apart from single unreadable files.
    pub fn is_reliable(&self) -> bool {
        self.packages.fault.is_none() && !self.is_incomplete
    }
}

impl Footprint {
    fn is_written(&self, path: &Path) -> bool {
        self.uses
            .get(path)
            .is_some_and(|used| used.sighting.is_written)
    }

    /// Whether the service has this carried file, if that is known.
    pub fn has_carried(&self, site: Site<'_>, path: &Path) -> Option<bool> {
        let root = site.carried_root(path)?;
        match self.carried_roots.get(root) {
            known if root == path => known.copied(),
            // The footprint also lists a file that the service has used only on another host.
            _ if self.files.contains_key(path) => Some(
                self.uses
                    .get(path)
                    .is_none_or(|used| used.host == self.host),
            ),
            known => known.filter(|_| !self.is_cut).map(|_| false),
        }
    }

    /// Adds the new uses of an unreliable survey. A file may not be opened again for months.
    pub fn with_uses_of(mut self, other: Self) -> Self {
        for (path, used) in other.uses {
            if self.uses.len() < FILES_MAX {
                self.uses.entry(path).or_insert(used);
            }
        }
        self
    }

    pub fn path(node: &Node) -> PathBuf {
        node.data_dir.join("footprint.json")
    }

    /// Returns the last footprint that this host has observed or received.
    pub fn load(node: &Node) -> Option<Self> {
        serde_json::from_slice(&bounded::read(Self::path(node)).ok()?).ok()
    }

    pub fn save(&self, node: &Node) -> io::Result<()> {
        durable::write_under_lock(&Self::path(node), &serde_json::to_vec(self)?)
    }
}
