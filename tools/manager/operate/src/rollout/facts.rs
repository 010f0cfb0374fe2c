//! The state of the hosts, as the planner gets it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use repl_cluster::admin::adjusted::{Line, Meaning};
use repl_cluster::admin::paths::PathStatus;
use repl_cluster::config::Config;
use repl_cluster::config::history::History;
pub use repl_cluster::manager::node::protection::task_path;
use serde::{Deserialize, Serialize};

use super::companions::Companion;
use super::remote_file::RemoteFile;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Facts {
    /// The config with which this host has run so far.
    pub loaded: String,
    /// `loaded` with the requested change of class.
    pub loaded_with_change: Option<String>,
    /// The mode of a new config file.
    pub mode: u32,
    /// This host comes first.
    pub hosts: Vec<Host>,
    /// The hosts without a login, each with the reason.
    pub unreached: BTreeMap<String, String>,
    pub primary: Option<Primary>,
    /// The paths of each data host that has answered.
    pub paths: BTreeMap<String, Vec<PathStatus>>,
    pub is_in_maintenance: bool,
    /// Whether `service stop` is in force.
    pub is_stopped: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Primary {
    pub name: String,
    pub volumes: Vec<String>,
    /// The connected members, with the Primary itself.
    pub members: Vec<String>,
}

/// One host that ssh has reached.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Host {
    pub name: String,
    pub file: RemoteFile,
    /// The text of `file` with the requested change of class.
    pub file_with_change: Option<String>,
    pub history_file: RemoteFile,
    pub task: Option<Task>,
    pub answer: Answer,
    /// The output of `uname -n`.
    pub host_name: String,
    /// Whether `replctl create` has run there.
    pub has_node: bool,
    pub is_supervised: bool,
    pub has_backup_timer: bool,
    pub loses_points: bool,
    /// The new directories of `[service]` that are files there, or lead through a link.
    pub unfit_directories: Vec<PathBuf>,
    /// The files that go with the config, each with the host's present one.
    #[serde(skip)]
    pub companions: Vec<(Companion, RemoteFile)>,
    /// The same for the secret, on a host without a node.
    #[serde(skip)]
    pub secret: Option<(Companion, RemoteFile)>,
}

/// The result of a host's own `adjust --dry-run` with the new config.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    Preview(Vec<Line>),
    /// Only `replctl` has checked the file.
    #[default]
    RepldIsStopped,
    NotInstalled(String),
    Refused(String),
}

/// Work beyond `adjust`. It is recorded on its host before the first change, because the state
/// alone would not show it: an operator, too, may have stopped `auto-failover`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Task {
    /// The active host copies new directories to the volume.
    Copy,
    /// A standby runs `protect` for new directories.
    Join,
    /// A new host creates its node.
    Create,
}

impl Task {
    /// Returns the contents of the file at [`task_path`].
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Join => "join",
            Self::Create => "create",
        }
    }
}

impl Facts {
    /// Returns the config with which this host has run so far, or else the `new` one.
    pub(super) fn running(&self, new: &Config) -> Config {
        Config::parse(&new.file, &self.loaded).unwrap_or_else(|_| new.clone())
    }

    pub(super) fn primary_host(&self) -> Option<&Host> {
        let name = &self.primary.as_ref()?.name;
        self.hosts.iter().find(|host| host.name == *name)
    }
}

impl Host {
    pub(super) fn config(&self) -> Option<Config> {
        Config::from_bytes(&self.file.path, self.file.bytes.as_ref()?).ok()
    }

    pub(super) fn history(&self) -> History {
        History::parse(self.history_file.bytes.as_deref().unwrap_or_default())
    }

    pub(super) fn preview(&self) -> Option<&[Line]> {
        match &self.answer {
            Answer::Preview(lines) => Some(lines),
            _ => None,
        }
    }

    pub(super) fn has_previewed(&self, wanted: &Meaning) -> bool {
        let mut lines = self.preview().unwrap_or_default().iter();
        lines.any(|line| line.meaning == *wanted)
    }
}
