//! Recognises the service's processes, and lists the files that they have open now.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use repl_base::system::processes;
use repl_base::system::shortage::or_absent;

use super::{Footprint, Sighting, Sightings};
use crate::view::processes::{all_pids, group_of, unit_in};
use crate::view::{Process, ServiceUnits};

const CRON_UNITS: [&str; 2] = ["cron.service", "crond.service"];

/// Returns the units whose processes see this host's files. A container has its own.
pub(super) fn native_units(units: &[String]) -> impl Iterator<Item = &String> {
    units.iter().filter(|unit| {
        !["replicator-", "docker."]
            .iter()
            .any(|start| unit.starts_with(start))
    })
}

/// The processes of the service's units, and the cron jobs of its accounts.
#[derive(Debug, Clone, Default)]
pub struct Members {
    units: Vec<String>,
    accounts: Vec<u32>,
}

impl Members {
    pub(crate) fn of(units: &ServiceUnits, footprint: &Footprint) -> Self {
        let mut members = Self::default();
        members.set_units(units);
        members.set_accounts(footprint);
        members
    }

    pub fn set_accounts(&mut self, footprint: &Footprint) {
        let accounts = footprint
            .accounts
            .values()
            .filter(|account| account.is_system);
        self.accounts = accounts.map(|account| account.id).collect();
    }

    pub fn set_units(&mut self, units: &ServiceUnits) {
        self.units = native_units(units.all()).cloned().collect();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.units.is_empty()
    }

    fn includes(&self, unit: &str, account: impl Fn() -> Option<u32>) -> bool {
        self.units.iter().any(|own| own == unit)
            || CRON_UNITS.contains(&unit) && account().is_some_and(|id| self.accounts.contains(&id))
    }

    /// Returns `None` for a process that has ended.
    pub(super) fn has(&self, pid: i32) -> io::Result<Option<bool>> {
        Ok(group_of(pid)?.map(|group| self.includes(unit_in(&group), || processes::account(pid))))
    }

    pub(super) fn open_files(&self) -> io::Result<Sightings> {
        let mut found = Sightings::new();
        for pid in all_pids()? {
            if self.has(pid)? == Some(true)
                && let Some(process) = Process::read(pid, || ())?
            {
                let maps = or_absent(processes::read(pid, "maps"))?;
                found.extend(sightings(&process, &maps.unwrap_or_default()));
            }
        }
        Ok(found)
    }
}

fn sightings(process: &Process, maps: &str) -> Sightings {
    let mapped = maps
        .lines()
        .filter_map(|line| Some((&line[line.find(" /")? + 1..], line.contains(" rw-s "))));
    let mapped = BTreeSet::from_iter(mapped)
        .into_iter()
        .map(|(path, is_written)| (Path::new(path), is_written));
    let open = process
        .files
        .iter()
        .map(|file| (file.path.as_path(), file.is_written));
    let sighting = |is_written: bool| Sighting {
        program: process.name.clone(),
        is_read: !is_written,
        is_written,
    };
    mapped
        .chain(open)
        .map(|(path, is_written)| (path.to_owned(), sighting(is_written)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_file_of_a_member_is_seen() {
        for (listed, is_seen) in [("pbx.target", true), ("asterisk.service", false)] {
            let host = crate::view::recorded::host(listed);
            let members = Members::of(&host.units, &Footprint::default());
            let own = host
                .processes
                .iter()
                .filter(|process| members.includes(&process.unit, || None));
            let found = Vec::from_iter(own.flat_map(|process| sightings(process, "")));
            let rules = ("/opt/agent.rules".into(), Sighting::read_by("sleep"));
            assert_eq!(found.contains(&rules), is_seen);
        }
    }
}
