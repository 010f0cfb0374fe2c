//! Which pages are in memory. All are that fit; then those that were not used lately are on the disk only, and are read back when somebody
//! needs them. A page that the disk does not have as it is stays.

use std::collections::BTreeSet;
use std::ops::Range;

use super::contents::{Attempt, Change, Contents};
use super::{BlockSum, OnDisk, PAGE_BLOCKS, PAGE_GROUPS, SumTable, Table, index};
use crate::types::*;

/// Pages that are looked at in one go for some to give back, at most.
const SCANNED_MAX: usize = 4096;

/// Groups at each end of a volume by which its store is recognised (1 MiB).
const END_GROUPS: u64 = 16;

/// Groups that changed last, and places all over the volume.
pub const LATEST_GROUPS: usize = 32;
const SPREAD_GROUPS: u64 = 32;

/// From one place on, so many groups are searched for one that holds something.
const SEARCHED_GROUPS: u64 = 1024;

/// The groups at both ends of a volume of so many.
pub fn ends(groups: u64) -> impl Iterator<Item = u64> {
    let first = END_GROUPS.min(groups);
    (0..first).chain(first.max(groups.saturating_sub(END_GROUPS))..groups)
}

/// Places all over a volume of so many groups: where each begins, and how far it is searched.
pub fn spread(groups: u64) -> impl Iterator<Item = Range<u64>> {
    let step = (groups / SPREAD_GROUPS).max(1);
    let starts = (0..groups).step_by(index(step));
    starts.map(move |from| from..groups.min(from + step.min(SEARCHED_GROUPS)))
}

#[derive(Clone, Debug)]
pub(super) struct Residency {
    /// Pages that take memory, and how many may.
    count: usize,
    limit: usize,
    /// Since somebody looked whether a page can go.
    used: Vec<bool>,
    /// Where that goes on.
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

/// A page that is to be read back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageAt {
    /// Whose.
    pub table: Table,
    page: usize,
    /// Where it is in the file, in bytes.
    pub offset: u64,
}

impl SumTable {
    /// Keeps no more pages in memory than these, but for those that are not on the disk as they are.
    pub fn keep_at_most(&mut self, pages: usize) {
        self.residency.limit = pages;
    }

    /// How many that are.
    #[must_use]
    pub fn keeps_at_most(&self) -> usize {
        self.residency.limit
    }

    /// Does something to what is known of a page.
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

    /// Whether all that was recorded of some blocks is in memory; gives the pages to `missing` that are not.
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

    /// A page was read back, or was not: then it has to be asked for again. `false` if nothing is known any more of its blocks.
    pub fn page_loaded(&mut self, at: PageAt, block: Option<&[u8]>) -> bool {
        let page = at.page;
        // The table may be of other volumes by now.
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
            // What is staged is no use in an older version: blocks would be missed.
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
            // Any of its groups may have changed since, and what is written next takes the place of what can not be read.
            self.change(page, Change::Doubt(evicted.newest()));
            self.versions[page] = newest + 1;
        }
        for change in evicted.into_changes() {
            self.change(page, change);
        }
        is_intact
    }

    /// Gives memory back. What is being written may not be read yet.
    pub fn evict_unused(&mut self, is_being_written: impl Fn(PageAt) -> bool) {
        for _ in 0..SCANNED_MAX.min(self.pages.len()) {
            if self.residency.count <= self.residency.limit {
                return;
            }
            let page = self.residency.hand % self.pages.len();
            self.residency.hand = page + 1;
            let used = std::mem::take(&mut self.residency.used[page]);
            let is_evictable = !used && self.pages[page].takes_memory();
            if is_evictable && !is_being_written(self.at(page)) {
                self.evict(page);
            }
        }
    }

    fn evict(&mut self, page: usize) {
        if self.pages[page].takes_memory() && self.on_disk[page] == OnDisk::Clean {
            assert!(self.versions[page] > 0, "it was written");
            self.pages[page] = Contents::evicted(self.newest_of(page));
            self.residency.count -= 1;
        }
    }

    /// The pages by which a start recognises the stores (`store/recognition.rs`): of each volume those of its ends, the first one with data
    /// from some places on, and those that changed last.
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

    /// Gives back what is over while a table is read, and keeps the pages that changed last.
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
