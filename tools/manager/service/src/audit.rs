//! The audit: observes whether the service really runs on the volumes, and only there.
//!
//! [`processes`] adds mounts to the view, and [`places`] makes the files of all namespaces comparable.
//! [`rules`] judges the processes, and [`paths`] the paths that no process has open. `replctl check`
//! and `replctl protect` run the audit once, and `auto-failover` keeps a [`watch`].

pub mod asterisk;
mod databases;
mod open_files;
mod pace;
mod paths;
mod places;
mod processes;
mod programs;
mod rules;
#[cfg(test)]
mod tests;
pub mod watch;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::time::Duration;

use repl_base::system::programs::poll;
use repl_base::system::step::{self, Cancel};
use repl_base::system::systemd::Property;
use repl_cluster::admin::{Code, Problem};
use repl_cluster::manager::config::service::{Probe, ServiceConfig};
use rustix::process::Signal;

use super::containers::{self, Container, DOCKER_UNIT, Engine, Name};
use super::record::Record;
use crate::view::processes::Handle;
use crate::view::{self, ServiceUnits};
use pace::Pace;
pub use paths::is_data_directory;
use places::{Layout, Table};
use processes::Process;
use programs::Programs;

/// How long an audit may take.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Under Pacemaker, the answer about its resources waits for the audit.
const PACEMAKER_TIMEOUT: Duration = Duration::from_secs(2);
/// A finding must still be there after this time. Cron jobs and refused starts are shorter.
const CONFIRM_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait for a killed process. One that waits for a device ends only later.
const KILL_WAIT: Duration = Duration::from_secs(2);

/// The service's state on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stance {
    /// The service rightly runs on the local directories, before `replctl protect`.
    Unprotected,
    /// Nothing of the service may run.
    Standby,
    /// The service runs on the volumes.
    Active,
}

/// The service to audit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    declared: ServiceConfig,
    stance: Stance,
    /// The devices of the mounted volumes.
    devices: Vec<PathBuf>,
}

/// When the container engines are asked. Each question takes a good part of a second.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Only if a running container uses the directories or the port.
    Running,
    /// Also if the units list a container.
    All,
}

/// The state of the host at one moment.
struct Scene {
    subject: Subject,
    pace: Pace,
    layout: Layout,
    processes: Vec<Process>,
    containers: Vec<Container>,
    units: ServiceUnits,
    programs: Programs,
    /// The ids of the containers among the units.
    listed_ids: Vec<String>,
    /// The engines that the audit needs and cannot ask, each with the cause.
    silent_engines: Vec<(Engine, String)>,
    /// Why `units` or `programs` is incomplete. A member of the service may then pass for a stranger.
    systemd_fault: Option<String>,
}

/// A process of the service that is still running.
pub struct Stray {
    pub label: String,
    handle: Handle,
    container: Option<Name>,
}

impl Subject {
    /// Returns a service without mounted volumes.
    pub fn new(declared: &ServiceConfig, stance: Stance) -> Self {
        Self {
            declared: declared.clone(),
            stance,
            devices: Vec::new(),
        }
    }

    pub(crate) fn of_run(record: &Record) -> Self {
        let devices = record
            .points
            .iter()
            .map(|point| point.device.clone())
            .collect();
        Self {
            devices,
            ..Self::new(&record.declared, Stance::Active)
        }
    }

    /// Returns the service as it is on this host, or `None` while it starts or stops.
    pub fn current(declared: &ServiceConfig, run_dir: &Path) -> Result<Option<Self>, String> {
        let Some(mut record) = Record::load(run_dir).map_err(unaudited)? else {
            return Ok(Some(Self::new(declared, Stance::Standby)));
        };
        record.declared.local.clone_from(&declared.local);
        record.declared.carry.clone_from(&declared.carry);
        record.declared.links.clone_from(&declared.links);
        Ok(record.is_running.then(|| Self::of_run(&record)))
    }

    /// Runs the audit. Changes nothing.
    pub fn audit(&self) -> Result<Vec<Problem>, String> {
        self.within(TIMEOUT, Scope::All, |scene| {
            let holes = databases::Suspects::default().findings(&scene)?;
            Ok([scene.confirmed_findings()?, holes].concat())
        })?
    }

