//! Finds and kills the control groups of units, without waiting for systemd, which may hang.

use std::path::{Path, PathBuf};
use std::{fs, io};

use repl_base::system::processes;
use repl_cluster::host::bounded;

/// The places of cgroup v2 in systemd's unified and hybrid layouts.
const MOUNTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];

pub(crate) fn of_process(process: &str) -> Option<PathBuf> {
    let mut mounts = MOUNTS.iter().map(Path::new);
    let mount = mounts.find(|mount| mount.join("cgroup.controllers").exists())?;
    let groups = bounded::text(processes::dir(process).join("cgroup")).ok()?;
    Some(mount.join(groups.lines().find_map(|line| line.strip_prefix("0::/"))?))
}

/// Returns the group that contains all units of this host's systemd.
pub fn root() -> Result<PathBuf, String> {
    let mut group = of_process("1").ok_or("cgroup v2 is not mounted")?;
    if group.ends_with("init.scope") {
        group.pop();
    }
    Ok(group)
}

/// Whether a unit with this name can have sockets.
pub fn has_sockets(unit: &str) -> bool {
    unit.ends_with(".service") || unit.ends_with(".socket")
}

/// Returns the group of the unit that runs this process, which may be in a sub-group.
pub(crate) fn own() -> Option<PathBuf> {
    let is_unit = |group: &&Path| group.to_str().is_some_and(has_sockets);
    of_process("self")?
        .ancestors()
        .find(is_unit)
        .map(Path::to_owned)
}

/// Returns the groups of all units.
pub(crate) fn all() -> Result<Vec<PathBuf>, String> {
    walk(|_| ())
}

/// Like [`all`], and calls `enter` before it reads a slice.
pub fn walk(enter: impl Fn(&Path)) -> Result<Vec<PathBuf>, String> {
    let (mut slices, mut units) = (vec![root()?], Vec::new());
    while let Some(slice) = slices.pop() {
        enter(&slice);
        let entries = match fs::read_dir(&slice) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            other => other.map_err(|error| format!("cannot read {}: {error}", slice.display()))?,
        };
        for entry in entries.flatten() {
            match entry.file_name().to_str() {
                Some(name) if name.ends_with(".slice") => slices.push(entry.path()),
                Some(name) if has_sockets(name) => units.push(entry.path()),
                _ => {}
            }
        }
    }
    Ok(units)
}

/// Whether the group or one of its sub-groups may have a process.
pub fn is_populated(group: &Path) -> bool {
    let events = bounded::text(group.join("cgroup.events"));
    events.map_or_else(|_| group.exists(), |events| events.contains("populated 1"))
}

pub(crate) fn kill_each(groups: Vec<PathBuf>) -> Result<(), String> {
    let mut result = Ok(());
    for group in groups {
        if let Err(error) = fs::write(group.join("cgroup.kill"), "1")
            && is_populated(&group)
        {
            result = Err(format!("cannot kill {}: {error}", group.display()));
        }
    }
    result
}
