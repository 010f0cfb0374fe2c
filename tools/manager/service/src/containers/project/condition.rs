//! The file in which a project's unit reports to the checks. The unit stays active during `down`,
//! because it must see the next `up`.

use std::path::{Path, PathBuf};

use repl_base::system::paths;
use repl_cluster::admin::Problem;
use repl_cluster::host::bounded;
use repl_cluster::manager::admin::impairment::impaired;
use serde::{Deserialize, Serialize};
use supervisor::{Check, Probe, Sign, UnitState};

use super::super::unit::GROUPS_DIR;
use super::Project;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Phase {
    #[default]
    Steady,
    /// A container has just been stopped, replaced or restarted.
    Changing,
    /// The operator has stopped a container, and has not started it in time.
    Stopped,
    /// A container keeps ending, or cannot be created.
    Failing,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    pub(super) phase: Phase,
    /// Each fault with its remedy. They are texts, because a project's unit of 0.7.0 outlives an update.
    pub(super) faults: Vec<String>,
}

fn file(project: &Project) -> PathBuf {
    Path::new(GROUPS_DIR)
        .join(project.unit())
        .with_extension("condition")
}

impl Condition {
    fn load(project: &Project) -> Option<Self> {
        serde_json::from_slice(&bounded::read(file(project)).ok()?).ok()
    }

    pub(super) fn publish(&self, project: &Project) -> Result<(), String> {
        if Self::load(project).as_ref() == Some(self) {
            return Ok(());
        }
        let write = || paths::replace(&file(project), serde_json::to_vec(self)?);
        write().map_err(|error| format!("cannot write to {GROUPS_DIR}: {error}"))
    }
}

/// Shows the upkeep of a project like the upgrade of a package, if it can explain the probe's result.
/// Returns the projects' faults.
pub fn apply(check: &mut Check) -> Vec<Problem> {
    let mut faults = Vec::new();
    for unit in check
        .units
        .iter_mut()
        .flatten()
        .filter(|unit| unit.state == UnitState::Active)
    {
        let Some(condition) =
            Project::of_unit(&unit.name).and_then(|project| Condition::load(&project))
        else {
            continue;
        };
        // An overloaded server keeps its calls, so mere silence must not restart the project.
        let is_refused = matches!(check.probe, Some(Probe::Silent(_, Some(Sign::Refuses))));
        match condition.phase {
            Phase::Changing if is_refused => {
                (unit.state, check.upgrades) = (UnitState::Changing, true)
            }
            Phase::Stopped if is_refused || unit.is_essential => unit.state = UnitState::Stopped,
            Phase::Failing if unit.is_essential => unit.state = UnitState::Failed,
            _ => {}
        }
        faults.extend(condition.faults.into_iter().map(impaired));
    }
    faults
}
