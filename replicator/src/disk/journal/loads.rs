//! Loads batches from the journal back into memory: for a lagging peer, an apply or a client read.
//! Every loaded batch is verified against its log entry before it is used.

use crate::disk::Disk;
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp};
use crate::journal::batch;
use crate::journal::log::Log;
use crate::memory::{Buffer, Memory, Purpose};
use crate::types::*;

/// The most concurrent loads, for all purposes together.
pub(in crate::disk) const LOADS_MAX: usize = 32;

/// The most blocks in one load (1 MiB), unless a single batch is larger.
pub(super) const LOAD_BLOCKS_MAX: u64 = 256;

/// The purpose of a load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoadFor {
    /// For an apply. The batch is put back into its log entry.
    Apply,
    /// For a client read. The batch is put back into its log entry.
    Read,
    /// For a follower, to be sent as an append.
    Feed(ConnId),
    /// For a candidate's fetch request, which has this token.
    Fetch(ConnId, u64),
}

impl LoadFor {
    /// Returns whether the batch is put back into its log entry.
    fn is_kept(self) -> bool {
        matches!(self, Self::Apply | Self::Read)
    }
}

/// The error for a batch that cannot be read from the journal, or fails verification.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreadable {
    /// Whether the batch was already applied. If so, the loss affects only a peer that still needs
    /// it.
    pub(crate) is_applied: bool,
}

/// A read of consecutive batches.
#[derive(Debug)]
pub(crate) struct Load<B> {
    /// The entries `next..end` remain to be processed.
    next: u64,
    end: u64,
    /// The checksum of the last batch. Through the checksum chain, it identifies all batches of the
    /// load.
    checksum: u32,
    buffer: B,
    /// The block of `buffer` at which entry `next` starts.
    at: u32,
    /// The number of disk reads in flight.
    pending: u8,
    error: Option<DiskError>,
    reason: LoadFor,
}

impl<B: Buffer> Load<B> {
    pub(crate) fn why(&self) -> LoadFor {
        self.reason
    }

    pub(crate) fn error(&self) -> Option<DiskError> {
        self.error
    }

    /// Returns whether the log still contains these batches. They may have been overwritten or cut
    /// during the read.
    pub(crate) fn is_current(&self, log: &Log<B>) -> bool {
        let last = log.entry(self.end - 1);
        log.entry(self.next).is_some() && last.is_some_and(|e| e.checksum == self.checksum)
    }
}

impl<M: Memory> Disk<M> {
    /// Returns whether an entry's batch is being loaded back into the log.
    fn is_loading(&self, number: u64) -> bool {
        let mut loads = self.loads.iter().flatten();
        loads.any(|l| (l.next..l.end).contains(&number) && l.reason.is_kept())
    }

    /// Starts loading the batch of entry `number`. Returns `false` if the caller must retry later.
    pub(crate) fn load(&mut self, env: &mut Env<M>, number: u64, reason: LoadFor) -> bool {
        self.load_until(env, number, number + 1, reason).is_some()
    }

    /// Like [`Self::load`], but the same read also covers the following evicted entries before
    /// `end`. Returns the number of the first entry that is not covered, or `None` if the caller
    /// must retry later.
    pub(crate) fn load_until(
        &mut self,
        env: &mut Env<M>,
        number: u64,
        end: u64,
        reason: LoadFor,
    ) -> Option<u64> {
        let is_pending = |number| reason.is_kept() && self.is_loading(number);
        if is_pending(number) {
            return Some(number + 1);
        }
        let first = self.log.entry(number)?;
        let (mut next, mut blocks, mut checksum) = (number + 1, first.blocks, first.checksum);
        let blocks_max = LOAD_BLOCKS_MAX.min(match reason {
            LoadFor::Apply | LoadFor::Read => env.disk_time().piece_blocks(),
            LoadFor::Feed(_) | LoadFor::Fetch(..) => env.disk_time().catch_up_blocks(),
        });
        while next < end && !is_pending(next) {
            let entry = self.log.entry(next)?;
            if entry.buffer.is_some() || u64::from(blocks + entry.blocks) > blocks_max {
                break;
            }
            blocks += entry.blocks;
            checksum = entry.checksum;
            next += 1;
        }
        let slot = self.loads.iter().position(Option::is_none)?;
        let purpose = match reason {
            LoadFor::Apply => Purpose::Apply,
            LoadFor::Read | LoadFor::Feed(_) | LoadFor::Fetch(..) => Purpose::Core,
        };
        let buffer = env.alloc(purpose, blocks)?;
        let mut pending = 0;
        for (offset, first, count) in self.log.ring_parts(first.position, blocks) {
            let buffer = buffer.slice(first, count);
            env.issue(For::Load { slot }, DiskOp::JournalRead { offset, buffer });
            pending += 1;
        }
        self.loads[slot] = Some(Load {
            next: number,
            end: next,
            checksum,
            buffer,
            at: 0,
            pending,
            error: None,
            reason,
        });
        Some(next)
    }

    /// Handles a completed journal read. Returns the load once all of its reads are complete.
    pub(crate) fn on_load_read(
        &mut self,
        slot: usize,
        result: Result<(), DiskError>,
    ) -> Option<Load<M::Buffer>> {
        let load = self.loads[slot].as_mut()?;
        load.pending -= 1;
        load.error = load.error.or(result.err());
        if load.pending > 0 {
            return None;
        }
        self.loads[slot].take()
    }

    /// Verifies and returns the next batch of a load for a peer. A load for an apply or a client
    /// read returns no batches: they are put back into the log.
    pub(crate) fn next_loaded_batch(
        &mut self,
        load: &mut Load<M::Buffer>,
    ) -> Result<Option<(u64, M::Buffer)>, Unreadable> {
        while load.next < load.end {
            let number = load.next;
            let is_applied = number < self.log.applied_number();
            let entry = self.log.entry_mut(number).expect("the log has no gaps");
            let buffer = load.buffer.slice(load.at, entry.blocks);
            load.at += entry.blocks;
            load.next += 1;
            let is_sound = load.error.is_none()
                && batch::verify(buffer.bytes()).is_ok_and(|h| h.checksum == entry.checksum);
            if !is_sound && !planted!(LoadTrusted) {
                if is_applied {
                    // Otherwise a resync would keep returning to the unreadable batch.
                    self.log.forget_through(number);
                }
                return Err(Unreadable { is_applied });
            }
            if !load.reason.is_kept() {
                return Ok(Some((number, buffer)));
            }
            entry.buffer = (!is_applied).then_some(buffer);
            self.evict_from = self.evict_from.min(number);
        }
        Ok(None)
    }
}
