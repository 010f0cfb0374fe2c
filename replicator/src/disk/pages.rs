//! Writes and reads the pages of the checksum tables.
//!
//! Pages are written in rounds, one round at a time. A round writes dirty pages once each, and the
//! job that started it then flushes the file. So a page never has two writes in flight, and a crash
//! tears at most one of its two slots. The pages of a round stay in memory until that flush
//! succeeds, because a failed flush may have discarded their writes.

use std::ops::Range;

use super::{Disk, Failure, failure};
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, Parts, SideFile};
use crate::memory::{Buffer, Memory, Purpose};
use crate::store::sums::{PageAt, SumTable, Table};
use crate::types::*;

/// The most page writes in flight, and the most page reads.
const PAGES_MAX: usize = 16;

/// The most pages in one round (8 MiB). This bounds the memory that waits for a flush.
const ROUND_PAGES_MAX: usize = 2048;

/// The buffers for page writes and page reads.
#[derive(Debug)]
pub(super) struct Pages<B> {
    writes: PageBuffers<B>,
    reads: PageBuffers<B>,
    /// The pages of the current round, sorted. A set would allocate on the data path.
    unflushed: Vec<PageAt>,
    /// Whether the round's flush was issued.
    is_flushing: bool,
    /// Whether a flush failed during the round.
    may_be_lost: bool,
    /// The superblock version at which the need for a summary was last examined.
    examined_version: Option<u64>,
    /// [`ROUND_PAGES_MAX`], except in tests.
    pub(super) round_pages_max: usize,
}

/// A set of one-block buffers, and the page that each holds.
#[derive(Debug)]
struct PageBuffers<B> {
    blocks: Vec<B>,
    pages: [BufferState; PAGES_MAX],
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum BufferState {
    #[default]
    Free,
    Page(PageAt),
    /// The read in flight will be discarded, because its table was replaced.
    Stale,
}

impl<B: Buffer> PageBuffers<B> {
    fn new<M: Memory<Buffer = B>>(env: &mut Env<M>) -> Self {
        let mut block = || {
            env.alloc(Purpose::Core, 1)
                .expect("memory is free at startup")
        };
        Self {
            blocks: (0..PAGES_MAX).map(|_| block()).collect(),
            pages: [BufferState::Free; PAGES_MAX],
        }
    }

    fn free(&self) -> Option<usize> {
        self.pages
            .iter()
            .position(|state| *state == BufferState::Free)
    }

    fn has(&self, page: PageAt) -> bool {
        self.pages.contains(&BufferState::Page(page))
    }

    /// Starts reading `page`, unless its read is already in flight. Returns `false` if no buffer is
    /// free.
    fn read<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>, page: PageAt) -> bool {
        if self.has(page) {
            return true;
        }
        let Some(index) = self.free() else {
            return false;
        };
        self.pages[index] = BufferState::Page(page);
        let block = &mut self.blocks[index];
        // The buffer is reused. `bytes_mut` checks that no other handle to it remains.
        let _ = block.bytes_mut();
        let op = DiskOp::SideRead {
            file: SideFile::Sums,
            offset: page.offset,
            buffer: block.clone(),
        };
        env.issue(For::PageRead { index }, op);
        true
    }
}

impl<B: Buffer> Pages<B> {
    pub(super) fn new<M: Memory<Buffer = B>>(env: &mut Env<M>) -> Self {
        Self {
            writes: PageBuffers::new(env),
            reads: PageBuffers::new(env),
            unflushed: Vec::with_capacity(ROUND_PAGES_MAX),
            is_flushing: false,
            may_be_lost: false,
            examined_version: None,
            round_pages_max: ROUND_PAGES_MAX,
        }
    }

    /// Returns whether the round has its maximum number of pages, so that it needs its flush.
    pub(super) fn is_round_full(&self) -> bool {
        self.unflushed.len() >= self.round_pages_max
    }

    /// Flushes the round's pages as an operation of the running job. Returns the number of
    /// operations issued.
    pub(super) fn flush<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>) -> u32 {
        self.is_flushing = !self.unflushed.is_empty();
        if self.is_flushing {
            let file = SideFile::Sums;
            env.issue(For::Job, DiskOp::SideFlush { file });
        }
        self.is_flushing.into()
    }

    /// Notes a failed flush, which may have discarded the writes of the current round.
    pub(super) fn note_failed_flush(&mut self) {
        self.may_be_lost |= !self.unflushed.is_empty();
    }

    /// Ends the round if its flush was issued. The flush must have completed. Pages of the stores'
    /// table that may be lost become dirty again; a staged table is dropped with its resync.
    pub(super) fn end_round(&mut self, sums: &mut SumTable) {
        if !std::mem::take(&mut self.is_flushing) {
            return;
        }
        let pages = self.unflushed.drain(..);
        if std::mem::take(&mut self.may_be_lost) {
            let lost = pages.filter(|page| page.table == Table::Stores);
            lost.for_each(|page| sums.undo_write(page));
        }
    }

    /// Returns whether no page write is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.writes.pages == [BufferState::Free; PAGES_MAX]
    }

    /// Writes as many of the table's dirty pages as the free buffers and the round allow. Returns
    /// `true` once all dirty pages are written.
    pub(super) fn write<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        table: &mut SumTable,
    ) -> bool {
        while let Some(index) = self.writes.free().filter(|_| !self.is_round_full()) {
            let block = &mut self.writes.blocks[index];
            let fetch = |page| self.reads.read(env, page);
            let Some(page) = table.take_dirty_or(block.bytes_mut(), fetch) else {
                break;
            };
            self.writes.pages[index] = BufferState::Page(page);
            if let Err(at) = self.unflushed.binary_search(&page) {
                self.unflushed.insert(at, page);
            }
            let op = DiskOp::SideWrite {
                file: SideFile::Sums,
                offset: page.offset,
                parts: Parts::from_iter([block.clone()]),
            };
            env.issue(For::Page { index }, op);
        }
        self.is_idle() && table.is_clean()
    }

    /// Returns whether the checksums of `blocks` are in memory. If not, starts loading as many
    /// pages as possible, and the caller must ask again.
    pub(super) fn load<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        table: &mut SumTable,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> bool {
        table.has(volume, blocks, |page| {
            self.reads.read(env, page);
        })
    }

    /// Discards the results of all reads in flight, because a table was replaced.
    pub(super) fn forget_reads(&mut self) {
        for state in &mut self.reads.pages {
            if *state != BufferState::Free {
                *state = BufferState::Stale;
            }
        }
    }

    /// Evicts pages if the table exceeds its memory limit.
    pub(super) fn evict(&self, table: &mut SumTable) {
        table.evict_unused(|page| self.unflushed.binary_search(&page).is_ok());
    }
}

