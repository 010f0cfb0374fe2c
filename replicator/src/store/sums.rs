//! What is known of every block of the stores: its checksum, and since when its neighbourhood has not changed.
//!
//! A *group* is 16 blocks (64 KiB). For each group there is the last record that changed it, and for each of its blocks a
//! [`BlockSum`]. 56 groups make a *page*, one block of the file of checksums; so this costs 0.12 % of the volumes, on disk
//! twice (see `page.rs`), and in memory for the pages that are in use (see `residency.rs`).
//!
//! With the sums every read from a store is checked: bytes that rotted, that went astray, or that a disk said it had
//! written and had not, differ from the sum that was recorded when the journal's record was applied. With the records, what a
//! peer lacks is known without a bitmap per peer: whatever changed after the last record that it has.

use std::ops::Range;

use arrayvec::ArrayVec;

use crate::types::*;

/// The version of the format of the file of checksums.
pub const SUMS_VERSION: u16 = 2;

/// Blocks of a group.
pub const GROUP_BLOCKS: u64 = 16;

/// Groups of a page.
pub const PAGE_GROUPS: usize = 56;

/// Blocks that a page is about.
pub const PAGE_BLOCKS: u64 = GROUP_BLOCKS * PAGE_GROUPS as u64;

const GROUP_SUMS: usize = GROUP_BLOCKS as usize;

/// What is known of a block's contents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockSum(u32);

impl BlockSum {
    /// It reads as zeroes.
    pub const ZERO: Self = Self(0);

    /// Nothing is known.
    pub const UNKNOWN: Self = Self(1);

    /// Nobody has the block any more, nor its checksum. Contents that fit this are as unlikely as any that fit by chance.
    pub const LOST: Self = Self(u32::MAX);

    /// The block's CRC, as a batch carries it, is `crc`. (Two of the 2^32 values share theirs with another one: their own say
    /// something else here.)
    #[must_use]
    pub fn of_crc(crc: u32) -> Self {
        Self(if crc < 2 { crc + 2 } else { crc })
    }

    /// As it goes to the wire.
    #[must_use]
    pub fn to_wire(self) -> u32 {
        self.0
    }

    /// Reads what [`BlockSum::to_wire`] gave.
    #[must_use]
    pub fn from_wire(n: u32) -> Self {
        Self(n)
    }

    /// The sum of these contents of a block.
    #[must_use]
    pub fn of(volume: VolumeId, block: u64, bytes: &[u8]) -> Self {
        Self::of_crc(crate::journal::batch::block_crc(volume, block, bytes))
    }

    /// Whether these can be the contents; also if nothing is known.
    #[must_use]
    pub fn admits(self, volume: VolumeId, block: u64, bytes: &[u8]) -> bool {
        match self {
            Self::UNKNOWN => true,
            Self::ZERO => is_zero(bytes),
            sum => sum == Self::of(volume, block, bytes),
        }
    }
}

/// Whether a block is all zeroes.
#[must_use]
pub fn is_zero(bytes: &[u8]) -> bool {
    // Words, not bytes: this is on the way of every read of a hole.
    let (chunks, rest) = bytes.as_chunks::<32>();
    chunks.iter().all(|c| *c == [0; 32]) && rest.iter().all(|&b| b == 0)
}

/// Which table a page belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Table {
    /// That of the stores.
    Stores,
    /// That of what a resync has brought so far, for blocks beside the stores.
    Staged,
    /// The same, once that is the image: nothing is written to it any more, and nothing of it can be had again.
    Image,
}

impl Table {
    fn number(self) -> u8 {
        match self {
            Self::Stores => 0,
            Self::Staged | Self::Image => 1,
        }
    }

    /// The sum of a block that was never recorded.
    fn unwritten(self) -> BlockSum {
        match self {
            Self::Stores => BlockSum::ZERO,
            Self::Staged | Self::Image => BlockSum::UNKNOWN,
        }
    }
}

