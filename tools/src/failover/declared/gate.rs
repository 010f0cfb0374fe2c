//! Keeps the service's units from starting on a host's own, outdated files.
//!
//! Package upgrades, cron jobs and boots start units on any host. So each service unit gets a
//! drop-in whose `ExecCondition=` runs this program, before any command of the unit itself. The
//! drop-ins are in `/etc`, because they must work before `auto-failover` has started.

use std::fs;
use std::io;
use std::path::{Path, PathBuf, absolute};
use std::sync::LazyLock;

use nbd_server::config::{Config, Node};
use nbd_server::internal::host::durable;

use super::record::Record;
use super::{storage, units};
use crate::failover::say;

const UNITS_DIR: &str = "/etc/systemd/system";
/// The environment variable with the unit that is starting. The arguments are the config file and
/// `run_dir`. Drop-ins outlive an upgrade, so this form must stay.
const UNIT: &str = "REPLICATOR_GATE_UNIT";

/// The kernel forgets the program's path when an upgrade replaces the file.
static PROGRAM: LazyLock<Option<PathBuf>> = LazyLock::new(|| std::env::current_exe().ok());

/// Writes the drop-ins of the config's units, and removes those of units that it no longer lists.
pub(crate) fn install(config: &Config, node: &Node) -> Result<(), String> {
    let program = PROGRAM.as_ref().ok_or("/proc is not mounted")?;
    let file = absolute(&config.file).unwrap_or_else(|_| config.file.clone());
    let units = config
        .service
        .as_ref()
        .map_or(&[][..], |service| &service.units);
    let name = format!("50-replicator-{}.conf", config.resource);
    match update(
        Path::new(UNITS_DIR),
        &name,
        units,
        [program, &file, &node.run_dir],
    ) {
        Ok(true) => units::reload(),
        Ok(false) => Ok(()),
        Err(error) => Err(format!("cannot write to {UNITS_DIR}: {error}")),
    }
}

/// Returns whether a file has changed.
fn update(root: &Path, name: &str, units: &[String], command: [&Path; 3]) -> io::Result<bool> {
    let dirs = fs::read_dir(root).into_iter().flatten().flatten();
    let mut stale = Vec::from_iter(
        dirs.map(|dir| dir.path().join(name))
            .filter(|file| file.exists()),
    );
    let mut has_changed = false;
    for (at, unit) in units
        .iter()
        .enumerate()
        .filter(|(_, unit)| unit.ends_with(".service"))
    {
        let dir = root.join(format!("{unit}.d"));
        let (file, text) = (dir.join(name), drop_in(unit, &units[..at], command));
        stale.retain(|other| *other != file);
        if fs::read_to_string(&file).ok().as_ref() != Some(&text) {
            durable::create_dirs(&dir, 0o755)?;
            durable::write(&file, text.as_bytes(), 0o644, true)?;
            has_changed = true;
        }
    }
    stale.iter().try_for_each(|file| durable::remove(file))?;
    Ok(has_changed || !stale.is_empty())
}

fn drop_in(unit: &str, earlier: &[String], command: [&Path; 3]) -> String {
    let [program, config, run_dir] = command.map(|path| quoted(&path.to_string_lossy()));
    let (variable, earlier) = (quoted(&format!("{UNIT}={unit}")), earlier.join(" "));
    // Only exit code 255 fails the start; other codes skip it silently. Without the package, the
    // drop-in has no effect.
    format!(
        "# Written by replctl auto-failover. The unit starts only on the host that has its files.\n\
         [Unit]\n\
         After={earlier}\n\
         [Service]\n\
         ExecCondition=+/bin/sh -c '[ ! -e \"$$2\" ] || env \"$$@\" || exit 255' sh {variable} \
         {program} {config} {run_dir}\n"
    )
}

/// Returns `word` as one argument of a command in a unit file.
fn quoted(word: &str) -> String {
    let escapes = [
        ("\\", "\\\\"),
        ("\"", "\\\""),
        ("\n", "\\n"),
        ("%", "%%"),
        ("$", "$$"),
    ];
    let escape = |text: String, (plain, escaped)| text.replace::<&str>(plain, escaped);
    format!("\"{}\"", escapes.into_iter().fold(word.to_owned(), escape))
}

/// Decides about the start of a unit if a drop-in has run this process, and returns the exit code.
pub(super) fn run_if_asked() -> Option<u8> {
    let unit = std::env::var(UNIT).ok()?;
    let mut paths = std::env::args_os().skip(1).map(PathBuf::from);
    let (file, run_dir) = (paths.next()?, paths.next()?);
    let is_mounted = |record: Record| record.is_ready && storage::fault(&record).is_none();
    // A config with a typing error, or on a disk that is still locked, must not open the gate.
    let is_listed = || match Config::load(&file) {
        Ok(config) => config
            .service
            .is_some_and(|service| service.units.contains(&unit)),
        Err(_) => file.exists() || nbd_server::mounts::unmounted_above(&file, &file).is_some(),
    };
    if Record::load(&run_dir).is_some_and(is_mounted) || !is_listed() {
        return Some(0);
    }
    say(&format!(
        "{unit} may not start here: its files are on the replicated disk, which is not mounted on \
         this host. auto-failover starts it on the Primary; run replctl status --all to see where"
    ));
    Some(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_services_of_this_resource_keep_a_drop_in() {
        let root = tempfile::tempdir().unwrap();
        let list = |name, units: &[&str]| {
            let units = Vec::from_iter(units.iter().map(|unit| (*unit).to_owned()));
            update(root.path(), name, &units, [Path::new("/a b/%n$\""); 3]).unwrap()
        };
        let read = |file| fs::read_to_string(root.path().join(file));
        assert!(list("other", &["a.service"]));
        assert!(list("own", &["a.service", "b.service", "c.timer"]));
        assert!(!list("own", &["a.service", "b.service"]));
        let text = read("b.service.d/own").unwrap();
        assert!(text.contains("After=a.service\n") && text.contains(r#" "/a b/%%n$$\"" "#));
        assert!(list("own", &["b.service"]));
        assert!(read("a.service.d/own").is_err() && read("a.service.d/other").is_ok());
    }
}
