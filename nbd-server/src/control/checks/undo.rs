//! Notices a deleted undo file. The data thread cannot: its descriptor survives the deletion.

use std::rc::Rc;
use std::time::Duration;

use replicator::internal::undo::UndoView;

use crate::control::common::Context;

const PERIOD: Duration = Duration::from_secs(1);

pub(super) async fn watch(cx: Rc<Context>) {
    while !cx.is_stopping() {
        if let Some(file) = cx.undo_file()
            && let snapshot = cx.snapshot()
            && matches!(snapshot.undo, UndoView::Saving(_))
            && let Ok(is_gone) = cx.worker.run(move || file.is_gone()).await
            && cx.undo.note_gone(&snapshot, is_gone)
        {
            cx.changes.announce();
        }
        tokio::time::sleep(PERIOD).await;
    }
}