/// A volume's part of the table.
#[derive(Clone, Debug)]
struct Part {
    blocks: u64,
    first_page: u32,
}

impl Part {
    fn pages(&self) -> usize {
        index(self.blocks.div_ceil(PAGE_BLOCKS))
    }

    fn groups(&self) -> u64 {
        self.blocks.div_ceil(GROUP_BLOCKS)
    }
}

/// The table, as it is in memory.
#[derive(Clone, Debug)]
pub struct SumTable {
    table: Table,
    parts: Vec<Part>,
    pages: Vec<Contents>,
    /// The newest version of each page; its slot is the lowest bit. 0: never written.
    versions: Vec<u64>,
    /// How each is on the disk.
    on_disk: Vec<OnDisk>,
    /// None before this one is to be written.
    dirty_from: usize,
    residency: Residency,
    /// Pages of which neither slot was found whole.
    lost: Vec<usize>,
    /// Pages that were ahead of the stores when they were counted last; see `writes.rs`.
    ahead: Vec<usize>,
    dirty_pages: usize,
    /// The regions written to, or about to be, since there is a summary to go by; `None` if there is none.
    written: Option<Regions>,
    /// There are more than somebody has heard of.
    written_grew: bool,
    /// The summary that is being made, or kept.
    draft: Option<Draft>,
}

/// How a page is on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OnDisk {
    /// As it is in memory, or about to be.
    Clean,
    /// With less than what is known by now. That may stay so.
    Behind,
    /// Otherwise: it is to be written.
    Dirty,
}

fn index(n: u64) -> usize {
    usize::try_from(n).expect("tables of 64-bit machines")
}

/// What the table of volumes of these sizes takes in memory, in bytes, besides the pages that are in use.
pub fn memory_bytes(volumes: impl Iterator<Item = u64>) -> u64 {
    let page = size_of::<Contents>() + size_of::<u64>() + size_of::<OnDisk>() + size_of::<bool>();
    volumes.map(|bytes| u64::from(pages_of(bytes))).sum::<u64>() * page as u64
}

/// The most pages that a table caches. They cover the 28 GiB of the volumes that were used last.
pub(crate) const SUMS_PAGES_MAX: usize = 8192;

/// The most memory that the checksums of volumes of these sizes take, in bytes.
///
/// The peak comes during a resync, which has a second table, while a summary is being made.
pub fn peak_memory_bytes(volumes: impl Iterator<Item = u64> + Clone) -> u64 {
    let pages: u64 = volumes
        .clone()
        .map(|bytes| u64::from(pages_of(bytes)))
        .sum();
    let cache = pages.min(SUMS_PAGES_MAX as u64) * size_of::<contents::PerBlock>() as u64;
    2 * (memory_bytes(volumes) + cache) + pages * summary::BYTES_PER_PAGE
}

impl SumTable {
    /// A new node's table, for volumes of these sizes in bytes.
    #[must_use]
    pub fn new(table: Table, volumes: impl Iterator<Item = u64>) -> Self {
        let mut first_page = 0;
        let parts: Vec<_> = volumes
            .map(|bytes| {
                let part = Part {
                    blocks: bytes / BLOCK_BYTES_U64,
                    first_page,
                };
                first_page += pages_of(bytes);
                part
            })
            .collect();
        let pages = first_page as usize;
        Self {
            table,
            parts,
            pages: vec![Contents::new(table.unwritten(), Seq(0)); pages],
            versions: vec![0; pages],
            on_disk: vec![OnDisk::Clean; pages],
            dirty_from: 0,
            residency: Residency::new(pages),
            lost: Vec::new(),
            ahead: Vec::new(),
            dirty_pages: 0,
            written: None,
            written_grew: false,
            draft: None,
        }
    }

    fn part_of(&self, page: usize) -> usize {
        // Of those that begin with the page the last one has it: those before have none.
        self.parts
            .partition_point(|p| p.first_page as usize <= page)
            - 1
    }

