//! Finds the commands with which the operator is changing a project.

use std::path::Path;
use std::time::Duration;

use repl_base::system::processes;

use super::Project;
use crate::view::processes::{started_at, uptime};

/// A command of Compose that has run for longer, such as `up` without `-d`, delays nothing.
const COMMAND_TIME: Duration = Duration::from_secs(600);
const CHANGING_VERBS: [&str; 8] = [
    "up", "down", "pull", "build", "create", "restart", "stop", "rm",
];
const COMPOSE: &str = "docker-compose";
const SHELLS: [&str; 3] = ["sh", "bash", "dash"];

fn is_makers_script(word: &str) -> bool {
    let mut scripts = servers::bundles().flat_map(|bundle| bundle.scripts);
    scripts.any(|script| Path::new(word).ends_with(script))
}

/// Whether a command may be about to change a container of the project, whose directory is `dir`.
/// A maker's script counts until its end, because it pulls and migrates between its calls of Compose.
pub(super) fn is_under_way(project: &Project, dir: Option<&Path>) -> bool {
    processes::all().any(|pid| {
        let name = processes::name(pid).unwrap_or_default();
        if name != COMPOSE && !SHELLS.contains(&&*name) && !is_makers_script(&name) {
            return false;
        }
        let line = || processes::read(pid, "cmdline").unwrap_or_default();
        let cwd = processes::dir(pid)
            .join("cwd")
            .read_link()
            .unwrap_or_default();
        if name != COMPOSE {
            return dir == Some(cwd.as_path())
                && processes::account(pid) == Some(0)
                && line().split('\0').any(is_makers_script);
        }
        let is_own = |word: &str| {
            word == project.0 || dir.is_some_and(|dir| cwd.join(word).starts_with(dir))
        };
        let line = line();
        line.split('\0').any(|word| CHANGING_VERBS.contains(&word))
            && line.split('\0').any(is_own)
            && processes::stat(pid).is_some_and(|stat| uptime() < started_at(&stat) + COMMAND_TIME)
    })
}
