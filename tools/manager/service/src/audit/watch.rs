//! The audits of `auto-failover`: periodically on every host, and around each run.
//!
//! Reading the processes is most of the work. After an audit without findings, that step is repeated
//! only if the kernel reports a change or [`OpenFiles`] shows one, and after [`REUSE_TIME`].

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::thread::{Thread, sleep};
use std::time::{Duration, Instant};

use nix::sys::eventfd::{EfdFlags, EventFd};
use repl_base::system::mutex::lock;
use repl_base::system::step::{self, Cancel};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::path_watch::PathWatch;
use repl_cluster::manager::admin::service::ServiceReport;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_cluster::manager::node::service_run;

use super::super::containers::{self, Container, Engine};
use super::super::record::Record;
use super::databases::Suspects;
use super::open_files::OpenFiles;
use super::pace::Pace;
use super::places::is_standby;
use super::{Problem, Scene, Scope, Stance, Subject, asterisk, evict, finding, paths};
use crate::{say, warn};

/// The pause between two audits. After a change it is short, and then doubles.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The longest time for which the processes are not read again.
const REUSE_TIME: Duration = Duration::from_secs(120);
/// How long the report of a start waits for the first audit. The service already takes calls.
const FIRST_TIMEOUT: Duration = Duration::from_secs(3);
/// An audit without a result is reported after this time. A stalled disk has its own message.
const HUNG_TIME: Duration = Duration::from_secs(120);
/// The longest that the search for processes delays a start or stop.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(5);
/// The most findings in the status. `replctl check` lists all.
const FINDINGS_MAX: usize = 3;

/// Held while a standby stops a container, so that no start overtakes that stop.
static STOPPING: Mutex<()> = Mutex::new(());

/// Ends the processes of the service that run although its units do not.
pub fn sweep(record: &Record, grace: Duration, is_late: Cancel<'_>) {
    drop(lock(&STOPPING));
    let strays = Subject::of_run(record).strays(SWEEP_TIMEOUT);
    let strays = strays
        .inspect_err(|why| say(&format!("warning: {why}")))
        .unwrap_or_default();
    let mut labels = Vec::from_iter(strays.iter().map(|stray| &stray.label));
    labels.dedup();
    for label in labels {
        warn(&format!("stopping {label}, which runs without its unit"));
    }
    evict(&strays, grace, is_late);
}

#[derive(Default)]
struct Latest {
    /// The result of the last audit, unless the service has started or stopped since.
    result: Option<(Stance, Vec<Problem>)>,
    /// The start of the audit in progress, or of the first of those that have failed in a row.
    began: Option<Instant>,
    /// Why the last audit has failed.
    failure: Option<String>,
}

/// The findings of one audit. `None` if the service has started or stopped meanwhile.
type Outcome = Result<Option<(Stance, Vec<Problem>)>, String>;

/// Repeats the audit on a thread, until all clones are dropped.
#[derive(Clone)]
pub struct Watch {
    latest: Arc<Mutex<Latest>>,
    /// Wakes the thread.
    bell: Arc<EventFd>,
}

impl Watch {
    /// The calling thread is unparked when the result changes.
    pub fn start(config: &Config, node: &Node, declared: &ServiceConfig) -> Result<Self, String> {
        let latest = Arc::default();
        let auditor = Watcher {
            latest: Arc::downgrade(&latest),
            file: config.file.clone(),
            run_dir: node.run_dir.clone(),
            declared: declared.clone(),
            leaks: BTreeMap::new(),
            databases: Suspects::default(),
            main_loop: std::thread::current(),
        };
        let bell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let bell = Arc::new(bell.map_err(|error| format!("cannot start the audit: {error}"))?);
        let rung = Arc::clone(&bell);
        step::spawn("audits", move || auditor.run(&rung))?;
        if asterisk::is_declared(declared) {
            let (declared, run_dir) = (declared.clone(), node.run_dir.clone());
            let owner = Arc::downgrade(&latest);
            let is_wanted = move || owner.strong_count() > 0;
            step::spawn("launches", move || {
                asterisk::watch(&declared, &run_dir, &is_wanted)
            })?;
        }
        Ok(Self { latest, bell })
    }

