//! Gives the publisher the state at the end of a turn: the counters, or a whole snapshot.

use super::Server;
use crate::reactor::publisher::State;
use crate::reactor::queues;

impl Server {
    pub(super) fn publish(&mut self, begins_request: bool) {
        let (now, has_answers) = (self.engine.now, self.commands.are_answered());
        let acknowledged = self.engine.core.acknowledged();
        self.acks.turn_ended(now, acknowledged, &self.engine.meters);
        if !std::mem::take(&mut self.has_news) && !has_answers && self.publish_counters() {
            return;
        }
        if begins_request {
            self.publisher.postpone(now);
        }
        if self.publisher.turn_ended(now, has_answers) {
            self.publish_snapshot();
        }
    }

    /// Returns `false` if the turn needs a whole snapshot.
    fn publish_counters(&mut self) -> bool {
        let replica = &self.engine.core;
        if !replica.was_turn_routine() {
            return false;
        }
        let trouble = self.disks.watch().trouble();
        self.publisher.update(self.engine.now, trouble, |snapshot| {
            replica.update_counters(&mut snapshot.view);
            snapshot.contact = replica.majority_contact();
            snapshot.queues.unacknowledged_since = self.acks.waits_since();
        })
    }

    fn publish_snapshot(&mut self) {
        let (undo, plain_clients) = (self.undo_view(), self.plain_clients());
        let core = &self.engine.core;
        let (view, diagnosis) = core.view_and_diagnosis();
        let state = State {
            view,
            diagnosis,
            write_leases: core.write_leases(),
            contact: core.majority_contact(),
            reservation: core.reservation(),
            undo,
            plain_clients,
            nbd_clients: self.nbd_clients,
            volumes: &self.volumes,
            trouble: self.disks.watch().trouble(),
        };
        let queues = || {
            let connections = (&self.clients, &self.peers, self.parked.len());
            queues::gather(
                &self.engine,
                &self.disks,
                &self.pool,
                connections,
                &self.acks,
            )
        };
        self.publisher.publish(self.engine.now, state, queues);
    }
}
