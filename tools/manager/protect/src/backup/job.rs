//! One backup: the mark, the servers of its point, and the command that reads them.

use std::ffi::OsString;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use repl_base::Failure;
use repl_base::system::signals;
use repl_base::ui::when::Clock;
use repl_cluster::admin::backup::Run;
use repl_cluster::config::backup::Method;
use repl_cluster::config::{Config, Node};
use repl_cluster::nbd_client::Uri;
use repl_service::backups::check_method;
use repl_service::backups::snapshot::{MARK_PREFIX, Origin};
use repl_volume::undo::serve::Server;
use repl_volume::undo::{local, mark};

use super::built_in::BuiltIn;
use super::new_data::OldFiles;
use super::processes::{self, INTERRUPTED, say};
use super::repair::{self, Repair};
use super::workspace::Workspace;
use super::{schedule, storage};

/// How long the mark may take to become a point. It waits for the write-back of the whole journal.
const MARK_TIMEOUT: Duration = Duration::from_secs(600);
/// One run of a method.
pub(super) struct Job<'a> {
    pub(super) method: &'a Method,
    /// The arguments of a command.
    pub(super) arguments: &'a [OsString],
    pub(super) repair: Option<Repair>,
    /// The id of the last good backup.
    pub(super) good: Option<&'a str>,
    /// Whether the last run has failed, and so may have left data that nobody has read back.
    pub(super) follows_failure: bool,
}

pub(super) fn time_limit(node: &Node) -> Duration {
    node.backup().map_or(Duration::MAX, |backup| backup.timeout)
}

impl Job<'_> {
    /// Succeeds only if the command exits 0, and every read of the point has succeeded.
    pub(super) fn run(
        &self,
        config: &Config,
        node: &Node,
        workspace: &Workspace,
        record: &mut Run,
    ) -> Result<(), Failure> {
        let (began, limit) = (Instant::now(), time_limit(node));
        self.check(config, node)?;
        let clock = Clock::system();
        let name = clock.format(clock.now(), &format!("{MARK_PREFIX}%Y-%m-%d %H:%M:%S"));
        let bookmark = name.parse().expect("a date is one short line");
        let point = mark::set(config, node, bookmark, MARK_TIMEOUT)?;
        let (_, catalogue) = local::open_marks(config, node)?;
        let volumes = catalogue.volumes.iter();
        let volumes = volumes.filter(|(id, _)| point.sizes[usize::from(id.0)] > 0);
        let volumes = Vec::from_iter(volumes.map(|(_, volume)| volume.name.as_str()));

        let is_ended = signals::termination_flag().map_err(processes::failed)?;
        let stop = || match is_ended.load(Ordering::Relaxed) {
            _ if began.elapsed() > limit => Err(failed!(
                "the backup was ended after {}: check its storage, or raise timeout under [backup]",
                humantime::format_duration(limit)
            )),
            true => Err(Failure::Failed(INTERRUPTED.to_owned())),
            false => Ok(()),
        };
        let mut served = workspace.prepare()?;
        let open = |volume, read_only| Server::open(config, node, &point, volume, read_only);
        let mut copy = || match self.method {
            Method::Command { program, mount } => {
                let mut command = Command::new(program);
                command
                    .args(self.arguments)
                    .env("REPLICATOR_RESOURCE", &config.resource)
                    .env("REPLICATOR_VOLUMES", volumes.join(" "))
                    .env("REPLICATOR_MARK", &name);
                for &volume in &volumes {
                    let socket = served.export(volume, open(volume, true)?)?;
                    let uri = Uri::unix(volume, &socket).to_string();
                    command.envs(uri_variable(volume, &volumes).map(|name| (name, uri)));
                    if mount.iter().any(|name| name == volume) {
                        // The recovery of the file system must not change the exported image.
                        served.mount(volume, open(volume, false)?)?;
                        command.env("REPLICATOR_FILES", served.files());
                    }
                }
                processes::run_command(&mut command, &stop, &served.helpers())
            }
            Method::Restic {
                file,
                retention,
                read_percent,
            } => {
                let repository = &storage::open(config, node, file, &stop)?;
                if self.repair.is_some() {
                    repair::remove_damaged_files(repository, record, &stop)?;
                }
                let shown = volumes
                    .iter()
                    .map(|volume| served.show(volume, open(volume, false)?));
                let shown = shown.collect::<Result<_, _>>()?;
                let every = node.backup().map_or(Duration::MAX, |backup| backup.every);
                let size_bytes = || repository.size_bytes(&stop).ok();
                let old_files = (*read_percent != Some(0))
                    .then(|| OldFiles::find(node, repository, self.follows_failure, &stop))
                    .transpose()?;
                let mut backup = BuiltIn {
                    config,
                    node,
                    repository,
                    origin: Origin::of(node)?,
                    retention: *retention,
                    share: &|count| schedule::share(every, *read_percent, count, size_bytes),
                    repair: self.repair,
                    good: self.good,
                    old_files,
                    record,
                    stop: &stop,
                };
                backup.run(&served, shown, &name, point.record)
            }
        };
        let outcome = copy();
        // A failed read is the cause of the command's failure, or the command has ignored it.
        served.check().and(outcome)?;
        say(&format!("the backup is good; its mark is \"{name}\""));
        Ok(())
    }

    /// Finds the mistakes that show without a mark.
    fn check(&self, config: &Config, node: &Node) -> Result<(), Failure> {
        let (_, catalogue) = local::open_marks(config, node)?;
        if let Method::Command { mount, .. } = self.method
            && let Some(name) = mount
                .iter()
                .find(|name| catalogue.volumes.find(name).is_none())
        {
            return Err(usage!(
                "there is no volume {name:?} to mount: replctl status --verbose lists the volumes"
            ));
        }
        check_method(self.method).map(drop)
    }
}

/// Returns the name of the variable with a volume's URI. A shell allows neither `-` nor `.` in it.
/// Volumes whose names would then be equal get no variable, so that no script copies the wrong one.
/// A script reaches those at `RUN_DIR/backup-point/VOLUME.sock`.
fn uri_variable(volume: &str, all: &[&str]) -> Option<String> {
    let variable = |volume: &str| format!("REPLICATOR_URI_{}", volume.replace(['-', '.'], "_"));
    let name = variable(volume);
    let is_unique = all
        .iter()
        .all(|other| *other == volume || variable(other) != name);
    is_unique.then_some(name)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_variable_never_stands_for_two_volumes() {
        let all = ["call-logs.2", "a-b", "a_b"];
        assert_eq!(
            all.map(|volume| super::uri_variable(volume, &all)),
            [Some("REPLICATOR_URI_call_logs_2".to_owned()), None, None]
        );
    }
}
