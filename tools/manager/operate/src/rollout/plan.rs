//! Decides the work of each host, and its order. Nothing here does I/O.

mod checks;
mod screen;
mod target;
mod tasks;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use repl_base::procedure::Plan;
use repl_base::ui::output::to_json;
use repl_cluster::config::backup::Method;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_service::systems::bound_directories;

use super::Request;
use super::companions::Companion;
use super::facts::{Facts, Host, Task};
use super::remote_file::{Keep, RemoteFile};
use super::step::{Action, Planned, Step, failover_unit};
pub(super) use target::Target;

#[derive(Debug)]
pub(super) struct Refusal {
    /// The lines above the message.
    pub shown: String,
    pub why: String,
}

impl From<String> for Refusal {
    fn from(why: String) -> Self {
        Self {
            shown: String::new(),
            why,
        }
    }
}

/// A host, and the decisions about it.
struct Work<'a> {
    host: &'a Host,
    node: &'a Node,
    task: Option<Task>,
    has_own_edits: bool,
    /// The files to copy, each with the host's present one.
    companions: Vec<&'a (Companion, RemoteFile)>,
    gets_backup_timer: bool,
}

struct Planner<'a> {
    facts: &'a Facts,
    request: &'a Request,
    config: &'a Config,
    /// The config with which this host has run so far.
    runs: Config,
    target: Target,
    /// This host comes first.
    works: Vec<Work<'a>>,
}

pub(super) fn plan(facts: &Facts, request: &Request) -> Result<Plan<Step>, Refusal> {
    let mut planner = Planner::new(facts, request);
    planner.check_config()?;
    planner.assign_tasks()?;
    planner.choose_companions();
    let steps = planner.steps()?;
    checks::refuse_unwritable(&steps)?;
    Ok(planner.describe(steps))
}

/// Gives the service its standbys back. `protect` has its own way back on the active host. The
/// records stay, for the next attempt.
pub(super) fn way_back(tasks: &[(String, Task)], next_attempt: &str) -> Plan<Step> {
    let standbys = tasks.iter().filter(|(_, task)| *task == Task::Join);
    Plan::new(
        standbys.map(|(name, _)| Action::Release.on(name)).collect(),
        format!("Fix that, and run `{next_attempt}` to continue"),
    )
}

/// Returns the replicated directories of `config` that are not within one of `other`.
pub(super) fn directories_beyond(config: &Config, other: &Config) -> Vec<PathBuf> {
    let known = Vec::from_iter(other.service.iter().flat_map(bound_directories));
    let all = config.service.iter().flat_map(bound_directories);
    all.filter(|dir| !known.iter().any(|known| dir.starts_with(known)))
        .cloned()
        .collect()
}

impl Work<'_> {
    fn step(&self, action: Action) -> Step {
        action.on(&self.host.name)
    }

    /// Whether `repld` runs there once the files are installed and the new nodes are created.
    fn will_run(&self) -> bool {
        self.host.preview().is_some() || self.task == Some(Task::Create)
    }

    fn has_restic(&self) -> bool {
        let method = self.node.backup().map(|backup| &backup.method);
        self.node.role == NodeRole::Data && matches!(method, Some(Method::Restic { .. }))
    }

    fn planned(&self) -> Planned {
        Planned {
            has_task: self.task.is_some(),
            files: self
                .companions
                .iter()
                .map(|(file, _)| file.path.clone())
                .collect(),
        }
    }
}

