//! The part of a reload that adds, replaces, removes or retries the undo file.

use std::time::Duration;

use repl_cluster::admin::adjusted::Line;
use repl_cluster::admin::undo::{UndoState, keep_text, range_text};
use repl_cluster::admin::{AdminError, DiskState, explain_undo_fault};
use repl_cluster::config::undo::UndoFile;
use repl_cluster::config::{Config, size};
use replicator::types::Time;
use replicator::undo::driver::UndoView;

use super::Adjusted;
use crate::control::common::Context;
use crate::control::common::deadlines::time_until;
use crate::control::common::next_start::{lost_points, refused};

/// How long the file's disk may take to answer. Clients wait 10 s for a dry run.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);
/// The pause between two looks at the snapshot.
const POLL: Duration = Duration::from_millis(10);

/// A checked change of the undo file.
pub(super) struct UndoChange {
    wanted: Option<UndoFile>,
    replaced: Option<UndoFile>,
    /// The line for the operator.
    text: String,
    /// Whether the config has the same file as before, and that file has failed.
    is_retry: bool,
    /// Why a retry would fail.
    obstacle: Option<String>,
}

impl UndoChange {
    /// Returns the change that `config` needs, if any. Refuses a new file that cannot be created.
    pub(super) async fn plan(cx: &Context, config: &Config) -> Result<Option<Self>, AdminError> {
        let (before, wanted) = (cx.undo_file(), config.undo_file(&config.nodes[cx.me]));
        let status = cx.undo_status(&cx.snapshot());
        let is_same = wanted.as_ref().is_some_and(|file| status.has_file(file));
        let is_retry = is_same && status.state == UndoState::Failed;
        // The disk of a failed file may hang, and must not block the move to another one.
        let replaced = before.clone().filter(|_| status.state != UndoState::Failed);
        let (mut text, obstacle) = match &wanted {
            _ if wanted == before && !is_retry => return Ok(None),
            None => ("undo is off".to_owned(), None),
            Some(file) if is_same && !is_retry => (
                format!("undo keeps points for {}", keep_text(file.keep_ms)),
                None,
            ),
            Some(file) => {
                let (size, path) = (size::text(file.bytes), file.path.display());
                let text = format!("undo has a new file of {size}, {path}");
                (text, obstacle(cx, file.clone(), replaced.clone()).await)
            }
        };
        if let Some(why) = obstacle.as_ref().filter(|_| !is_retry) {
            return Err(refused(why.clone()));
        }
        if let Some(range) = lost_points(cx, wanted.as_ref()).map(range_text) {
            text += &format!(", which destroys the points {range}");
        }
        Ok(Some(Self {
            wanted,
            replaced,
            text,
            is_retry,
            obstacle,
        }))
    }

    /// Gives the change to the data thread.
    pub(super) fn begin(&self, cx: &Context) {
        if self.obstacle.is_none() {
            cx.undo.send(&cx.data, self.wanted.clone());
        }
    }

    /// Waits for the outcome, and adds it to `adjusted`. Without a deadline this is a dry run.
    pub(super) async fn finish(
        self,
        cx: &Context,
        deadline: Option<Time>,
        adjusted: &mut Adjusted,
    ) {
        if let Some(deadline) = deadline {
            let node = cx.node();
            let recording = cx.worker.run(move || node.record_undo());
            // A start finds the new file without the record.
            let _ = tokio::time::timeout(time_until(deadline), recording).await;
        }
        let result = match (self.obstacle, deadline) {
            (Some(why), _) => Err(why),
            (None, Some(deadline)) => {
                let late = "the change of the file has not ended yet; see replctl status";
                let ended = tokio::time::timeout(time_until(deadline), outcome(cx, self.replaced));
                ended.await.unwrap_or_else(|_| Err(late.to_owned()))
            }
            (None, None) => Ok(()),
        };
        // An old fault of the undo file must not fail a reload that has another purpose.
        let is_incidental = self.is_retry && (deadline.is_none() || !adjusted.changed.is_empty());
        match result {
            Ok(()) => adjusted.changed.push(self.text),
            Err(why) if is_incidental => adjusted.left.push(Line::left(format!("undo: {why}"))),
            Err(why) => adjusted.failed.push(format!("undo: {why}")),
        }
    }
}

async fn obstacle(cx: &Context, file: UndoFile, replaced: Option<UndoFile>) -> Option<String> {
    let (node, dir) = (cx.node(), file.dir().to_owned());
    let look = move || file.obstacle(&node, replaced.as_ref().map(|old| &*old.path));
    match tokio::time::timeout(CHECK_TIMEOUT, cx.worker.run(look)).await {
        Ok(Ok(found)) => found.map(|(_, text)| text),
        Ok(Err(error)) => Some(format!("cannot start a thread: {error}")),
        Err(_) => Some(format!("{} does not answer: check its disk", dir.display())),
    }
}

/// Waits until the data thread uses its new file, or has deleted the `replaced` one.
async fn outcome(cx: &Context, replaced: Option<UndoFile>) -> Result<(), String> {
    loop {
        tokio::time::sleep(POLL).await;
        let snapshot = cx.snapshot();
        let is_done = match snapshot.undo {
            _ if !cx.undo.are_read(&snapshot) => false,
            UndoView::Saving(_) => true,
            // Saving begins only when the stores hold an image, which can take hours.
            UndoView::Starting => {
                let file = cx.undo_file();
                let is_reserved = move || {
                    file.is_some_and(|f| f.path.metadata().is_ok_and(|m| m.len() == f.bytes))
                };
                snapshot.view.disk_state != DiskState::UpToDate
                    && cx.worker.run(is_reserved).await.unwrap_or(false)
            }
            UndoView::Off => {
                let file = replaced.clone();
                let is_deleted = move || file.is_none_or(|file| !file.path.exists());
                cx.worker.run(is_deleted).await.unwrap_or(false)
            }
            UndoView::Failed(fault) => {
                let (cause, work) = explain_undo_fault(fault);
                return Err(format!(
                    "the file cannot be used: {cause}; {work}, then run replctl adjust again"
                ));
            }
        };
        if is_done {
            return Ok(());
        }
    }
}