    /// Makes it a table of volumes of other sizes. What a volume had goes where it ends earlier now, and what is new reads as
    /// never written; groups with new blocks count as changed by record `changed`. `kept` says how many bytes each
    /// volume keeps of what was there under its id.
    pub fn resize(&mut self, sizes: impl Iterator<Item = u64>, kept: &[u64], changed: Seq) {
        let unwritten = self.table.unwritten();
        let mut next = Self::new(self.table, sizes);
        next.keep_at_most(self.keeps_at_most());
        for (at, part) in next.parts.clone().iter().enumerate() {
            let first = part.first_page as usize;
            let kept_blocks = kept.get(at).map_or(0, |bytes| bytes / BLOCK_BYTES_U64);
            let old = self.parts.get(at).filter(|_| kept_blocks > 0);
            let kept_pages = old.map_or(0, |_| index(kept_blocks.div_ceil(PAGE_BLOCKS)));
            for page in 0..part.pages() {
                let to = first + page;
                if let Some(old) = old.filter(|_| page < kept_pages) {
                    let from = old.first_page as usize + page;
                    let blank = Contents::new(unwritten, Seq(0));
                    next.pages[to] = std::mem::replace(&mut self.pages[from], blank);
                    next.versions[to] = self.versions[from];
                    next.on_disk[to] = self.on_disk[from];
                    next.dirty_pages += usize::from(next.on_disk[to] == OnDisk::Dirty);
                } else {
                    next.pages[to] = Contents::new(unwritten, changed);
                    if changed > Seq(0) {
                        next.mark_dirty(to);
                    }
                }
            }
            // What a page says of blocks behind the end is nothing.
            let end = index(kept_blocks % PAGE_BLOCKS);
            if end > 0 && old.is_some_and(|old| old.blocks.max(part.blocks) > kept_blocks) {
                let seq = if part.blocks > kept_blocks {
                    changed
                } else {
                    Seq(0)
                };
                let end = Change::End {
                    blocks: end,
                    unwritten,
                    seq,
                };
                let edge = first + kept_pages - 1;
                next.pages[edge].apply(end);
                next.mark_dirty(edge);
            }
        }
        next.count_residents();
        *self = next;
    }

    /// How many groups a page has before its volume ends, and how many blocks.
    fn extent_of(&self, page: usize) -> (usize, usize) {
        let part = &self.parts[self.part_of(page)];
        let first = (page - part.first_page as usize) as u64 * PAGE_BLOCKS;
        let blocks = (part.blocks - first).min(PAGE_BLOCKS);
        (index(blocks.div_ceil(GROUP_BLOCKS)), index(blocks))
    }

    /// The page of a block, and its place there.
    fn locate(&self, volume: VolumeId, block: u64) -> (usize, usize) {
        let part = &self.parts[usize::from(volume.0)];
        assert!(block < part.blocks, "a block of the volume");
        let page = part.first_page as usize + index(block / PAGE_BLOCKS);
        (page, index(block % PAGE_BLOCKS))
    }

    /// The page of a group, and its place there.
    fn locate_group(&self, volume: VolumeId, group: u64) -> (usize, usize) {
        let (page, block) = self.locate(volume, group * GROUP_BLOCKS);
        (page, block / index(GROUP_BLOCKS))
    }

    /// How many pages there are.
    #[must_use]
    pub fn pages(&self) -> u32 {
        u32::try_from(self.versions.len()).expect("fewer than 2^32 pages")
    }

    /// Blocks of a volume; 0 if there is none.
    #[must_use]
    pub fn blocks(&self, volume: VolumeId) -> u64 {
        let part = self.parts.get(usize::from(volume.0));
        part.map_or(0, |p| p.blocks)
    }

    /// Groups of a volume.
    #[must_use]
    pub fn groups(&self, volume: VolumeId) -> u64 {
        self.parts[usize::from(volume.0)].groups()
    }

