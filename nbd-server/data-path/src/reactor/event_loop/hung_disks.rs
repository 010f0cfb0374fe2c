//! Reports hung local disks to the core. It informs the peers, and demotes a Primary if another
//! node can serve.

use replicator::event::{Event, Stall};

use super::{Runner, Server};
use crate::reactor::engine::InWork;

impl Server {
    /// Retries delayed disk operations, and detects hung disks.
    pub(super) fn watch_disks(&mut self) {
        let now = self.engine.now;
        self.disks.begin_again(&mut self.engine.ring, now);
        self.disks.look(now);
        let (watch, limit) = (self.disks.watch(), self.disk_timeout_nanos);
        let hang = watch.silent_for_nanos() >= limit;
        if hang != self.disks_hang {
            self.disks_hang = hang;
            self.engine.deliver(Event::DisksHang(hang));
        }
        let stall = if hang && self.are_clients_stuck() {
            Stall::BlocksClients
        } else if self.disks.watch().silent_for_nanos() > 0 {
            Stall::Slow
        } else {
            Stall::None
        };
        if std::mem::replace(&mut self.stall, stall) != stall {
            self.engine.deliver(Event::DiskStall(stall));
        }
    }

    /// Whether a client has waited for the whole disk timeout.
    fn are_clients_stuck(&self) -> bool {
        let (now, watch, limit) = (self.engine.now, self.disks.watch(), self.disk_timeout_nanos);
        // A client can be stuck in two ways: its request is in the core without an answer, or it is
        // not admitted because the unwritten data fills the memory or the journal.
        let is_late = |work: &InWork| watch.age(now, work.asked.since) >= limit;
        let unanswered = self.engine.asked.find(is_late).is_some();
        let unadmitted = watch.age(now, self.engine.admitted_at) >= limit
            && self.parked.iter().any(|r| matches!(r, Runner::Client(_)));
        unanswered || unadmitted
    }
}
