//! Decides which processes belong to the service, and what is wrong with each. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use repl_base::text;
use repl_cluster::host::shell::quoted;
use repl_cluster::manager::config::service::Probe;

use super::super::containers::project::BLUEPRINTS_DIR;
use super::super::containers::{Container, DOCKER_UNIT, Engine, unchecked};
use super::asterisk::{self, Launch};
use super::places::{Place, Side, is_scratch};
use super::processes::{OpenFile, Process};
use super::{Problem, Scene, Stance, Stray, finding};
use crate::files::class::is_below;

/// The starts of the names of programs that hold files or ports for others, and run on every host.
const INFRASTRUCTURE: [&str; 7] = [
    "dockerd",
    "docker-proxy",
    "containerd",
    "conmon",
    "podman",
    "rsyslogd",
    "syslog-ng",
];

const PACEMAKER_UNIT: &str = "pacemaker.service";

/// Returns the path that a remedy names for a file. That is never the root directory.
fn directory_of(file: &Path) -> &Path {
    let dir = file.parent().filter(|dir| dir.parent().is_some());
    dir.unwrap_or(file)
}

/// The relation of a process to the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tie {
    /// The process is in one of the service's units or containers.
    Member,
    /// The process is one of the service's servers, and was started in another way.
    Outsider,
    /// The process is never stopped.
    Bystander,
}

impl Scene {
    fn container_of(&self, process: &Process) -> Option<&Container> {
        self.containers
            .iter()
            .find(|container| process.container.as_ref() == Some(&container.id))
    }

    fn label(&self, process: &Process) -> String {
        match self.container_of(process) {
            Some(container) => format!("the container {}", container.name().name),
            None => format!("process {} ({})", process.handle.pid, process.name),
        }
    }

    /// Returns the places to which a process can write: its open files, and a container's mounts.
    fn targets<'a>(&'a self, process: &'a Process) -> impl Iterator<Item = Side> + 'a {
        let files = process
            .files
            .iter()
            .filter(|file| file.is_written)
            .map(|file| file.place.clone());
        // A container with the host's whole tree, such as a monitor, has each directory by its path.
        let is_inherited = |place: &Place, point: &Path| {
            self.layout.side(place) == Side::Volume && self.has_host_tree(process, point)
        };
        let mounts = process
            .mounts
            .0
            .iter()
            .filter(|mount| process.container.is_some() && mount.is_writable);
        let mounts = mounts.filter_map(move |mount| {
            Place::new(mount, &mount.point).filter(|place| !is_inherited(place, &mount.point))
        });
        files.chain(mounts).map(|place| self.layout.side(&place))
    }

    fn has_host_tree(&self, process: &Process, point: &Path) -> bool {
        let root = self.layout.table.resolve("/".as_ref());
        point
            .ancestors()
            .any(|dir| process.mounts.resolve(dir) == root)
    }

    fn writes_data(&self, process: &Process) -> bool {
        self.targets(process).any(|side| side != Side::Elsewhere)
    }

    fn uses_data(&self, process: &Process) -> bool {
        self.writes_data(process)
            || process
                .files
                .iter()
                .any(|file| self.layout.side(&file.place) != Side::Elsewhere)
    }

    pub(super) fn is_involved(&self, process: &Process) -> bool {
        process.has_port || self.uses_data(process)
    }

    fn is_in_listed_container(&self, process: &Process) -> bool {
        process
            .container
            .as_ref()
            .is_some_and(|id| self.listed_ids.contains(id))
    }

    fn tie(&self, process: &Process) -> Tie {
        let is_of_engine = process.container.is_some()
            && process.unit.starts_with("docker")
            && self.units.has(DOCKER_UNIT);
        if self.units.has(&process.unit) || self.is_in_listed_container(process) || is_of_engine {
            return Tie::Member;
        }
        // One sign is not enough: a second database has the same name, and an editor the same files.
        let is_server = self.programs.has(process);
        let is_launched = process.launch.is_some_and(|launch| {
            asterisk::is_ours(
                &self.subject.declared,
                launch,
                &process.mounts,
                &self.layout.table,
            )
        });
        if is_launched
            || (is_server && (process.has_port || self.writes_data(process)))
            || (process.has_port && self.uses_data(process))
        {
            return Tie::Outsider;
        }
        Tie::Bystander
    }

    fn candidates(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(|process| {
            !INFRASTRUCTURE
                .iter()
                .any(|name| process.name.starts_with(name))
                && !self.subject.declared.local.contains(&process.program)
        })
    }