    /// How many volumes.
    #[must_use]
    pub fn volumes(&self) -> u16 {
        u16::try_from(self.parts.len()).expect("at most 16 volumes")
    }

    /// What is known of a block.
    #[must_use]
    pub fn sum(&self, volume: VolumeId, block: u64) -> BlockSum {
        let (page, at) = self.locate(volume, block);
        self.pages[page].sum(at)
    }

    /// The first block in a range for which this holds. What is the same of all of a page is looked at once: its sum, or none if that is on
    /// the disk only.
    fn first(
        &self,
        volume: VolumeId,
        range: Range<u64>,
        predicate: impl Fn(Option<BlockSum>) -> bool,
    ) -> Option<u64> {
        let mut block = range.start;
        while block < range.end {
            let (page, at) = self.locate(volume, block);
            let next = (block - at as u64 + PAGE_BLOCKS).min(range.end);
            let found = match &self.pages[page] {
                Contents::Evicted(_) => predicate(None).then_some(block),
                Contents::Uniform { sum, .. } => predicate(Some(*sum)).then_some(block),
                Contents::PerBlock(per_block) => {
                    let mut rest = per_block.sums[at..].iter().zip(block..next);
                    rest.find(|(sum, _)| predicate(Some(**sum)))
                        .map(|(_, block)| block)
                }
            };
            if found.is_some() {
                return found;
            }
            block = next;
        }
        None
    }

    /// The first blocks in a range that are known to hold something else than zeroes, or may: where they begin, and how many.
    #[must_use]
    pub fn first_data(&self, volume: VolumeId, range: Range<u64>) -> Option<(u64, u64)> {
        let is_data = |sum| !matches!(sum, Some(BlockSum::ZERO | BlockSum::UNKNOWN));
        let end = range.end;
        let first = self.first(volume, range, is_data)?;
        let after = self.first(volume, first..end, |sum| !is_data(sum));
        Some((first, after.unwrap_or(end) - first))
    }

    /// The first block in a range of which something is known.
    #[must_use]
    pub fn first_known(&self, volume: VolumeId, range: Range<u64>) -> Option<u64> {
        self.first(volume, range, |sum| sum != Some(BlockSum::UNKNOWN))
    }

    /// The last record that changed a group.
    #[must_use]
    pub fn changed(&self, volume: VolumeId, group: u64) -> Seq {
        let (page, at) = self.locate_group(volume, group);
        self.pages[page].group(at).seq()
    }

    /// The groups that a record may have changed, and which one.
    pub fn changed_groups(&self, volume: VolumeId) -> impl Iterator<Item = (u64, Seq)> {
        let part = &self.parts[usize::from(volume.0)];
        let first = part.first_page as usize;
        // A start looks at all of them: page by page, and most of a large volume may never have been written.
        let pages = self.pages[first..first + part.pages()].iter();
        let changed = pages
            .zip((0..).step_by(PAGE_GROUPS))
            .filter(|(page, _)| page.newest(PAGE_GROUPS) > Seq(0));
        let groups = changed.flat_map(move |(page, from)| {
            let count = (PAGE_GROUPS as u64).min(part.groups() - from);
            (from..from + count).zip((0..).map(|at| page.group(at).seq()))
        });
        groups.filter(|(_, seq)| *seq > Seq(0))
    }

    /// The first group from one on that a record may have changed.
    #[must_use]
    pub fn next_changed(&self, volume: VolumeId, from: u64) -> Option<u64> {
        let (groups, mut group) = (self.groups(volume), from);
        while group < groups {
            let (page, at) = self.locate_group(volume, group);
            let first = group - at as u64;
            if let Some(found) = self.pages[page].next_changed(at) {
                return Some(first + found as u64).filter(|found| *found < groups);
            }
            group = first + PAGE_GROUPS as u64;
        }
        None
    }

