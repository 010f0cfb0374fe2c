//! Finds the units outside the service that use its database or its carried settings.
//!
//! Such a unit has no database on a standby, and keeps the password that it has read there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use repl_base::system::mounts;
use repl_base::system::systemd::Property::{
    self, ActiveState, Environment, EnvironmentFiles, ExecStart, FragmentPath, Id, Requires,
    Requisite, TriggeredBy, UnitFileState, Wants,
};
use repl_base::system::systemd::{self, Properties};
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_service::files::class::is_below;
use repl_service::files::footprint::named;
use repl_service::processes::whole_host;
use repl_service::systems::starters;
use repl_service::view::connections::{self, Connection};
use repl_service::view::{self, Process};

const PROPERTIES: [Property; 11] = [
    Id,
    ActiveState,
    UnitFileState,
    TriggeredBy,
    FragmentPath,
    Requires,
    Requisite,
    Wants,
    ExecStart,
    Environment,
    EnvironmentFiles,
];
/// The starts of the names of our own units, and of those that run the commands of others.
const IGNORED: [&str; 9] = [
    "replicator-",
    "repld@",
    "cron.",
    "crond.",
    "logrotate.",
    "ssh.",
    "sshd.",
    "user@",
    "run-",
];

/// One service unit of this host.
#[derive(Debug, Default)]
struct Unit {
    name: String,
    file: PathBuf,
    /// The units without which it does not start, or which it starts.
    needs: Vec<String>,
    /// The paths in its commands, its environment and its scripts.
    paths: Vec<PathBuf>,
}

impl Unit {
    /// Returns `None` for a unit that neither runs nor would start.
    fn of(shown: &Properties, contents: impl Fn(&Path) -> Option<Vec<u8>>) -> Option<Self> {
        if matches!(shown.text(ActiveState), "inactive" | "failed" | "")
            && shown.text(UnitFileState) != "enabled"
            && shown.text(TriggeredBy).is_empty()
        {
            return None;
        }
        let mut texts = Vec::from_iter(shown.commands().flatten());
        let files = texts
            .iter()
            .map(Path::new)
            .filter(|path| path.is_absolute());
        let is_script = |bytes: &Vec<u8>| bytes.starts_with(b"#!") || bytes.starts_with(b"<?");
        let scripts = Vec::from_iter(files.filter_map(contents).filter(is_script));
        texts.extend(
            scripts
                .iter()
                .map(|bytes| String::from_utf8_lossy(bytes).into_owned()),
        );
        let environment = shown.all(Environment).chain(shown.all(EnvironmentFiles));
        texts.extend(environment.map(str::to_owned));
        let needs = [Requires, Requisite, Wants].into_iter();
        Some(Self {
            name: shown.text(Id).to_owned(),
            file: shown.text(FragmentPath).into(),
            needs: needs.flat_map(|list| shown.units(list)).collect(),
            paths: texts
                .iter()
                .flat_map(|text| named::paths(text))
                .map(Path::to_owned)
                .collect(),
        })
    }
}

/// Returns the units that are connected to one of the units `servers`.
fn clients_of(
    servers: &[String],
    processes: &[Process],
    connections: &[Connection],
) -> Vec<String> {
    let holders = |inode| {
        processes
            .iter()
            .filter(move |process| process.sockets.contains(&inode))
    };
    let is_served =
        |one: &&Connection| holders(one.server_inode).any(|server| servers.contains(&server.unit));
    let clients = connections
        .iter()
        .filter(is_served)
        .flat_map(|one| holders(one.client_inode));
    clients.map(|client| client.unit.clone()).collect()
}

#[derive(Debug, Default)]
struct Host {
    units: Vec<Unit>,
    /// The service's units, with their members and starters.
    own: Vec<String>,
    /// Those of `own` that are databases.
    databases: Vec<String>,
    /// The units with a connection to one of them.
    connected: Vec<String>,
    /// The units that the profiles know as clients. On a standby, nothing else shows that.
    workers: Vec<&'static str>,
}

impl Host {
    fn observe(service: &ServiceConfig) -> Result<Self, String> {
        let units = view::units::find(&service.units)?;
        let host = whole_host(&units).map_err(|error| error.to_string())?;
        let mut connections =
            connections::over_unix_sockets().map_err(|error| error.to_string())?;
        connections.extend(connections::over_ip(&host.sockets));
        let mut own = units.all().to_vec();
        own.extend(service.units.iter().flat_map(|unit| starters(unit)));
        let mut databases = own.clone();
        databases.retain(|unit| servers::candidates(unit).any(|profile| profile.is_database));
        let front_ends = servers::among(&own).flat_map(|profile| &profile.front_end);
        let installed = front_ends.filter(|front_end| Path::new(front_end.config).exists());
        let workers = installed.flat_map(|own| own.workers).copied().collect();
        let shown = view::units::show(&PROPERTIES, &["*.service"])?;
        let table = mounts::around_shares();
        let unit = |shown| Unit::of(shown, |path| named::contents(&table, path));
        Ok(Self {
            units: shown.iter().filter_map(unit).collect(),
            workers,
            connected: clients_of(&databases, &host.processes, &connections),
            own,
            databases,
        })
    }

