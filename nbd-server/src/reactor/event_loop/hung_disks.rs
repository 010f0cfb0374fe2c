//! Reacts to hung local disks. Every node reports them to the core, which informs the peers. A
//! Primary also demotes itself, so that another node can serve.

use replicator::io::{AdminCommand, Input};
use replicator::view::{ConnectionState, DiskState, PeerView, Suspended};

use super::{Core, Runner, Server};
use crate::reactor::engine::InWork;

impl<C: Core> Server<C> {
    /// Retries delayed disk operations, detects hung disks, and demotes this node if clients have
    /// waited too long for them. No data is lost: the core can demote without its disks, and
    /// catches up with the log when they respond again.
    pub(super) fn watch_disks(&mut self) {
        let now = self.engine.now;
        self.disks.begin_again(&mut self.engine.ring, now);
        self.disks.look(now);
        let (watch, limit) = (self.disks.watch(), self.disk_timeout_nanos);
        let hang = watch.silent_for_nanos() >= limit;
        if hang != self.disks_hang {
            self.disks_hang = hang;
            self.engine.input(Input::DisksHang(hang));
        }
        if !hang {
            return;
        }
        let watch = self.disks.watch();
        // A client can be stuck in two ways: its request is in the core without an answer, or it is
        // not admitted because the unwritten data fills the memory or the journal.
        let is_late = |work: &InWork| watch.age(now, work.asked.since) >= limit;
        let unanswered = self.engine.asked.find(is_late).is_some();
        let unadmitted = watch.age(now, self.engine.admitted_at) >= limit
            && self.parked.iter().any(|r| matches!(r, Runner::Client(_)));
        if !unanswered && !unadmitted {
            return;
        }
        let view = self.engine.core.view();
        let could_serve = |peer: &&PeerView| {
            peer.connection == ConnectionState::Connected && peer.disk_state == DiskState::UpToDate
        };
        let other = view.peers.iter().find(could_serve);
        let (true, Suspended::No, Some(_)) = (view.serving, view.suspended, other) else {
            return;
        };
        tracing::error!(
            "clients have waited {} ms for this node's disks: demoting so that an UpToDate peer \
             can serve; without automatic failover, run replctl promote there",
            self.disk_timeout_nanos / 1_000_000
        );
        let (answer, _receiver) = tokio::sync::oneshot::channel();
        let id = self.commands.open(answer);
        let command = AdminCommand::Demote;
        self.engine.input(Input::Admin { id, command });
    }
}
