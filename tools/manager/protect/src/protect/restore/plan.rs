//! Plans a restore, without I/O. [`course`] decides whether the command needs a backup at all, so
//! that an interrupted restore can be ended while the repository is unreachable.

pub(super) mod checks;
mod exits;
pub(super) mod settings;
mod texts;

use repl_base::Failure;
use repl_cluster::manager::admin::inventory::Step as Stage;

use super::args::Request;
use super::facts::{Backup, Facts, Setup, User, aside};
use super::progress::{OwnStop, Progress, State};
use super::step::{Action, Step, Steps};
pub(super) use exits::{Caller, way_back};

pub(super) type Plan = repl_base::procedure::Plan<Step>;

/// For this long, a command continues a restore that was killed in its last step. The status shows
/// no such restore, so a later command means a new one.
const REPEAT_MS: u64 = 3_600_000;

#[derive(Debug, Clone)]
pub(super) enum Goal {
    Restore(Box<Request>),
    Abandon,
}

pub(super) enum Course {
    Ready(Plan),
    /// The caller observes this backup, and passes it to [`restore`].
    Needs(Box<Wanted>),
}

pub(super) struct Wanted {
    /// The options, with those of the interrupted run.
    pub(super) request: Request,
    pub(super) at: Option<String>,
    /// The interrupted run.
    pub(super) earlier: Option<Progress>,
    /// Whether the restore sets up a service, if the config, the backup or the options have one.
    pub(super) may_install: bool,
}

fn refuse<T>(text: String) -> Result<T, Failure> {
    Err(Failure::Failed(text))
}

pub(super) fn course(facts: &Facts, goal: &Goal) -> Result<Course, Failure> {
    let is_repeated = match (goal, &facts.progress) {
        (Goal::Restore(given), Some(progress)) => progress.is_repeated_by(given),
        _ => false,
    };
    let is_recent = |ms| facts.unix_ms.abs_diff(ms) < REPEAT_MS;
    let earlier = facts.progress.as_ref().filter(|p| {
        facts.stage == Stage::Restoring || is_repeated && p.ended_ms.is_some_and(is_recent)
    });
    if let (Some(verb), None) = (facts.stage.continuation(), earlier) {
        let command = facts.command(verb);
        return refuse(format!("`{command}` has not finished: repeat it first"));
    }
    // The rescue, a rewind, a restore on another host or a start may have ended this one.
    if let (Some(host), Some(earlier)) = (facts.active(), earlier)
        && (earlier.state != State::Untouched || host != facts.me)
    {
        return Ok(Course::Ready(exits::tidy(facts, earlier, host, goal)));
    }
    let Goal::Restore(given) = goal else {
        return exits::abandon(facts, earlier).map(Course::Ready);
    };
    let request = match earlier {
        Some(p) if is_repeated && p.state == State::Written => {
            if p.is_handed_over || is_taken_over(facts, p) {
                return Ok(Course::Ready(exits::start_only(facts, p)));
            }
            p.request.clone()
        }
        Some(p) => given.clone().or(p.request.clone()),
        None => Request::clone(given),
    };
    let pinned =
        earlier.filter(|p| (&p.request.at, &p.request.from) == (&request.at, &request.from));
    Ok(Course::Needs(Box::new(Wanted {
        at: pinned.map(|p| p.snapshot.clone()).or(request.at.clone()),
        request,
        may_install: earlier.is_some_and(|p| p.installs) || facts.has_units && !is_managed(facts),
        earlier: earlier.cloned(),
    })))
}

fn is_managed(facts: &Facts) -> bool {
    facts.has_manager
        || match facts.has_section {
            true => facts.stage == Stage::Protected || facts.phase.is_some(),
            false => facts.has_failover,
        }
}

/// Whether a service has mounted a restored volume, as another cluster manager does after a reboot.
fn is_taken_over(facts: &Facts, progress: &Progress) -> bool {
    let is_set_up = !progress.installs || facts.phase.is_some();
    is_set_up
        && progress
            .volumes
            .iter()
            .any(|v| facts.user(v) == User::Mount)
}

/// Plans the steps that are left, or refuses.
pub(super) fn restore(facts: &Facts, wanted: &Wanted, backup: &Backup) -> Result<Plan, Failure> {
    let mut start = first_progress(facts, wanted, backup)?;
    checks::cluster(facts, &start, &backup.service_volumes)?;
    checks::volumes(facts, &start, backup)?;
    checks::setup(facts, &start, backup)?;
    let outcome = texts::outcome(facts, &start, backup);
    start.outcome = Some(outcome.clone());

    let (mut steps, download) = (Steps::default(), facts.download_dir(&start.request));
    if start.state != State::Written {
        let place = download.display();
        steps.line(format!("download the backup to {place}, and check it"));
        let former = wanted
            .earlier
            .iter()
            .map(|p| facts.download_dir(&p.request));
        steps.add(
            former
                .filter(|dir| *dir != download)
                .map(Action::DeleteDownload),
        );
        steps.add([
            Action::Download(download.clone()),
            Action::Begin(Box::new(start.clone())),
        ]);
        steps.line(texts::taking(facts, &start));
        take_volumes(&mut steps, facts, &start);
        write(&mut steps, facts, &start);
    }
    steps.line("detach the volumes, and delete the download");
    steps.each(&start.volumes, Action::Release);
    steps.add([Action::DeleteDownload(download)]);
    if let Some(setup) = &backup.setup {
        install(&mut steps, facts, &start, backup, setup);
    }
    steps.add([Action::HandOver]);
    start_and_end(&mut steps, facts, &start);
    Ok(Plan {
        summary: texts::summary(backup),
        warnings: texts::warnings(facts, &start, backup),
        risks: texts::risks(&start, backup),
        steps: steps.list,
        outcome,
    })
}

