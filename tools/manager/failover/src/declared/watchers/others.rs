//! Finds the users of the service's directories that `auto-failover` cannot refresh.

use std::cell::LazyCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use nix::sys::stat::makedev;
use repl_base::system::paths::{paths_in, settings_text};
use repl_base::system::processes;
use repl_cluster::admin::Problem;
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::processes::whole_host;
use repl_service::view;

use super::{DAEMONS, FAIL2BAN, risk, roots};

/// The most files that are compared with the watches, from the top of the directories down.
const FILES_MAX: usize = 20_000;
/// The width of the minor number in a device number of the kernel.
const MINOR_BITS: u32 = 20;
const CRON_DIRECTORIES: [&str; 7] = [
    "/etc/cron.d",
    "/etc/cron.hourly",
    "/etc/cron.daily",
    "/etc/cron.weekly",
    "/etc/cron.monthly",
    "/var/spool/cron",
    "/var/spool/cron/crontabs",
];
/// The jobs of these units open their files anew.
const SCHEDULERS: [&str; 3] = ["cron.service", "crond.service", "logrotate.service"];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    pub(super) fn of(file: &fs::Metadata) -> Self {
        Self {
            device: file.dev(),
            inode: file.ino(),
        }
    }
}

fn files(service: &ServiceConfig) -> BTreeMap<FileId, PathBuf> {
    let mut open = VecDeque::from_iter(roots(service).cloned());
    let mut found = BTreeMap::new();
    while let Some(path) = open.pop_front() {
        let Ok(file) = path.symlink_metadata() else {
            continue;
        };
        if file.is_dir() {
            open.extend(paths_in(&path).take(FILES_MAX.saturating_sub(found.len() + open.len())));
        }
        found.insert(FileId::of(&file), path);
    }
    found
}

/// Reads one line of an inotify descriptor's `fdinfo`.
pub(super) fn watched(line: &str) -> Option<FileId> {
    let number = |key| {
        u64::from_str_radix(line.split(' ').find_map(|word| word.strip_prefix(key))?, 16).ok()
    };
    let device = number("sdev:")?;
    Some(FileId {
        device: makedev(device >> MINOR_BITS, device % (1 << MINOR_BITS)),
        inode: number("ino:")?,
    })
}

/// Returns a warning for each other unit that watches a file of the service, or has one open.
pub(super) fn units(service: &ServiceConfig) -> Vec<Problem> {
    let read = |units| whole_host(&units).map_err(|error| error.to_string());
    let host = match view::units::find(&service.units).and_then(read) {
        Ok(host) => host,
        Err(why) => return vec![Problem::unchecked("the other users of the files", why)],
    };
    let mut known = host.units.all().to_vec();
    known.extend(
        service
            .units
            .iter()
            .flat_map(|unit| repl_service::systems::starters(unit)),
    );
    known.extend(
        DAEMONS
            .iter()
            .map(|(unit, _)| *unit)
            .chain(SCHEDULERS)
            .chain([FAIL2BAN])
            .map(str::to_owned),
    );
    let (files, mut found) = (LazyCell::new(|| files(service)), BTreeMap::new());
    for process in host.processes {
        let unit = process.unit;
        let is_daemon = process.group.starts_with("system.slice/") && unit.ends_with(".service");
        if !is_daemon || known.contains(&unit) || unit.starts_with("replicator-") {
            continue;
        }
        let mut open = process.files.into_iter().map(|file| file.path);
        let used = open
            .find(|path| roots(service).any(|root| path.starts_with(root)))
            .or_else(|| {
                process.watches.iter().find_map(|number| {
                    let info = processes::read(process.pid, &format!("fdinfo/{number}")).ok()?;
                    info.lines()
                        .filter_map(watched)
                        .find_map(|id| files.get(&id).cloned())
                })
            });
        found.extend(used.map(|path| (unit, path)));
    }
    let warning = |(unit, path): (String, PathBuf)| {
        let seen = format!("{unit} watches {path:?}, and would keep seeing this host's old copy");
        let unit = quoted(&unit);
        risk(
            seen,
            format!("Make it a part of the service: add --unit {unit} on the first host."),
        )
    };
    found.into_iter().map(warning).collect()
}

/// Whether the script or crontab names a directory of the service without a test for the volume.
fn has_unguarded_job(text: &str, service: &ServiceConfig) -> bool {
    let is_guard = |line: &&str| line.contains("mountpoint ");
    let lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    // In a script, one test covers the lines after it.
    let lines = lines.take_while(|line| !(text.starts_with("#!") && is_guard(line)));
    lines.filter(|line| !is_guard(line)).any(|line| {
        roots(service).filter_map(|root| root.to_str()).any(|root| {
            let mut rests = line.split(root).skip(1);
            rests.any(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || "-_.".contains(c)))
        })
    })
}

/// Warns of cron jobs that would work on a standby's old files.
pub(super) fn cron_jobs(service: &ServiceConfig) -> Option<Problem> {
    let mut tables = Vec::from_iter(
        CRON_DIRECTORIES
            .iter()
            .flat_map(paths_in)
            .chain(["/etc/crontab".into()]),
    );
    tables.retain(|file| {
        !service.carry.iter().any(|path| file.starts_with(path))
            && has_unguarded_job(&settings_text(file), service)
    });
    tables.sort();
    let names = Vec::from_iter(tables.iter().map(|file| format!("{file:?}"))).join(", ");
    let point = service.mounts.first()?.point.to_string_lossy();
    (!names.is_empty()).then(|| {
        let seen = format!(
            "jobs in {names} use the service's directories, which have old files on a standby"
        );
        let test = format!("mountpoint -q {} &&", quoted(&point));
        risk(
            seen,
            format!("If a job copies or sends those files, begin it with: {test}"),
        )
    })
}

#[cfg(test)]
mod tests {
    use repl_cluster::manager::config::service::VolumeMount;

    use super::*;

    #[test]
    fn a_job_is_named_until_it_tests_for_the_volume() {
        let mounts = vec![VolumeMount {
            volume: "data".into(),
            point: "/srv/x".into(),
            directories: vec!["/spool".into()],
        }];
        let service = ServiceConfig {
            mounts,
            ..ServiceConfig::default()
        };
        for (text, is_named) in [
            ("@daily rsync /spool/ far:", true),
            ("# @daily ls /spool\r\n@daily ls /spool2", false),
            ("@daily mountpoint -q /srv/x && ls /spool", false),
            (
                "@daily mountpoint -q /srv/x && true\n@daily ls /spool",
                true,
            ),
            ("#!/bin/sh\nmountpoint -q /srv/x || exit\nls /spool", false),
        ] {
            assert_eq!(has_unguarded_job(text, &service), is_named, "{text}");
        }
    }
}
