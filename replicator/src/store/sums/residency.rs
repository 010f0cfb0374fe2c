//! The page cache of a checksum table.
//!
//! All pages stay in memory up to a limit. Beyond it, pages that were not used recently are
//! evicted, and loaded again on demand. A page that differs from the disk is never evicted.

use std::collections::BTreeSet;
use std::ops::Range;

use super::contents::{Attempt, Change, Contents};
use super::{BlockSum, OnDisk, PAGE_BLOCKS, PAGE_GROUPS, SumTable, Table, index};
use crate::types::*;

/// The most pages that one eviction pass examines.
const SCANNED_MAX: usize = 4096;

/// The number of groups that store recognition samples at each end of a volume (1 MiB).
const END_GROUPS: u64 = 16;

/// The number of most recently changed groups that store recognition samples.
pub const LATEST_GROUPS: usize = 32;
const SPREAD_GROUPS: u64 = 32;

/// The most groups that are searched for data from each evenly spread sample point.
const SEARCHED_GROUPS: u64 = 1024;

/// Returns the groups at both ends of a volume that has `groups` groups.
pub fn ends(groups: u64) -> impl Iterator<Item = u64> {
    let first = END_GROUPS.min(groups);
    (0..first).chain(first.max(groups.saturating_sub(END_GROUPS))..groups)
}

/// Returns evenly spread ranges of a volume that has `groups` groups. Store recognition samples one
/// group from each range.
pub fn spread(groups: u64) -> impl Iterator<Item = Range<u64>> {
    let step = (groups / SPREAD_GROUPS).max(1);
    let starts = (0..groups).step_by(index(step));
    starts.map(move |from| from..groups.min(from + step.min(SEARCHED_GROUPS)))
}

#[derive(Clone, Debug)]
pub(super) struct Residency {
    /// The number of cached pages that take heap memory, and its limit.
    count: usize,
    limit: usize,
    /// For each page, whether it was used since the clock hand last passed it.
    used: Vec<bool>,
    /// The clock hand: the next page to examine for eviction.
    hand: usize,
}

impl Residency {
    pub(super) fn new(pages: usize) -> Self {
        Self {
            count: 0,
            limit: usize::MAX,
            used: vec![false; pages],
            hand: 0,
        }
    }
}

/// The location of a page to read or write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageAt {
    /// The page's table.
    pub table: Table,
    pub(super) page: usize,
    /// The byte offset of the page's slot in the file.
    pub offset: u64,
}

impl SumTable {
    /// Limits the cache to `pages` pages. Pages that differ from the disk may exceed the limit.
    pub fn keep_at_most(&mut self, pages: usize) {
        self.residency.limit = pages;
    }

    /// Returns the limit that [`Self::keep_at_most`] set.
    #[must_use]
    pub fn keeps_at_most(&self) -> usize {
        self.residency.limit
    }

    /// Runs `change` on a page's contents, and updates the cache's accounting.
    pub(super) fn edit<T>(&mut self, page: usize, change: impl FnOnce(&mut Contents) -> T) -> T {
        let (contents, residency) = (&mut self.pages[page], &mut self.residency);
        let before = usize::from(contents.takes_memory());
        let result = change(contents);
        residency.count = residency.count + usize::from(contents.takes_memory()) - before;
        residency.used[page] = true;
        result
    }

    pub(super) fn count_residents(&mut self) {
        self.residency.count = self.pages.iter().filter(|p| p.takes_memory()).count();
    }

    pub(super) fn at(&self, page: usize) -> PageAt {
        let newest = index(self.versions[page] % 2);
        let slot = match &self.pages[page] {
            Contents::Evicted(evicted) if evicted.attempt == Attempt::Older => 1 - newest,
            _ => newest,
        };
        PageAt {
            table: self.table,
            page,
            offset: self.slot_offset(page, slot),
        }
    }

    /// Returns whether the checksums of `blocks` are in memory. Calls `missing` for each evicted
    /// page.
    pub fn has(
        &mut self,
        volume: VolumeId,
        blocks: std::ops::Range<u64>,
        mut missing: impl FnMut(PageAt),
    ) -> bool {
        let end = blocks.end.min(self.blocks(volume));
        if blocks.start >= end {
            return true;
        }
        let (first, _) = self.locate(volume, blocks.start);
        let count = index((end - 1) / PAGE_BLOCKS - blocks.start / PAGE_BLOCKS);
        let mut has_all = true;
        for page in first..=first + count {
            self.residency.used[page] = true;
            if self.pages[page].is_evicted() {
                missing(self.at(page));
                has_all = false;
            }
        }
        has_all
    }

