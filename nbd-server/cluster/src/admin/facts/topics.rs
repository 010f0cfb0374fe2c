//! The kinds of fact, and their values.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::needs::Equipment;
use super::pacemaker::{NoView, View};
use super::{Facts, Topic};
use crate::admin::Problem;
use crate::admin::hardware::HardwareAddress;
use crate::admin::remount::{LastMounts, Remount};
use crate::admin::room::Outgrown;
use crate::config::Config;
use crate::config::history::History;
use crate::manager::admin::containers::Containers;
use crate::manager::admin::files::FilesReport;
use crate::manager::admin::inventory::{Servers, Step};
use crate::manager::admin::service::ServiceReport;
use crate::manager::config::service::ServiceConfig;

/// A checksum or a version for each path or program.
pub(crate) type Entries = BTreeMap<String, String>;

pub(crate) const CONFIG_FILE: Topic<ConfigFile> = Topic::new("config-file", "settings", 10);
pub(crate) const LOADED: Topic<Loaded> = Topic::new("loaded", "settings", 0);
/// `None` while `auto-failover` does not run.
pub(crate) const SUPERVISOR: Topic<Option<Supervisor>> = Topic::new("supervisor", "settings", 0);
/// Empty while `auto-failover` does not run.
pub(crate) const FOOTPRINT: Topic<FilesReport> = Topic::new("footprint", "local files", 0);
/// Empty while `auto-failover` does not run.
pub(crate) const OFFER: Topic<Vec<Problem>> = Topic::new("offer", "ports and trunks", 0);
/// Empty while `auto-failover` does not run.
pub const HARDWARE: Topic<Vec<HardwareAddress>> = Topic::new("hardware", "interfaces", 0);
/// The units that `repld` would lack after a boot.
pub const NOT_ENABLED: Topic<Vec<String>> = Topic::new("not-enabled", "enabled units", 30);
/// Whether Pacemaker manages the node.
pub(crate) const PACEMAKER: Topic<bool> = Topic::new("pacemaker", "cluster managers", 30);
/// The latest answer of `replicator-pacemaker@.service`.
pub const PACEMAKER_VIEW: Topic<View> = Topic::new("pacemaker-view", "resources", 10);
/// [`View::risks`] of the last view.
pub(crate) const RISKS: Topic<Vec<Problem>> = Topic::new("risks", "resources", 10);
pub(crate) const EQUIPMENT: Topic<Equipment> = Topic::new("equipment", "programs", 30);
/// The settings and crontabs that the service uses.
pub(crate) const FILES: Topic<Entries> = Topic::new("files", "local files", 30);
/// Further settings. Hosts may have good reasons to differ in them.
pub(crate) const HOST_FILES: Topic<Entries> = Topic::new("host-files", "local files", 60);
pub(crate) const CONTAINERS: Topic<Containers> = Topic::new("containers", "containers", 30);
pub(crate) const MEDIA: Topic<Entries> = Topic::new("media", "sounds", 300);
pub(crate) const VERSIONS: Topic<Entries> = Topic::new("versions", "versions", 60);
/// The versions and settings of the servers that are not in [`VERSIONS`] and [`FILES`].
pub(crate) const SERVERS: Topic<Servers> = Topic::new("servers", "versions", 30);
/// The mount points of network file systems inside the service's directories.
pub const SHARES: Topic<BTreeSet<String>> = Topic::new("shares", "shares", 30);
/// The storage that cannot hold the full stores.
pub(crate) const ROOM: Topic<Vec<Outgrown>> = Topic::new("room", "free space and stores", 60);
/// The devices that are in use. Empty under `auto-failover`, which sets them up itself.
pub const MOUNTS: Topic<Vec<Remount>> = Topic::new("mounts", "mounts", 10);
/// The mount points that `/etc/fstab` gives the mount helper for this resource.
pub(crate) const FSTAB: Topic<Vec<String>> = Topic::new("fstab", "mounts", 60);
pub const LAST_MOUNTS: Topic<Option<LastMounts>> = Topic::new("last-mounts", "mounts", 0);

/// Follows a program's name in [`VERSIONS`], for a server that has not restarted since its upgrade.
pub(crate) const STILL_RUNNING: &str = " (running)";
/// The version of a server whose unit exists without it.
pub(crate) const NOT_INSTALLED: &str = "none";

