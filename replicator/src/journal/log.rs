//! The in-memory index of a node's log: the position of each batch in the ring, the unapplied
//! records, and the epochs and configs. The data itself is in the ring, and for a while also in the
//! buffers that it arrived in.
//!
//! Ring positions ([`Entry::position`]) keep increasing across laps. A position modulo the ring's
//! size gives the location on disk. A batch may wrap around the ring's end.

mod bulk;
mod contents;
mod older;

use self::bulk::Bulk;
pub(crate) use self::bulk::LARGE_BLOCKS;

use std::collections::VecDeque;

use crate::io::PARTS_MAX;
use crate::journal::batch::{Descriptor, Header, Kind};
use crate::journal::ring::LABEL_BLOCKS;
use crate::journal::walk::Walk;
use crate::meta::config::{ClusterConfig, ConfigAt};
use crate::meta::volumes::Volumes;
use crate::meta::write_leases::{WriteLeases, WriteLeasesAt};
use crate::types::*;
use crate::wire::frame::EpochHistory;

/// The most blocks that the journal writer has in flight (8 MiB). Recovery searches this far past a
/// hole for surviving batches.
pub const INFLIGHT_BLOCKS_MAX: u64 = 2048;

/// The most batches that the journal writer has in flight.
pub const INFLIGHT_BATCHES_MAX: usize = 2 * PARTS_MAX;

/// The blocks that are kept free for control records, so that the Primary can change even when the
/// journal is full.
pub const CONTROL_RESERVE_BLOCKS: u64 = 64;

/// The most uncommitted blocks, not counting control records (almost 8 MiB). A peer may have to
/// hold all of them before any can be committed. They must fit even if the peer has the smallest
/// journal and each block is a separate batch.
pub const UNCOMMITTED_BLOCKS_MAX: u64 =
    (JOURNAL_BYTES_MIN / BLOCK_BYTES_U64 - LABEL_BLOCKS) / 2 - CONTROL_RESERVE_BLOCKS;

/// One batch of the log.
#[derive(Debug, Clone)]
pub struct Entry<B> {
    /// The batch's first record.
    pub first: Seq,
    /// The batch's last record.
    pub last: Seq,
    /// The epoch of the batch's records.
    pub epoch: Epoch,
    /// The batch's ring position in blocks, counted across laps.
    pub position: u64,
    /// The batch's size in blocks.
    pub blocks: u32,
    /// The batch's checksum.
    pub checksum: u32,
    /// The number of records.
    pub records: u16,
    /// The batch's bytes, while they are in memory.
    pub buffer: Option<B>,
}

impl<B> Entry<B> {
    /// Creates the entry for a batch at `position`.
    pub(super) fn new(header: &Header, position: u64, buffer: Option<B>) -> Self {
        Self {
            first: header.first,
            last: header.last(),
            epoch: header.epoch,
            position,
            blocks: header.blocks(),
            checksum: header.checksum,
            records: header.records,
            buffer,
        }
    }

    /// Returns the id of the batch's last record.
    #[must_use]
    pub fn id(&self) -> RecordId {
        RecordId {
            epoch: self.epoch,
            seq: self.last,
        }
    }

    /// Returns the ring position after the batch.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.blocks)
    }

    /// Returns the tail of a log that ends with this batch.
    #[must_use]
    pub fn tail(&self) -> Tail {
        Tail {
            id: self.id(),
            position: self.end(),
            blocks: self.blocks,
            checksum: self.checksum,
        }
    }
}

/// A batch boundary: the end of a log, or a point at which the log once ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tail {
    /// The last record.
    pub id: RecordId,
    /// The ring position after the last batch, in blocks, counted across laps.
    pub position: u64,
    /// The size of the last batch in blocks, or 0 if there is none.
    pub blocks: u32,
    /// The checksum of the last batch.
    pub checksum: u32,
}

layout!(Tail: 32 { id: 0, position: 16, blocks: 24, checksum: 28 });

