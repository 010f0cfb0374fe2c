//! Lets a node resume the role in which its `repld` has ended (protocol W10).
//!
//! `RUN_DIR/last-term` has the epoch while this node is Primary. A crash or a stop of `repld` leaves
//! the file, and every other end of the term removes it. Only the start reads the file, because the
//! removal follows the end of a term by a moment, and a holder asks in just that moment.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

use repl_cluster::admin::{AdminError, ExitCode};
use repl_cluster::host::bounded;
use repl_cluster::node::attached::MOUNT_ROLE_FILE;
use repl_cluster::node::pacemaker;
use replicator::io::AdminCommand;
use replicator::types::Epoch;
use replicator::view::{DiskState, Role};

use crate::control::common::Context;
use crate::control::common::deadlines::deadline_in;

#[derive(Debug)]
pub(super) struct LastTerm {
    cx: Rc<Context>,
    file: PathBuf,
    /// The term in which the last process has ended, for as long as it may be resumed.
    resumable: Cell<Option<Epoch>>,
}

impl LastTerm {
    pub(super) fn load(cx: &Rc<Context>) -> Self {
        let file = cx.node().run_dir.join("last-term");
        let epoch = bounded::text(&file).unwrap_or_default().parse().ok();
        Self {
            cx: Rc::clone(cx),
            file,
            resumable: Cell::new(epoch.map(Epoch)),
        }
    }

    /// Keeps the file current until `repld` begins to stop.
    pub(super) async fn record(self: Rc<Self>) {
        let (mut changed, mut recorded) = (self.cx.changes.subscribe(), None);
        while !self.cx.is_stopping() {
            let view = self.cx.snapshot().view;
            let term = (view.role == Role::Primary).then_some(view.epoch);
            match term {
                _ if term == recorded => {}
                Some(epoch) => {
                    self.resumable.set(None);
                    // Without the file, only an admin promotes this node again.
                    let _ = std::fs::write(&self.file, epoch.0.to_string());
                }
                None => self.forget(),
            }
            recorded = term;
            if changed.changed().await.is_err() {
                return;
            }
        }
    }

    /// Awaits a demotion, and lets no request undo it.
    pub(super) async fn demote<T>(
        &self,
        demotion: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<T, AdminError> {
        self.resumable.set(None);
        demotion.await.inspect(|_| self.forget())
    }

    /// Keeps this node from resuming its role, and an unmount from ending its next one.
    fn forget(&self) {
        self.resumable.set(None);
        let _ = std::fs::remove_file(self.cx.node().run_dir.join(MOUNT_ROLE_FILE));
        let _ = std::fs::remove_file(&self.file);
    }

    /// Promotes this node if W10 allows it.
    pub(super) async fn resume(&self, timeout_ms: u64) -> Result<(), AdminError> {
        let (cx, node) = (&self.cx, self.cx.node());
        let refuse = |text| Err(AdminError::new(ExitCode::Failed, text));
        if self.resumable.get().is_none() {
            return refuse("repld has not ended as Primary");
        }
        let is_unmanaged = cx.worker.run(move || !pacemaker::manages(&node));
        if cx.config().failover.is_some() || !matches!(is_unmanaged.await, Ok(true)) {
            return refuse("a cluster manager promotes this node");
        }
        cx.await_first_snapshot().await;
        let view = cx.snapshot().view;
        if view.fenced {
            self.forget();
            return refuse("this node is fenced");
        } else if view.role == Role::Primary || view.disk_state == DiskState::Outdated {
            return refuse("this node is Primary or Outdated");
        }
        // A demotion may have come during the waits above. A later one cancels the command.
        let Some(after) = self.resumable.get() else {
            return refuse("this node was demoted");
        };
        let deadline = deadline_in(timeout_ms);
        let result = cx.execute(AdminCommand::Resume { after, deadline }).await;
        match &result {
            Ok(()) => {
                let done = Ok(repl_cluster::admin::protocol::Response::DONE);
                (cx.history).record_command(
                    "the holder of a device",
                    "promote (for a waiting device)",
                    &done,
                );
            }
            Err(error) if error.code == ExitCode::OtherPrimary => self.forget(),
            Err(_) => {}
        }
        result
    }
}