    /// Describes the part of the service that an outside unit uses.
    fn used_by(&self, unit: &Unit, service: &ServiceConfig) -> Option<String> {
        let name = unit.name.as_str();
        if self.own.contains(&unit.name)
            || IGNORED.iter().any(|start| name.starts_with(start))
            || is_below(&unit.file, &service.local)
        {
            None
        } else if self.workers.contains(&name)
            || self.connected.contains(&unit.name)
            || unit
                .needs
                .iter()
                .any(|other| self.databases.contains(other))
        {
            Some("the service's database, which a standby lacks,".to_owned())
        } else {
            let is_carried =
                |path: &&PathBuf| is_below(path, &service.carry) && !is_below(path, &service.local);
            let path = unit.paths.iter().find(is_carried)?;
            Some(format!("{path:?}, which a start of the service replaces,"))
        }
    }

    fn problems(&self, service: &ServiceConfig) -> Vec<Problem> {
        let mut users = BTreeMap::<_, Vec<_>>::new();
        for unit in &self.units {
            if let Some(part) = self.used_by(unit, service) {
                users.entry(part).or_default().push(unit);
            }
        }
        let describe = |(part, mut units): (String, Vec<&Unit>)| {
            // The admin copies this order to the config.
            units.sort_by_key(|&unit| {
                (
                    self.workers.iter().position(|name| *name == unit.name),
                    &unit.name,
                )
            });
            let seen = format!(
                "{part} is used outside the service, by {}",
                Vec::from_iter(units.iter().map(|unit| unit.name.as_str())).join(", ")
            );
            let remedy = format!(
                "add each unit with --unit at the first protect. Later, run systemctl disable \
                 --now for it on each host, append it to units under [service], run replctl \
                 adjust --all, and move the service. If every host needs a unit, add its file, \
                 such as {:?}, to local",
                units.first()?.file
            );
            Some(Problem::warning(Code::RiskyHost, seen).fix(remedy))
        };
        users.into_iter().filter_map(describe).collect()
    }
}

/// Returns one problem for the database, and one for each carried path, if outside units use it.
pub fn problems(service: &ServiceConfig) -> Vec<Problem> {
    match Host::observe(service) {
        Ok(host) => host.problems(service),
        // Another check names a host without systemd.
        Err(_) if !systemd::is_present() => Vec::new(),
        Err(why) => {
            let seen =
                format!("the other units that use the service's database are unknown: {why}");
            vec![Problem::warning(Code::RiskyHost, seen)]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sign_names_an_outside_unit_that_is_in_use() {
        let service = ServiceConfig {
            carry: vec!["/etc/pbx.conf".into()],
            local: vec!["/units/accepted".into()],
            ..ServiceConfig::default()
        };
        let runs = |words| format!("ExecStart={{ path=x ; argv[]={words} ; ignore_errors=no }}");
        let contents =
            |path: &Path| (path == "/job").then(|| b"#!/bin/sh\n. /etc/pbx.conf".to_vec());
        let processes =
            [("db", 1), ("connected", 2), ("pbx", 3), ("other", 4)].map(|(unit, inode)| Process {
                unit: unit.into(),
                sockets: [inode].into(),
                ..Process::default()
            });
        let connections = [(2, 1), (4, 3)].map(|(client_inode, server_inode)| Connection {
            client_inode,
            server_inode,
            place: String::new(),
        });
        let (database, settings) = (Some("database"), Some("pbx.conf"));
        for (name, lines, used) in [
            ("other", "Requires=pbx", None),
            ("other", "Requires=a db", database),
            ("connected", "", database),
            ("worker", "", database),
            ("worker", "ActiveState=inactive\nTriggeredBy=", None),
            (
                "worker",
                "ActiveState=failed\nUnitFileState=enabled",
                database,
            ),
            (
                "worker",
                "ActiveState=inactive\nTriggeredBy=a.timer",
                database,
            ),
            (
                "other",
                "EnvironmentFiles=/etc/pbx.conf (ignore_errors=no)",
                settings,
            ),
            ("other", &runs("/bin/a --config=/etc/pbx.conf"), settings),
            ("other", &runs("/bin/sh /job"), settings),
            ("other", &runs("/bin/a /etc/pbx.conf2"), None),
            ("pbx", "Requires=db", None),
            ("accepted", "Requires=db", None),
            ("replicator-backup@a", "Requires=db", None),
        ] {
            let shown =
                format!("{lines}\nId={name}\nFragmentPath=/units/{name}\nActiveState=active");
            let host = Host {
                units: Vec::from_iter(Unit::of(&Properties::parse(&shown), contents)),
                own: vec!["db".into(), "pbx".into()],
                databases: vec!["db".into()],
                connected: clients_of(&["db".into()], &processes, &connections),
                workers: vec!["worker"],
            };
            match (host.problems(&service).pop().map(|fault| fault.text), used) {
                (Some(fault), Some(part)) => assert!(fault.contains(part), "{fault}"),
                (fault, _) => assert_eq!(fault.as_deref(), used, "{shown}"),
            }
        }
    }
}
