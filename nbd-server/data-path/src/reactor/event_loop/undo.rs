//! Connects the core to the undo file that the config names.

use replicator::undo::driver::{UndoChange, UndoFault, UndoTimes, UndoView};

use super::*;
use crate::channel::UndoParams;
use crate::host::clock;
use crate::reactor::undo_file::{Change, Outcome, Pending};

/// The undo file of a node.
#[derive(Debug, Default)]
pub(super) struct Undo {
    meta: PathBuf,
    /// The file in the newest config.
    wanted: Option<UndoParams>,
    /// The file of the last change, which may be pending or may have failed.
    current: Option<UndoParams>,
    pending: Option<Pending>,
}

impl Undo {
    fn has_wanted_file(&self) -> bool {
        let [wanted, current] =
            [&self.wanted, &self.current].map(|file| file.as_ref().map(|f| (&f.path, f.bytes)));
        wanted == current
    }

    fn times(&self) -> UndoTimes {
        UndoTimes::keeping(self.wanted.as_ref().map_or(0, |file| file.keep_ms))
    }
}

impl Server {
    /// Opens the undo file, and removes an `obsolete` one. The points survive only if the file is
    /// ready before the first turn, so this waits until the file counts as hung.
    pub(in crate::reactor) fn open_undo(
        &mut self,
        wanted: Option<UndoParams>,
        obsolete: Option<PathBuf>,
        meta: PathBuf,
    ) {
        (self.undo.wanted, self.undo.meta) = (wanted, meta);
        self.begin_undo_change(obsolete);
        if self.undo.wanted.is_none() {
            return;
        }
        let outcome = self.undo_outcome(Duration::from_millis(self.undo.times().hang_ms));
        self.read_clocks();
        match outcome {
            Some(outcome) => self.on_undo_changed(outcome),
            None => self.tell_undo(UndoChange::Failed(UndoFault::Hung)),
        }
    }

    pub(super) fn read_clocks(&mut self) {
        self.engine.now = engine::now();
        self.engine
            .deliver(CoreEvent::TimeOfDay(clock::time_of_day()));
    }

    /// Follows a reloaded config. A file that was given up is created again.
    pub(super) fn adjust_undo(&mut self, wanted: Option<UndoParams>) {
        self.undo.wanted = wanted;
        if self.undo.pending.is_some() {
            return;
        }
        if self.undo.has_wanted_file() && !matches!(self.undo_view(), UndoView::Failed(_)) {
            self.tell_undo(UndoChange::Times(self.undo.times()));
        } else {
            self.replace_undo();
        }
    }

    fn replace_undo(&mut self) {
        // A file that could not be claimed may belong to another node, and stays.
        let is_own = self.disks.close_undo();
        let obsolete = self.undo.current.take().filter(|_| is_own);
        self.tell_undo(UndoChange::Closed);
        self.begin_undo_change(obsolete.map(|file| file.path));
    }

    fn begin_undo_change(&mut self, obsolete: Option<PathBuf>) {
        let (wanted, meta) = (self.undo.wanted.clone(), self.undo.meta.clone());
        self.undo.current.clone_from(&wanted);
        self.undo.pending = Some(
            Change {
                obsolete,
                wanted,
                meta,
            }
            .begin(&self.control.bell),
        );
    }

    fn undo_outcome(&mut self, limit: Duration) -> Option<Outcome> {
        let outcome = self.undo.pending.as_ref()?.outcome(limit)?;
        self.undo.pending = None;
        Some(outcome)
    }

    /// Handles the end of the pending change, if it has ended.
    pub(super) fn poll_undo_change(&mut self) {
        if let Some(outcome) = self.undo_outcome(Duration::ZERO) {
            self.on_undo_changed(outcome);
        }
    }

    fn on_undo_changed(&mut self, outcome: Outcome) {
        let change = match outcome {
            Ok(Some((file, found))) => UndoChange::Opened {
                bytes: self.disks.open_undo(file.into()),
                times: self.undo.times(),
                found,
            },
            Ok(None) => UndoChange::Closed,
            Err(error) => UndoChange::Failed(UndoFault::Error(error)),
        };
        if self.undo.has_wanted_file() {
            self.tell_undo(change);
        } else {
            self.replace_undo();
        }
    }

    fn tell_undo(&mut self, change: UndoChange) {
        self.engine.deliver(CoreEvent::Undo(change));
    }

    pub(super) fn undo_view(&self) -> UndoView {
        match self.engine.core.undo() {
            UndoView::Off if self.undo.wanted.is_some() => UndoView::Starting,
            view => view,
        }
    }

    /// Whether a volume has an unfinished rewind (U10).
    pub(super) fn is_rewinding(&self, volume: VolumeId) -> bool {
        self.engine.core.is_rewinding(volume)
    }
}