/// The initial contents of a [`Log`], as produced by [`scan`](crate::journal::scan).
#[derive(Clone, Debug)]
pub struct LogParts {
    /// The size of the ring in blocks.
    pub ring_blocks: u64,
    /// The boundary before the first entry.
    pub start: Tail,
    /// Batches, oldest first.
    pub entries: Vec<Entry<()>>,
    /// The number of leading entries that are applied. Only
    /// [`scan_applied`](crate::journal::scan::scan_applied) adds such entries.
    pub applied_entries: usize,
    /// The ring holds no record before this one.
    pub ring_floor: Seq,
    /// The durable applied floor.
    pub applied: Tail,
    /// The records of the unapplied entries.
    pub descriptors: Vec<Descriptor>,
    /// The epoch history.
    pub epochs: EpochHistory,
    /// The configs, starting with the one at the applied floor.
    pub configs: Vec<ConfigAt>,
    /// The volume tables, starting with the one at the applied floor.
    pub tables: Vec<TableAt>,
    /// The tables of write leases, starting with the one at the applied floor.
    pub leases: Vec<WriteLeasesAt>,
}

/// A volume table, and the record that introduced it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TableAt {
    /// The record, or 0 if no record introduced the table.
    pub at: Seq,
    /// The table.
    pub volumes: Volumes,
}

/// The log of one node.
#[derive(Debug)]
pub struct Log<B> {
    ring_blocks: u64,
    entries: VecDeque<Entry<B>>,
    entries_max: usize,
    /// The number of `entries[0]`. Entry numbers are reused only after a cut.
    base: u64,
    start: Tail,
    /// Finds the batches before `start` that an earlier process has applied.
    walk: Walk,
    /// The ring held no record before this one when the process started.
    ring_floor: Seq,
    descriptors: VecDeque<Descriptor>,
    descriptors_max: usize,
    /// The bulk work among the unapplied records.
    bulk: Bulk,
    /// All records after this one are clients' writes.
    last_control: Seq,
    /// The number of the first unapplied entry.
    applied: u64,
    /// The number of the first entry that is not durable in the journal.
    durable: u64,
    /// The ring position at which recovery begins. Nothing from here on may be overwritten.
    floor_position: u64,
    epochs: EpochHistory,
    configs: Vec<ConfigAt>,
    /// The volume tables, starting with the one at the applied floor.
    tables: Vec<TableAt>,
    /// The tables of write leases, starting with the one at the applied floor.
    leases: Vec<WriteLeasesAt>,
    /// The record id of a config that arrived without its record (protocol D3).
    adopted: Option<RecordId>,
}

fn is_from_client(record: &Descriptor) -> bool {
    matches!(record.kind, Kind::Write | Kind::Zero { .. })
}

impl<B: Clone> Log<B> {
    /// Creates the log from the result of a scan. `descriptors_max` limits the number of unapplied
    /// records.
    #[must_use]
    pub fn new(parts: LogParts, descriptors_max: usize) -> Self {
        let entries_max = usize::try_from(parts.ring_blocks / 2).unwrap_or(usize::MAX);
        let entries_max = entries_max
            .clamp(1024, 1 << 18)
            .max(parts.entries.len() + 1);
        let mut entries = VecDeque::with_capacity(entries_max);
        entries.extend(parts.entries.into_iter().map(|e| Entry {
            first: e.first,
            last: e.last,
            epoch: e.epoch,
            position: e.position,
            blocks: e.blocks,
            checksum: e.checksum,
            records: e.records,
            buffer: None,
        }));
        let floor = parts.applied.id.seq;
        let adopted = parts.configs.first().filter(|c| c.at.seq > floor);
        let adopted = adopted.map(|c| c.at);
        let descriptors_max = descriptors_max.max(parts.descriptors.len());
        let mut descriptors = VecDeque::with_capacity(descriptors_max);
        descriptors.extend(parts.descriptors);
        let end = entries.back().map_or(parts.start.position, Entry::end);
        // Keep the lower numbers for older batches. Each has at least one record.
        let base = parts.start.id.seq.0.min(entries_max as u64);
        Self {
            ring_blocks: parts.ring_blocks,
            durable: base + entries.len() as u64,
            last_control: entries.back().map_or(Seq(0), |entry| entry.last),
            entries,
            entries_max,
            base,
            start: parts.start,
            walk: Walk::new(parts.ring_blocks, end),
            ring_floor: parts.ring_floor,
            bulk: Bulk::of(&descriptors),
            descriptors,
            descriptors_max,
            applied: base + parts.applied_entries as u64,
            floor_position: parts.applied.position,
            epochs: parts.epochs,
            configs: parts.configs,
            tables: parts.tables,
            leases: parts.leases,
            adopted,
        }
    }

