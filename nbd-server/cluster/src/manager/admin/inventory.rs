//! The read-only query with which `replctl protect` compares the hosts of the data nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::admin::{Code, Status};

/// The most units, and the most accounts, in one query.
pub const NAMES_MAX: usize = 256;
/// How long a host may take to ask systemd and its user database.
pub const WORK: Duration = Duration::from_secs(30);

/// The two kinds of file owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A user.
    User,
    /// A group.
    Group,
}

/// A user or a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Whether this is a user or a group.
    pub kind: Kind,
    /// The name.
    pub name: String,
    /// The id that the service's files have.
    pub id: u32,
}

/// The units and accounts that a service needs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// The full names of the units.
    pub units: Vec<String>,
    /// The owners of the files.
    pub accounts: Vec<Account>,
    /// Whether the answer is to have the [`Traits`] for those units and accounts.
    pub wants_traits: bool,
    /// An address of the asking host, for [`Inventory::near`].
    pub neighbour: Option<IpAddr>,
}

/// The parts of a service that are not replicated, but must be equal on all hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traits {
    /// The version of each program.
    pub versions: BTreeMap<String, String>,
    /// A checksum for each path.
    pub files: BTreeMap<String, String>,
    /// The servers that 0.4.0 does not compare.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub servers: Servers,
    /// The reason for each part that could not be read. The other fields are incomplete then.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<String>,
}

/// The traits of each server, by the name of its profile. `None` if its unit runs another server.
pub type Servers = BTreeMap<String, Option<ServerTraits>>;

/// The traits of one server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerTraits {
    /// The version of each program.
    pub versions: BTreeMap<String, String>,
    /// A checksum for each path.
    pub files: BTreeMap<String, String>,
}

impl Traits {
    /// Moves the traits of all servers into `versions` and `files`.
    #[must_use]
    pub fn flattened(mut self) -> Self {
        for server in std::mem::take(&mut self.servers).into_values().flatten() {
            self.versions.extend(server.versions);
            self.files.extend(server.files);
        }
        self
    }

    /// Keeps only the checksums of the wanted paths.
    pub fn retain_files(&mut self, is_wanted: impl Fn(&str) -> bool) {
        let servers = self.servers.values_mut().flatten();
        for files in servers
            .map(|server| &mut server.files)
            .chain([&mut self.files])
        {
            files.retain(|path, _| is_wanted(path));
        }
    }
}

/// One account of a query, as a host has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The id of the account's name, if the host has that name.
    pub id: Option<u32>,
    /// The name of the account's id, if the host uses that id.
    pub name: Option<String>,
}

/// The step that `replctl protect` has reached on a host. It is recorded before its first change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// The command has not run, or was undone.
    #[default]
    Idle,
    /// The local directories have the newest data, and are being copied.
    Copying,
    /// The volumes have the data, and `auto-failover` is being started.
    Starting,
    /// This host is being set up for a service that another host has protected.
    Joining,
    /// Nothing is left to do on this host.
    Protected,
    /// `--revert` takes this host out, and another host keeps the service.
    Leaving,
    /// `--revert` copies the data from the volumes to the local directories.
    Returning,
    /// The local directories have the newest data again, and the units are being started.
    Returned,
    /// `replctl restore` has a checked backup, and replaces the data of the volumes.
    Restoring,
}

impl Step {
    /// Returns the arguments of `replctl` that finish the step, unless it is a final one.
    #[must_use]
    pub fn continuation(self) -> Option<&'static str> {
        match self {
            Self::Idle | Self::Protected => None,
            Self::Copying | Self::Starting | Self::Joining => Some("protect"),
            Self::Leaving | Self::Returning | Self::Returned => Some("protect --revert"),
            Self::Restoring => Some("restore"),
        }
    }
}

/// The spare addresses of some nodes, by name.
pub type Spares = BTreeMap<String, Vec<SocketAddr>>;

/// A host's answer to a [`Query`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// Each unit that systemd cannot start, with its load state, such as `not-found`.
    pub unusable_units: Vec<(String, String)>,
    /// The accounts, in the order of the query.
    pub accounts: Vec<Found>,
    /// Some ids that no user and no group has.
    pub spare_ids: BTreeSet<u32>,
    /// The text of `[service]` and `[failover]` in the config file. Empty if it has neither.
    pub section: String,
    /// The progress of `replctl protect`.
    pub step: Step,
    /// Empty unless the query wants them.
    pub traits: Traits,
    /// A checksum for each top-level key of the config file.
    pub settings: BTreeMap<String, u32>,
    /// The sections of that file whose changes wait for `adjust`. Only a current `repld` knows them.
    pub not_loaded: Option<BTreeSet<String>>,
    /// The host's address towards [`Query::neighbour`].
    pub near: Option<IpAddr>,
    /// The spare addresses in the config file, for each node that has some.
    pub spares: Spares,
}

/// Whether a node's report asks for `replctl protect` on `host`.
#[must_use]
pub fn awaits_protect(report: &Status, host: &str) -> bool {
    let findings = report.findings.iter();
    let open = findings.filter(|finding| finding.is(Code::Unprotected));
    open.flat_map(|finding| &finding.advice)
        .any(|step| step.host == host)
}