    /// Waits for an audit of the service that has just started, so that no `ok` comes before it.
    pub fn await_first(&self, cancel: Cancel<'_>) {
        let began = Instant::now();
        lock(&self.latest).result = None;
        let _ = self.bell.write(1);
        while !matches!(lock(&self.latest).result, Some((Stance::Active, _)))
            && began.elapsed() < FIRST_TIMEOUT
            && !cancel()
        {
            sleep(Duration::from_millis(5));
        }
    }

    pub fn add_to(&self, report: &mut ServiceReport) {
        let latest = lock(&self.latest);
        if latest
            .began
            .is_some_and(|began| began.elapsed() > HUNG_TIME)
        {
            report.audit = vec![latest.failure.clone().map_or_else(hung, failed)];
        } else if let Some((stance, findings)) = &latest.result {
            report.is_audited = *stance == Stance::Active;
            report.audit = findings.iter().take(FINDINGS_MAX).cloned().collect();
        }
    }
}

/// An audit that had no findings.
struct Clean {
    at: Instant,
    /// Taken before the scene, so that no change falls between the two.
    open_files: OpenFiles,
    scene: Scene,
}

struct Watcher {
    main_loop: Thread,
    latest: Weak<Mutex<Latest>>,
    file: PathBuf,
    run_dir: PathBuf,
    declared: ServiceConfig,
    /// One file that the service has written in each local directory, by its remedy. A recording is
    /// open only during its call, but its finding must stay.
    leaks: BTreeMap<String, (PathBuf, Problem)>,
    databases: Suspects,
}

impl Watcher {
    fn run(mut self, bell: &EventFd) {
        let (changes, mut clean) = (PathWatch::with_mounts(), None);
        let (mut seen, mut due, mut pause) = (None, Instant::now(), PAUSE_MIN);
        let has_containers = containers::are_among(&self.declared.units);
        while let Some(latest) = self.latest.upgrade() {
            changes.add_file(&service_run::path(&self.run_dir));
            if has_containers {
                containers::unit::watch_groups(&changes);
            }
            changes.add_file(&self.file);
            let stance = match self.stance() {
                Ok(stance) => stance,
                Err(why) => {
                    publish(&latest, Err(why));
                    sleep(PAUSE_MIN);
                    continue;
                }
            };
            if stance.is_none() {
                lock(&latest).began = None;
            }
            let running = has_containers.then(|| Engine::ALL.map(containers::unit::running_groups));
            let outdated = lock(&latest)
                .result
                .take_if(|(audited, _)| Some(*audited) != stance);
            if outdated.is_some() {
                self.main_loop.unpark();
            }
            if lock(&latest).result.is_none() {
                self.databases = Suspects::default();
            }
            let has_changed =
                std::mem::replace(&mut seen, running) != seen || lock(&latest).result.is_none();
            if stance.is_some() && (has_changed || Instant::now() >= due) {
                lock(&latest).began.get_or_insert_with(Instant::now);
                // A start waits for its first audit, and a standby has no calls.
                let pace = match stance {
                    Some(Stance::Active) if !has_changed => Pace::beside_calls(),
                    _ => Pace::default(),
                };
                // Only its engine shows the settings of a container.
                clean.take_if(|_| has_changed || has_containers);
                let is_new = publish(&latest, self.audit(pace, &mut clean));
                pause = if has_changed || is_new {
                    self.main_loop.unpark();
                    PAUSE_MIN
                } else {
                    PAUSE_MAX.min(2 * pause)
                };
                due = Instant::now() + pause;
            }
            let limit = stance.map_or(PAUSE_MAX, |_| due.saturating_duration_since(Instant::now()));
            if changes.wait(limit, Some(bell.as_fd())) {
                clean = None;
            }
            let _ = bell.read();
        }
    }

    fn stance(&self) -> Result<Option<Stance>, String> {
        Ok(Subject::current(&self.declared, &self.run_dir)?.map(|subject| subject.stance))
    }