    /// Returns only the findings about paths, which a stop of the service does not change.
    pub fn audit_paths(&self) -> Result<Vec<Problem>, String> {
        self.within(TIMEOUT, Scope::All, |scene| paths::required(&scene))
    }

    /// Describes a process that can still write to the local directories.
    pub fn writer(&self) -> Result<Option<String>, String> {
        self.within(TIMEOUT, Scope::Running, |scene| scene.writer())
    }

    /// Returns the processes of the service. Call this when its units have stopped.
    pub fn strays(&self, limit: Duration) -> Result<Vec<Stray>, String> {
        self.within(limit, Scope::Running, |scene| scene.strays())
    }

    /// Looks at the host from a thread that only reads, so a late one can do no harm.
    fn within<T: Send + 'static>(
        &self,
        limit: Duration,
        scope: Scope,
        judge: fn(Scene) -> T,
    ) -> Result<T, String> {
        let late = |_| {
            format!(
                "the audit has no result after {} s: a mount or a container engine may hang",
                limit.as_secs()
            )
        };
        let ((sender, result), subject) = (channel(), self.clone());
        step::spawn("audit", move || {
            drop(sender.send(Scene::observe(subject, scope, Pace::default()).map(judge)))
        })?;
        result.recv_timeout(limit).map_err(late)?
    }
}

/// Audits a service that Pacemaker runs on this host. See `repl_pacemaker::risks::Audit`.
pub fn leaks_under_pacemaker(
    declared: &ServiceConfig,
) -> Result<BTreeMap<PathBuf, String>, String> {
    let subject = Subject::new(declared, Stance::Active);
    subject.within(PACEMAKER_TIMEOUT, Scope::Running, |scene| {
        Ok(scene.complete()?.leaks_under_pacemaker())
    })?
}

/// Returns a finding that no single command repairs.
fn finding(text: impl std::fmt::Display, remedy: impl AsRef<str>) -> Problem {
    Problem::warning(Code::NotReplicated, repl_base::text::line(text)).fix(remedy)
}

fn unaudited(why: impl std::fmt::Display) -> String {
    format!("the service's files are not audited: {why}")
}

impl Scene {
    fn observe(subject: Subject, scope: Scope, pace: Pace) -> Result<Self, String> {
        let unread = |error| unaudited(format!("cannot read /proc: {error}"));
        let declared = &subject.declared;
        let layout = Layout::new(
            Table::read("self").map_err(unread)?,
            declared,
            &subject.devices,
        );
        let processes = processes::all(declared.probe.as_ref(), &pace).map_err(unread)?;
        let mut scene = Self {
            layout,
            processes,
            containers: Vec::new(),
            units: ServiceUnits::without_members(&declared.units),
            programs: Programs::default(),
            listed_ids: Vec::new(),
            silent_engines: Vec::new(),
            systemd_fault: None,
            subject,
            pace,
        };
        // Most failovers find nothing, and should not wait for systemd or an engine.
        let is_used = scene
            .processes
            .iter()
            .any(|process| scene.is_involved(process));
        if is_used {
            scene.systemd_fault = scene.ask_systemd().err();
        }
        scene.ask_engines(scope).map_err(unaudited)?;
        Ok(scene)
    }

    fn ask_systemd(&mut self) -> Result<(), String> {
        let found = view::units::find(self.units.listed()).map(|units| self.units = units);
        let shown = view::units::show(&[Property::ExecStart], self.units.all());
        // The units' names alone identify some servers.
        self.programs = Programs::parse(self.units.all(), shown.as_deref().unwrap_or_default());
        shown.and(found)
    }

