//! Carries out the steps of a restore.

use std::path::{Path, PathBuf};
use std::time::Duration;

use repl_base::Failure;
use repl_base::procedure::check_interrupt;
use repl_base::system::programs::{UNLIMITED, make_change, replctl, wait_until, within};
use repl_base::system::systemd::{self, SYSTEMCTL};
use repl_base::system::tree::cannot;
use repl_base::system::watched::Watched;
use repl_base::ui::when::Clock;
use repl_cluster::admin::client::status_of;
use repl_cluster::host::durable;
use repl_cluster::manager::admin::inventory::Step as Stage;
use repl_cluster::manager::admin::placement::Switch;
use repl_cluster::manager::admin::service::Phase;
use repl_operate::relocate::orders::{self, StopStart};
use repl_service::hosts::Others;
use repl_volume::undo::mark;

use super::facts::old_config;
use super::observe::{self, MARK_PREFIX, Work};
use super::plan::checks;
use super::progress::{OwnStop, Progress, State};
use super::source::remove_download;
use super::step::Action;
use super::volumes::{self, Target};
use super::{Restore, destination, settings};
use crate::protect::job::{DAEMON_WAIT, Job, say};
use crate::protect::{first, running};

/// How long the service may take to stop or to start, and a mark to become a point.
const TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn apply(restore: &mut Restore<'_>, action: &Action) -> Result<(), Failure> {
    let Restore {
        job, work, targets, ..
    } = restore;
    let (config, node) = (job.config, job.node);
    let work = || work.as_ref().expect("the plan has opened the backup");
    match action {
        Action::Download(dir) => download(job, work(), dir),
        Action::DeleteDownload(dir) => remove_download(dir),
        Action::Begin(start) => begin(job, start),
        Action::NoteStop => {
            let stopped = observe::orders(job).stopped;
            note(job, |p| p.note_stop(stopped, Clock::system().now().0))
        }
        Action::Stop => stop(job),
        Action::StopSupervisor => job.failover(&["stop"]),
        Action::MoveHere => move_here(job),
        Action::FoundCluster => found_cluster(job),
        Action::Promote => job.promote(),
        Action::Open(name) => {
            targets.insert(name.clone(), Target::open(job, work(), name)?);
            Ok(())
        }
        Action::Mark => set_mark(job, targets.values().any(Target::is_withdrawn)),
        Action::Reach(state) => note(job, |p| p.state = *state),
        Action::Withdraw(name) => targets[name].withdraw(),
        Action::Fill(name) => targets[name].fill(job, work()),
        Action::Publish(name) => targets[name].publish(),
        Action::Release(name) => release(job, name),
        Action::Stage(paths) => stage(work(), paths, &config.file),
        Action::NoteSwitch => note(job, |p| (p.is_switching, p.is_installed) = (true, false)),
        Action::RetireUnits => {
            let names = job.note_units()?;
            running::retire(job, &names)
        }
        Action::InstallStaged => settings::install_staged(&config.file),
        Action::WriteSection => {
            job.write_section(&job.record.section)?;
            note(job, |p| p.is_installed = true)
        }
        Action::ReloadRepld => job.reload_repld(),
        Action::HandOver => note(job, |p| p.is_handed_over = true),
        Action::ResetSupervisor => reset_supervisor(job),
        Action::EnableSupervisor => job.switch_failover(&["enable", "--now"]),
        Action::AwaitService => first::await_service(job),
        Action::Start => {
            orders::switch_service(config, node, StopStart::Start, TIMEOUT.as_secs()).map(drop)
        }
        Action::Lift(own) => lift(job, *own),
        Action::Rewind { mark, volumes } => {
            let words = ["rewind", "--yes", "--to", mark];
            make_change(replctl(config, node).args(words).args(volumes), UNLIMITED)
        }
        Action::End => end(job),
        Action::Forget => {
            job.record.restore = None;
            job.save()
        }
    }
}

fn progress<'a>(job: &'a mut Job<'_>) -> &'a mut Progress {
    job.record.restore.as_mut().expect("the restore has begun")
}

/// Changes the progress durably.
fn note(job: &mut Job<'_>, change: impl FnOnce(&mut Progress)) -> Result<(), Failure> {
    change(progress(job));
    job.save()
}

fn download(job: &Job<'_>, work: &Work, dir: &Path) -> Result<(), Failure> {
    destination::open(dir)?;
    work.check_scratch()?;
    if work.source.is_in(dir) {
        return Ok(());
    }
    let downloaded = work.source.download(dir, &check_interrupt);
    let checked = downloaded.and_then(|()| check_directories(job, work));
    checked.inspect_err(|_| drop(remove_download(dir)))
}

/// Names the directories that have joined the service since the backup. Refuses if that is all.
fn check_directories(job: &Job<'_>, work: &Work) -> Result<(), Failure> {
    let volumes = work.source.volumes().filter(|v| v.file_system.is_some());
    let missing = Vec::from_iter(volumes.flat_map(|v| work.missing_directories(job, &v.name)));
    if !missing.is_empty() && missing.len() == job.directories().len() {
        bail!("the backup has none of the service's directories: choose another one with --at");
    }
    for dir in missing {
        say(&format!(
            "      warning: the backup lacks {}, which keeps its present files",
            dir.display()
        ));
    }
    Ok(())
}

