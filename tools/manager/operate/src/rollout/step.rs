//! The changes of which a plan consists. Each is harmless when it is repeated.

use std::path::PathBuf;

use repl_base::procedure;
use repl_base::system::systemd;
use repl_cluster::admin::adjusted::{Line, Meaning};
use repl_cluster::config::Config;

use super::facts::Task;
use super::remote_file::{Keep, RemoteFile, word};

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Step {
    pub host: String,
    pub action: Action,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Action {
    /// Gives the volume the first contents of carried paths.
    Seed(Vec<PathBuf>),
    Record(Option<Task>),
    /// Makes the host start its `auto-failover` by itself once this command is gone.
    ArmRescue,
    StopSupervisor,
    /// Starts `auto-failover`, and removes the rescue.
    Release,
    Write {
        old: RemoteFile,
        bytes: Vec<u8>,
        mode: u32,
        keep: Keep,
    },
    /// Runs the checks of `protect`. They need the installed file, and stopped standbys. After a
    /// refusal the host gets these files and this record back.
    CheckCopy {
        files: Vec<RemoteFile>,
        task: Option<Task>,
    },
    Protect,
    Adjust {
        discards_points: bool,
        timeout_seconds: Option<u64>,
        planned: Planned,
    },
    CreateNode,
    /// Makes the named node a member, and waits for its first copy.
    Admit(String),
    EnableBackup,
}

impl Action {
    pub(super) fn on(self, host: &str) -> Step {
        Step {
            host: host.to_owned(),
            action: self,
        }
    }
}

impl procedure::Step for Step {
    fn line(&self) -> Option<String> {
        let text = match &self.action {
            Action::Record(_)
            | Action::ArmRescue
            | Action::CheckCopy { .. }
            | Action::Write {
                keep: Keep::Not, ..
            } => return None,
            Action::Seed(_) => "put the carried files on the volume",
            Action::StopSupervisor => "stop auto-failover",
            Action::Release => "make sure that auto-failover runs",
            Action::Write { old, .. } => &format!("install {}", word(&old.path)),
            Action::Protect => "replctl protect",
            Action::Adjust { .. } => "replctl adjust",
            Action::CreateNode => "create and start the node",
            Action::Admit(name) => &format!("replctl replace {name}"),
            Action::EnableBackup => "replctl backup --enable",
        };
        Some(format!("{}: {text}", self.host))
    }
}

/// The work of this command that a host's `adjust` would report as left to do.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Planned {
    pub has_task: bool,
    pub files: Vec<PathBuf>,
}

impl Planned {
    /// Returns the texts of the other lines.
    pub(super) fn rest(&self, lines: &[Line]) -> Vec<String> {
        let rest = lines.iter().filter(|line| match &line.meaning {
            Meaning::AwaitsAllNodes => false,
            Meaning::NewData | Meaning::AwaitsStart => !self.has_task,
            Meaning::LacksFile { path } => !self.files.contains(path),
            _ => true,
        });
        rest.map(|line| line.text.clone()).collect()
    }
}

/// Returns the unit that runs `[service]`.
pub(super) fn failover_unit(config: &Config) -> Option<String> {
    let unit = systemd::repld_unit(config).filter(|_| config.service.is_some())?;
    Some(unit.replace("repld@", "replicator-failover@"))
}
