//! The file in `run_dir` that lists what the current run has set up.
//!
//! Each entry is saved before its step, so a crash leaves nothing unlisted. A reboot removes all
//! that the file lists, so the file needs no sync. Later versions must be able to read it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use repl_base::system::paths;
use repl_cluster::host::bounded;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::manager::node::service_run;
use serde::{Deserialize, Serialize};

use crate::say;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The service as it was started. The config file may have changed since.
    pub declared: ServiceConfig,
    /// The epoch in which the run began.
    pub epoch: Option<u64>,
    /// The device of each mount in `declared`, as far as the start has come.
    pub devices: Vec<PathBuf>,
    /// The mount points without symbolic links, in the order in which they were mounted.
    pub points: Vec<Point>,
    /// The host's uptime after the last mount.
    pub mounted_at: Duration,
    /// Whether everything is mounted, so that the units may start.
    pub is_ready: bool,
    /// Whether all units were started.
    pub is_running: bool,
}

/// A mount point, and the device whose file system belongs there.
#[derive(Debug, Serialize, Deserialize)]
pub struct Point {
    pub path: PathBuf,
    pub device: PathBuf,
}

impl Record {
    pub fn new(declared: &ServiceConfig, epoch: Option<u64>) -> Self {
        Self {
            declared: declared.clone(),
            epoch,
            ..Self::default()
        }
    }

    /// Returns `None` only if nothing is set up. After an error, the service may be running here.
    pub fn load(run_dir: &Path) -> io::Result<Option<Self>> {
        let file = service_run::path(run_dir);
        let (kind, why) = match bounded::read(&file).map(|bytes| serde_json::from_slice(&bytes)) {
            Ok(Ok(record)) => return Ok(Some(record)),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Ok(Err(error)) => (ErrorKind::InvalidData, error.to_string()),
            Err(error) => (error.kind(), error.to_string()),
        };
        Err(io::Error::new(
            kind,
            format!("cannot read {}: {why}", file.display()),
        ))
    }

    pub fn save(&self, run_dir: &Path) -> Result<(), String> {
        let file = service_run::path(run_dir);
        let write = || paths::replace(&file, serde_json::to_vec(self)?);
        write().map_err(|error| format!("cannot write {}: {error}", file.display()))
    }

    pub fn remove(run_dir: &Path) {
        // A record that stays only causes one more clean-up.
        let _ = fs::remove_file(service_run::path(run_dir));
    }

    /// Whether `new` has other units, addresses or mount points than this run.
    pub fn needs_start_for(&self, new: &ServiceConfig) -> bool {
        let old = &self.declared;
        let [before, after] = [old, new].map(|d| d.mounts.iter().map(|m| (&m.volume, &m.point)));
        before.ne(after)
            || (&old.units, &old.addresses, &old.interface)
                != (&new.units, &new.addresses, &new.interface)
            || old.sends_from_address != new.sends_from_address
    }

    /// Applies a changed config to a running service, if that needs no restart. A new probe may
    /// depend on a new address or unit, so it waits for those.
    pub fn adopt(&mut self, new: &ServiceConfig) {
        if self.declared.mounts == new.mounts && !self.needs_start_for(new) {
            self.declared = new.clone();
        } else {
            say("[service] has changed; that applies when the service next starts or moves");
        }
    }
}