/// The config file as it is on the disk, and the progress of `replctl protect`, which edits it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ConfigFile {
    /// A checksum for each top-level key. Empty if the host's version has none.
    pub(crate) sections: BTreeMap<String, u32>,
    /// A checksum for each key of `[service]`.
    pub(crate) service_keys: BTreeMap<String, u32>,
    /// The sections whose changes wait for `adjust`.
    pub(crate) not_loaded: BTreeSet<String>,
    pub(crate) storage_digest: Option<u32>,
    pub(crate) step: Step,
    #[serde(default)]
    pub(crate) history: History,
    /// The node's epoch and last record when `protect` returned the service to local directories.
    #[serde(default)]
    pub(crate) reverted_at: Option<(u64, u64)>,
    /// The epoch in which `protect` has first finished on the host. Up to 0.6.0, it is not recorded.
    #[serde(default)]
    pub(crate) protected_in_epoch: Option<u64>,
    /// The epoch in which a revert has taken the host out as a standby.
    #[serde(default)]
    pub(crate) left_in_epoch: Option<u64>,
}

/// The settings with which the host runs, as far as a failover depends on them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Loaded {
    /// `None` if the host's version does not tell.
    pub(crate) has_notify: Option<bool>,
    pub(crate) has_backup: bool,
    pub(crate) service: Option<LoadedService>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LoadedService {
    pub(crate) addresses: BTreeSet<IpAddr>,
    pub(crate) units: BTreeSet<String>,
    /// The paths that the observers leave out.
    pub(crate) skipped: BTreeSet<PathBuf>,
    pub(crate) sends_from_address: bool,
    #[serde(default)]
    pub(crate) recovers_calls: bool,
    pub(crate) probe_digest: u32,
    pub(crate) storage_digest: u32,
}

impl Loaded {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            has_notify: Some(config.notify.is_some()),
            has_backup: config.nodes.iter().any(|node| node.backup().is_some()),
            service: config.service.as_ref().map(LoadedService::of),
        }
    }
}

impl LoadedService {
    pub(crate) fn of(service: &ServiceConfig) -> Self {
        Self {
            addresses: service.addresses.iter().map(|address| address.ip).collect(),
            units: service.units.iter().cloned().collect(),
            skipped: service.uncompared_paths().cloned().collect(),
            sends_from_address: service.sends_from_address,
            recovers_calls: service.recovers_calls,
            probe_digest: service.probe_digest(),
            storage_digest: service.storage_digest(),
        }
    }
}

/// The settings of the running `auto-failover`, which can be older than those of `repld`.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Supervisor {
    pub(crate) storage_digest: Option<u32>,
    pub(crate) probe_digest: Option<u32>,
    pub(crate) has_provider: bool,
    /// Whether the service's fault names a database.
    #[serde(default)]
    pub(crate) has_database_fault: bool,
}

impl Supervisor {
    pub(crate) fn of(report: &ServiceReport) -> Self {
        Self {
            storage_digest: report.storage_digest,
            probe_digest: report.probe_digest,
            has_provider: report.routing.is_some(),
            has_database_fault: report.causes().faulty_units.iter().any(|fault| {
                let databases = servers::all().filter(|profile| profile.is_database);
                let mut units = databases.flat_map(|profile| profile.units);
                units.any(|unit| fault.contains(unit.stem()))
            }),
        }
    }
}

impl Facts {
    /// Returns the volumes that are mounted or otherwise in use on the host.
    ///
    /// # Errors
    /// The reason why that is unknown.
    pub fn used_volumes(&self) -> Result<Vec<String>, String> {
        let devices = self.get(&MOUNTS)?.into_iter();
        Ok(devices.map(|device| device.volume).collect())
    }

    /// Notes that Pacemaker manages the host.
    pub fn set_pacemaker(&mut self) {
        self.set(&PACEMAKER, Ok(true));
    }

    /// Replaces the host's view with one that the caller has just got.
    pub fn set_pacemaker_view(&mut self, view: Result<View, NoView>) {
        self.set_pacemaker();
        if let Ok(View {
            risks: Some(risks), ..
        }) = &view
        {
            self.set(&RISKS, Ok(risks.clone()));
        }
        self.set(&PACEMAKER_VIEW, view.map_err(String::from));
    }

    /// Discards a view whose observation began more than `age` ago.
    pub fn expire_pacemaker_view(&mut self, age: Duration) {
        if let Some(fact) = self.0.get_mut(PACEMAKER_VIEW.name)
            && fact.age_seconds > age.as_secs()
        {
            fact.seen = Err(NoView::Late.into());
        }
    }
}