    /// Returns the size of the ring in bytes.
    #[must_use]
    pub fn ring_bytes(&self) -> u64 {
        self.ring_blocks * BLOCK_BYTES_U64
    }

    /// Returns the bytes of the ring that recovery would read.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        (self.tail().position - self.floor_position) * BLOCK_BYTES_U64
    }

    /// The end of the log.
    #[must_use]
    pub fn tail(&self) -> Tail {
        self.entries.back().map_or(self.start, Entry::tail)
    }

    /// The number that the next entry gets.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    /// The number of the oldest entry.
    #[must_use]
    pub fn first_number(&self) -> u64 {
        self.base
    }

    /// Returns the boundary before the oldest entry.
    #[must_use]
    pub fn start(&self) -> Tail {
        self.start
    }

    /// Returns entry `number`, if the log holds it.
    #[must_use]
    pub fn entry(&self, number: u64) -> Option<&Entry<B>> {
        self.entries
            .get(usize::try_from(number.checked_sub(self.base)?).ok()?)
    }

    /// Returns entry `number` mutably, so that its buffer can be set or dropped.
    pub fn entry_mut(&mut self, number: u64) -> Option<&mut Entry<B>> {
        self.entries
            .get_mut(usize::try_from(number.checked_sub(self.base)?).ok()?)
    }

    /// Returns the number of the entry that holds record `seq`.
    #[must_use]
    pub fn number_of(&self, seq: Seq) -> Option<u64> {
        let newest = self.entries.back().filter(|newest| seq <= newest.last)?;
        if newest.first <= seq {
            return Some(self.base + self.entries.len() as u64 - 1);
        }
        // Most lookups are for recent records. Each entry has a record, so the search need not go
        // back more entries than records.
        let records = usize::try_from(newest.first.0 - seq.0).unwrap_or(usize::MAX);
        let mut high = self.entries.len() - 1;
        let mut low = high.saturating_sub(records);
        while low < high {
            let middle = low.midpoint(high);
            if self.entries[middle].last < seq {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        (self.entries[low].first <= seq).then_some(self.base + low as u64)
    }

    /// Returns the boundary before entry `number`.
    #[must_use]
    pub fn tail_before(&self, number: u64) -> Tail {
        let before = number.checked_sub(1).and_then(|n| self.entry(n));
        before.map_or(self.start, Entry::tail)
    }

    /// Returns the boundary after the batch that holds record `seq`, or the log's start if no batch
    /// holds it.
    #[must_use]
    pub fn tail_with(&self, seq: Seq) -> Tail {
        self.end_of(seq).unwrap_or(self.start)
    }

    /// Returns the boundary after the batch that holds record `seq`. Returns `None` unless the
    /// record is in the log or directly precedes it.
    pub fn end_of(&self, seq: Seq) -> Option<Tail> {
        match self.number_of(seq) {
            Some(number) => Some(self.tail_before(number + 1)),
            None => (seq == self.start.id.seq).then_some(self.start),
        }
    }

    /// Returns the last record of the log's durable prefix.
    #[must_use]
    pub fn durable_id(&self) -> RecordId {
        self.tail_before(self.durable).id
    }

    /// The number of the first entry that is not durable.
    #[must_use]
    pub fn durable_number(&self) -> u64 {
        self.durable
    }

    /// Marks all entries before `number` as durable.
    pub fn set_durable(&mut self, number: u64) {
        assert!(number >= self.durable && number <= self.next_number());
        self.durable = number;
    }

    /// Returns the number of the first unapplied entry.
    #[must_use]
    pub fn applied_number(&self) -> u64 {
        self.applied
    }

    /// Returns the last applied record.
    #[must_use]
    pub fn applied_id(&self) -> RecordId {
        self.applied_floor().id
    }

    /// Returns the boundary after the last applied entry, which the superblock stores as the
    /// applied floor.
    #[must_use]
    pub fn applied_floor(&self) -> Tail {
        self.tail_before(self.applied)
    }

    /// Frees the ring before `position`. Call this only when the durable superblock starts recovery
    /// there.
    pub fn set_floor_position(&mut self, position: u64) {
        assert!(position >= self.floor_position || planted!(RecycledTooEarly));
        self.floor_position = self.floor_position.max(position);
    }

    /// Returns the ring position at which recovery begins.
    #[must_use]
    pub fn floor_position(&self) -> u64 {
        self.floor_position
    }

    /// Returns the unapplied records, in order. Each entry contributes [`Entry::records`] of them.
    #[must_use]
    pub fn unapplied(&self) -> &VecDeque<Descriptor> {
        &self.descriptors
    }

    /// Whether all unapplied records that follow `after`, through `last`, are those of clients.
    pub(crate) fn are_client_records(&self, after: Seq, last: Seq) -> bool {
        let applied = self.applied_id().seq;
        let index = |seq: Seq| {
            let count = usize::try_from(seq.0.saturating_sub(applied.0));
            count.unwrap_or(usize::MAX).min(self.descriptors.len())
        };
        let mut records = self.descriptors.range(index(after)..index(last));
        records.all(is_from_client)
    }

    /// Returns a record after which the log has only clients' writes.
    pub(crate) fn last_control(&self) -> Seq {
        self.last_control
    }

    /// Returns the number of blocks that the unapplied records zero.
    pub(crate) fn zeroed_blocks(&self) -> u64 {
        self.bulk.zeroed_blocks
    }

    /// Returns the number of blocks in unapplied large writes.
    pub(crate) fn large_blocks(&self) -> u64 {
        self.bulk.large_blocks
    }

    /// Like [`Self::large_blocks`], for the records before entry `end`.
    pub(crate) fn large_blocks_before(&self, end: u64) -> u64 {
        match self.bulk.large_blocks {
            0 => 0,
            _ => Bulk::of(self.unapplied_records(end).map(|(.., record)| record)).large_blocks,
        }
    }

    /// Returns the unapplied records before entry `end`, in order, as (entry number, sequence
    /// number, descriptor).
    pub fn unapplied_records(&self, end: u64) -> impl Iterator<Item = (u64, Seq, &Descriptor)> {
        let seqs = (self.applied..end).flat_map(|number| {
            let entry = self
                .entry(number)
                .expect("unapplied entries are in the log");
            (0..u64::from(entry.records)).map(move |n| (number, Seq(entry.first.0 + n)))
        });
        seqs.zip(&self.descriptors)
            .map(|((number, seq), record)| (number, seq, record))
    }

    /// Whether `blocks` blocks with `records` records fit, leaving `reserve` blocks free.
    #[must_use]
    pub fn has_room(&self, blocks: u32, records: usize, reserve: u64) -> bool {
        // Many small batches can fill the entry list before the ring. The oldest entry is then
        // dropped, once recovery no longer needs it.
        let has_slot = self.entries.len() < self.entries_max
            || self
                .entries
                .front()
                .is_some_and(|oldest| oldest.end() <= self.floor_position);
        self.tail().position + u64::from(blocks) + reserve <= self.floor_position + self.ring_blocks
            && self.descriptors.len() + records <= self.descriptors_max
            && has_slot
    }

    /// Drops the entries through `number`, as if the ring had overwritten them. Used when one of
    /// them is unreadable. Entries that recovery needs are kept.
    pub fn forget_through(&mut self, number: u64) {
        let floor = self.floor_position;
        let recycled = |e: &Entry<B>| e.end() <= floor;
        while self.base <= number && self.entries.front().is_some_and(recycled) {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let oldest = self.entries.front().expect("the log is not empty");
        assert!(self.base < self.applied && oldest.end() <= self.floor_position);
        self.start = self.tail_before(self.base + 1);
        self.entries.pop_front();
        self.base += 1;
        self.walk.end();
    }

    /// Appends a batch, and returns its entry number.
    ///
    /// # Panics
    /// If the batch does not follow the tail, or there is no room for it.
    pub fn append(
        &mut self,
        header: &Header,
        records: impl Iterator<Item = Descriptor>,
        config: Option<ClusterConfig>,
        buffer: B,
    ) -> u64 {
        let tail = self.tail();
        assert_eq!(
            header.prev_id(),
            tail.id,
            "a batch follows the one before it"
        );
        assert_eq!(
            header.prev_checksum, tail.checksum,
            "a batch is chained to the one before it"
        );
        let blocks = header.blocks();
        assert!(self.has_room(blocks, usize::from(header.records), 0));
        let needed = tail.position + u64::from(blocks);
        self.walk.note_written(needed);
        while let Some(oldest) = self.entries.front() {
            let overwritten = oldest.position + self.ring_blocks < needed;
            if !overwritten && self.entries.len() < self.entries_max {
                break;
            }
            self.forget_oldest();
        }
        note_epoch(&mut self.epochs, header);
        if let Some(config) = config {
            self.configs.push(ConfigAt {
                at: header.last_id(),
                config,
            });
        }
        let first = self.descriptors.len();
        self.descriptors.extend(records);
        self.bulk.add(self.descriptors.range(first..));
        if !self.descriptors.range(first..).all(is_from_client) {
            self.last_control = header.last();
        }
        let number = self.next_number();
        self.entries
            .push_back(Entry::new(header, tail.position, Some(buffer)));
        number
    }

    /// Removes all records after `seq`, which must be the last record of a batch or the log's
    /// start.
    ///
    /// # Panics
    /// If `seq` is neither, or if a removed record is already applied.
    pub fn cut_after(&mut self, seq: Seq) {
        while let Some(last) = self.entries.back() {
            if last.last <= seq {
                break;
            }
            assert!(last.first > seq, "a batch is cut as a whole");
            assert!(
                self.next_number() > self.applied,
                "applied records are never cut"
            );
            let records = self.descriptors.len() - usize::from(last.records);
            self.bulk.remove(self.descriptors.range(records..));
            self.descriptors.truncate(records);
            self.entries.pop_back();
        }
        assert!(self.tail().id.seq <= seq);
        self.durable = self.durable.min(self.next_number());
        while self.epochs.last().is_some_and(|e| e.seq > seq) {
            self.epochs.pop();
        }
        while self.tables.len() > 1 && self.tables.last().is_some_and(|t| t.at > seq) {
            self.tables.pop();
        }
        while self.leases.len() > 1 && self.leases.last().is_some_and(|t| t.at > seq) {
            self.leases.pop();
        }
        // Keep the first config: it is the one at the applied floor, or a fresh node received it
        // without its record.
        while self.configs.len() > 1 && self.configs.last().is_some_and(|c| c.at.seq > seq) {
            self.configs.pop();
        }
    }

    /// Discards the log and restarts it after `start`, the last record that a resync covers
    /// (protocol C2). The new log continues in the ring where the old one ended.
    ///
    /// # Panics
    /// If the old log is not entirely durable, or its tail is newer than `start`.
    pub fn restart(
        &mut self,
        start: Tail,
        epochs: EpochHistory,
        config: ConfigAt,
        volumes: TableAt,
    ) {
        assert!(self.tail().id <= start.id);
        self.reset_to(start);
        self.epochs = epochs;
        self.configs = vec![config];
        self.tables = vec![volumes];
    }

    /// Sets the write leases at the start of a log that was just restarted.
    pub(crate) fn restart_write_leases(&mut self, leases: WriteLeases) {
        self.leases = vec![WriteLeasesAt::as_of(self.start.id.seq, leases)];
    }

    /// Discards all records, epochs and configs. The empty log continues in the ring where the old
    /// one ended.
    ///
    /// # Panics
    /// If the old log is not entirely durable.
    pub fn forget(&mut self) {
        self.reset_to(Tail {
            position: self.tail().position,
            ..Tail::default()
        });
        self.epochs.clear();
        self.configs.clear();
        // The stores keep their current volumes.
        self.tables.truncate(1);
        self.tables[0].at = Seq(0);
    }

    fn reset_to(&mut self, start: Tail) {
        assert!(self.durable == self.next_number());
        assert!(start.position >= self.tail().position);
        self.base = self.next_number();
        self.entries.clear();
        self.descriptors.clear();
        (self.bulk, self.last_control) = (Bulk::default(), Seq(0));
        self.start = start;
        self.walk.end();
        self.applied = self.base;
        self.durable = self.base;
        self.adopted = None;
        self.leases = vec![WriteLeasesAt::default()];
    }

    /// Marks all entries before `number` as applied, and drops their buffers.
    ///
    /// # Panics
    /// If these entries are not durable in the journal.
    pub fn set_applied(&mut self, number: u64) {
        assert!(number >= self.applied && number <= self.durable);
        for n in self.applied..number {
            let entry = self.entry_mut(n).expect("unapplied entries are in the log");
            let records = usize::from(entry.records);
            entry.buffer = None;
            self.bulk.remove(self.descriptors.range(..records));
            self.descriptors.drain(..records);
        }
        self.applied = number;
        // Of the configs at or below the floor only the newest can still matter.
        let floor = self.applied_id().seq;
        while self.configs.get(1).is_some_and(|c| c.at.seq <= floor) {
            self.configs.remove(0);
        }
        while self.tables.get(1).is_some_and(|t| t.at <= floor) {
            self.tables.remove(0);
        }
        let passed = self.leases.partition_point(|t| t.at <= floor);
        self.leases.drain(..passed.saturating_sub(1));
    }

    /// Splits the ring range `position..position + blocks` at the ring's end. Yields one or two
    /// parts, each as (byte offset on disk, first block within the range, number of blocks).
    pub fn ring_parts(
        &self,
        position: u64,
        blocks: u32,
    ) -> impl Iterator<Item = (u64, u32, u32)> + use<B> {
        ring_parts(self.ring_blocks, position, blocks)
    }
}

/// Like [`Log::ring_parts`], for a ring of `ring_blocks` blocks.
pub(super) fn ring_parts(
    ring_blocks: u64,
    position: u64,
    blocks: u32,
) -> impl Iterator<Item = (u64, u32, u32)> {
    let at = position % ring_blocks;
    let before = u32::try_from((ring_blocks - at).min(u64::from(blocks)))
        .expect("not more than the blocks asked for");
    let offset = |block: u64| (LABEL_BLOCKS + block) * BLOCK_BYTES_U64;
    let parts = [
        (offset(at), 0, before),
        (offset(0), before, blocks - before),
    ];
    parts.into_iter().filter(|&(_, _, blocks)| blocks > 0)
}

/// Adds the batch's epoch to the history, if the epoch is new. A full history drops its oldest
/// entry.
pub(crate) fn note_epoch(epochs: &mut EpochHistory, header: &Header) {
    if epochs.last().is_none_or(|last| last.epoch < header.epoch) {
        if epochs.is_full() {
            epochs.remove(0);
        }
        epochs.push(RecordId {
            epoch: header.epoch,
            seq: header.first,
        });
    }
}

/// Returns the epoch of record `seq`, or `None` if the history does not reach back to it.
pub(crate) fn epoch_of(epochs: &EpochHistory, seq: Seq) -> Option<Epoch> {
    epochs.iter().rfind(|e| e.seq <= seq).map(|e| e.epoch)
}

/// Returns the last record that two logs have in common (protocol C1), or `None` if they share no
/// epoch. The record is in the newest epoch that both histories contain, at the earlier of that
/// epoch's two ends.
#[must_use]
pub fn last_common(
    mine: &EpochHistory,
    my_tail: RecordId,
    theirs: &EpochHistory,
    their_tail: RecordId,
) -> Option<RecordId> {
    let end = |history: &EpochHistory, tail: RecordId, index: usize| {
        history
            .get(index + 1)
            .map_or(tail.seq, |next| Seq(next.seq.0 - 1))
    };
    for (i, m) in mine.iter().enumerate().rev() {
        if let Some(j) = theirs
            .iter()
            .position(|t| t.epoch == m.epoch && t.seq == m.seq)
        {
            let seq = end(mine, my_tail, i).min(end(theirs, their_tail, j));
            return Some(RecordId {
                epoch: m.epoch,
                seq,
            });
        }
    }
    None
}

#[cfg(test)]
mod tests;
