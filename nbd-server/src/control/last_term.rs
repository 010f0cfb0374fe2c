//! Lets a node resume the role in which its `repld` has ended (protocol W10).
//!
//! `RUN_DIR/last-term` has the epoch while this node is Primary. A crash or a stop of `repld` leaves
//! the file, and every other end of the term removes it.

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

fn file(cx: &Context) -> PathBuf {
    cx.node().run_dir.join("last-term")
}

/// Keeps the file current until `repld` begins to stop.
pub(super) async fn record(cx: Rc<Context>) {
    let (mut changed, mut recorded) = (cx.changes.subscribe(), None);
    while !cx.is_stopping() {
        let view = cx.snapshot().view;
        let term = (view.role == Role::Primary).then_some(view.epoch);
        match term {
            _ if term == recorded => {}
            // Without the file, only an admin promotes this node again.
            Some(epoch) => drop(std::fs::write(file(&cx), epoch.0.to_string())),
            None => forget(&cx),
        }
        recorded = term;
        if changed.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps this node from resuming its role, and an unmount from ending its next one.
pub(super) fn forget(cx: &Context) {
    let _ = std::fs::remove_file(cx.node().run_dir.join(MOUNT_ROLE_FILE));
    let _ = std::fs::remove_file(file(cx));
}

/// Promotes this node if W10 allows it.
pub(super) async fn resume(cx: &Context, timeout_ms: u64) -> Result<(), AdminError> {
    let refuse = |text| Err(AdminError::new(ExitCode::Failed, text));
    let Ok(epoch) = bounded::text(file(cx)).unwrap_or_default().parse() else {
        return refuse("repld has not ended as Primary");
    };
    let node = cx.node();
    let is_unmanaged = cx.worker.run(move || !pacemaker::manages(&node));
    if cx.config().failover.is_some() || !matches!(is_unmanaged.await, Ok(true)) {
        return refuse("a cluster manager promotes this node");
    }
    cx.await_first_snapshot().await;
    let view = cx.snapshot().view;
    if view.fenced {
        forget(cx);
        return refuse("this node is fenced");
    } else if view.role == Role::Primary || view.disk_state == DiskState::Outdated {
        return refuse("this node is Primary or Outdated");
    }
    // A demotion may have come during the waits above.
    if !file(cx).exists() {
        return refuse("this node was demoted");
    }
    let (after, deadline) = (Epoch(epoch), deadline_in(timeout_ms));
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
        Err(error) if error.code == ExitCode::OtherPrimary => forget(cx),
        Err(_) => {}
    }
    result
}