    fn audit(&mut self, pace: Pace, clean: &mut Option<Clean>) -> Outcome {
        let at = Instant::now();
        let open_files = OpenFiles::list(&self.declared, &pace).map_err(super::unaudited)?;
        clean.take_if(|last| at >= last.at + REUSE_TIME || open_files.adds_to(&last.open_files));
        if let Some(Clean { scene, .. }) = clean {
            scene.pace = pace.clone();
            if scene.path_findings()?.is_empty() {
                return Ok(Some((scene.subject.stance, Vec::new())));
            }
        }
        if let Some(edited) = Config::load(&self.file)
            .ok()
            .and_then(|config| config.service)
        {
            (self.declared.local, self.declared.links) = (edited.local, edited.links);
        }
        let Some(subject) = Subject::current(&self.declared, &self.run_dir)? else {
            return Ok(None);
        };
        let scene = Scene::observe(subject, Scope::All, pace)?;
        scene
            .listed_containers()
            .for_each(|container| self.restrain(container));
        let mut findings = scene.confirmed_findings()?;
        self.add_earlier_leaks(&scene, &mut findings);
        findings.extend(self.databases.findings(&scene)?);
        let audited = scene.subject.stance;
        *clean = findings.is_empty().then_some(Clean {
            at,
            open_files,
            scene,
        });
        Ok((self.stance()? == Some(audited)).then_some((audited, findings)))
    }

    fn add_earlier_leaks(&mut self, scene: &Scene, findings: &mut Vec<Problem>) {
        let is_active = scene.subject.stance == Stance::Active;
        self.leaks.retain(|_, (file, _)| {
            is_active && paths::unreplicated(scene, file).is_some_and(|file| file.exists())
        });
        for (remedy, (_, earlier)) in &self.leaks {
            if findings.iter().all(|finding| finding.remedy() != *remedy) {
                findings.push(earlier.clone());
            }
        }
        for leak in scene
            .leaks()
            .take(FINDINGS_MAX.saturating_sub(self.leaks.len()))
        {
            self.leaks.entry(leak.1.remedy()).or_insert(leak);
        }
    }

    /// Removes the restart policy, which Compose sets again, and stops the container on a standby.
    fn restrain(&self, container: &Container) {
        let Ok(run) = Record::load(&self.run_dir) else {
            return;
        };
        // A project's unit must record the policy first.
        if run.is_some_and(|run| container.has_project_among(&run.declared.units)) {
            return;
        }
        container.disable().unwrap_or_else(|why| warn(&why));
        let _stopping = lock(&STOPPING);
        if container.is_running() && is_standby(&self.declared, &self.run_dir) {
            let name = container.name();
            warn(&format!(
                "stopping the container {}: the service does not run on this host",
                name.name
            ));
            name.kill().unwrap_or_else(|why| warn(&why));
        }
    }
}

/// Ends an audit, and logs its new findings. Returns whether the result has changed.
/// After a failure the last result stays.
fn publish(latest: &Mutex<Latest>, outcome: Outcome) -> bool {
    let result = match outcome {
        Ok(result) => result,
        Err(why) => {
            lock(latest).began.get_or_insert_with(Instant::now);
            let is_first = lock(latest).failure.replace(why.clone()).is_none();
            if is_first {
                say(&format!("warning: {why}"));
            }
            return false;
        }
    };
    let before = std::mem::replace(
        &mut *lock(latest),
        Latest {
            result: result.clone(),
            ..Latest::default()
        },
    );
    let [known, findings] =
        [before.result, result].map(|result| result.map(|(_, all)| all).unwrap_or_default());
    for finding in findings.iter().filter(|finding| !known.contains(finding)) {
        say(&format!("warning: {finding}"));
    }
    findings != known
}

fn hung() -> Problem {
    let remedy = "repair the mount that hangs; dmesg may name it";
    finding("the audit of the service's files does not finish", remedy)
}

fn failed(text: String) -> Problem {
    finding(text, "repair that, and repeat the audit with replctl check")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_audit_keeps_the_last_findings_and_is_reported_only_if_it_lasts() {
        let watch = Watch {
            latest: Arc::default(),
            bell: Arc::new(EventFd::new().unwrap()),
        };
        let after = |outcome| {
            let mut report = ServiceReport::default();
            publish(&watch.latest, outcome);
            watch.add_to(&mut report);
            report.audit
        };
        let found = vec![finding("a stray", "stop it")];
        after(Ok(Some((Stance::Active, found.clone()))));
        assert_eq!(after(Err("why".into())), found);
        *lock(&watch.latest).began.as_mut().unwrap() -= 2 * HUNG_TIME;
        assert_eq!(after(Err("why".into())), [failed("why".into())]);
        assert_eq!(after(Ok(Some((Stance::Active, Vec::new())))), []);
    }
}
