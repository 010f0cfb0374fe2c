//! Disables the units with which DRBD starts a resource at boot, and enables them again.

use repl_base::Failure;
use repl_base::system::drbd::drbdadm;
use repl_base::system::systemd;
use repl_cluster::host::shell::quoted;
use repl_pacemaker::cibadmin::Cib;
use repl_pacemaker::from_drbd::has_drbd;

use super::{Systemd, Units, instances};
use crate::migration::Migration;

/// Starts all resources. By default it waits without limit for the other hosts, and Pacemaker waits
/// for it.
pub(crate) const DRBD_UNIT: &str = "drbd.service";

/// Returns the enabled units that start the resource.
pub(super) fn enabled(units: &dyn Units, resource: &str) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for unit in [DRBD_UNIT.to_owned()]
        .into_iter()
        .chain(instances("drbd@.target", resource))
    {
        if units.is_enabled(&unit)? {
            found.push(unit);
        }
    }
    Ok(found)
}

/// This host's enabled units that start the resource.
pub(crate) struct BootUnits {
    /// Those that a move can disable.
    pub(crate) own: Vec<String>,
    /// Another resource, for which `drbd.service` has to stay enabled.
    pub(crate) shared_with: Option<String>,
}

impl BootUnits {
    pub(crate) fn read(resource: &str) -> Result<Self, Failure> {
        let mut own = enabled(&Systemd, resource)?;
        let has_drbd_unit = own.iter().any(|unit| unit == DRBD_UNIT);
        let shared_with = has_drbd_unit.then(|| other_user(resource)).flatten();
        own.retain(|unit| unit != DRBD_UNIT || shared_with.is_none());
        Ok(Self { own, shared_with })
    }

    /// Like [`Self::read`], with a warning if `drbd.service` has to stay.
    pub(crate) fn to_disable(resource: &str) -> Result<Vec<String>, Failure> {
        let found = Self::read(resource)?;
        if let Some(other) = found.shared_with {
            eprintln!(
                "replctl: warning: {DRBD_UNIT} stays enabled, because DRBD's resource {other} needs it. \
                 Until the file of {resource} is removed, the boot waits for its peer: set `startup {{ \
                 wfc-timeout 1; degr-wfc-timeout 1; }}` in that file"
            );
        }
        Ok(found.own)
    }
}

/// Returns another resource that Pacemaker does not start.
fn other_user(resource: &str) -> Option<String> {
    let cib = Cib::LIVE.query().ok();
    let is_managed = |other: &str| cib.as_ref().is_some_and(|cib| has_drbd(cib, other));
    let all = drbdadm(&[], "sh-resources").unwrap_or_default();
    let mut others = all.split_whitespace();
    others
        .find(|other| *other != resource && !is_managed(other))
        .map(str::to_owned)
}

/// Returns the shell line `systemctl VERB UNITS...`, unless there is no unit.
pub(crate) fn command<'a>(
    verb: &str,
    units: impl IntoIterator<Item = &'a String>,
) -> Option<String> {
    let units = Vec::from_iter(units.into_iter().map(|unit| quoted(unit)));
    (!units.is_empty()).then(|| format!("systemctl {verb} {}", units.join(" ")))
}

/// Records the units for the way back, and then disables them.
pub(crate) fn disable(migration: &mut Migration<'_>, units: &[String]) -> Result<(), Failure> {
    migration.record.boot_units.extend(units.iter().cloned());
    migration.reach(migration.step())?;
    units
        .iter()
        .try_for_each(|unit| systemd::order(&["disable"], &[unit]))
}

/// Enables the recorded units.
pub(crate) fn restore(migration: &mut Migration<'_>) -> Result<(), Failure> {
    let mut units = migration.record.boot_units.iter();
    units.try_for_each(|unit| systemd::order(&["enable"], &[unit]))
}
