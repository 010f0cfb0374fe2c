//! Asks systemd about a unit, and finds the server that the unit runs.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use servers::Profile;

use super::child;
use super::service_units::ServiceUnits;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the value of one property.
pub(crate) fn property(unit: &str, name: &str, limit: Duration) -> Result<String, String> {
    show(&["-p", name, "--value"], &[unit.to_owned()], limit)
}

/// Returns the units with their members. A host without systemd has no members.
pub(crate) fn with_members(listed: &[String]) -> Result<ServiceUnits, String> {
    if !Path::new("/run/systemd/system").exists() {
        return Ok(ServiceUnits::without_members(listed));
    }
    ServiceUnits::find(listed, |names, units| {
        show(&["-p", names], units, ANSWER_TIMEOUT)
    })
}

fn show(options: &[&str], units: &[String], limit: Duration) -> Result<String, String> {
    let ask = || {
        let mut command = Command::new("systemctl");
        command.arg("show").args(options).arg("--").args(units);
        command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
        let mut shown = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        child::finish(&mut shown, limit, || false)?;
        let output = shown.wait_with_output()?;
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(io::Error::other(text(&output.stderr))),
        }
    };
    ask().map_err(|error| format!("cannot ask systemd about {}: {error}", units.join(", ")))
}

/// Returns the file that a shell would run for a name or an absolute path.
#[must_use]
pub fn find_program(name: &str) -> Option<PathBuf> {
    let dirs = std::env::var_os("PATH").unwrap_or_default();
    let mut files = std::env::split_paths(&dirs).map(|dir| dir.join(name));
    files.find(|file| file.is_file())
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
        _ => started_program(&property(unit, "ExecStart", ANSWER_TIMEOUT)?),
    };
    let name = started.as_deref().and_then(Path::file_name);
    let name = name.unwrap_or_default().to_string_lossy();
    let profile = servers::choose(unit, &name, |name| find_program(name).is_some());
    Ok(profile.map(|profile| Server { profile, started }))
}

/// Follows links, because MariaDB installs one with the name of MySQL's program.
fn started_program(shown: &str) -> Option<PathBuf> {
    let (path, _) = shown.split_once("path=")?.1.split_once(" ; ")?;
    let real = find_program(path).and_then(|file| file.canonicalize().ok());
    Some(real.unwrap_or_else(|| path.into()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_program_of_a_unit_is_the_target_of_its_link() {
        let dir = tempfile::tempdir().unwrap();
        let [link, file] = ["mysqld", "mariadbd"].map(|name| dir.path().join(name));
        std::fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let shown = format!("{{ path={} ; argv[]=x --path=y ; pid=0 }}", link.display());
        assert_eq!(super::started_program(&shown), file.canonicalize().ok());
        assert_eq!(super::started_program(""), None);
    }
}
