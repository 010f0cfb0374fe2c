//! The operator's request to zero a lost block.

use super::Replica;
use crate::memory::Memory;
use crate::types::*;

impl<M: Memory> Replica<M> {
    pub(super) fn request_zeroing(&mut self, id: AdminId, place: (VolumeId, u64), deadline: Time) {
        let (role, conditions) = (self.role(), self.conditions());
        let accepted = role
            .require_primary(&self.env, conditions, "zero lost blocks")
            .and_then(|()| self.check_new_record())
            .and_then(|()| self.zeroer.request(id, place, deadline));
        if accepted.is_err() {
            self.env.answer(id, accepted);
        }
    }

    pub(super) fn advance_zeroing(&mut self) {
        if self.zeroer.deadline().is_some() {
            let mut zeroer = std::mem::take(&mut self.zeroer);
            let (clients, mut cx) = self.lend_clients();
            zeroer.poll(clients, &mut cx);
            self.zeroer = zeroer;
        }
    }
}
