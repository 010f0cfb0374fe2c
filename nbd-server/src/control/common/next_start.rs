//! Checks a changed config before a reload or a restart, so that the next start does not fail.

use std::sync::Arc;
use std::time::Duration;

use repl_cluster::admin::adjusted::{Line, Meaning};
use repl_cluster::admin::undo::range_text;
use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::config::undo::UndoFile;
use repl_cluster::config::{Config, programs};
use repl_cluster::host::threads::spawn_awaited;
use repl_cluster::host::{clock, program};
use repl_cluster::startup::{self, Daemon};
use replicator::meta::bookmark::UnixMs;
use replicator::meta::label::LABEL_BLOCKS;
use replicator::meta::volumes::Volumes;
use replicator::types::BLOCK_BYTES_U64;

use super::context::Context;

/// How long the checks of a changed config may take. Clients wait 10 s for the answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// Refuses a changed config.
pub(crate) fn refused(text: impl ToString) -> AdminError {
    AdminError::new(
        ExitCode::Usage,
        format!("{}; nothing is changed", text.to_string()),
    )
}

/// Refuses a config with which the next start would fail. Returns what else is left to do.
pub(crate) async fn check(
    cx: &Context,
    file: Config,
    volumes: Arc<Volumes>,
) -> Result<Vec<Line>, AdminError> {
    let (active, node, view) = (cx.config(), cx.node(), cx.snapshot().view);
    let check = move || {
        let pid = nix::unistd::getpid().as_raw();
        let daemon = Daemon::new(pid, &active, &node, &volumes, view.strange_stores);
        startup::check_changes(&daemon, &file)?;
        let has_bytes = view.journal_bytes + LABEL_BLOCKS * BLOCK_BYTES_U64;
        let journal = startup::journal_size_advice(&file, &node, has_bytes);
        let journal = journal.filter(|_| view.journal_bytes > 0);
        let known: Vec<_> = programs::in_config(&active).collect();
        let new = programs::in_config(&file).filter(|entry| !known.contains(entry));
        let faults = new.filter_map(|(_, path)| {
            let line = Line::left(program::check(path).err()?);
            Some(match path.symlink_metadata() {
                Ok(_) => line,
                Err(_) => line.means(Meaning::LacksFile { path: path.into() }),
            })
        });
        Ok::<_, String>(journal.into_iter().map(Line::left).chain(faults).collect())
    };
    // A disk may hang, and this thread has to keep answering.
    let spawned = spawn_awaited("adjust", check);
    let receiver = spawned.map_err(|error| refused(format!("cannot start a thread: {error}")))?;
    match tokio::time::timeout(CHECK_TIMEOUT, receiver).await {
        Ok(Ok(result)) => result.map_err(refused),
        _ => Err(AdminError::new(
            ExitCode::Failed,
            "a changed path of the config does not answer, so nothing is changed; check its \
                 disk or mount",
        )),
    }
}

/// Returns the range of the points that a change to the undo file `wanted` would destroy.
pub(crate) fn lost_points(cx: &Context, wanted: Option<&UndoFile>) -> Option<(UnixMs, UnixMs)> {
    cx.undo_status(&cx.snapshot())
        .lost_by(wanted, clock::time_of_day())
}

/// Refuses a config that destroys undo points.
pub(crate) fn check_points(cx: &Context, file: &Config) -> Result<(), AdminError> {
    let (_, node) = file.node(&cx.node().name).map_err(refused)?;
    lost_points(cx, file.undo_file(node).as_ref()).map_or(Ok(()), |range| {
        Err(refused(format!(
            "the config file's undo settings destroy the points of {} {}: restore the settings, or \
             run replctl adjust and confirm the loss",
            node.name,
            range_text(range)
        )))
    })
}
