//! Searches the journal for applied batches from before the last start, when a peer lacks them.

use super::loads::LOAD_BLOCKS_MAX;
use crate::disk::Disk;
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp};
use crate::memory::{Buffer, Memory, Purpose};
use crate::types::*;

/// The read of a search. Only one is in flight, so a commit waits for at most one.
#[derive(Debug)]
pub(in crate::disk) struct Search<B> {
    /// The ring position of the buffer's first block.
    from: u64,
    buffer: B,
    /// The number of disk reads in flight.
    pending: u8,
    has_failed: bool,
}

impl<M: Memory> Disk<M> {
    /// Continues the search for record `seq`. Returns `false` once the log has that record, or the
    /// journal is known to lack it.
    pub(crate) fn search_journal(&mut self, env: &mut Env<M>, seq: Seq) -> bool {
        let is_open = self.log.may_find(seq);
        if is_open && self.search.is_none() {
            self.search = self.read_older_batches(env);
        }
        is_open
    }

    /// Returns `None` if no memory is free.
    fn read_older_batches(&self, env: &mut Env<M>) -> Option<Search<M::Buffer>> {
        let blocks_max = LOAD_BLOCKS_MAX.min(env.disk_time().catch_up_blocks());
        let range = self.log.older_range(blocks_max)?;
        let blocks = u32::try_from(range.end - range.start).expect("a read has few blocks");
        let buffer = env.alloc(Purpose::Core, blocks)?;
        let mut pending = 0;
        for (offset, first, count) in self.log.ring_parts(range.start, blocks) {
            let buffer = buffer.slice(first, count);
            env.issue(For::Search, DiskOp::JournalRead { offset, buffer });
            pending += 1;
        }
        Some(Search {
            from: range.start,
            buffer,
            pending,
            has_failed: false,
        })
    }

    /// Handles a completed read of the search.
    pub(crate) fn on_search_read(&mut self, result: Result<(), DiskError>) {
        let search = self.search.as_mut().expect("the search is running");
        search.pending -= 1;
        search.has_failed |= result.is_err();
        if let Some(search) = self.search.take_if(|search| search.pending == 0) {
            let bytes = (!search.has_failed).then(|| search.buffer.bytes());
            self.log
                .add_older(search.from, bytes, self.metadata.wanted());
        }
    }
}
