//! The journal side of [`Disk`]: appending to the log, writing batches, reading them back, and
//! evicting them from memory.

mod loads;
mod search;
mod writer;

pub(super) use self::loads::LOADS_MAX;
pub(crate) use self::loads::{Load, LoadFor};
pub(super) use self::search::Search;
pub(super) use self::writer::Writer;

use super::{Disk, Failure, Restart, Version, failure};
use crate::env::Env;
use crate::io::DiskError;
use crate::journal::batch::{self, Header, Kind};
use crate::journal::log::{Log, Tail};
use crate::memory::{Buffer, Memory, Purpose};
use crate::meta::config::{ClusterConfig, ConfigAt};
use crate::store::sums::SumTable;
use crate::types::*;

/// The most batches that are evicted in one turn.
const EVICTED_MAX: usize = 64;

/// The most entries that one turn examines for eviction. In a long log, only the newest batches are
/// in memory.
const SCANNED_MAX: u64 = 8192;

impl<M: Memory> Disk<M> {
    pub(crate) fn log(&self) -> &Log<M::Buffer> {
        &self.log
    }

    /// Appends a batch. It must be verified, and must follow the log's tail.
    pub(crate) fn append(&mut self, header: &Header, buffer: M::Buffer) {
        let handle = buffer.clone();
        let bytes = handle.bytes();
        let mut records = batch::descriptors(bytes, header).flatten();
        let first = records.next().expect("a batch has a record");
        let records = std::iter::once(first).chain(records);
        if matches!(first.kind, Kind::Write | Kind::Zero { .. }) {
            self.log.append(header, records, None, buffer);
            return;
        }
        if first.is_bookmark() {
            self.applier.last_bookmark = Some(self.log.next_number());
        }
        self.log
            .append(header, records, batch::config_of(bytes, header), buffer);
        if let Some(volumes) = batch::volumes_of(bytes, header) {
            self.log.note_volumes(volumes);
        }
        if let Some(leases) = batch::write_leases_of(bytes, header) {
            self.log.note_write_leases(leases);
        }
    }

    /// Returns whether no journal write is in flight.
    pub(crate) fn is_journal_idle(&self) -> bool {
        self.writer.is_idle()
    }

    /// Returns whether the entire log is durable and no journal write is in flight.
    pub(crate) fn journal_is_durable(&self) -> bool {
        self.writer.is_idle() && self.log.durable_number() == self.log.next_number()
    }

    /// Truncates the log after record `seq`. Returns the superblock version that records the cut.
    /// No journal write may be in flight.
    pub(crate) fn cut_after(&mut self, seq: Seq) -> Version {
        self.log.cut_after(seq);
        self.writer.cut(self.log.next_number());
        // New entries reuse the numbers of the removed ones, and must be evictable too.
        self.evict_from = self.evict_from.min(self.log.next_number());
        self.set_maybe_applied_until(self.maybe_applied_until().min(seq));
        // The superblock must withdraw the acknowledgements of the removed records before any of
        // them is overwritten.
        self.update_superblock(|sb| sb.uncut_since = sb.promised)
    }

    /// Discards the log, and resets the committed floor.
    pub(crate) fn forget_log(&mut self) {
        self.log.forget();
        self.reset_log_state();
        self.committed = Seq(0);
        self.metadata.forget_committed();
    }

    /// Restarts the log after `start`, the last record that a resync covers.
    pub(crate) fn restart_log(&mut self, start: Tail, restart: Restart) {
        let (epochs, config, volumes) = (restart.epochs, restart.config, restart.volumes);
        self.log.restart(start, epochs, config, volumes);
        self.log.restart_write_leases(restart.write_leases);
        self.reset_log_state();
        self.commit_to(start.id.seq);
    }

    fn reset_log_state(&mut self) {
        self.writer.cut(self.log.next_number());
        self.evict_from = self.log.next_number();
        self.set_maybe_applied_until(Seq(0));
    }

    /// Installs the config of a forced promotion.
    pub(crate) fn fork(&mut self, config: ClusterConfig) {
        self.log.fork(config);
    }

    /// Installs a config that arrived without its record.
    pub(crate) fn adopt_config(&mut self, config: ConfigAt) {
        self.log.adopt_config(config);
    }

    /// Returns the last record that is known to be committed.
    pub(crate) fn committed(&self) -> Seq {
        self.committed
    }

    /// Raises the committed floor to `seq`. Never lowers it.
    pub(crate) fn commit_to(&mut self, seq: Seq) {
        self.committed = self.committed.max(seq);
    }

    /// Lowers the committed floor to the applied floor, so that no more of this log is applied.
    pub(crate) fn reset_committed_to_applied(&mut self) {
        self.committed = self.log.applied_id().seq;
    }

    /// Returns the number of the first entry that may not be applied if the committed floor is
    /// `committed`. Entries that are not durable on this node may not be applied either.
    pub(crate) fn committed_number(&self, committed: Seq) -> u64 {
        let log = &self.log;
        if planted!(ApplyUncommitted) {
            return log.durable_number().max(log.applied_number());
        }
        let committed = match log.number_of(committed) {
            Some(number) if log.entry(number).is_some_and(|e| e.last == committed) => number + 1,
            Some(number) => number,
            None => log.applied_number(),
        };
        committed
            .min(log.durable_number())
            .max(log.applied_number())
    }

    /// Starts journal writes for the batches that are waiting.
    pub(crate) fn write_journal(&mut self, env: &mut Env<M>) {
        self.writer.write(env, &self.log);
    }

    pub(crate) fn on_journal_written(
        &mut self,
        group: u64,
        result: Result<(), DiskError>,
    ) -> Result<(), Failure> {
        result.map_err(failure("the journal cannot be written"))?;
        if let Some(end) = self.writer.written(group) {
            self.log.set_durable(end);
        }
        Ok(())
    }

    /// Frees memory where it is scarce, by evicting checksum pages and durable batches. Both can be
    /// read back.
    pub(crate) fn evict(&mut self, env: &Env<M>, staged: Option<&mut SumTable>) {
        self.pages.evict(&mut self.sums);
        if let Some(staged) = staged {
            self.pages.evict(staged);
        }
        let memory = env.memory();
        let scarce = |purpose, part: u32| {
            // Keep room for one batch of the maximum size, whether it is read back or comes from a
            // peer.
            memory.free_blocks(purpose)
                < (memory.total_blocks(purpose) / part).max(batch::BATCH_BLOCKS_MAX)
        };
        // Batches from peers are large and need contiguous memory, so half of that share is kept
        // free.
        if !scarce(Purpose::Client, 4) && !scarce(Purpose::Core, 4) && !scarce(Purpose::Peer, 2) {
            return;
        }
        // The batches of the open apply window must stay in memory.
        let kept = self.applier.window_end();
        let from = self.evict_from.max(self.log.applied_number()).max(kept);
        let mut given = 0;
        for number in from..self.log.durable_number().min(from + SCANNED_MAX) {
            self.evict_from = number + 1;
            let entry = self.log.entry_mut(number);
            given += usize::from(entry.is_some_and(|e| e.buffer.take().is_some()));
            if given == EVICTED_MAX {
                return;
            }
        }
    }
}
