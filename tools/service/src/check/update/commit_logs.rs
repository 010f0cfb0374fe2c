//! Finds the holes that `protect` and `restore` of 0.4.0 and older have left in a database's log.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use nbd_server::config::{Config, size};
use nbd_server::internal::config::Declared;
use nbd_server::internal::protection::{Kind, name_of};
use nbd_server::shell::quoted;
use nbd_server::tls::identity::replctl;
use nix::sys::statvfs::statvfs;
use repl_base::system::tree;
use servers::Joins;

use crate::systems::{self, places};
use crate::update_step::Step;

/// The database soon fills smaller holes by itself.
const HOLE_BYTES_MIN: u64 = 4 << 20;

struct Log {
    path: PathBuf,
    owner: String,
    hole_bytes: u64,
    /// The free space of its volume.
    free_bytes: u64,
}

pub(super) fn steps(config: &Config, service: &Declared) -> Vec<Step> {
    let profiles = systems::of_units(&service.units).unwrap_or_default();
    let databases = profiles
        .into_iter()
        .filter(|own| own.joins == Joins::IfInUse);
    let of_database = |profile: &servers::Profile| {
        let mut dirs = BTreeSet::from_iter(profile.directories.iter().map(PathBuf::from));
        dirs.extend(places::configured(profile).directories);
        dirs.retain(|dir| systems::roots(service).any(|root| dir.starts_with(root)));
        let units = service.units.iter().filter(|unit| profile.has_unit(unit));
        let units = Vec::from_iter(units.map(|unit| quoted(unit))).join(" ");
        step(&replctl(config), &units, &sparse_logs(&dirs))
    };
    databases.filter_map(of_database).collect()
}

fn sparse_logs(dirs: &BTreeSet<PathBuf>) -> Vec<Log> {
    let mut logs: Vec<Log> = Vec::new();
    for dir in dirs {
        let free_bytes = statvfs(dir).map_or(0, |fs| fs.blocks_available() * fs.fragment_size());
        // The audit reports a directory that cannot be read.
        let _ = tree::walk(dir, |path, file| {
            let hole_bytes = file.len().saturating_sub(file.blocks() * 512);
            if file.is_file()
                && hole_bytes > 0
                && servers::is_commit_log(&path.to_string_lossy())
                && logs.iter().all(|log| log.path != path)
                && let Some(owner) = name_of(Kind::User, file.uid()).filter(|_| file.uid() != 0)
            {
                logs.push(Log {
                    path: path.to_owned(),
                    owner,
                    hole_bytes,
                    free_bytes,
                });
            }
            Ok(())
        });
    }
    logs
}

/// The command writes each byte over itself, so an interruption does no harm. Maintenance keeps the
/// database stopped meanwhile. The log's owner does the writing, because it can replace the path.
fn step(replctl: &str, units: &str, logs: &[Log]) -> Option<Step> {
    let hole_bytes = logs
        .iter()
        .map(|log| log.hole_bytes)
        .fold(0, u64::saturating_add);
    // Like `protect`, leave half of the free space.
    if hole_bytes < HOLE_BYTES_MIN || logs.iter().any(|log| hole_bytes > log.free_bytes / 2) {
        return None;
    }
    // A database may renumber its logs when it stops.
    let fills = BTreeSet::from_iter(logs.iter().filter_map(|log| {
        let stem = log
            .path
            .file_name()?
            .to_str()?
            .split(char::is_numeric)
            .next()?;
        Some(format!(
            " && find {} -maxdepth 1 -type f -name {} -exec runuser -u {} -- dd if={{}} of={{}} \
             bs=1M conv=notrunc,nocreat,fsync ';'",
            quoted(log.path.parent()?.to_str()?),
            quoted(&format!("{stem}*")),
            quoted(&log.owner)
        ))
    }));
    Some(Step::run(
        format!(
            "the log of {units} has {} of holes, which slow its commits until it has wrapped once. \
             Filling them stops the database and the units that require it, so choose a quiet hour",
            size::text(hole_bytes)
        ),
        format!(
            "{replctl} maintenance on && {{ systemctl stop {units}{}; systemctl start {units}; \
             {replctl} maintenance off; }}",
            String::from_iter(fills)
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_are_filled_if_they_are_large_and_fit() {
        let command = |hole_mib: u64, free_mib: u64| {
            let logs = ["/my db/log0", "/my db/log1"].map(|path| Log {
                path: path.into(),
                owner: "db".into(),
                hole_bytes: hole_mib << 20,
                free_bytes: free_mib << 20,
            });
            step("r", "db", &logs)?.command
        };
        assert_eq!((command(1, 100), command(30, 100)), (None, None));
        let fill = "&& find '/my db' -maxdepth 1 -type f -name 'log*' -exec runuser -u db --";
        assert_eq!(command(20, 100).unwrap().matches(fill).count(), 1);
    }
}