/// Returns the progress with which the run begins.
fn first_progress(facts: &Facts, wanted: &Wanted, backup: &Backup) -> Result<Progress, Failure> {
    let new = Progress {
        request: wanted.request.clone(),
        snapshot: backup.id.clone(),
        volumes: backup.names(),
        state: State::Untouched,
        mark: None,
        installs: backup.setup.is_some(),
        was_stopped: facts.orders.stopped.is_on,
        own_stop: OwnStop::NotGiven,
        step_before: facts.stage,
        is_switching: false,
        is_installed: false,
        is_handed_over: false,
        outcome: None,
        ended_ms: None,
    };
    let Some(earlier) = &wanted.earlier else {
        return Ok(new);
    };
    let left_out = earlier.volumes.iter().find(|v| !new.volumes.contains(v));
    if let (Some(name), State::Writing) = (left_out, earlier.state) {
        return refuse(format!(
            "the volume {name} is half restored, so this run must include it"
        ));
    }
    Ok(Progress {
        state: match earlier.state {
            State::Written if earlier.request != new.request => State::Writing,
            state => state,
        },
        mark: earlier.mark.clone(),
        was_stopped: earlier.was_stopped,
        own_stop: earlier.own_stop,
        step_before: earlier.step_before,
        ..new
    })
}

/// Whether orders stop and start the service.
fn is_supervised(facts: &Facts, progress: &Progress) -> bool {
    facts.has_section && !progress.installs
}

/// Stops the service, and makes this node the Primary.
fn take_volumes(steps: &mut Steps, facts: &Facts, progress: &Progress) {
    steps.add(progress.installs.then_some(Action::StopSupervisor));
    if is_supervised(facts, progress) {
        // A service that fails moves from host to host, so the Primary is known only after the stop.
        steps.add([Action::NoteStop, Action::Stop, Action::MoveHere]);
    }
    steps.add((progress.request.alone && facts.is_new).then_some(Action::FoundCluster));
    steps.add([Action::Promote]);
}

fn write(steps: &mut Steps, facts: &Facts, start: &Progress) {
    let marks = !facts.is_new && facts.undo_bytes.is_some() && start.state == State::Untouched;
    let (first, names) = (if marks { "set a mark, and " } else { "" }, &start.volumes);
    steps.line(format!("{first}write the backup to {}", names.join(", ")));
    // The mounts of an interrupted run may have failed, and a mark would sync them.
    steps.each(names, Action::Release);
    steps.each(names, Action::Open);
    steps.add(marks.then_some(Action::Mark));
    steps.add([Action::Reach(State::Writing)]);
    for action in [Action::Withdraw, Action::Fill, Action::Publish] {
        steps.each(names, action);
    }
    steps.add([Action::Reach(State::Written)]);
}

/// Replaces this host's own units with the service.
fn install(steps: &mut Steps, facts: &Facts, start: &Progress, backup: &Backup, setup: &Setup) {
    let settings = settings::replaced(start, backup);
    steps.add([Action::Stage(settings.to_vec()), Action::NoteSwitch]);
    steps.line(format!("disable and stop {}", setup.units.join(", ")));
    steps.add([Action::StopSupervisor, Action::RetireUnits]);
    if !settings.is_empty() {
        let (paths, aside) = (texts::list(settings), aside(&facts.config_file));
        steps.line(format!(
            "restore {paths}; the originals go to {}",
            aside.display()
        ));
        steps.add([Action::InstallStaged]);
    }
    let file = facts.config_file.display();
    steps.line(format!("write [service] to {file}, and reload repld"));
    steps
        .terms(&setup.text)
        .add([Action::WriteSection, Action::ReloadRepld]);
}

/// Adds the last steps. They do not disturb a service that runs or is starting.
fn start_and_end(steps: &mut Steps, facts: &Facts, progress: &Progress) {
    if progress.installs {
        let unit = &facts.failover_unit;
        steps.line(format!("enable {unit}, and wait for the service"));
        steps.add([
            Action::ResetSupervisor,
            Action::EnableSupervisor,
            Action::AwaitService,
        ]);
    } else if facts.has_section {
        steps.line("start the service").add([Action::Start]);
    }
    end(steps.line(texts::ENDING), facts, progress);
}

fn end(steps: &mut Steps, facts: &Facts, progress: &Progress) {
    let download = facts.download_dir(&progress.request);
    steps.add([
        Action::DeleteDownload(download),
        Action::End,
        Action::Forget,
    ]);
}
