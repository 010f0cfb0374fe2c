//! All that the planners know of the hosts.

use std::path::PathBuf;

use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_cluster::manager::config::service::VolumeMount;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Facts {
    pub(super) me: String,
    /// The beginning of each command in a message.
    pub(super) replctl: String,
    pub(super) config_file: PathBuf,
    /// Whether `adjust --all` runs this command, and goes on to the other hosts by itself.
    #[serde(default)]
    pub(super) is_nested: bool,
    pub(super) progress: Progress,
    #[serde(default)]
    pub(super) milestone: Milestone,
    /// Whether an unfinished run may have given its copies their final names.
    pub(super) has_published: bool,
    /// Whether the config file has `[service]`.
    pub(super) has_section: bool,
    pub(super) is_primary: bool,
    /// False also if `repld` does not answer.
    pub(super) has_quorum: bool,
    pub(super) order: Option<Order>,
    pub(super) supervisor: Supervisor,
    /// The other data hosts that have answered.
    pub(super) peers: Vec<Peer>,
    /// One message for each host that has not answered.
    pub(super) silent: Vec<String>,
    /// The refusal if another host is moving the data.
    pub(super) unfinished: Option<String>,
    /// Whether another host has taken the service back to its local directories without this one.
    #[serde(default)]
    pub(super) has_missed_revert: bool,
    pub(super) survey: Survey,
}

/// The fields of the [`Record`](super::record::Record) that choose the way back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) stage: Stage,
    pub(super) adds_section: bool,
    pub(super) was_supervised: bool,
    pub(super) was_primary: bool,
    pub(super) is_shared: bool,
    pub(super) can_start: bool,
}

/// How far the last command has come in a return to the local directories. The way back does not
/// repeat these steps, because the operator may have changed their result since.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Milestone {
    #[default]
    None,
    /// `auto-failover` and the units have been disabled and stopped.
    Stopped,
    /// The local units have been started. Only the clean-up of the volumes is left.
    Back,
}

/// An operator's order that keeps the service as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Order {
    Maintenance,
    Stop,
}

/// The service, as the `auto-failover` of one host reports it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Service {
    #[default]
    Unsupervised,
    /// Stopped, stopping, or starting again after a failure.
    Down,
    Starting,
    Running,
}

/// This host's `auto-failover`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Supervisor {
    pub(super) unit: String,
    pub(super) is_enabled: bool,
    /// Whether the unit is active or enabled.
    pub(super) is_in_use: bool,
    pub(super) service: Service,
    /// Whether the service runs here, with all directories of the section on the volumes.
    pub(super) serves_all: bool,
    pub(super) recovers_calls: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) stage: Stage,
    pub(super) is_primary: bool,
    pub(super) service: Service,
    pub(super) has_section: bool,
    /// Whether its section is that of this run.
    pub(super) has_same_section: bool,
}

/// The results of the slow checks, which depend on the [`Route`](super::plan::Route). The way back
/// needs none of them.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Survey {
    pub(super) summary: String,
    pub(super) warnings: Vec<Problem>,
    /// The subjects of the operator's tasks in a short summary. `None` with the full summary.
    pub(super) tasks: Option<Vec<String>>,
    /// The text that the config gets.
    pub(super) additions: String,
    /// Whether the config file declares the service of this run already.
    pub(super) is_configured: bool,
    pub(super) mounts: Vec<VolumeMount>,
    /// The service's units, and those that would start them.
    pub(super) units: Vec<String>,
    /// The file of Asterisk that lacks the probe's endpoint.
    pub(super) probe_file: Option<PathBuf>,
    /// Whether the active host has a list of its files, with which a standby compares itself.
    pub(super) has_footprint: bool,
    /// The directories that wait for their copy, and that the section of this run lacks.
    pub(super) uncopied: Vec<PathBuf>,
    /// The immutable or append-only paths that the run has to change.
    pub(super) immutable: Vec<PathBuf>,
    /// The volumes' files outside the directories. `None` if a volume is not mounted.
    pub(super) left_behind: Option<Vec<PathBuf>>,
    /// Whether the service uses the mount points themselves, so that a revert copies nothing.
    #[serde(default)]
    pub(super) has_only_mounts: bool,
    pub(super) reload: Reload,
}

/// The effects of a reload of `repld` that come from the operator's edits.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Reload {
    /// The changes outside `[service]`.
    pub(super) edits: Vec<String>,
    /// Whether `[service]` changes in more than `recover_calls`.
    pub(super) changes_service: bool,
    pub(super) loses_points: bool,
    /// Identifies the operator's settings, so that a later edit is noticed.
    pub(super) digest: String,
}

impl Facts {
    pub(super) fn command(&self, arguments: &str) -> String {
        format!("{} {arguments}", self.replctl)
    }
}
