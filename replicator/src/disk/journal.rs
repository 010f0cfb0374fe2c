//! The journal: the writes of the log, the way back from the disk, and what of it stays in memory.

mod loads;
mod writer;

pub(super) use self::loads::LOADS_MAX;
pub(crate) use self::loads::{Load, LoadFor};
pub(super) use self::writer::Writer;

use arrayvec::ArrayVec;

use super::{Disk, Failure, Restart, Version, failure};
use crate::env::Env;
use crate::io::DiskError;
use crate::journal::batch::{self, DESCRIPTORS_MAX, Header};
use crate::journal::log::{Log, Tail};
use crate::memory::{Buffer, Memory, Purpose};
use crate::meta::config::{ClusterConfig, ConfigAt};
use crate::store::sums::SumTable;
use crate::types::*;

/// Batches whose memory is given back in one turn, at most.
const EVICTED_MAX: usize = 64;

/// Batches that are looked at for that. A long journal is on the disk but for its end.
const SCANNED_MAX: u64 = 8192;

impl<M: Memory> Disk<M> {
    pub(crate) fn log(&self) -> &Log<M::Buffer> {
        &self.log
    }

    /// Adds a batch that is sound and follows the log.
    pub(crate) fn append(&mut self, header: &Header, buffer: M::Buffer) {
        let records: ArrayVec<_, DESCRIPTORS_MAX> = batch::descriptors(buffer.bytes(), header)
            .flatten()
            .collect();
        let config = batch::config_of(buffer.bytes(), header);
        let volumes = batch::volumes_of(buffer.bytes(), header);
        self.log.append(header, records.into_iter(), config, buffer);
        if let Some(volumes) = volumes {
            self.log.note_volumes(volumes);
        }
    }

    /// Whether no write to the journal is in flight.
    pub(crate) fn is_journal_idle(&self) -> bool {
        self.writer.is_idle()
    }

    /// Whether all of the log is durable, and nothing is in flight.
    pub(crate) fn journal_is_durable(&self) -> bool {
        self.writer.is_idle() && self.log.durable_number() == self.log.next_number()
    }

    /// Cuts the log after a record; returns the version of the superblock that knows of it. Nothing may be in flight.
    pub(crate) fn cut_after(&mut self, seq: Seq) -> Version {
        self.log.cut_after(seq);
        self.writer.cut(self.log.next_number());
        // What follows gets the numbers of what went, and has memory to give back as well.
        self.evict_from = self.evict_from.min(self.log.next_number());
        self.set_maybe_applied_until(self.maybe_applied_until().min(seq));
        // Its acknowledgements are taken back in the superblock before the first byte of them is overwritten.
        self.update_superblock(|sb| sb.uncut_since = sb.promised)
    }

    /// Forgets the log, and with it what was committed.
    pub(crate) fn forget_log(&mut self) {
        self.log.forget();
        self.reset_log_state();
        self.committed = Seq(0);
        self.metadata.forget_committed();
    }

    /// The log begins anew after this record, which came by a resync.
    pub(crate) fn restart_log(&mut self, start: Tail, restart: Restart) {
        let (epochs, config, volumes) = (restart.epochs, restart.config, restart.volumes);
        self.log.restart(start, epochs, config, volumes);
        self.reset_log_state();
        self.commit_to(start.id.seq);
    }

    fn reset_log_state(&mut self) {
        self.writer.cut(self.log.next_number());
        self.evict_from = self.log.next_number();
        self.set_maybe_applied_until(Seq(0));
    }

    /// The config that a forced promotion goes on with.
    pub(crate) fn fork(&mut self, config: ClusterConfig) {
        self.log.fork(config);
    }

    /// A config that came without its record.
    pub(crate) fn adopt_config(&mut self, config: ConfigAt) {
        self.log.adopt_config(config);
    }

    /// What is known to be committed.
    pub(crate) fn committed(&self) -> Seq {
        self.committed
    }

    /// The log is committed through this record, at least.
    pub(crate) fn commit_to(&mut self, seq: Seq) {
        self.committed = self.committed.max(seq);
    }

    /// Nothing more of this log goes to the stores.
    pub(crate) fn reset_committed_to_applied(&mut self) {
        self.committed = self.log.applied_id().seq;
    }

    /// The number of the first entry that may not be applied yet if what is committed ends with this record.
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

    /// Starts journal writes while there are batches.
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

    /// Gives memory back while it is short: of the checksums, and batches that are durable, since both can be read again.
    pub(crate) fn evict(&mut self, env: &Env<M>, staged: Option<&mut SumTable>) {
        for table in std::iter::once(&mut self.sums).chain(staged) {
            self.pages.evict(table);
        }
        let memory = env.memory();
        let scarce = |purpose, part: u32| {
            // What is to be read back, or comes from a peer, may be one large batch.
            memory.free_blocks(purpose)
                < (memory.total_blocks(purpose) / part).max(batch::BATCH_BLOCKS_MAX)
        };
        // Batches from a peer are large and need a gap that holds them whole, so half is kept for those.
        if !scarce(Purpose::Client, 4) && !scarce(Purpose::Core, 4) && !scarce(Purpose::Peer, 2) {
            return;
        }
        // What is being applied is needed.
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
