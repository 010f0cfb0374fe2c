//! Notices a deleted undo file. The data thread cannot: its descriptor survives the deletion.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use repl_cluster::config::undo::UndoFile;
use replicator::undo::driver::UndoView;

use crate::control::common::Context;

const PERIOD: Duration = Duration::from_secs(1);

pub(super) async fn watch(cx: Rc<Context>) {
    let mut schedule = cx.check_schedule(PERIOD);
    while !cx.is_stopping() {
        let paths = Arc::clone(&cx.host.paths);
        let is_gone = move |file: UndoFile| {
            paths.add_file(&file.path);
            file.is_gone()
        };
        if let Some(file) = cx.undo_file()
            && let snapshot = cx.snapshot()
            && matches!(snapshot.undo, UndoView::Saving(_))
            && let Ok(is_gone) = cx.worker.run(move || is_gone(file)).await
            && cx.undo.note_gone(&snapshot, is_gone)
        {
            cx.changes.announce();
        }
        schedule.next(false).await;
    }
}
