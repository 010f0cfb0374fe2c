//! Asks systemd about a unit, and finds the server that the unit runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use servers::Profile;

use super::service_units::ServiceUnits;
use crate::host::runner::Runner;
use crate::host::unit_properties::{Properties, Property, show};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks for one property of one unit.
pub(crate) fn ask(property: Property, unit: &str, limit: Duration) -> Result<Properties, String> {
    let mut shown = show(&[property], &[unit], &Runner::within(limit))?;
    Ok(shown.swap_remove(0))
}

/// Returns the units with their members. A host without systemd has no members.
pub(crate) fn with_members(listed: &[String]) -> Result<ServiceUnits, String> {
    if !Path::new("/run/systemd/system").exists() {
        return Ok(ServiceUnits::without_members(listed));
    }
    ServiceUnits::find(listed, |names, units| {
        show(names, units, &Runner::within(ANSWER_TIMEOUT))
    })
}

/// Returns the file that a shell would run for a name or an absolute path.
#[must_use]
pub fn find_program(name: &str) -> Option<PathBuf> {
    which::which(name).ok()
}

/// The server of a unit.
#[derive(Debug, Clone)]
pub struct Server {
    /// The server's profile.
    pub profile: &'static Profile,
    /// The program that the unit starts, without links, if it was needed to choose the profile.
    pub(crate) started: Option<PathBuf>,
}

/// Returns the server whose main unit is `unit`. Asks systemd only if several servers use that name.
///
/// # Errors
/// Returns the reason if systemd does not answer.
pub fn server_of(unit: &str) -> Result<Option<Server>, String> {
    let started = match servers::candidates(unit).count() {
        0 | 1 => None,
        _ => started_program(&ask(Property::ExecStart, unit, ANSWER_TIMEOUT)?),
    };
    let name = started.as_deref().and_then(Path::file_name);
    let name = name.unwrap_or_default().to_string_lossy();
    let profile = servers::choose(unit, &name, |name| find_program(name).is_some());
    Ok(profile.map(|profile| Server { profile, started }))
}

/// Follows links, because MariaDB installs one with the name of MySQL's program.
fn started_program(unit: &Properties) -> Option<PathBuf> {
    let path = unit.programs().next()?;
    let real = find_program(path).and_then(|file| file.canonicalize().ok());
    Some(real.unwrap_or_else(|| path.into()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_program_of_a_unit_is_the_target_of_its_link() {
        let dir = tempfile::tempdir().unwrap();
        let [link, file] = ["mysqld", "mariadbd"].map(|name| dir.path().join(name));
        std::fs::copy("/bin/sh", &file).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let shown = format!(
            "ExecStart={{ path={} ; argv[]=x --path=y ; pid=0 }}",
            link.display()
        );
        let started = |shown: &str| super::started_program(&super::Properties::parse(shown));
        assert_eq!(started(&shown), file.canonicalize().ok());
        assert_eq!(started(""), None);
    }
}
