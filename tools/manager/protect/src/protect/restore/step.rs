//! The steps of a restore, and of the ways out of an interrupted one.

use std::path::PathBuf;

use repl_base::procedure;
use repl_cluster::manager::admin::placement::Switch;

use super::progress::{Progress, State};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Download(PathBuf),
    DeleteDownload(PathBuf),
    /// Checks the cluster again, and records the restore.
    Begin(Box<Progress>),
    /// Records the order of [`Self::Stop`].
    NoteStop,
    Stop,
    StopSupervisor,
    /// Takes the Primary's role from another host's supervisor.
    MoveHere,
    /// Makes a node that never had a Primary the only member.
    FoundCluster,
    Promote,
    /// Attaches a volume, and checks its file system.
    Open(String),
    Mark,
    Reach(State),
    Withdraw(String),
    Fill(String),
    Publish(String),
    /// Detaches a volume, unless the supervisor has taken it over.
    Release(String),
    /// Copies the backup's config and these settings to this host, without an effect on the service.
    Stage(Vec<PathBuf>),
    NoteSwitch,
    RetireUnits,
    InstallStaged,
    WriteSection,
    ReloadRepld,
    /// Records that no later run may stop the service or detach its volumes.
    HandOver,
    /// Stops a supervisor whose service has failed, so that a new one reports only new failures.
    ResetSupervisor,
    EnableSupervisor,
    AwaitService,
    Start,
    /// Takes back this stop, but no later one.
    Lift(Switch),
    Rewind {
        mark: String,
        volumes: Vec<String>,
    },
    /// Takes the restore out of the status. That waits for `repld`, so the progress stays meanwhile.
    End,
    Forget,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Step {
    line: Option<String>,
    /// Further text that the operator accepts with the step.
    terms: String,
    pub(super) action: Action,
}

impl procedure::Step for Step {
    fn line(&self) -> Option<String> {
        self.line.clone()
    }

    fn needs_rescue(&self) -> bool {
        use Action::{ResetSupervisor, RetireUnits, Stop, StopSupervisor};
        matches!(
            self.action,
            Stop | StopSupervisor | ResetSupervisor | RetireUnits
        )
    }
}

/// Builds a list of steps.
#[derive(Default)]
pub(super) struct Steps {
    pub(super) list: Vec<Step>,
    line: Option<String>,
    terms: String,
}

impl Steps {
    /// Sets the line of the next step.
    pub(super) fn line(&mut self, text: impl Into<String>) -> &mut Self {
        self.line = Some(text.into());
        self
    }

    /// Makes `text` a part of the next step, so that its change voids a confirmation.
    pub(super) fn terms(&mut self, text: &str) -> &mut Self {
        text.clone_into(&mut self.terms);
        self
    }

    pub(super) fn add(&mut self, actions: impl IntoIterator<Item = Action>) {
        self.list.extend(actions.into_iter().map(|action| Step {
            line: self.line.take(),
            terms: std::mem::take(&mut self.terms),
            action,
        }));
    }

    pub(super) fn each(&mut self, volumes: &[String], action: fn(String) -> Action) {
        self.add(volumes.iter().cloned().map(action));
    }
}
