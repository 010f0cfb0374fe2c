//! The driver's calls for the undo file, bookmarks and rewinds.

use super::Replica;
use crate::io::{AdminError, AdminResult};
use crate::memory::Memory;
use crate::meta::bookmark::Bookmark;
use crate::replica::clients::write_leases::Taking;
use crate::replica::common::condition::Action;
use crate::types::*;
use crate::undo::driver::UndoView;
use crate::write_lease::{Claim, TakeRefusal};

impl<M: Memory> Replica<M> {
    /// The state of the undo file.
    #[must_use]
    pub fn undo(&self) -> UndoView {
        self.disk.undo_view(self.env.now())
    }

    /// Like [`Self::take_write_lease`], for a rewind (U10). The lease replaces any other, and lasts
    /// until it is released or the next rewind replaces it. The driver must then disconnect the
    /// volume's plain clients, whose parked writes are dropped.
    ///
    /// # Errors
    /// If the lease cannot be taken. No reply follows then.
    pub fn take_rewind_lease(
        &mut self,
        now: Time,
        id: AdminId,
        volume: VolumeId,
        deadline: Time,
    ) -> Result<Claim, TakeRefusal> {
        self.take_lease(now, (id, deadline), volume, Taking::ForRewind)
    }

    /// Whether a volume has an unfinished rewind, so that the driver must refuse plain clients.
    #[must_use]
    pub fn is_rewinding(&self, volume: VolumeId) -> bool {
        self.clients.leases().is_rewinding(&self.disk, volume)
    }

    /// Repairs a block that the reader of a point has found bad (U4).
    pub(super) fn repair_block(&mut self, id: AdminId, volume: VolumeId, block: u64) {
        // These are the conditions in which a verification may repair a block.
        let obstacle = if !self.conditions().allow(Action::Verify) || self.hold.holds_writes() {
            message!([SeeStatus], "this node repairs no blocks now")
        } else if block >= self.disk.sums().blocks(volume) {
            "the volume has no such block".into()
        } else {
            let (read_repair, mut cx) = self.lend_read_repair();
            return read_repair.on_report(&mut cx, id, volume, block);
        };
        self.env.answer(id, Err(AdminError::Failed(obstacle)));
    }

    pub(super) fn request_bookmark(&mut self, id: AdminId, name: Bookmark, deadline: Time) {
        match self.check_bookmark() {
            Ok(()) => self.bookmarks.request(id, name, deadline),
            refusal => self.env.answer(id, refusal),
        }
    }

    fn check_bookmark(&self) -> AdminResult {
        self.role()
            .require_primary(&self.env, self.conditions(), "set the mark")?;
        self.check_new_record()
    }

    /// Fails unless this Primary may append a record for an operator among the clients' writes.
    pub(super) fn check_new_record(&self) -> AdminResult {
        let obstacle = if self.hold.holds_writes() {
            message!([ResumeIo], "writes are held")
        } else if !self.is_serving() {
            "this node does not serve yet: try again".into()
        } else {
            return Ok(());
        };
        Err(AdminError::Failed(obstacle))
    }

    pub(super) fn advance_bookmarks(&mut self) {
        if self.bookmarks.deadline().is_some() {
            let mut bookmarks = std::mem::take(&mut self.bookmarks);
            let (clients, mut cx) = self.lend_clients();
            bookmarks.poll(clients, &mut cx);
            self.bookmarks = bookmarks;
        }
    }
}
