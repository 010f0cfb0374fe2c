//! Batches that are being brought back from the journal into memory: for a peer that is behind, for an apply, for a read. Whatever
//! comes from the disk is verified against the log before anybody sees it.

use crate::disk::Disk;
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp};
use crate::journal::batch;
use crate::journal::log::Log;
use crate::memory::{Buffer, Memory, Purpose};
use crate::types::*;

/// Reads of batches at once, over all reasons.
pub(in crate::disk) const LOADS_MAX: usize = 32;

/// Blocks of one read of several batches, at most, unless a single one is larger (1 MiB).
const LOAD_BLOCKS_MAX: u32 = 256;

/// Why a batch is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoadFor {
    /// To be applied: it is put back into the log's entry.
    Apply,
    /// To be read by a client: the same.
    Read,
    /// To be sent as an append.
    Feed(ConnId),
    /// To be sent to a candidate that asked.
    Fetch(ConnId, u64),
}

impl LoadFor {
    /// Whether it is put back into the log's entry.
    fn is_kept(self) -> bool {
        matches!(self, Self::Apply | Self::Read)
    }
}

/// A batch is not on the disk as it was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unreadable {
    /// The stores have it: only a peer that lacks it misses it.
    pub(crate) is_applied: bool,
}

/// Consecutive batches being read at once.
#[derive(Debug)]
pub(crate) struct Load<B> {
    /// The next one to be looked at, and the one after the last.
    next: u64,
    end: u64,
    /// Of the last: the chain makes it the name of all of them.
    checksum: u32,
    buffer: B,
    /// Where the next one is in there.
    at: u32,
    /// Reads in flight.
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

    /// Whether the log still has these batches: the ring may have gone on, or a cut may have come, meanwhile.
    pub(crate) fn is_current(&self, log: &Log<B>) -> bool {
        let last = log.entry(self.end - 1);
        log.entry(self.next).is_some() && last.is_some_and(|e| e.checksum == self.checksum)
    }
}

impl<M: Memory> Disk<M> {
    /// Whether an entry is on its way back into the log.
    fn is_loading(&self, number: u64) -> bool {
        let mut loads = self.loads.iter().flatten();
        loads.any(|l| (l.next..l.end).contains(&number) && l.reason.is_kept())
    }

    /// Brings a batch back into memory. `false` if that must be tried again later.
    pub(crate) fn load(&mut self, env: &mut Env<M>, number: u64, reason: LoadFor) -> bool {
        self.load_until(env, number, number + 1, reason).is_some()
    }

    /// The same, and in the same read those before `end` that follow it and are not in memory either. Returns the number of the first one
    /// after them.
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
        while next < end && !is_pending(next) {
            let entry = self.log.entry(next)?;
            if entry.buffer.is_some() || blocks + entry.blocks > LOAD_BLOCKS_MAX {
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

    /// A read has ended: the load that it was for, if that is complete.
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

    /// The next batch of a load that is for a peer; those for applies and reads are put back into the log on the way.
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
                    // Else a resync would come back to it again and again.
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