impl<M: Memory> Disk<M> {
    /// Returns the checksum table of the stores.
    pub(crate) fn sums(&self) -> &SumTable {
        &self.sums
    }

    /// Returns the checksum table of the stores, for modification.
    pub(crate) fn sums_mut(&mut self) -> &mut SumTable {
        &mut self.sums
    }

    /// Returns whether the checksums of `blocks` are in memory. If not, starts loading them, and
    /// the caller must ask again. Until they are loaded, the checksums read as unknown and the
    /// blocks count as in doubt.
    pub(crate) fn load_sums(
        &mut self,
        env: &mut Env<M>,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> bool {
        self.pages.load(env, &mut self.sums, volume, blocks)
    }

    /// Like [`Self::load_sums`], for the table of staged data.
    pub(crate) fn load_staged(
        &mut self,
        env: &mut Env<M>,
        staged: &mut SumTable,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> bool {
        self.pages.load(env, staged, volume, blocks)
    }

    /// Handles a completed page read. If the page is permanently unreadable, returns its table as
    /// the error: the page's checksums are then unknown.
    pub(crate) fn on_page_read(
        &mut self,
        staged: Option<&mut SumTable>,
        index: usize,
        result: Result<(), DiskError>,
    ) -> Result<(), Table> {
        let reads = &mut self.pages.reads;
        let BufferState::Page(page) = std::mem::take(&mut reads.pages[index]) else {
            return Ok(());
        };
        let block = result.is_ok().then(|| reads.blocks[index].bytes());
        let table = match page.table {
            Table::Stores => Some(&mut self.sums),
            Table::Staged | Table::Image => staged,
        };
        // The resync may have been abandoned meanwhile, and its table with it.
        let is_intact = table.is_none_or(|table| table.page_loaded(page, block));
        is_intact.then_some(()).ok_or(page.table)
    }

    /// Handles a completed page write.
    pub(crate) fn on_page_written(
        &mut self,
        index: usize,
        result: Result<(), DiskError>,
    ) -> Result<(), Failure> {
        self.pages.writes.pages[index] = BufferState::Free;
        result.map_err(failure("the checksums cannot be written"))
    }

    /// Writes the dirty pages of the stores' table, as buffers allow. First waits until the
    /// superblock lists their regions as changed since the summary. Returns `true` once all dirty
    /// pages are written.
    pub(super) fn write_sums(&mut self, env: &mut Env<M>) -> bool {
        if let Some(written) = self.sums.take_new_regions()
            && !planted!(SummaryOutdated)
        {
            self.pages_after = self.update_superblock(|sb| {
                if let Some(summary) = &mut sb.summary {
                    summary.written = written;
                }
            });
        }
        self.is_version_durable(self.pages_after) && self.pages.write(env, &mut self.sums)
    }

    /// Returns a summary that saves the next start from reading the checksum table, or `None` if
    /// the disk is not idle.
    pub(crate) fn sums_summary(&self) -> Option<Vec<u8>> {
        let is_idle = self.has_no_jobs() && self.is_superblock_idle();
        let version = self.metadata.durable_version();
        is_idle.then(|| self.sums.summary(version)).flatten()
    }

    /// Adds up to `pages` pages to a summary that is built while the node runs, for a start after a
    /// crash. Returns the summary once it is complete.
    pub(crate) fn summarize(&mut self, pages: usize, start_bytes_max: u64) -> Option<Vec<u8>> {
        // The superblock's version identifies a summary, so it must have risen since the last one.
        let has_new_version = self.is_version_durable(self.pages_after.max(self.jobs_after));
        let version = self.metadata.durable_version();
        // Examining the table costs more than a turn. Its regions grow, and its pages become clean,
        // only together with a write of the superblock.
        if !self.sums.is_summarizing()
            && has_new_version
            && self.pages.examined_version.replace(version) != Some(version)
        {
            (self.sums).begin_summary(version, &self.pages.unflushed, start_bytes_max);
        }
        self.sums.summarize(pages)
    }

    /// Handles the driver's report on whether it stored the summary durably.
    pub(crate) fn summary_kept(&mut self, is_kept: bool) {
        // A failed summary is tried again, even if an idle node writes no further superblock.
        self.pages.examined_version = None;
        if let Some(summary) = self.sums.summary_kept(is_kept) {
            self.pages_after = self.update_superblock(|sb| sb.summary = Some(summary));
        }
    }
}
