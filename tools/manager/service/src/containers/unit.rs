//! The main process of a container's unit: starts the container, and ends when it has ended.
//!
//! The engine puts a container into a control group of its own. A file names that group, so that the
//! filter and the silencer need no answer from the engine.

use std::fs;
use std::path::{Path, PathBuf};
use std::slice::from_ref;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use repl_base::system::{paths, shortage};
use repl_cluster::host::bounded;
use repl_cluster::host::path_watch::PathWatch;

use super::super::record::Record;
use super::{Container, DOCKER_UNIT, Engine, Name, Project, id_in, project};
use crate::pidfd::Process;
use crate::{filter, groups, warn};

/// Has a file for each unit, with one control group on each line.
pub(super) const GROUPS_DIR: &str = "/run/replicator-containers";
/// How long a start is repeated. Many containers exit until their database is ready, and another
/// unit may still be creating this one.
pub(super) const START_TIME: Duration = Duration::from_secs(30);
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two looks for the group of a starting container.
const GROUP_PERIOD: Duration = Duration::from_millis(2);
/// A signal ends the wait for a container. This limit covers one that arrives just before the wait.
pub(super) const WATCH_PERIOD: Duration = Duration::from_secs(2);
/// The time that the engine gets to notice the end of a container.
const EXIT_PAUSE: Duration = Duration::from_millis(200);
/// How long `docker restart` or `compose up` may take to replace the container's process.
const RETURN_TIME: Duration = Duration::from_secs(3);
/// The exit codes after a stop: a success, or SIGTERM.
const STOPPED: [i32; 2] = [0, 143];

/// Like [`read_groups`], but empty after an error. So this cannot show that a container has ended.
pub(crate) fn groups(units: &[String]) -> Vec<PathBuf> {
    read_groups(units).unwrap_or_default()
}

/// Whether all containers of the unit are known to have ended.
pub(super) fn has_ended(unit: String) -> bool {
    read_groups(&[unit]).is_ok_and(|groups| groups.is_empty())
}

/// Returns the control groups of the containers that belong to these units.
pub(crate) fn read_groups(units: &[String]) -> Result<Vec<PathBuf>, String> {
    let mut found = Vec::new();
    for unit in units.iter().filter(|unit| Engine::of_unit(unit).is_some()) {
        let lines = match bounded::text(Path::new(GROUPS_DIR).join(unit)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            read => read.map_err(|error| format!("cannot read {GROUPS_DIR}/{unit}: {error}"))?,
        };
        found.extend(lines.lines().map(PathBuf::from));
    }
    if units.iter().any(|unit| unit == DOCKER_UNIT) {
        found.extend(running_groups(Engine::Docker)?);
    }
    found.sort();
    found.dedup();
    found.retain(|group| group.exists());
    Ok(found)
}

/// Returns the groups of the engine's running containers, unless they have a parent of their own.
pub(crate) fn running_groups(engine: Engine) -> Result<Vec<PathBuf>, String> {
    let (root, mut found) = (groups::root().unwrap_or_default(), Vec::new());
    for (parent, prefix, suffix) in default_groups(engine) {
        let is_container =
            |name: &str| id_in(name).is_some_and(|id| name == format!("{prefix}{id}{suffix}"));
        let dir = root.join(parent);
        let entries = match dir
            .read_dir()
            .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            read => read.map_err(|error| format!("cannot read {}: {error}", dir.display()))?,
        };
        found.extend(
            entries
                .iter()
                .filter(|entry| entry.file_name().to_str().is_some_and(is_container))
                .map(|entry| entry.path()),
        );
    }
    Ok(found)
}

/// Makes `watch` report the changes of [`groups()`] and [`running_groups`].
pub fn watch_groups(watch: &PathWatch) {
    let root = groups::root().unwrap_or_default();
    watch.add_listing(GROUPS_DIR.as_ref());
    for (parent, ..) in Engine::ALL.into_iter().flat_map(default_groups) {
        watch.add_listing(&root.join(parent));
    }
}

