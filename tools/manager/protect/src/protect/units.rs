//! Finds, stops and restores systemd units.

use std::collections::BTreeSet;
use std::slice::from_ref;
use std::time::Duration;

use repl_base::Failure;
use repl_base::system::systemd::{self, Property, unit_is};
use repl_base::system::tree;
use repl_cluster::manager::node::protection::load_state;
use repl_service::containers::{Name, Project};
use repl_service::lingering;
use serde::{Deserialize, Serialize};

use super::job::say;

/// How long a server may outlive the stop of its unit.
const LINGER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the unit if it is installed. For a pattern, returns the instances that systemd has.
pub(super) fn find(unit: &str) -> Result<Vec<String>, Failure> {
    if unit.contains('*') {
        let list = systemd::ask(&["list-units", "--all", "--plain", "--no-legend"], unit)?;
        let names = list
            .lines()
            .filter_map(|line| line.split_whitespace().next());
        return Ok(names.map(str::to_owned).collect());
    }
    let is_loaded = load_state(unit).map_err(Failure::Failed)? == "loaded";
    Ok(Vec::from_iter(is_loaded.then(|| unit.to_owned())))
}

/// Returns the sockets, timers and paths that start a unit.
pub(super) fn triggers(unit: &str) -> Result<Vec<String>, Failure> {
    let shown = systemd::unit(&[Property::TriggeredBy], unit)?;
    Ok(shown.units(Property::TriggeredBy).collect())
}

pub(super) fn is_in_use(unit: &str) -> Result<bool, Failure> {
    Ok(unit_is("is-active", unit)? || unit_is("is-enabled", unit)?)
}

/// Records the Compose projects that still run without their units.
pub(super) fn record_projects(units: &[String]) -> Result<(), Failure> {
    let mut running = Project::among(units).filter(Project::is_running);
    running.try_for_each(|project| project.record().map_err(Failure::Failed))
}

/// Stops units in reverse order, and keeps them from starting at boot.
pub(super) fn retire(units: &[String]) -> Result<(), Failure> {
    disable(units)?;
    // A socket or timer would start its service again, so those stop first.
    let (services, triggers): (Vec<_>, Vec<_>) = units
        .iter()
        .rev()
        .partition(|unit| unit.ends_with(".service"));
    triggers.into_iter().chain(services).try_for_each(|unit| {
        retire_container(unit)
            .map_err(Failure::Failed)
            .and_then(|()| systemd::order(&["stop"], &[unit]))?;
        lingering::await_end(from_ref(unit), LINGER_TIMEOUT, &|| false, |text| {
            say(&format!("      {text}"))
        });
        Ok(())
    })
}

/// Disables and stops the containers of a unit. Until they are protected, they run without that unit.
fn retire_container(unit: &str) -> Result<(), String> {
    if let Some(project) = Project::of_unit(unit) {
        return project.stop();
    }
    match Name::of_unit(unit).map_or(Ok(None), |name| name.find())? {
        Some(container) => container.disable().and_then(|()| container.name().stop()),
        None => Ok(()),
    }
}

pub(super) fn disable(units: &[String]) -> Result<(), Failure> {
    let mut has_changed = false;
    for unit in units {
        if unit_is("is-enabled", unit)? {
            systemd::order(&["disable"], &[unit])?;
            has_changed = true;
        }
    }
    if has_changed { sync_links() } else { Ok(()) }
}

/// Makes the result of `systemctl enable` or `disable` durable, which systemd does not.
pub(super) fn sync_links() -> Result<(), Failure> {
    tree::sync(systemd::UNITS_DIR.as_ref())
}

/// The state that a unit gets back.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct UnitState {
    pub(super) name: String,
    pub(super) is_enabled: bool,
    pub(super) is_active: bool,
    /// Whether the unit ran without being enabled, and `auto-failover` had not started it.
    #[serde(default)]
    pub(super) was_started_by_hand: bool,
    /// The restart policy, if this is the unit of a container that has one.
    #[serde(default)]
    restart_policy: Option<String>,
}

impl UnitState {
    /// `is_supervised` tells whether `auto-failover` may have started the unit.
    pub(super) fn of(unit: &str, is_supervised: bool) -> Result<Self, Failure> {
        let container = Name::of_unit(unit).and_then(|name| name.find().ok()?);
        let (is_enabled, is_active) = (unit_is("is-enabled", unit)?, unit_is("is-active", unit)?);
        Ok(Self {
            name: unit.to_owned(),
            is_enabled,
            was_started_by_hand: is_active && !is_enabled && !is_supervised,
            restart_policy: container.as_ref().and_then(|found| found.restart_policy()),
            is_active: container.is_some_and(|found| found.is_running())
                || Project::of_unit(unit).is_some_and(|project| project.is_running())
                || is_active,
        })
    }

    fn start(&self) -> Result<(), Failure> {
        if let Some(name) = Name::of_unit(&self.name) {
            return self.restore_container(&name).map_err(Failure::Failed);
        } else if let Some(project) = Project::of_unit(&self.name) {
            return project.release().map_err(Failure::Failed);
        }
        // Failed starts may have reached the unit's start limit.
        let _ = systemd::order(&["reset-failed"], &[&self.name]);
        let started = systemd::order(&["start"], &[&self.name]);
        // systemd refuses a socket whose service is running already.
        if self.name.ends_with(".socket") {
            Ok(())
        } else {
            started
        }
    }

    /// Starts the container without its unit. One that another unit creates may not exist yet.
    fn restore_container(&self, name: &Name) -> Result<(), String> {
        if name.engine.is_up() && name.find()?.is_none() {
            return Ok(());
        }
        name.start()?;
        self.restart_policy
            .iter()
            .try_for_each(|policy| name.set_restart_policy(policy))
    }
}

/// Starts and enables the units as recorded, and adds each to `done`. Skips those that it has
/// already. One failure does not keep the others stopped.
pub(super) fn restore(units: &[UnitState], done: &mut BTreeSet<String>) -> Result<(), Failure> {
    let left = units.iter().filter(|unit| !done.contains(&unit.name));
    let starts = Vec::from_iter(left.map(|unit| (unit, unit.is_active.then(|| unit.start()))));
    let mut result = Ok(());
    for (unit, started) in starts {
        let enabled = unit
            .is_enabled
            .then(|| systemd::order(&["enable"], &[&unit.name]));
        match started.transpose().and(enabled.transpose()) {
            Ok(_) => _ = done.insert(unit.name.clone()),
            Err(why) => result = result.and(Err(why)),
        }
    }
    result.and(sync_links())
}
