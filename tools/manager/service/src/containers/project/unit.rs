//! The main process of a project's unit: starts the containers, follows the operator's changes, and
//! restarts a container that has crashed.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use repl_base::system::programs::poll;
use repl_base::system::step::Cancel;
use serde_json::json;

use super::super::api::{self, Event, Events};
use super::super::unit::{self, RETRY_PAUSE, START_TIME, WATCH_PERIOD};
use super::super::{Container, Engine};
use super::blueprint::{Blueprint, ORIGIN_LABEL, Part, Slot};
use super::condition::{Condition, Phase};
use super::files::{Listing, Sources, directory};
use super::{Project, create, upkeep};
use crate::view::processes::uptime;
use crate::{groups, say, warn};

/// How long the service may be down after the last step of a change.
const CHANGE_TIME: Duration = Duration::from_secs(120);
/// A container that stays removed for this long has left, if the files cannot show that. A missing
/// server is created again earlier, after [`CHANGE_TIME`].
const REMOVAL_TIME: Duration = Duration::from_secs(180);
/// A container that is away for a shorter time is not reported.
const REPORT_TIME: Duration = Duration::from_secs(10);
/// How long a start waits for the conditions under `depends_on`, for all containers together.
const CONDITIONS_TIME: Duration = Duration::from_secs(120);
const CONDITION_PERIOD: Duration = Duration::from_millis(200);
/// The pause between two looks at a lasting fault.
const FAULT_PERIOD: Duration = Duration::from_secs(20);
/// The longest pause between two starts of a container that keeps ending.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A crash after this time counts as a first one.
const STABLE_TIME: Duration = Duration::from_secs(600);
/// HUP, KILL, USR1 and USR2, with which no orderly stop begins.
const OTHER_SIGNALS: [&str; 4] = ["1", "9", "10", "12"];

/// A series of crashes of one container.
struct Crashes {
    first_at: Instant,
    restarted_at: Instant,
}

struct Keeper<'a> {
    project: &'a Project,
    must_stop: Cancel<'a>,
    blueprint: Blueprint,
    /// The ids of the containers that are left from an earlier run, and do not match the blueprint.
    outdated: BTreeSet<String>,
    /// The ids of the containers that the operator has stopped.
    stopped: BTreeSet<String>,
    /// The ids of the containers that have started since the last look. They may have ended again.
    started: BTreeSet<String>,
    /// The failures of the start, until each part has its container.
    uncreated: Vec<String>,
    away_since: BTreeMap<Slot, Instant>,
    crashes: BTreeMap<Slot, Crashes>,
    changed_at: Option<Instant>,
    /// Whether the last look has found a container that the operator had stopped or removed.
    is_interrupted: bool,
    /// Whether the record was missing at the start. This host's containers must not replace it.
    is_guessed: bool,
}

pub(in super::super) fn run(project: &Project, must_stop: Cancel<'_>) -> Result<(), String> {
    let mut keeper = Keeper {
        project,
        must_stop,
        blueprint: Blueprint::load(project)
            .inspect_err(|why| warn(why))
            .unwrap_or_default(),
        outdated: BTreeSet::new(),
        stopped: BTreeSet::new(),
        started: BTreeSet::new(),
        uncreated: Vec::new(),
        away_since: BTreeMap::new(),
        crashes: BTreeMap::new(),
        changed_at: None,
        is_interrupted: false,
        is_guessed: false,
    };
    let result = keeper.subscribe().and_then(|events| {
        keeper.take_stock()?;
        keeper.start()?;
        Condition::default().publish(project)?;
        unit::report_ready();
        keeper.watch(events)
    });
    let stopped = project.stop();
    // With live-restore, a container outlives its engine.
    result
        .and(groups::kill_each(unit::groups(&[project.unit()])))
        .and(stopped)
}