    /// Whether the process must end with the service. A unit may leave others on purpose.
    fn is_stray(&self, process: &Process) -> bool {
        match self.tie(process) {
            Tie::Member => self.is_involved(process) || self.is_in_listed_container(process),
            tie => tie == Tie::Outsider,
        }
    }

    pub(super) fn strays(&self) -> Vec<Stray> {
        let stray = |process: &Process| Stray {
            label: self.label(process),
            handle: process.handle,
            container: self.container_of(process).map(Container::name),
        };
        self.candidates()
            .filter(|process| self.is_stray(process))
            .map(stray)
            .collect()
    }

    fn written_copies<'a>(&'a self, process: &'a Process) -> impl Iterator<Item = PathBuf> + 'a {
        self.targets(process).filter_map(|side| match side {
            Side::LocalCopy(path) => Some(path),
            _ => None,
        })
    }

    pub(super) fn writer(&self) -> Option<String> {
        self.processes.iter().find_map(|process| {
            let path = self
                .written_copies(process)
                .find(|path| !self.is_local(path))?;
            Some(format!("{} still writes to {path:?}", self.label(process)))
        })
    }

    /// Whether the operator has declared the path local, or has it carried.
    pub(super) fn is_local(&self, path: &Path) -> bool {
        let declared = &self.subject.declared;
        is_below(path, declared.local.iter().chain(&declared.carry))
    }

    /// Returns one finding for each program or container that has any.
    pub(super) fn process_findings(&self) -> Vec<Problem> {
        let mut named = BTreeSet::new();
        let judge = |process: &Process| {
            let finding = self.misplaced(process).or_else(|| self.leak(process))?;
            named
                .insert(process.container.clone().unwrap_or(process.name.clone()))
                .then_some(finding)
        };
        let silent = self.silent_engines.iter().map(|(engine, why)| {
            let (problem, step) = (
                finding(unchecked(why), ""),
                format!("start or repair {engine}"),
            );
            match engine {
                Engine::Docker => problem.run(&step, "systemctl enable --now docker"),
                _ => problem.fix(step),
            }
        });
        self.candidates().filter_map(judge).chain(silent).collect()
    }

    /// Reports a process that runs on the local copy, or where it must not run.
    fn misplaced(&self, process: &Process) -> Option<Problem> {
        let (tie, stance) = (self.tie(process), self.subject.stance);
        if stance == Stance::Unprotected || process.launch == Some(Launch::Console) {
            return None;
        }
        // The cron jobs of a standby log that they cannot reach the service.
        let may_log = (stance, tie, &process.container) == (Stance::Standby, Tie::Bystander, &None);
        let copy = self
            .written_copies(process)
            .chain(self.unmounted(process, tie))
            .find(|path| !(self.is_local(path) || (may_log && path.starts_with("/var/log"))));
        let fault = match (copy, tie) {
            (Some(path), _) => format!(
                "uses this host's own copy of {}, which is not replicated",
                text::line(path.display())
            ),
            _ if stance == Stance::Standby && self.is_stray(process) => {
                "runs although the service does not run on this host".to_owned()
            }
            // `auto-failover` moves a helper into its unit within seconds.
            (_, Tie::Outsider) if process.launch != Some(Launch::Helper) => {
                "runs outside the units of the service, so it cannot be silenced".to_owned()
            }
            (_, Tie::Bystander) if process.has_port && self.probes_address() => {
                "has the service's port open, but is not part of the service".to_owned()
            }
            _ => return None,
        };
        let container = self.container_of(process).map(Container::name);
        let unit = self
            .container_of(process)
            .map_or(process.unit.clone(), |found| {
                found
                    .unit_among(self.units.all())
                    .unwrap_or(found.name().unit())
            });
        let stop = match &container {
            Some(name) => format!("{} stop {}", name.engine, name.name),
            None if tie == Tie::Member => format!("systemctl stop {unit}"),
            None => format!("kill {}", process.handle.pid),
        };
        let (remedy, command) = match (stance, tie) {
            (Stance::Active, Tie::Member) if self.units.has(&unit) => (
                "restart it, which may end calls".to_owned(),
                format!("systemctl restart {unit}"),
            ),
            (_, Tie::Outsider | Tie::Bystander) if container.is_some() => (
                format!("add {unit} to units under [service] on every host, or stop it"),
                stop,
            ),
            (_, Tie::Bystander) => (
                "add its unit to [service] on every host, or stop it".to_owned(),
                stop,
            ),
            (Stance::Active, _) => (
                "stop it, which ends its calls; auto-failover then starts the unit".to_owned(),
                stop,
            ),
            _ => ("stop it".to_owned(), stop),
        };
        Some(finding(format!("{} {fault}", self.label(process)), "").run(&remedy, command))
    }

