//! Makes incron watch the service's directories before the units start.
//!
//! FreePBX starts its firewall by a file that incron must take within 10 s, and incron never sees a
//! file that is older than its watch. The firewall's daemon is then a child of incron, and would end
//! with a further restart.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use repl_base::system::paths::{paths_in, settings_text};
use repl_base::system::processes;
use repl_base::system::programs::wait_until;
use repl_base::system::systemd::SYSTEMCTL;
use repl_cluster::host::bounded;
use repl_cluster::manager::config::service::ServiceConfig;

use super::others::{FileId, watched};
use super::{is_affected, is_mentioned, run, state_of};

pub(super) const UNIT: &str = "incron.service";
pub(super) const TABLES: &[&str] = &["/etc/incron.d", "/var/spool/incron"];
/// The unit counts as started before the daemon has read its tables.
const WATCH_WAIT: Duration = Duration::from_secs(2);

/// Returns the existing files of the service that the tables name.
fn wanted(service: &ServiceConfig) -> Vec<FileId> {
    let tables = Vec::from_iter(TABLES.iter().flat_map(paths_in).map(settings_text));
    let lines = tables.iter().flat_map(|table| table.lines());
    lines
        .filter_map(|line| line.split_whitespace().next())
        .filter(|path| path.starts_with('/') && is_affected(service, path))
        .filter_map(|path| Some(FileId::of(&fs::metadata(path).ok()?)))
        .collect()
}

/// Returns the directories in `/proc` of the daemon and its jobs.
fn members() -> Vec<PathBuf> {
    let groups = repl_service::processes::groups_of(&[UNIT.to_owned()]).unwrap_or_default();
    let lists = groups
        .iter()
        .flat_map(|group| bounded::text(group.join("cgroup.procs")));
    String::from_iter(lists)
        .lines()
        .map(processes::dir)
        .collect()
}

fn watches(members: &[PathBuf], wanted: &[FileId]) -> bool {
    let descriptors = members.iter().flat_map(|dir| paths_in(dir.join("fdinfo")));
    let text = String::from_iter(descriptors.flat_map(bounded::text));
    let present = Vec::from_iter(text.lines().filter_map(watched));
    wanted.iter().all(|file| present.contains(file))
}

/// Restarts incron unless it has its watches, and waits for them.
pub(super) fn prepare(service: &ServiceConfig) -> Result<(), String> {
    let wanted = wanted(service);
    let is_due = match wanted.is_empty() {
        // A path with a wildcard or a space is not among the wanted ones.
        true => is_mentioned(service, TABLES)?,
        false => !watches(&members(), &wanted),
    };
    if is_due
        && !service.units.iter().any(|unit| unit == UNIT)
        && matches!(state_of(UNIT)?.as_str(), "active" | "reloading" | "failed")
    {
        run(SYSTEMCTL, &["restart", UNIT])?;
        let members = members();
        wait_until(WATCH_WAIT, || watches(&members, &wanted));
    }
    Ok(())
}

/// Whether a restart would add a watch, as for a file that a unit has just created, and end no job.
pub(super) fn gains_by_restart(service: &ServiceConfig) -> bool {
    let members = members();
    members.len() == 1 && !watches(&members, &wanted(service))
}