    /// Whether a group is marked. In the table of the stores: its sums may be older than what the store holds, so nobody is told
    /// of them before the block was read. In that of what is staged: of a block of which nothing is known the store holds what
    /// the others hold, and the group did change.
    #[must_use]
    pub fn is_marked(&self, volume: VolumeId, group: u64) -> bool {
        let (page, at) = self.locate_group(volume, group);
        self.pages[page].group(at).is_marked()
    }

    /// Marks a group.
    pub fn mark(&mut self, volume: VolumeId, group: u64) {
        let (page, group) = self.locate_group(volume, group);
        self.change(page, Change::Mark { group });
    }

    /// What is known of a block without a look at it, for a comparison with another node's.
    #[must_use]
    pub fn sum_for_sure(&self, volume: VolumeId, block: u64) -> BlockSum {
        if self.is_marked(volume, block / GROUP_BLOCKS) {
            BlockSum::UNKNOWN
        } else {
            self.sum(volume, block)
        }
    }

    /// Changes what is known of a page, which has to be written then. Whether there was anything to change.
    fn change(&mut self, page: usize, change: Change) -> bool {
        let is_changed = self.edit(page, |contents| contents.apply(change));
        if is_changed {
            self.mark_dirty(page);
        }
        is_changed
    }

    /// The same for all pages.
    fn change_all(&mut self, change: &Change) -> bool {
        (0..self.pages.len()).fold(false, |any, page| self.change(page, change.clone()) | any)
    }

    /// A page has to be written.
    fn mark_dirty(&mut self, page: usize) {
        if self.on_disk[page] != OnDisk::Dirty {
            self.on_disk[page] = OnDisk::Dirty;
            self.dirty_pages += 1;
        }
        self.dirty_from = self.dirty_from.min(page);
        self.note_page(page);
    }

    /// Records the contents of one block.
    pub fn set(&mut self, volume: VolumeId, block: u64, sum: BlockSum) {
        let (page, first) = self.locate(volume, block);
        let write = Change::Write {
            first,
            sums: ArrayVec::from_iter([sum]),
            covers_group: false,
            seq: Seq(0),
        };
        self.change(page, write);
    }

    /// Records that a record changed a group.
    pub fn set_changed(&mut self, volume: VolumeId, group: u64, seq: Seq) {
        let (page, group) = self.locate_group(volume, group);
        self.change(page, Change::Changed { group, seq });
    }

    /// The same, unless a later one is known to have.
    pub fn raise_changed(&mut self, volume: VolumeId, group: u64, seq: Seq) {
        let (page, first) = self.locate(volume, group * GROUP_BLOCKS);
        let write = Change::Write {
            first,
            sums: ArrayVec::new(),
            covers_group: false,
            seq,
        };
        self.change(page, write);
    }

    /// Records what record `seq` wrote to `blocks` blocks from `start` on.
    pub fn write(
        &mut self,
        volume: VolumeId,
        start: u64,
        blocks: u64,
        seq: Seq,
        sum: impl Fn(u64) -> BlockSum,
    ) {
        let (mut block, end) = (start, start + blocks);
        while block < end {
            let (page, first) = self.locate(volume, block);
            let group = block / GROUP_BLOCKS * GROUP_BLOCKS;
            let group_end = (group + GROUP_BLOCKS).min(self.blocks(volume));
            let next = end.min(group_end);
            let write = Change::Write {
                first,
                sums: (block..next).map(&sum).collect(),
                covers_group: block == group && next == group_end,
                seq,
            };
            self.change(page, write);
            block = next;
        }
    }

    /// Records that record `seq` made zeroes of `blocks` blocks from `start` on: that may be all of a volume.
    pub fn zero(&mut self, volume: VolumeId, start: u64, blocks: u64, seq: Seq) {
        self.fill(volume, start..start + blocks, seq, BlockSum::ZERO);
    }