    /// Whether the probe asks a virtual address. Another probe may ask a program of the host.
    fn probes_address(&self) -> bool {
        let declared = &self.subject.declared;
        matches!(declared.probe, Some(Probe::Sip(server) | Probe::Tcp(server)) if declared.addresses.iter().any(|own| own.ip == server.ip()))
    }

    /// Returns a directory that does not lead to its volume in the namespace of the process.
    fn unmounted(&self, process: &Process, tie: Tie) -> Option<PathBuf> {
        let applies = self.subject.stance == Stance::Active
            && tie != Tie::Bystander
            && process.container.is_none();
        let is_other = |dir: &&PathBuf| {
            let place = process.mounts.resolve(dir).filter(|place| place.is_on_disk);
            place.is_some_and(|place| self.layout.side(&place) != Side::Volume)
                && self.has_host_tree(process, "/".as_ref())
        };
        self.layout
            .copies
            .iter()
            .map(|(dir, _)| dir)
            .filter(|_| applies)
            .find(is_other)
            .cloned()
    }

    /// Returns the files with lasting data that a process of the service writes outside the directories.
    fn leaked_files<'a>(&'a self, process: &'a Process) -> impl Iterator<Item = &'a PathBuf> {
        let applies = self.subject.stance != Stance::Standby && self.tie(process) != Tie::Bystander;
        self.files_elsewhere(process).filter(move |_| applies)
    }

    /// Returns the files with lasting data that any process writes outside the directories.
    fn files_elsewhere<'a>(&'a self, process: &'a Process) -> impl Iterator<Item = &'a PathBuf> {
        let is_exempt = |path: &Path| {
            is_scratch(path) || self.is_local(path) || path.starts_with(BLUEPRINTS_DIR)
        };
        let is_leaked = move |file: &&OpenFile| {
            let on_host = || {
                self.layout
                    .path_of(&file.place)
                    .filter(|_| process.container.is_some())
            };
            file.is_written
                && !file.is_output
                && file.place.is_on_disk
                && !is_exempt(&file.path)
                && self.layout.side(&file.place) == Side::Elsewhere
                && on_host().is_none_or(|path| !is_exempt(&path))
        };
        process
            .files
            .iter()
            .filter(is_leaked)
            .map(|file| &file.path)
    }

    fn leak(&self, process: &Process) -> Option<Problem> {
        self.leaked_files(process)
            .next()
            .map(|file| self.describe_leak(process, "writes", file))
    }

    /// Returns each leaked file that has the same path on the host, and its finding once it is closed.
    pub(super) fn leaks(&self) -> impl Iterator<Item = (PathBuf, Problem)> {
        let on_host = self
            .candidates()
            .filter(|process| process.container.is_none());
        on_host.filter_map(|process| {
            let file = self.leaked_files(process).next()?;
            Some((
                file.clone(),
                self.describe_leak(process, "has written", file),
            ))
        })
    }

    /// A server that one of Pacemaker's agents has started is in Pacemaker's own unit.
    pub(super) fn leaks_under_pacemaker(&self) -> BTreeMap<PathBuf, String> {
        let is_member = |process: &&Process| {
            self.units.has(&process.unit)
                || process.unit == PACEMAKER_UNIT && self.uses_data(process)
        };
        let members = self.candidates().filter(is_member);
        let leaks = members.flat_map(|process| {
            self.files_elsewhere(process).map(|file| {
                let found = self.describe_leak(process, "has written", file);
                (directory_of(file).to_owned(), found.text)
            })
        });
        leaks.collect()
    }

    fn describe_leak(&self, process: &Process, verb: &str, file: &Path) -> Problem {
        let dir = directory_of(file);
        let remedy = match process.container {
            Some(_) => format!(
                "mount a replicated directory there, or add {dir:?} to local under [service]"
            ),
            None => self.remedy_for(dir),
        };
        let (label, file) = (self.label(process), file.display());
        finding(
            format!("{label} {verb} to {file}, which is not replicated"),
            remedy,
        )
    }

    /// Returns the two ways to deal with a directory that is not replicated.
    pub(super) fn remedy_for(&self, dir: &Path) -> String {
        match self.subject.stance {
            Stance::Unprotected => {
                // The operator pastes this into a shell, and the service has chosen the name.
                let dir = quoted(&text::line(dir.display()));
                format!("add --directory {dir}, or --local {dir} if each host may have its own")
            }
            _ => format!(
                "add {dir:?} to directories under [service] and run replctl protect, which restarts the \
                 service; or, if each host may have its own, add it to local and run replctl adjust"
            ),
        }
    }
}
