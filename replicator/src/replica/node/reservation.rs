//! The driver's requests for reservations, and the frames about them.

use super::Replica;
use crate::memory::Memory;
use crate::replica::common::role::Upstream;
use crate::reservation::ReservationView;
use crate::types::*;
use crate::wire::frame::{ReservationNote, ReservationStep};

impl<M: Memory> Replica<M> {
    pub(super) fn request_reservation(&mut self, id: AdminId, duration_ms: u32, deadline: Time) {
        let (reservations, mut cx) = self.lend_reservations();
        if let error @ Err(_) = reservations.request(&mut cx, id, duration_ms, deadline) {
            self.env.answer(id, error);
        }
    }

    /// The reservation that this node keeps, for itself or for another node.
    #[must_use]
    pub fn reservation(&self) -> Option<ReservationView> {
        self.reservations.view(&self.env)
    }

    pub(super) fn on_reservation_note(
        &mut self,
        conn: ConnId,
        node: NodeId,
        note: ReservationNote,
    ) {
        let epoch = note.epoch;
        // Like a heartbeat, a request counts only if this node has promised no newer epoch.
        if note.step == ReservationStep::Request && !self.follow(Upstream { conn, node, epoch }) {
            return;
        }
        let (reservations, mut cx) = self.lend_reservations();
        match note.step {
            ReservationStep::Request => reservations.on_request(&mut cx, conn, node, note),
            ReservationStep::Stored => reservations.on_stored(&mut cx, conn, note),
            ReservationStep::Release => reservations.on_release(&mut cx, node, note),
        }
    }

    pub(super) fn advance_reservation(&mut self) {
        if !self.reservations.is_idle() {
            let (reservations, mut cx) = self.lend_reservations();
            reservations.poll(&mut cx);
        }
    }

    /// How long a reservation still keeps this node from promising an epoch to `asker` (R3, R4).
    pub(super) fn reservation_wait_ns(&self, asker: NodeId) -> u64 {
        let is_exempt = |holder| holder == asker || self.confirmation.covers(holder);
        let is_cut_short = planted!(ReservationEndsWithTerm) && self.tracker.is_term_over();
        if self.reservations.holder(&self.env).is_some_and(is_exempt) || is_cut_short {
            return 0;
        }
        self.reservations.left_ns(self.env.now())
    }
}
