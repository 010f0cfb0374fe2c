//! The control thread's knowledge of the undo file, beyond the data thread's snapshot.

use std::cell::Cell;

use data_path::channel::{DataHandle, Snapshot, ToData};
use repl_cluster::config::undo::UndoFile;
use repl_cluster::host::clock;
use replicator::io::DiskError;
use replicator::types::Time;
use replicator::undo::driver::{UndoFault, UndoView};

/// Tracks the orders for the undo file, and remembers that somebody has deleted it.
#[derive(Debug, Default)]
pub(crate) struct UndoOrders {
    sent_at: Cell<Time>,
    /// The time of the first snapshot that was seen after `sent_at`.
    first_seen: Cell<Option<Time>>,
    is_gone: Cell<bool>,
}

impl UndoOrders {
    /// Tells the data thread to use `wanted`.
    pub(crate) fn send(&self, data: &DataHandle, wanted: Option<UndoFile>) {
        // The data thread would keep a deleted file, because it can still write to it.
        let closing = self.is_gone.take().then_some(None);
        for file in closing.into_iter().chain([wanted]) {
            data.send(ToData::Undo(file.map(Into::into)));
        }
        self.sent_at.set(clock::now());
        self.first_seen.set(None);
    }

    /// Whether the data thread had read all orders when it published `snapshot`. The first turn to
    /// end after an order may have missed it, so this takes a second, later snapshot.
    pub(crate) fn are_read(&self, snapshot: &Snapshot) -> bool {
        if self.first_seen.get().is_none() && snapshot.at > self.sent_at.get() {
            self.first_seen.set(Some(snapshot.at));
        }
        self.first_seen.get().is_some_and(|at| snapshot.at > at)
    }

    /// Records whether the file of `snapshot` is gone, unless it has been replaced since. Returns
    /// whether that is a change.
    pub(crate) fn note_gone(&self, snapshot: &Snapshot, is_gone: bool) -> bool {
        self.are_read(snapshot) && self.is_gone.replace(is_gone) != is_gone
    }

    /// Returns the state of the file. A deleted one has failed, because nobody can read its points.
    pub(crate) fn view(&self, snapshot: &Snapshot) -> UndoView {
        match snapshot.undo {
            UndoView::Saving(_) if self.is_gone.get() => {
                UndoView::Failed(UndoFault::Error(DiskError::Os(nix::libc::ENOENT)))
            }
            view => view,
        }
    }
}