impl<'a> Planner<'a> {
    fn new(facts: &'a Facts, request: &'a Request) -> Self {
        let (config, target) = (&request.config, Target::of(facts, request));
        let work = |host: &'a Host| {
            let node = config.node(&host.name).ok()?.1;
            // `protect` gives a witness no `[service]`, so its file has no class to change.
            let is_aside = request.only.is_some()
                && node.role == NodeRole::Witness
                && host.file_with_change.is_none();
            (!is_aside).then(|| Work {
                host,
                node,
                task: host.task,
                // A change of class is refused if it would replace any other edit.
                has_own_edits: request.only.is_none() && target.edited_hosts.contains(&host.name),
                companions: Vec::new(),
                gets_backup_timer: false,
            })
        };
        let works = facts.hosts.iter().filter_map(work).collect();
        Self {
            facts,
            request,
            config,
            runs: facts.running(config),
            target,
            works,
        }
    }

    fn with_task(&self, task: Task) -> impl Iterator<Item = &Work<'a>> {
        self.works
            .iter()
            .filter(move |work| work.task == Some(task))
    }

    fn copier(&self) -> Option<&Work<'a>> {
        self.with_task(Task::Copy).next()
    }

    /// Returns the host that is Primary after the copy.
    fn active(&self) -> Option<&'a Host> {
        self.copier()
            .map(|work| work.host)
            .or(self.facts.primary_host())
    }

    /// Returns all hosts, and this one last.
    fn ending_with(&self, last: Option<&Host>) -> Vec<&Work<'a>> {
        let mut works = Vec::from_iter(&self.works);
        works.sort_by_key(|work| last.is_some_and(|last| last.name == work.host.name));
        works
    }

    fn unreached(&self) -> impl Iterator<Item = (&Node, &String)> {
        let nodes = self.config.nodes.iter();
        nodes.filter_map(|node| Some((node, self.facts.unreached.get(&node.name)?)))
    }

    fn choose_companions(&mut self) {
        if self.request.only.is_some() {
            return;
        }
        // The other hosts follow this one, whose operator may also have switched the timer off.
        let has_timer = self.works[0].has_restic() && self.works[0].host.has_backup_timer;
        for work in &mut self.works {
            let (host, is_new) = (work.host, work.task == Some(Task::Create));
            let files = host
                .companions
                .iter()
                .chain(host.secret.iter().filter(|_| is_new));
            work.companions.extend(files.filter(|(ours, theirs)| {
                theirs
                    .bytes
                    .as_ref()
                    .is_none_or(|bytes| !ours.may_differ && *bytes != ours.bytes)
            }));
            work.gets_backup_timer =
                has_timer && work.has_restic() && work.will_run() && !host.has_backup_timer;
        }
    }

    fn steps(&self) -> Result<Vec<Step>, String> {
        let mut steps = Vec::new();
        if let Some(seeds) = self.seeds() {
            steps.push(self.works[0].step(Action::Seed(seeds.keys().cloned().collect())));
        }
        for work in self.works.iter().filter(|work| work.task != work.host.task) {
            steps.push(work.step(Action::Record(work.task)));
        }
        // `protect` on a standby stops its supervisor too.
        let standbys = self.works.iter().filter(|work| self.has_rescue(work));
        steps.extend(standbys.map(|work| work.step(Action::ArmRescue)));
        // A standby must not get a directory that the volume lacks, because its start would fail.
        if let Some(copier) = self.copier() {
            steps.extend(self.copy(copier)?);
        }
        for work in self
            .works
            .iter()
            .filter(|work| work.task != Some(Task::Copy))
        {
            steps.extend(self.install(work)?);
        }
        // The Primary's reload creates and grows volumes, which the others must know by then.
        for work in self.ending_with(self.active()) {
            steps.extend(work.host.preview().map(|_| {
                work.step(Action::Adjust {
                    discards_points: work.host.loses_points,
                    timeout_seconds: self.request.timeout_seconds,
                    planned: work.planned(),
                })
            }));
        }
        for work in self.works.iter().filter(|work| work.will_run()) {
            steps.extend(self.finish(work)?);
        }
        Ok(steps)
    }

    fn has_rescue(&self, work: &Work<'_>) -> bool {
        work.task == Some(Task::Join) && work.will_run() && failover_unit(self.config).is_some()
    }

    /// Runs `protect` on the host with the new data, while no other host can take over.
    fn copy(&self, copier: &Work<'_>) -> Result<Vec<Step>, String> {
        let others = self.ending_with(self.facts.primary_host()).into_iter();
        let others = others.filter(|work| self.has_rescue(work));
        let mut steps = Vec::from_iter(others.map(|work| work.step(Action::StopSupervisor)));
        steps.extend(self.install(copier)?);
        let check = Action::CheckCopy {
            files: vec![copier.host.file.clone(), copier.host.history_file.clone()],
            task: copier.host.task,
        };
        steps.extend(
            [check, Action::Protect, Action::Record(None)].map(|action| copier.step(action)),
        );
        Ok(steps)
    }

    fn install(&self, work: &Work<'_>) -> Result<Vec<Step>, String> {
        let (host, text, mut steps) = (work.host, &self.target.text, Vec::new());
        let mut write = |old: &RemoteFile, bytes: &[u8], mode, keep| {
            steps.push(work.step(Action::Write {
                old: old.clone(),
                bytes: bytes.to_vec(),
                mode,
                keep,
            }));
        };
        for (ours, theirs) in &work.companions {
            write(theirs, &ours.bytes, ours.mode, Keep::Always);
        }
        if host.file.text().as_ref() != Some(text) {
            let keep = if work.has_own_edits {
                Keep::Always
            } else {
                Keep::Previous
            };
            write(&host.file, text.as_bytes(), self.facts.mode, keep);
        }
        if host.history() != self.target.history {
            let history = to_json(&self.target.history, false).map_err(|failure| failure.line())?;
            write(
                &host.history_file,
                history.as_bytes(),
                self.facts.mode,
                Keep::Not,
            );
        }
        Ok(steps)
    }

    fn finish(&self, work: &Work<'_>) -> Result<Vec<Step>, String> {
        let (name, mut steps) = (&work.host.name, Vec::new());
        if work.task == Some(Task::Create) {
            let active = self
                .active()
                .ok_or_else(|| format!("the Primary has to admit {name}, but none is reached"))?;
            steps.push(work.step(Action::CreateNode));
            if !self
                .facts
                .primary
                .iter()
                .any(|primary| primary.members.contains(name))
            {
                steps.push(Action::Admit(name.clone()).on(&active.name));
            }
        }
        let has_task = matches!(work.task, Some(Task::Create | Task::Join));
        let can_serve = self.config.service.is_some() && work.node.role == NodeRole::Data;
        let actions = [
            (has_task && can_serve).then_some(Action::Protect),
            self.has_rescue(work).then_some(Action::Release),
            has_task.then_some(Action::Record(None)),
            work.gets_backup_timer.then_some(Action::EnableBackup),
        ];
        steps.extend(
            actions
                .into_iter()
                .flatten()
                .map(|action| work.step(action)),
        );
        Ok(steps)
    }
}