fn begin(job: &mut Job<'_>, start: &Progress) -> Result<(), Failure> {
    // The download may have taken hours.
    let facts = observe::cluster(job, &Others::ask(job.config, job.node))?;
    checks::cluster(&facts, start, &observe::service_volumes(job))?;
    job.record.restore = Some(start.clone());
    job.reach(Stage::Restoring)
}

fn stop(job: &mut Job<'_>) -> Result<(), Failure> {
    let OwnStop::Given(own) = progress(job).own_stop else {
        unreachable!("the step before has recorded the order");
    };
    orders::give_stop(job.config, job.node, own, TIMEOUT.as_secs()).map(drop)
}

fn lift(job: &Job<'_>, own: Switch) -> Result<(), Failure> {
    let effect = orders::lift_stop(job.config, job.node, own, TIMEOUT.as_secs())?;
    say(&format!("      {effect}"));
    Ok(())
}

fn move_here(job: &mut Job<'_>) -> Result<(), Failure> {
    let me = &job.node.name;
    if status_of(job.node)?.primary.is_none_or(|name| name == *me) {
        return Ok(());
    }
    // The mounts of an interrupted run have failed, and would bar the move.
    for name in progress(job).volumes.clone() {
        release(job, &name)?;
    }
    make_change(replctl(job.config, job.node).args(["move", me]), UNLIMITED)
}

/// The first promotion of a new node would need all the others, but that of an adopted one does not.
fn found_cluster(job: &Job<'_>) -> Result<(), Failure> {
    // The node may have got data since the plan.
    if status_of(job.node)?.epoch > 0 {
        return Ok(());
    }
    let unit = systemd::repld_unit(job.config).expect("the plan has checked the unit");
    // The shell outlives this command, which could not be repeated without `repld`.
    let script = format!(
        r#"{SYSTEMCTL} stop "$0" && "$@" create --wipe --adopt; code=$?
        {SYSTEMCTL} start "$0" && exit $code"#
    );
    let mut shell = Watched::new("setsid", TIMEOUT);
    let replctl = replctl(job.config, job.node);
    let lock = job.lock.for_child("sh")?;
    shell
        .command
        .args(["--fork", "--wait", "sh", "-c", &script, &unit])
        .arg(replctl.get_program())
        .args(replctl.get_args())
        .stdin(lock);
    shell.run(&|| Ok(()))?;
    within(DAEMON_WAIT, || Ok(status_of(job.node).map(drop)?))
}

fn set_mark(job: &mut Job<'_>, is_withdrawn: bool) -> Result<(), Failure> {
    // Another host may have been lost in the middle of a restore. That is no state to return to.
    let record = if is_withdrawn {
        observe::marks(job).and_then(|mut all| Some(all.pop()?.record))
    } else {
        let clock = Clock::system();
        let name = clock.format(clock.now(), &format!("{MARK_PREFIX}%Y-%m-%d %H:%M:%S"));
        let name = name.parse().expect("a date is one short line");
        let point = mark::set(job.config, job.node, name, TIMEOUT)?;
        Some(point.record.to_string())
    };
    note(job, |p| p.mark = record)
}

fn release(job: &Job<'_>, name: &str) -> Result<(), Failure> {
    let is_active = job.report().is_some_and(|r| r.phase != Phase::Stopped);
    match is_active && job.service.mounts.iter().any(|m| m.volume == name) {
        true => volumes::disown(job, name),
        false => volumes::release(job, name),
    }
}

fn stage(work: &Work, paths: &[PathBuf], config_file: &Path) -> Result<(), Failure> {
    if work.source.snapshot.is_described() {
        let (path, text) = (
            old_config(config_file),
            work.source.description.config.to_string(),
        );
        durable::write(&path, text.as_bytes(), 0o600, true).map_err(cannot("write", &path))?;
    }
    let chosen = work.fit.settings.iter().filter(|s| paths.contains(&s.path));
    settings::stage(chosen, config_file)
}

fn reset_supervisor(job: &Job<'_>) -> Result<(), Failure> {
    let is_starting = || job.report().is_some_and(|r| r.phase == Phase::Starting);
    wait_until(TIMEOUT, || !is_starting() || check_interrupt().is_err());
    check_interrupt()?;
    match job.report().map(|report| (report.phase, report.failure)) {
        Some((Phase::Stopping | Phase::Stopped, Some(_))) => job.failover(&["stop"]),
        _ => Ok(()),
    }
}

fn end(job: &mut Job<'_>) -> Result<(), Failure> {
    let found = progress(job).clone();
    if let Some(mark) = found
        .mark
        .filter(|_| !found.installs && found.state == State::Written)
    {
        let rewind = job.command(&format!("rewind --to {mark} {}", found.volumes.join(" ")));
        say(&format!("      to undo it: {rewind}"));
    }
    let is_supervised = job.report().is_some();
    match progress(job).note_end(is_supervised, Clock::system().now().0) {
        Stage::Protected => job.finish(),
        stage => job.reach(stage),
    }?;
    settings::remove_staged(&job.config.file)
}
