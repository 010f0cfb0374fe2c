//! Finds, stops and restores systemd units.

use nbd_server::internal::protection::load_state;
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::programs::{output_of, unit_is};

/// Runs `systemctl WORDS... UNIT`.
pub(super) fn systemctl(words: &[&str], unit: &str) -> Result<(), Failure> {
    output_of("systemctl", &[words, &[unit]].concat()).map(drop)
}

/// Returns the unit if it is installed. For a pattern, returns the instances that systemd has.
pub(super) fn find(unit: &str) -> Result<Vec<String>, Failure> {
    if unit.contains('*') {
        let list = output_of(
            "systemctl",
            &["list-units", "--all", "--plain", "--no-legend", unit],
        )?;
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
    let list = output_of("systemctl", &["show", "-p", "TriggeredBy", "--value", unit])?;
    Ok(list.split_whitespace().map(str::to_owned).collect())
}

pub(super) fn is_in_use(unit: &str) -> bool {
    unit_is("is-active", unit) || unit_is("is-enabled", unit)
}

/// Stops units in reverse order, and keeps them from starting at boot.
pub(super) fn retire(units: &[String]) -> Result<(), Failure> {
    disable(units)?;
    // A socket or timer would start its service again, so those stop first.
    let (services, triggers): (Vec<_>, Vec<_>) = units
        .iter()
        .rev()
        .partition(|unit| unit.ends_with(".service"));
    triggers
        .into_iter()
        .chain(services)
        .try_for_each(|unit| systemctl(&["stop"], unit))
}

pub(super) fn disable(units: &[String]) -> Result<(), Failure> {
    let mut enabled = units.iter().filter(|unit| unit_is("is-enabled", unit));
    enabled.try_for_each(|unit| systemctl(&["disable"], unit))
}

/// The state that a unit gets back.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct UnitState {
    pub(super) name: String,
    pub(super) is_enabled: bool,
    pub(super) is_active: bool,
}

impl UnitState {
    pub(super) fn of(unit: &str) -> Self {
        Self {
            name: unit.to_owned(),
            is_enabled: unit_is("is-enabled", unit),
            is_active: unit_is("is-active", unit),
        }
    }
}

/// Starts and enables the units as recorded. One failure does not keep the others stopped.
pub(super) fn restore(units: &[UnitState]) -> Result<(), Failure> {
    let mut result = Ok(());
    for unit in units.iter().filter(|unit| unit.is_active) {
        // Failed starts may have reached the unit's start limit.
        let _ = systemctl(&["reset-failed"], &unit.name);
        let started = systemctl(&["start"], &unit.name);
        // systemd refuses a socket whose service is running already.
        if !unit.name.ends_with(".socket") {
            result = result.and(started);
        }
    }
    for unit in units.iter().filter(|unit| unit.is_enabled) {
        result = result.and(systemctl(&["enable"], &unit.name));
    }
    result
}
