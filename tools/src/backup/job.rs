//! One backup: the mark, the servers of its point, and the command that reads them.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nbd_server::config::{Config, Node};
use nbd_server::nbd::client::Uri;

use super::processes::{self, say};
use super::workspace::Workspace;
use crate::undo::serve::Server;
use crate::undo::when::Clock;
use crate::undo::{local, mark};
use crate::{Failure, attach, signals};

/// How long the mark may take to become a point. It waits for the write-back of the whole journal.
const MARK_TIMEOUT: Duration = Duration::from_secs(600);

/// A command, and the volumes that it needs as files.
pub(super) struct Job<'a> {
    pub(super) program: &'a Path,
    pub(super) arguments: &'a [OsString],
    pub(super) mount: &'a [String],
}

impl Job<'_> {
    /// Succeeds only if the command exits 0, and every read of the point has succeeded.
    pub(super) fn run(
        &self,
        config: &Config,
        node: &Node,
        workspace: &Workspace,
    ) -> Result<(), Failure> {
        self.check(config, node)?;
        let clock = Clock::system();
        let name = clock.format(clock.now(), "backup %Y-%m-%d %H:%M:%S");
        let bookmark = name.parse().expect("a date is one short line");
        let point = mark::set(config, node, bookmark, MARK_TIMEOUT)?;
        let (_, catalogue) = local::open(config, node)?;
        let volumes = catalogue.volumes.iter();
        let volumes = volumes.filter(|(id, _)| point.sizes[usize::from(id.0)] > 0);
        let volumes = Vec::from_iter(volumes.map(|(_, volume)| volume.name.as_str()));

        let stop = signals::termination_flag().map_err(processes::failed)?;
        let mut served = workspace.prepare()?;
        let mut command = Command::new(self.program);
        command
            .args(self.arguments)
            .env("REPLICATOR_RESOURCE", &config.resource)
            .env("REPLICATOR_VOLUMES", volumes.join(" "))
            .env("REPLICATOR_MARK", &name);
        let mut copy = || {
            for &volume in &volumes {
                let open = |read_only| Server::open(config, node, &point, volume, read_only);
                let socket = served.export(volume, open(true)?)?;
                let uri = Uri::unix(volume, &socket).to_string();
                command.envs(uri_variable(volume, &volumes).map(|name| (name, uri)));
                if self.mount.iter().any(|name| name == volume) {
                    // The recovery of the file system must not change the exported image.
                    served.mount(volume, open(false)?)?;
                    command.env("REPLICATOR_FILES", workspace.files());
                }
            }
            processes::run_command(&mut command, &stop, &served.helpers())
        };
        let outcome = copy();
        // A failed read is the cause of the command's failure, or the command has ignored it.
        served.check().and(outcome)?;
        say(&format!("the backup is good; its mark is \"{name}\""));
        Ok(())
    }

    /// Finds the mistakes that show without a mark.
    fn check(&self, config: &Config, node: &Node) -> Result<(), Failure> {
        let (_, catalogue) = local::open(config, node)?;
        if let Some(name) = self
            .mount
            .iter()
            .find(|name| catalogue.volumes.find(name).is_none())
        {
            return Err(Failure::Usage(format!(
                "there is no volume {name:?} to mount"
            )));
        }
        check_programs(self.program, self.mount)
    }
}

/// Checks that this host can run `program`, and has the programs that the mounts need.
pub(crate) fn check_programs(program: &Path, mount: &[String]) -> Result<(), Failure> {
    if !mount.is_empty() {
        attach::require_programs(&["nbdfuse", "blkid"])?;
    }
    if program.is_absolute() {
        nbd_server::program::check(program).map_err(Failure::Failed)?;
    }
    Ok(())
}

/// Returns the name of the variable with a volume's URI. A shell allows neither `-` nor `.` in it.
/// Volumes whose names would then be equal get no variable, so that no script copies the wrong one.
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