    fn ask_engines(&mut self, scope: Scope) -> Result<(), String> {
        let has_container = self
            .processes
            .iter()
            .any(|process| process.container.is_some() && self.is_involved(process));
        // An engine that is one of the units does not run on a standby.
        let may_be_down = self.units.has(DOCKER_UNIT);
        for engine in Engine::ALL {
            let is_listed = scope == Scope::All
                && Engine::among(self.units.all()).any(|listed| listed == engine);
            match ((has_container || is_listed) && engine.is_up()).then(|| engine.containers()) {
                Some(Ok(found)) => self.containers.extend(found),
                Some(Err(why)) if is_listed => self.silent_engines.push((engine, why)),
                None if is_listed && !may_be_down => self
                    .silent_engines
                    .push((engine, format!("{engine} does not run"))),
                _ => {}
            }
        }
        // The groups are known also while an engine restarts.
        let groups = containers::unit::read_groups(self.units.all())?;
        let of_groups = groups
            .iter()
            .filter_map(|group| containers::id_in(group.to_str()?));
        let ids = self
            .listed_containers()
            .map(|container| container.id.as_str())
            .chain(of_groups);
        self.listed_ids = ids.map(str::to_owned).collect();
        Ok(())
    }

    fn listed_containers(&self) -> impl Iterator<Item = &Container> {
        self.containers
            .iter()
            .filter(|container| container.is_among(self.units.all()))
    }

    fn complete(&self) -> Result<&Self, String> {
        match &self.systemd_fault {
            Some(why) => Err(unaudited(format!("systemd does not answer: {why}"))),
            None => Ok(self),
        }
    }

    fn confirmed_findings(&self) -> Result<Vec<Problem>, String> {
        let mut findings = self.complete()?.process_findings();
        if !findings.is_empty() {
            std::thread::sleep(CONFIRM_PAUSE);
            let later = Self::observe(self.subject.clone(), Scope::All, self.pace.clone())?
                .complete()?
                .process_findings();
            findings.retain(|finding| later.contains(finding));
        }
        findings.extend(asterisk::settings::unreadable(self));
        findings.extend(self.closed_scratch());
        Ok([findings, self.path_findings()?].concat())
    }

    /// A database does not start without `/tmp`. On the active host, its unit shows that fault.
    fn closed_scratch(&self) -> Option<Problem> {
        let mode = std::fs::metadata("/tmp").ok()?.mode();
        let text = "only root can write to /tmp, so a server may not start after a failover";
        (self.subject.stance == Stance::Standby && mode & 0o003 != 0o003)
            .then(|| finding(text, "").run("open it to all accounts", "chmod 1777 /tmp"))
    }

    fn path_findings(&self) -> Result<Vec<Problem>, String> {
        Ok([
            paths::required(self),
            paths::configured(self).map_err(unaudited)?,
            paths::escaping(self),
            paths::covered(self),
            paths::obstructed(self),
        ]
        .concat())
    }
}

/// Ends the processes: with SIGTERM, and with SIGKILL after `grace` or once `is_late` holds.
pub fn evict(strays: &[Stray], grace: Duration, is_late: Cancel<'_>) {
    let end = |signal, limit, is_late: Cancel<'_>| {
        strays.iter().for_each(|stray| stray.handle.signal(signal));
        let is_over = || !strays.iter().any(|stray| stray.handle.is_alive()) || is_late();
        poll(limit, Duration::from_millis(20), is_over, |over| *over);
    };
    if !grace.is_zero() && !is_late() {
        end(Signal::TERM, grace, is_late);
    }
    let mut names = Vec::from_iter(strays.iter().filter_map(|stray| stray.container.as_ref()));
    names.sort_by_key(|name| name.unit());
    names.dedup();
    // If the engine fails, the signal still ends the processes.
    let _ = names
        .into_iter()
        .filter(|name| name.engine.is_up())
        .try_for_each(Name::kill);
    end(Signal::KILL, KILL_WAIT, &|| false);
}

/// Returns the ids of the containers that have the probe's port open.
pub fn containers_at(probe: &Probe) -> Result<Vec<String>, String> {
    containers_of(Some(probe), |process| process.has_port)
}

/// Returns the ids of the containers that run inside the control group of one of the units.
pub fn containers_in(units: &[String]) -> Result<Vec<String>, String> {
    containers_of(None, |process| units.contains(&process.unit))
}

fn containers_of(
    probe: Option<&Probe>,
    is_wanted: impl Fn(&Process) -> bool,
) -> Result<Vec<String>, String> {
    let all = processes::all(probe, &Pace::default());
    let all = all.map_err(|error| format!("cannot read /proc: {error}"))?;
    let wanted = all.into_iter().filter(is_wanted);
    Ok(wanted.filter_map(|process| process.container).collect())
}
