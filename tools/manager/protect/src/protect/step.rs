//! The steps of `protect` and `protect --revert`, as data.

use std::path::PathBuf;

use repl_base::procedure;
use repl_cluster::manager::config::service::VolumeMount;

use super::args::Keep;
use super::facts::Progress;

/// One change of this host. Repeating it is harmless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// Writes the record, with the config that the operator has accepted.
    Begin {
        progress: Progress,
        additions: String,
        digest: String,
    },
    Record(Progress),
    /// Records that this host is protected.
    Finish,
    /// Records that this host is not protected.
    Forget,

    AwaitIdle,
    StopSupervisor,
    DisableSupervisor,
    /// Enables `auto-failover` for the next boot.
    EnableSupervisor,
    ReloadSupervisor,
    /// Starts `auto-failover`, even if the release of this command's mounts fails.
    ResumeSupervisor {
        enables: bool,
        releases: bool,
    },
    /// Enables and starts `auto-failover`, and waits for the service. A failure clears `can_start`.
    StartService,
    /// Enables and starts `auto-failover`, and waits for its report.
    StartStandby,
    /// Waits until the named host counts this one as a standby.
    AwaitNotice(String),
    AwaitComparison,

    RecordProjects(Vec<String>),
    DisableUnits(Vec<String>),
    /// Disables the units, and stops them and their stray processes at a moment without calls.
    RetireUnits(Vec<String>),
    /// Disables and stops the service's units at once.
    StopUnits,
    /// Restores the units of a service that has never moved, even if the config cannot be written.
    RestoreUnits {
        removes_section: bool,
    },
    /// Restores the addresses and the units after the data has come back.
    StartLocally,

    Promote,
    Demote,
    /// Mounts a volume, and formats it first if it is blank.
    Prepare(VolumeMount),
    /// Mounts the volumes that have a file system.
    MountAll,
    Unmount,

    /// Turns the copies of an earlier run into drafts, unless the service has written to one.
    WithdrawUnused,
    /// Turns all directories into drafts, on which no host can start.
    WithdrawAll,
    ChooseDirectories(Option<Keep>),
    CopyLive,
    CopyLast {
        probe_file: Option<PathBuf>,
    },
    Publish,
    NameLeftBehind,
    /// Gives the local directories the volumes' data, and records the stage `Returned`.
    CopyBack,

    /// Writes the section, with the settings that `protect` adds.
    WriteConfig,
    WriteSectionOnly,
    RemoveSection,
    RemoveDropIns,
    /// After an edit that the plan has not shown, fails if `is_required`, and otherwise only warns.
    ReloadRepld {
        is_required: bool,
    },

    HangUp,
    AwaitRecoveryHooks,
    RestartFreeswitch,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) line: Option<String>,
    pub(super) change: Change,
}

impl procedure::Step for Step {
    fn line(&self) -> Option<String> {
        self.line.clone()
    }

    fn needs_rescue(&self) -> bool {
        matches!(
            self.change,
            Change::StopSupervisor
                | Change::DisableSupervisor
                | Change::StartService
                | Change::RetireUnits(_)
                | Change::RestoreUnits { .. }
                | Change::StartLocally
        )
    }
}

/// A list of steps under construction.
#[derive(Default)]
pub(super) struct Steps(pub(super) Vec<Step>);

impl Steps {
    /// Adds the first change of a new line.
    pub(super) fn line(&mut self, line: impl Into<String>, change: Change) -> &mut Self {
        self.0.push(Step {
            line: Some(line.into()),
            change,
        });
        self
    }

    /// Adds changes without a line.
    pub(super) fn then(&mut self, changes: impl IntoIterator<Item = Change>) -> &mut Self {
        self.0.extend(
            changes
                .into_iter()
                .map(|change| Step { line: None, change }),
        );
        self
    }
}