    /// Forgets the sums of `blocks` blocks from `start` on: that may be all of a volume. Whether anything may have been known of them.
    pub fn forget_sums(&mut self, volume: VolumeId, start: u64, blocks: u64) -> bool {
        let (mut from, end) = (start, start + blocks);
        while let Some(known) = self.first_known(volume, from..end) {
            let page = known / PAGE_BLOCKS * PAGE_BLOCKS;
            from = end.min(page + PAGE_BLOCKS);
            self.fill(volume, page.max(start)..from, Seq(0), BlockSum::UNKNOWN);
        }
        from > start
    }

    /// A record has made blocks the same.
    fn fill(&mut self, volume: VolumeId, blocks: Range<u64>, seq: Seq, sum: BlockSum) {
        let mut block = blocks.start;
        while block < blocks.end {
            let (page, at) = self.locate(volume, block);
            let page_end = (block - at as u64 + PAGE_BLOCKS).min(self.blocks(volume));
            let next = page_end.min(blocks.end);
            if at == 0 && next == page_end {
                let seq = self.newest_of(page).max(seq);
                self.edit(page, |contents| *contents = Contents::new(sum, seq));
                self.mark_dirty(page);
            } else {
                self.write(volume, block, next - block, seq, |_| sum);
            }
            block = next;
        }
    }

    /// Whether every page is on the disk as it is in memory, or on its way there.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.dirty_pages == 0
    }

    /// Any page may be older than it should be: every group that was ever written counts as changed by `applied`. All are written anew.
    pub fn doubt(&mut self, applied: Seq) {
        self.change_all(&Change::Doubt(applied));
    }

    /// Marks the groups that a later record than this one changed; whether there are any.
    pub fn doubt_after(&mut self, known: Seq) -> bool {
        self.change_all(&Change::DoubtAfter(known))
    }

    /// Forgets the groups that a later record than this one changed.
    pub fn forget_after(&mut self, known: Seq) {
        self.change_all(&Change::ForgetAfter(known));
    }

    /// Forgets since when groups have not changed.
    pub fn forget_changes(&mut self) {
        self.change_all(&Change::ForgetChanges);
    }

    /// How many pages are to be written.
    #[must_use]
    pub fn dirty_pages(&self) -> usize {
        self.dirty_pages
    }

    /// The newest record that any group is known to have been changed by.
    #[must_use]
    pub fn newest(&self) -> Seq {
        let all = (0..self.pages.len()).map(|page| self.newest_of(page));
        all.max().unwrap_or_default()
    }

    /// The newest record that changed any group of a page.
    fn newest_of(&self, page: usize) -> Seq {
        // What it says of groups behind the volume's end is nothing.
        self.pages[page].newest(self.extent_of(page).0)
    }

    /// Forgets all groups of some volumes, by a bit for each.
    pub fn forget_volumes(&mut self, volumes: u16) {
        for v in (0..self.parts.len()).filter(|v| volumes >> v & 1 == 1) {
            let first = self.parts[v].first_page as usize;
            for page in first..first + self.parts[v].pages() {
                let blank = Contents::new(BlockSum::UNKNOWN, Seq(0));
                self.edit(page, |contents| *contents = blank);
                self.mark_dirty(page);
            }
        }
    }

    /// Forgets a group: nothing is known of its blocks.
    pub fn forget(&mut self, volume: VolumeId, group: u64) {
        let (page, group) = self.locate_group(volume, group);
        self.change(page, Change::Forget { group });
    }
}

mod contents;
mod digest;
mod page;
mod regions;
mod residency;
mod summary;
#[cfg(test)]
mod tests;
mod writes;

use contents::{Change, Contents};
pub use digest::PageDigest;
use page::pages_of;
pub use page::{Found, PageRead, STRIPE_BYTES, STRIPE_PAGES, areas, file_bytes, new_areas, used};
pub use regions::Regions;
use residency::Residency;
pub use residency::{LATEST_GROUPS, PageAt, ends, spread};
use summary::Draft;
pub use summary::{SUMMARY_FILE, SummaryAt, is_of_stop};