    /// Handles the result of reading a page. `block` is `None` if the read failed.
    ///
    /// After a failure, the page stays evicted and the caller must request it again. Returns
    /// `false` once all attempts have failed: the page's checksums are then unknown.
    pub fn page_loaded(&mut self, at: PageAt, block: Option<&[u8]>) -> bool {
        let page = at.page;
        // The table may have been resized during the read.
        if page >= self.pages.len() || self.at(page) != at {
            return true;
        }
        let Contents::Evicted(evicted) = &self.pages[page] else {
            return true;
        };
        let mut evicted = evicted.clone();
        let newest = self.versions[page];
        let is_older = evicted.attempt == Attempt::Older;
        let is_intact = block.is_some_and(|block| self.take_version(page, block, is_older));
        let next = match evicted.attempt {
            Attempt::First => Some(Attempt::Second),
            // An older version of a staged page is useless, because the resync would miss blocks.
            Attempt::Second if self.table == Table::Stores => Some(Attempt::Older),
            Attempt::Second | Attempt::Older => None,
        };
        if !is_intact && let Some(next) = next {
            evicted.attempt = next;
            self.pages[page] = Contents::Evicted(evicted);
            return true;
        }
        if !is_intact {
            self.pages[page] = Contents::new(BlockSum::UNKNOWN, evicted.newest());
        }
        if is_older || !is_intact {
            // Any group may have changed since the older version. Skip a version number, so that
            // the next write replaces the unreadable slot.
            self.change(page, Change::Doubt(evicted.newest()));
            self.versions[page] = newest + 1;
        }
        for change in evicted.into_changes() {
            self.change(page, change);
        }
        is_intact
    }

    /// Evicts pages that were not used recently, while the cache exceeds its limit. A page whose
    /// write is not durable yet stays, because it may not be possible to read it back.
    pub fn evict_unused(&mut self, is_being_written: impl Fn(PageAt) -> bool) {
        let mut scanned = 0;
        while self.residency.count > self.residency.limit
            && scanned < SCANNED_MAX.min(self.pages.len())
        {
            scanned += 1;
            let page = self.residency.hand % self.pages.len();
            self.residency.hand = page + 1;
            let used = std::mem::take(&mut self.residency.used[page]);
            let is_evictable = !used && self.pages[page].takes_memory();
            if is_evictable && !is_being_written(self.at(page)) {
                self.evict(page);
            }
        }
    }

    /// Marks a page as dirty again, because its last write may be lost. The next write goes to the
    /// same slot, so the other slot keeps the last durable version.
    pub(crate) fn undo_write(&mut self, at: PageAt) {
        assert!(
            !self.pages[at.page].is_evicted(),
            "a page stays in memory until it is durable"
        );
        self.versions[at.page] -= 1;
        self.mark_dirty(at.page);
    }

    fn evict(&mut self, page: usize) {
        if self.pages[page].takes_memory() && self.on_disk[page] == OnDisk::Clean {
            assert!(
                self.versions[page] > 0,
                "a page must be on disk before it is evicted"
            );
            self.pages[page] = Contents::evicted(self.newest_of(page));
            self.residency.count -= 1;
        }
    }

    /// Returns the pages that store recognition needs at startup (`store/recognition.rs`). For each
    /// volume, these are the pages at both ends, the first page with data in each spread range, and
    /// the most recently changed pages.
    pub(super) fn recognition_pages(&self) -> BTreeSet<usize> {
        let mut pages = BTreeSet::new();
        for part in &self.parts {
            let first = part.first_page as usize;
            let page_of = |group: u64| first + index(group / PAGE_GROUPS as u64);
            let has_data = |page: &usize| !matches!(self.pages[*page], Contents::Uniform { .. });
            pages.extend(ends(part.groups()).map(page_of));
            for groups in spread(part.groups()).filter(|groups| !groups.is_empty()) {
                pages.extend((page_of(groups.start)..=page_of(groups.end - 1)).find(has_data));
            }
            let all = (first..first + part.pages()).filter(has_data);
            let mut all: Vec<_> = all.map(|page| (self.newest_of(page), page)).collect();
            let count = all.len().min(LATEST_GROUPS);
            if count > 0 {
                all.select_nth_unstable_by(count - 1, |a, b| b.cmp(a));
            }
            pages.extend(all[..count].iter().map(|(_, page)| page));
        }
        pages
    }

    /// Evicts excess pages while a table is loaded, keeping the most recently changed ones. `read`
    /// is the number of pages loaded so far.
    pub(super) fn keep_newest(&mut self, read: usize) {
        let limit = self.residency.limit;
        if self.residency.count <= limit.saturating_add(limit / 4) {
            return;
        }
        let recognition_pages = self.recognition_pages();
        let mut pages: Vec<_> = (0..read)
            .filter(|p| self.pages[*p].takes_memory() && !recognition_pages.contains(p))
            .map(|p| (self.newest_of(p), p))
            .collect();
        pages.sort_unstable();
        let excess = self.residency.count - limit;
        for (_, page) in pages.into_iter().take(excess) {
            self.evict(page);
        }
    }
}
