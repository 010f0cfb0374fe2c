//! Pages of the tables of checksums on their way to the disk, and back. One round of writes at a time: every page that memory and disk do
//! not agree about is written once, then the file is flushed by whoever asked for the round. So no page is ever on its way twice, and a
//! crash tears one of its two slots at most.

use std::ops::Range;

use super::{Disk, Failure, failure};
use crate::env::{Env, For};
use crate::io::{DiskError, DiskOp, Parts, SideFile};
use crate::memory::{Buffer, Memory, Purpose};
use crate::store::sums::{PageAt, SumTable, Table};
use crate::types::*;

/// Pages being written at once, and as many being read.
const PAGES_MAX: usize = 16;

/// The memory that pages are written from, and read into.
#[derive(Debug)]
pub(super) struct Pages<B> {
    writes: PageBuffers<B>,
    reads: PageBuffers<B>,
    /// Something was written since somebody asked.
    needs_flush: bool,
}

/// Blocks of memory, and the pages that are in them.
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
    /// What comes here is waste: the table is another one by now.
    Stale,
}

impl<B: Buffer> PageBuffers<B> {
    fn new<M: Memory<Buffer = B>>(env: &mut Env<M>) -> Self {
        let mut block = || {
            env.alloc(Purpose::Core, 1)
                .expect("the memory is still unused")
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

    /// Has a page read, unless it is on its way. `false` if there is no place for another one.
    fn read<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>, page: PageAt) -> bool {
        if self.has(page) {
            return true;
        }
        let Some(index) = self.free() else {
            return false;
        };
        self.pages[index] = BufferState::Page(page);
        let block = &mut self.blocks[index];
        // It may have been read into before, and is nobody else's now.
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
            needs_flush: false,
        }
    }

    /// Whether any page was written since this was asked last: they have to be flushed.
    pub(super) fn take_needs_flush(&mut self) -> bool {
        std::mem::take(&mut self.needs_flush)
    }

    /// Whether none is being written.
    pub(super) fn is_idle(&self) -> bool {
        self.writes.pages == [BufferState::Free; PAGES_MAX]
    }

    /// Writes what is dirty of a table, as far as there is room. `true` once all of it has been written.
    pub(super) fn write<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        table: &mut SumTable,
    ) -> bool {
        while let Some(index) = self.writes.free() {
            let block = &mut self.writes.blocks[index];
            let fetch = |page| self.reads.read(env, page);
            let Some(page) = table.take_dirty_or(block.bytes_mut(), fetch) else {
                break;
            };
            self.writes.pages[index] = BufferState::Page(page);
            self.needs_flush = true;
            let op = DiskOp::SideWrite {
                file: SideFile::Sums,
                offset: page.offset,
                parts: Parts::from_iter([block.clone()]),
            };
            env.issue(For::Page { index }, op);
        }
        self.is_idle() && table.is_clean()
    }

    /// Whether all that was recorded of some blocks is in memory; if not, it is on its way, or has to be asked for again.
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

    /// A table is another one from here on: what is being read is not of its pages.
    pub(super) fn forget_reads(&mut self) {
        for state in &mut self.reads.pages {
            if *state != BufferState::Free {
                *state = BufferState::Stale;
            }
        }
    }

    /// Gives memory of a table back, where it has more than it may.
    pub(super) fn evict(&self, table: &mut SumTable) {
        table.evict_unused(|page| self.writes.has(page));
    }
}

impl<M: Memory> Disk<M> {
    /// What is known of the blocks of the stores.
    pub(crate) fn sums(&self) -> &SumTable {
        &self.sums
    }

    /// The same, to be changed.
    pub(crate) fn sums_mut(&mut self) -> &mut SumTable {
        &mut self.sums
    }

    /// Whether all that was recorded of some blocks is in memory. If not, it is on its way there, and whoever needs it asks again. Nothing is
    /// known of such blocks until then, and they count as in doubt.
    pub(crate) fn load_sums(
        &mut self,
        env: &mut Env<M>,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> bool {
        self.pages.load(env, &mut self.sums, volume, blocks)
    }

    /// The same for what a resync has staged.
    pub(crate) fn load_staged(
        &mut self,
        env: &mut Env<M>,
        staged: &mut SumTable,
        volume: VolumeId,
        blocks: Range<u64>,
    ) -> bool {
        self.pages.load(env, staged, volume, blocks)
    }

    /// A page of checksums was read back. Fails if it can not be: nothing is known any more of its blocks by that table.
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
        // What was staged may be waste by now.
        let is_intact = table.is_none_or(|table| table.page_loaded(page, block));
        is_intact.then_some(()).ok_or(page.table)
    }

    /// A page of checksums is written.
    pub(crate) fn on_page_written(
        &mut self,
        index: usize,
        result: Result<(), DiskError>,
    ) -> Result<(), Failure> {
        self.pages.writes.pages[index] = BufferState::Free;
        result.map_err(failure("the checksums cannot be written"))
    }

    /// Writes what is dirty of the stores' checksums, as far as there is room, once the superblock says that a start has to read it. `true`
    /// when all of it has been written.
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

    /// What the next start needs not read of the checksums, if nothing is under way here.
    pub(crate) fn sums_summary(&self) -> Option<Vec<u8>> {
        let is_idle = self.has_no_jobs() && self.is_superblock_idle();
        let version = self.metadata.durable_version();
        is_idle.then(|| self.sums.summary(version)).flatten()
    }

    /// The same for a start after a crash, some pages at a time while this node goes on.
    pub(crate) fn summarize(&mut self, pages: usize) -> Option<Vec<u8>> {
        if !self.sums.is_summarizing() && self.has_no_jobs() && self.is_superblock_idle() {
            self.sums.begin_summary(self.metadata.durable_version());
        }
        self.sums.summarize(pages)
    }

    /// That is durable, or can not be.
    pub(crate) fn summary_kept(&mut self, is_kept: bool) {
        if let Some(summary) = self.sums.summary_kept(is_kept) {
            self.pages_after = self.update_superblock(|sb| sb.summary = Some(summary));
        }
    }
}
