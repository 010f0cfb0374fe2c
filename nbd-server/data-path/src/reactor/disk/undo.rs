//! Executes the core's operations on the undo file. The core itself handles a failed or hung undo
//! file, so these operations never count as trouble with the node's disks.

use replicator::undo::driver::UndoOp;

use super::*;

impl Disks {
    /// Uses `file` for all later operations on the undo file. Returns its size in bytes.
    pub(in crate::reactor) fn open_undo(&mut self, file: DirectFile) -> u64 {
        self.undo.insert(file).bytes()
    }

    /// Closes the undo file. Returns whether one was open.
    pub(in crate::reactor) fn close_undo(&mut self) -> bool {
        let was_open = self.undo.is_some();
        self.closer.close(self.undo.take());
        was_open
    }

    pub(in crate::reactor) fn start_undo(
        &mut self,
        ring: &mut Ring<Tag>,
        now: Time,
        ticket: Ticket,
        op: UndoOp<PoolBuffer>,
    ) {
        let (offset, length, work) = match op {
            UndoOp::Write { offset, buffer } => {
                let length = u64::from(buffer.blocks()) * BLOCK_BYTES_U64;
                let (parts, durable) = (Parts::from_iter([buffer]), false);
                (offset, length, Work::Write { parts, durable })
            }
            UndoOp::Erase { offset, length } => (offset, length, Work::ZeroRange),
            UndoOp::Flush => (0, 0, Work::Flush),
        };
        let file = self.undo.clone();
        self.enqueue(ring, now, ticket, (file, offset, length), work, None);
    }
}
