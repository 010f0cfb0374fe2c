//! The released methods of [`Replica`] that are now events. The programs do not use them.

use crate::Replica;
use crate::event::Event;
use crate::io::{ClientOp, Input};
use crate::memory::Memory;
use crate::types::*;
use crate::write_lease::{Claim, WriterId};

impl<M: Memory> Replica<M> {
    /// Handles one event. Never fails and never blocks.
    pub fn handle(&mut self, now: Time, input: Input<'_, M::Buffer>) {
        self.on_event(now, input);
    }

    /// Lets local clients use the volumes while the lease of a lost Primary runs out (E1). The
    /// caller guarantees that their work has no effect outside the host until this node is Primary.
    pub fn allow_early_clients(&mut self) {
        let event = Event::Supervised {
            starts_early: true,
            promotes: false,
        };
        // The core ignores a time that is earlier than its own.
        self.on_event(Time(0), event);
    }

    /// Ends the lease of `claim`. The [`AdminReply`](crate::io::Output::AdminReply) for `id`
    /// reports success once the end is committed, also if the lease was over already.
    pub fn release_write_lease(&mut self, now: Time, id: AdminId, claim: Claim, deadline: Time) {
        self.on_event(
            now,
            Event::ReleaseLease {
                id,
                claim,
                deadline,
            },
        );
    }

    /// Reports that a writer's connection has ended. Its writes that have no place in the log are
    /// dropped. Does nothing if the writer is closed already.
    pub fn close_writer(&mut self, now: Time, writer: WriterId) {
        self.on_event(now, Event::WriterEnded(writer));
    }

    /// Submits a request of a writer, under the same conditions as [`Input::Client`]. Returns
    /// `false` if the writer is closed: the request is then ignored, and gets neither a reply nor
    /// an event.
    #[must_use]
    pub fn submit_as(
        &mut self,
        now: Time,
        writer: WriterId,
        req: ReqId,
        op: ClientOp<'_, M::Buffer>,
    ) -> bool {
        let is_accepted = self.accepts(writer, &op);
        self.on_event(now, Event::WriterRequest { writer, req, op });
        is_accepted
    }

    /// Asks the voters to promote no other node for `duration_ms` (R1). This node must be Primary.
    ///
    /// The [`AdminReply`](crate::io::Output::AdminReply) for `id` reports success once a majority
    /// has the reservation durably. [`Self::reservation`] then names its end. After a failure the
    /// reservation is released, unless an earlier one still lasts.
    pub fn reserve(&mut self, now: Time, id: AdminId, duration_ms: u32, deadline: Time) {
        self.on_event(
            now,
            Event::Reserve {
                id,
                duration_ms,
                deadline,
            },
        );
    }

    /// Releases this node's reservation, which an earlier process may have made (R5). Works in any
    /// role. The host must first stop relying on the reservation for more than one lease.
    pub fn release_reservation(&mut self, now: Time) {
        self.on_event(now, Event::ReleaseReservation);
    }
}