/// Returns the parent, prefix and suffix of a container's group, for the drivers `systemd` and
/// `cgroupfs`.
fn default_groups(engine: Engine) -> [(&'static str, &'static str, &'static str); 2] {
    match engine {
        Engine::Docker => [("system.slice", "docker-", ".scope"), ("docker", "", "")],
        Engine::Podman => [
            ("machine.slice", "libpod-", ".scope"),
            ("libpod_parent", "libpod-", ""),
        ],
    }
}

/// Runs the container or the project of a unit, and returns the exit code.
pub fn main(unit: &str) -> u8 {
    let flag = repl_base::system::signals::termination_flag().map_err(|error| error.to_string());
    let result = flag.and_then(|flag| {
        let must_stop = || flag.load(Ordering::Relaxed);
        match (Name::of_unit(unit), Project::of_unit(unit)) {
            (Some(name), _) => run(&name, &must_stop),
            (_, Some(project)) => project::unit::run(&project, &must_stop),
            _ => Err(format!(
                "{unit} names no container or project: correct units under [service]"
            )),
        }
    });
    result.inspect_err(|why| warn(why)).is_err().into()
}

fn run(name: &Name, must_stop: &dyn Fn() -> bool) -> Result<(), String> {
    let unit = &name.unit();
    let (began, mut ended_at) = (Instant::now(), None::<Instant>);
    while !must_stop() {
        let outcome = match name.find() {
            Ok(Some(container)) if predates_mounts(unit, &container) => {
                warn("stopping the container, which has started on this host's own files");
                name.kill()
                    .and(Err("the container does not stop".to_owned()))
            }
            Ok(Some(container)) if container.state.pid > 0 => {
                follow(&container, &must_stop)?;
                ended_at = Some(Instant::now());
                continue;
            }
            Ok(Some(container))
                if ended_at.is_some() && STOPPED.contains(&container.state.exit_code) =>
            {
                Ok(())
            }
            Ok(Some(container)) if began.elapsed() < START_TIME => {
                publish(unit, from_ref(&container))?;
                start(unit, name)?;
                if name.find()?.is_some_and(|started| started.is_running()) {
                    continue;
                }
                // Its database may be the next unit.
                report_ready();
                Err("the container has ended at once".to_owned())
            }
            Ok(Some(container)) => Err(format!(
                "the container has ended with exit code {}",
                container.state.exit_code
            )),
            Ok(None) => Err(format!(
                "{} does not run, or has no container {}",
                name.engine, name.name
            )),
            Err(why) => Err(why),
        };
        let may_return = ended_at.is_some_and(|at| at.elapsed() < RETURN_TIME);
        if !may_return && (outcome.is_ok() || began.elapsed() >= START_TIME) {
            return outcome;
        }
        sleep(RETRY_PAUSE);
    }
    let stopped = name
        .find()
        .and_then(|found| found.map_or(Ok(()), |_| name.stop()));
    // With live-restore, a container outlives its engine.
    groups::kill_each(groups(&[name.unit()])).and(stopped)
}

/// A container keeps the directories that it has started with. The audit before the start stops such
/// a container, unless it runs out of time.
pub(super) fn predates_mounts(unit: &str, container: &Container) -> bool {
    mounted_at(unit)
        .zip(repl_base::system::processes::stat(container.state.pid))
        .is_some_and(|(mounted_at, stat)| crate::view::processes::started_at(&stat) < mounted_at)
}

/// Returns the host's uptime at the mounts of the unit's service.
pub(super) fn mounted_at(unit: &str) -> Option<Duration> {
    let run_dir = bounded::text(node_file(unit)).ok()?;
    Some(Record::load(run_dir.as_ref()).ok()??.mounted_at)
}

fn node_file(unit: &str) -> PathBuf {
    Path::new(GROUPS_DIR).join(unit).with_extension("node")
}

/// Tells a container's unit whose filter it gets. Without that, the filter only comes later.
pub fn note_node(unit: &str, run_dir: &Path) {
    if Engine::of_unit(unit).is_some() && fs::create_dir_all(GROUPS_DIR).is_ok() {
        let _ = fs::write(node_file(unit), run_dir.as_os_str().as_encoded_bytes());
    }
}

/// Starts the container, and attaches the filter while the engine is still setting it up. Only later
/// sockets send from the virtual address.
pub(super) fn start(unit: &String, name: &Name) -> Result<(), String> {
    let run_dir = bounded::text(node_file(unit));
    let running = groups(from_ref(unit));
    std::thread::scope(|scope| {
        let starting = scope.spawn(|| name.start());
        while let Ok(run_dir) = &run_dir
            && !starting.is_finished()
        {
            for group in groups(from_ref(unit))
                .iter()
                .filter(|group| !running.contains(group))
            {
                filter::prepare_group(group, run_dir.as_ref());
            }
            sleep(GROUP_PERIOD);
        }
        starting.join().expect("a start does not panic")
    })
}

pub(super) fn report_ready() {
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
}

/// Waits for the end of a running container. A restart of the engine does not affect that.
fn follow(container: &Container, must_stop: &dyn Fn() -> bool) -> Result<(), String> {
    let mut process = Process::open(container.state.pid);
    publish(&container.name().unit(), from_ref(container))?;
    report_ready();
    container.disable().unwrap_or_else(|why| warn(&why));
    while !must_stop() {
        if process.as_ref().is_err_and(shortage::explains) {
            sleep(RETRY_PAUSE);
            process = Process::open(container.state.pid);
        } else if !process
            .as_ref()
            .is_ok_and(|process| !process.ends_within(WATCH_PERIOD))
        {
            sleep(EXIT_PAUSE);
            break;
        }
    }
    Ok(())
}

/// Returns the group that the container has, and those that it may get at its next start.
fn possible_groups(container: &Container, root: &Path) -> String {
    let id = container.id.as_str();
    let usual = default_groups(container.engine)
        .map(|(parent, prefix, suffix)| root.join(format!("{parent}/{prefix}{id}{suffix}")));
    let current = groups::of_process(&container.state.pid.to_string()).unwrap_or_default();
    // A group without the id may have other processes too.
    let current = current
        .ancestors()
        .filter(|group| group.to_string_lossy().contains(id))
        .last();
    let all = usual.iter().map(PathBuf::as_path).chain(current);
    Vec::from_iter(all.map(Path::to_string_lossy)).join("\n")
}

/// Writes the groups of a unit's containers.
pub(super) fn publish(unit: &str, containers: &[Container]) -> Result<(), String> {
    let (root, file) = (groups::root()?, Path::new(GROUPS_DIR).join(unit));
    let text = Vec::from_iter(
        containers
            .iter()
            .map(|container| possible_groups(container, &root)),
    )
    .join("\n");
    // Each write wakes the audit and the filter.
    if bounded::text(&file).is_ok_and(|old| old == text) {
        return Ok(());
    }
    let written = fs::create_dir_all(GROUPS_DIR).and_then(|()| paths::replace(&file, text));
    written.map_err(|error| format!("cannot write {}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_whose_list_cannot_be_read_have_not_ended() {
        repl_testing::alone(|| {
            let ask = || has_ended(DOCKER_UNIT.into());
            assert!(has_ended("replicator-compose@never-started.service".into()));
            assert!(!repl_testing::without_descriptors(ask));
        });
    }
}