impl Keeper<'_> {
    fn is_operator_at_work(&self) -> bool {
        let newest = self
            .blueprint
            .parts
            .last()
            .map(Part::original)
            .unwrap_or_default();
        let dir = directory(&newest).map(repl_base::system::paths::real);
        upkeep::is_under_way(self.project, dir.as_deref())
    }

    fn save(&self) -> Result<(), String> {
        match self.is_guessed {
            true => Err(format!(
                "the project {} had no usable record, so its containers may be old: run docker \
                 compose up -d --force-recreate, which ends its calls",
                self.project.0
            )),
            false => self.blueprint.save(self.project),
        }
    }

    fn subscribe(&self) -> Result<Events, String> {
        let actions = [
            "create", "start", "kill", "die", "stop", "destroy", "rename", "update",
        ];
        Events::open(
            &json!({"type": ["container"], "label": [self.project.label()], "event": actions}),
        )
    }

    /// Sorts the containers that exist before the start. Those from after the mounts are the
    /// operator's work while this unit was stopped.
    fn take_stock(&mut self) -> Result<(), String> {
        let (all, now) = (
            self.project.containers()?,
            SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
        );
        let mounted_for =
            unit::mounted_at(&self.project.unit()).map(|at| uptime().saturating_sub(at));
        if self.blueprint.parts.is_empty() {
            say("the project has no record yet, so this host's containers are used");
            self.blueprint.follow(&all)?;
            self.is_guessed = true;
            for at in 0..self.blueprint.parts.len() {
                let listing = self.blueprint.listing(&self.blueprint.parts[at]);
                self.blueprint.parts[at].is_wanted |=
                    matches!(listing, Listing::Plain | Listing::Unknown);
            }
        }
        for container in &all {
            let age = container.created_at().and_then(|at| now.checked_sub(at));
            let is_recorded = self.blueprint.has(container);
            if !is_recorded && age.zip(mounted_for).is_none_or(|(age, limit)| age > limit) {
                self.outdated.insert(container.id.clone());
            }
            let is_outdated = self.outdated.contains(&container.id);
            if container.is_running()
                && (is_outdated || unit::predates_mounts(&self.project.unit(), container))
            {
                container.name().kill()?;
            }
        }
        // A stopped original may have lost its network, so only news changes the blueprint here.
        let is_news = |container: &Container| {
            !self.outdated.contains(&container.id) && !self.blueprint.has(container)
        };
        if all.iter().any(is_news) {
            self.follow()?;
        }
        match self.blueprint.wanted().is_empty() {
            true => Err(self.project.unknown()),
            false => Ok(()),
        }
    }

    /// Returns the project's containers, after recording the new ones.
    fn follow(&mut self) -> Result<Vec<Container>, String> {
        let all = self.project.containers()?;
        unit::publish(&self.project.unit(), &all)?;
        let current = all
            .iter()
            .filter(|container| !self.outdated.contains(&container.id));
        self.blueprint.follow(&Vec::from_iter(current.cloned()))?;
        let started = std::mem::take(&mut self.started);
        for part in &mut self.blueprint.parts {
            let found = part.among(&all).filter(|found| part.is_made_as(found));
            part.is_wanted |= found.is_some_and(|found| started.contains(&found.id));
        }
        Ok(all)
    }

    fn start(&mut self) -> Result<(), String> {
        self.uncreated = create::all(self.project, &self.blueprint)?;
        self.uncreated.iter().for_each(|why| warn(why));
        let (all, began) = (self.project.containers()?, Instant::now());
        unit::publish(&self.project.unit(), &all)?;
        let mut result = Err("no container of the project starts".to_owned());
        for container in self
            .blueprint
            .wanted()
            .iter()
            .filter_map(|part| part.among(&all))
        {
            let may_start = || (self.must_stop)() || !self.must_wait(container);
            poll(
                CONDITIONS_TIME.saturating_sub(began.elapsed()),
                CONDITION_PERIOD,
                may_start,
                |may| *may,
            );
            if (self.must_stop)() || self.launch(container) {
                result = Ok(());
            }
        }
        result
    }

    fn launch(&self, container: &Container) -> bool {
        unit::start(&self.project.unit(), &container.name())
            .inspect_err(|why| warn(why))
            .is_ok()
    }

    /// Whether a running container has yet to meet a condition under this one's `depends_on`.
    fn must_wait(&self, container: &Container) -> bool {
        container.needs().any(|(service, condition)| {
            let is_pending: fn(&Container) -> bool = match condition {
                "service_healthy" => |other| other.state.health["Status"] == "starting",
                "service_completed_successfully" => |_| true,
                _ => return false,
            };
            let all = self.project.containers().unwrap_or_default();
            all.iter().any(|other| {
                other.compose("service") == Some(service) && other.is_running() && is_pending(other)
            })
        })
    }

    /// Asks Docker only after an event, and while the project is not steady.
    fn watch(&mut self, events: Events) -> Result<(), String> {
        let (mut events, mut is_due) = (Some(events), true);
        let mut faulty_at = None::<Instant>;
        while !(self.must_stop)() {
            let Some(open) = &mut events else {
                sleep(RETRY_PAUSE);
                (events, is_due) = (self.reconnect()?, true);
                continue;
            };
            if is_due || faulty_at.is_some_and(|at| at.elapsed() >= FAULT_PERIOD) {
                let condition = self.look().unwrap_or_else(|why| Condition {
                    faults: vec![format!(
                        "the project {} is not followed: {why}",
                        self.project.0
                    )],
                    ..Condition::default()
                });
                is_due = self.is_changing()
                    || condition.phase == Phase::Changing
                    || self
                        .away_since
                        .values()
                        .any(|at| at.elapsed() < REMOVAL_TIME);
                faulty_at = (!condition.faults.is_empty()).then(Instant::now);
                condition
                    .publish(self.project)
                    .unwrap_or_else(|why| warn(&why));
                if condition.phase == Phase::Failing && unit::has_ended(self.project.unit()) {
                    return Err(condition.faults.join("; "));
                }
            }
            match open.next(if is_due { RETRY_PAUSE } else { WATCH_PERIOD }) {
                Some(new) => {
                    is_due |= !new.is_empty();
                    new.iter().for_each(|event| self.note(event));
                }
                None => events = None,
            }
        }
        if events.is_some()
            && let Ok(all) = self.follow()
        {
            self.forget_removed(&all);
            self.save().unwrap_or_else(|why| warn(&why));
        }
        Ok(())
    }

    /// Without live-restore, a restart of Docker stops the containers. A connection would start a
    /// Docker that the operator has stopped.
    fn reconnect(&mut self) -> Result<Option<Events>, String> {
        let has_ended = unit::has_ended(self.project.unit());
        let events = Engine::Docker
            .is_up()
            .then(|| self.subscribe().ok())
            .flatten();
        if events.is_some() && has_ended {
            self.stopped.clear();
            self.start()?;
        } else if events.is_none() && !self.is_changing() {
            let phase = if has_ended {
                Phase::Stopped
            } else {
                Phase::Steady
            };
            // The audit reports the engine.
            let _ = Condition {
                phase,
                faults: Vec::new(),
            }
            .publish(self.project);
        }
        Ok(events)
    }

    fn note(&mut self, event: &Event) {
        let (id, labels) = (
            event.actor["ID"].as_str().unwrap_or_default(),
            &event.actor["Attributes"],
        );
        if event.action == "start" {
            self.started.insert(id.to_owned());
        }
        match event.action.as_str() {
            _ if labels["com.docker.compose.oneoff"] != "False" => return,
            "kill" if !OTHER_SIGNALS.iter().any(|other| labels["signal"] == *other) => {}
            "create" if self.is_guessed && labels[ORIGIN_LABEL].is_null() => {
                self.is_guessed = false
            }
            "stop" => drop(self.stopped.insert(id.to_owned())),
            "start" | "destroy" if self.stopped.remove(id) => {}
            _ => return,
        }
        self.changed_at = Some(Instant::now());
    }

    fn is_changing(&self) -> bool {
        self.changed_at.is_some_and(|at| at.elapsed() < CHANGE_TIME)
    }

    /// Tells a service that has left the project from one that is down for a while.
    fn has_left(&self, part: &Part, all: &[Container]) -> bool {
        let mut running = all
            .iter()
            .filter(|other| other.is_running())
            .filter_map(Slot::of);
        let listing = || self.blueprint.listing(part);
        match part.among(all) {
            Some(found) if found.is_running() => false,
            Some(found) if self.stopped.contains(&found.id) => listing() == Listing::Absent,
            Some(found) => {
                part.has_finished_as(found)
                    && matches!(listing(), Listing::Absent | Listing::InProfile)
                    && !self.blueprint.depends_on(part)
            }
            None => match listing() {
                Listing::Absent => true,
                _ if !self.uncreated.is_empty() => false,
                Listing::Plain => running.any(|slot| slot.service == part.slot.service),
                Listing::InProfile | Listing::Unknown => {
                    let since = self.away_since.get(&part.slot);
                    running.next().is_some() && since.is_some_and(|at| at.elapsed() >= REMOVAL_TIME)
                }
            },
        }
    }

    fn forget_removed(&mut self, all: &[Container]) {
        let wanted = self.blueprint.wanted();
        let left = Vec::from_iter(
            wanted
                .iter()
                .filter(|part| self.has_left(part, all))
                .map(|part| part.slot.clone()),
        );
        if (1..wanted.len()).contains(&left.len()) && !self.is_operator_at_work() {
            for part in self
                .blueprint
                .parts
                .iter_mut()
                .filter(|part| left.contains(&part.slot))
            {
                say(&format!("the container {} has left the project", part.name));
                part.is_wanted = false;
            }
        }
        self.blueprint
            .parts
            .retain(|part| part.is_wanted || part.among(all).is_some());
    }

    fn look(&mut self) -> Result<Condition, String> {
        let all = self.follow()?;
        // After `down`, the files may be half edited until the next start.
        if all.iter().any(Container::is_running) {
            self.forget_removed(&all);
        }
        let mut faults = Vec::from_iter(self.save().err());
        // This does not wait for the start, which a power cut may follow at once.
        for container in all.iter().filter(|found| found.restart_policy().is_some()) {
            let request = json!({"RestartPolicy": {"Name": "no"}});
            api::post(
                &format!("/containers/{}/update", container.id),
                Some(&request),
            )
            .unwrap_or_else(|why| warn(&why));
        }
        let parts = Vec::from_iter(self.blueprint.wanted().into_iter().cloned());
        if parts
            .iter()
            .all(|part| all.iter().any(|found| part.is_made_as(found)))
        {
            self.uncreated.clear();
        }
        let repair = |why| format!("{why}; repair that, and run docker compose up -d");
        faults.extend(self.uncreated.iter().map(repair));
        faults.extend(
            self.blueprint
                .parts
                .last()
                .and_then(|part| Sources::of(&part.original()).only_for_compose()),
        );
        let phase = self.tend(&parts, &all, &mut faults);
        Ok(Condition { phase, faults })
    }

    /// Restarts or reports each container that should run, and does not.
    fn tend(&mut self, parts: &[Part], all: &[Container], faults: &mut Vec<String>) -> Phase {
        let (earlier, now) = (std::mem::take(&mut self.away_since), Instant::now());
        let (was_interrupted, mut is_failing) = (std::mem::take(&mut self.is_interrupted), false);
        for part in parts {
            let (found, name) = (part.among(all), &part.name);
            let is_stopped =
                found.is_none_or(|found| self.stopped.contains(&found.id) || found.is_untried());
            let keeps_ending = self.crashes.get(&part.slot).is_some_and(|series| {
                series.restarted_at >= series.first_at + REPORT_TIME
                    && series.restarted_at.elapsed() < START_TIME
            });
            let crash_fault = format!("the container {name} keeps ending: run docker logs {name}");
            if found.is_some_and(|found| {
                found.is_running() || (!is_stopped && part.has_finished_as(found))
            }) {
                faults.extend(keeps_ending.then_some(crash_fault));
                continue;
            }
            let since = earlier.get(&part.slot).copied().unwrap_or(now);
            self.away_since.insert(part.slot.clone(), since);
            match found {
                None if !self.uncreated.is_empty() => is_failing = true,
                Some(found) if !is_stopped => {
                    let failing_for = self.revive(&part.slot, found, since);
                    is_failing |= failing_for >= START_TIME;
                    faults.extend((failing_for >= REPORT_TIME).then_some(crash_fault));
                }
                _ => {
                    self.is_interrupted = true;
                    faults.extend((since.elapsed() >= REPORT_TIME).then(|| {
                        format!("the container {name} does not run: run docker compose up -d, or remove its service from the project's file")
                    }));
                }
            }
        }
        if self.is_interrupted != was_interrupted
            || (self.is_interrupted && self.is_operator_at_work())
        {
            self.changed_at = Some(now);
        }
        match (is_failing, self.is_interrupted) {
            (true, false) => Phase::Failing,
            _ if self.is_changing() => Phase::Changing,
            (_, true) => Phase::Stopped,
            _ => Phase::Steady,
        }
    }

    /// Starts a container again after a pause. Returns for how long it has kept ending.
    fn revive(&mut self, slot: &Slot, container: &Container, ended_at: Instant) -> Duration {
        let now = Instant::now();
        self.crashes
            .retain(|_, series| series.restarted_at.elapsed() < STABLE_TIME);
        let known = self.crashes.get(slot);
        let series = known.filter(|series| ended_at < series.restarted_at + START_TIME);
        let first_at = series.map_or(ended_at, |series| series.first_at);
        let failing_for = now - first_at;
        // The first pause also lets the event of an orderly stop arrive.
        let pause = (failing_for.saturating_sub(START_TIME) / 2).clamp(RETRY_PAUSE, PAUSE_MAX);
        if now >= series.map_or(ended_at, |series| series.restarted_at.max(ended_at)) + pause {
            if known.is_none() {
                self.changed_at = Some(now);
            }
            warn(&format!(
                "starting the container {}, which has ended with exit code {}",
                container.name().name,
                container.state.exit_code
            ));
            self.launch(container);
            self.crashes.insert(
                slot.clone(),
                Crashes {
                    first_at,
                    restarted_at: Instant::now(),
                },
            );
        }
        failing_for
    }
}
