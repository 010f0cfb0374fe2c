//! All that the planners know of the hosts and of the backup.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_cluster::manager::admin::placement::Orders;
use repl_cluster::manager::admin::service::Phase;
use repl_service::backups::description::Volume;
use serde::{Deserialize, Serialize};

use super::args::Request;
use super::progress::Progress;

/// The state of the cluster, as this host sees it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Facts {
    pub(super) me: String,
    pub(super) resource: String,
    pub(super) data_dir: PathBuf,
    pub(super) config_file: PathBuf,
    /// The start of each advised command.
    pub(super) replctl: String,
    pub(super) unix_ms: u64,
    pub(super) stage: Stage,
    pub(super) progress: Option<Progress>,
    /// Whether the config has `[service]`.
    pub(super) has_section: bool,
    /// Whether the config has `[service]` or `[failover]`.
    pub(super) has_failover: bool,
    /// Whether systemd's units read this config.
    pub(super) has_units: bool,
    /// With a section, whether `failover_unit` is in use. Without one, whether Pacemaker is.
    pub(super) has_manager: bool,
    pub(super) failover_unit: String,
    /// The phase of the service on this host, if `auto-failover` runs.
    pub(super) phase: Option<Phase>,
    pub(super) orders: Orders,
    /// Whether the cluster has never had a Primary.
    pub(super) is_new: bool,
    pub(super) primary: Option<String>,
    pub(super) is_rewinding: bool,
    /// How much can be written before a mark expires. `None` if this node cannot set marks.
    pub(super) undo_bytes: Option<u64>,
    /// The marks with which restores began, on any host. The latest is last.
    pub(super) marks: Vec<Mark>,
    pub(super) volumes: Vec<OwnVolume>,
    pub(super) others: Vec<OtherHost>,
    /// One message for each host that has not answered.
    pub(super) silent: Vec<String>,
    /// The refusal, if another host is moving the data.
    pub(super) unfinished_elsewhere: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct OtherHost {
    pub(super) name: String,
    pub(super) answers: bool,
    pub(super) phase: Option<Phase>,
}

/// A volume of this cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct OwnVolume {
    pub(super) name: String,
    pub(super) size_bytes: u64,
    pub(super) is_read_only: bool,
    pub(super) user: User,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum User {
    #[default]
    Nobody,
    Restore,
    /// The volume is attached on this host and not mounted. A restore of 0.4.0 leaves an image so.
    Device,
    /// A service has mounted the volume on this host.
    Mount,
    /// Any other NBD client.
    Client,
}

/// The chosen backup, compared with this host.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Backup {
    pub(super) id: String,
    pub(super) short_id: String,
    pub(super) time: String,
    /// The description for the operator.
    pub(super) text: String,
    pub(super) warnings: Vec<Problem>,
    /// Whether the backup has a config.
    pub(super) is_described: bool,
    pub(super) volumes: Vec<Volume>,
    pub(super) settings: Settings,
    /// The volumes of the service after the restore.
    pub(super) service_volumes: Vec<String>,
    /// The directories of the service that the backup's config does not list.
    pub(super) later_directories: Vec<PathBuf>,
    /// The file systems that are mounted now, by the names of their volumes.
    pub(super) mounted: BTreeMap<String, Mounted>,
    /// One refusal for each local disk that lacks room.
    pub(super) shortages: Vec<String>,
    /// `Some` if the service is new on this host.
    pub(super) setup: Option<Setup>,
}

/// The backup's local settings.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) exist: bool,
    /// The files that differ from this host's.
    pub(super) differing: Vec<PathBuf>,
    /// The reasons why some of those cannot be replaced.
    pub(super) obstacles: Vec<String>,
}

/// The present file system of a volume.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Mounted {
    /// The capacity of the empty file system.
    pub(super) bytes: u64,
    pub(super) inodes: u64,
    /// The immutable and append-only files, relative to the root.
    pub(super) locked: Vec<String>,
    /// The mount point, unless only the restore has mounted the volume.
    pub(super) point: Option<PathBuf>,
    pub(super) holds_download: bool,
}

/// The setup of a service that is new on this host.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Setup {
    /// The additions to the config, as the plan shows them.
    pub(super) text: String,
    pub(super) units: Vec<String>,
    pub(super) directories: Vec<PathBuf>,
    /// The sections of the config file that `repld` has not loaded.
    pub(super) not_loaded: Vec<String>,
    /// The reasons why the config cannot be written.
    pub(super) obstacles: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) record: String,
    /// The name has the date of the restore.
    pub(super) name: String,
}

impl Facts {
    pub(super) fn command(&self, arguments: &str) -> String {
        format!("{} {arguments}", self.replctl)
    }

    /// Returns the host on which the service runs.
    pub(super) fn active(&self) -> Option<&str> {
        let others = self.others.iter().map(|host| (&host.name, host.phase));
        let mut hosts = [(&self.me, self.phase)].into_iter().chain(others);
        Some(hosts.find(|(_, phase)| *phase == Some(Phase::Running))?.0)
    }

    pub(super) fn volume(&self, name: &str) -> Option<&OwnVolume> {
        self.volumes.iter().find(|volume| volume.name == name)
    }

    pub(super) fn user(&self, name: &str) -> User {
        self.volume(name).map_or(User::Nobody, |volume| volume.user)
    }

    pub(super) fn download_dir(&self, request: &Request) -> PathBuf {
        let place = request.scratch.as_ref().unwrap_or(&self.data_dir);
        place.join(format!("{}.download", self.resource))
    }
}

impl Backup {
    pub(super) fn names(&self) -> Vec<String> {
        self.volumes.iter().map(|v| v.name.clone()).collect()
    }
}

/// Returns the directory for the backup's config, and for the settings that a restore replaces.
pub(super) fn aside(config_file: &Path) -> PathBuf {
    config_file.with_extension("restore")
}

/// Returns the file in which the backup's config is kept.
pub(super) fn old_config(config_file: &Path) -> PathBuf {
    aside(config_file).join("config.toml")
}
