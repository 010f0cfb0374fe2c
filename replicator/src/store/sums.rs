//! The checksum table: a checksum for every block of the stores, and the last record that changed
//! each group of blocks.
//!
//! A *group* is 16 blocks (64 KiB). The table stores the last record that changed the group, and a
//! [`BlockSum`] for each of its blocks. 56 groups make a *page*, which is one block of the checksum
//! file. The table takes 0.12 % of the volumes' size. It is stored twice on disk (see `page.rs`),
//! and the pages in use are cached in memory (see `residency.rs`).
//!
//! Every read from a store is verified against the checksum that was recorded when the block was
//! applied. This detects corruption, misdirected writes and lost writes.
//!
//! The last-changed records replace a dirty bitmap per peer: a peer lacks the groups that changed
//! after its last record.
//!
//! A group is *in doubt* if its checksums may be older than the store's contents.

use std::ops::{Range, RangeInclusive};

use arrayvec::ArrayVec;

use crate::types::*;

/// The format version of the checksum file.
pub const SUMS_VERSION: u16 = 2;

/// The number of blocks in a group.
pub const GROUP_BLOCKS: u64 = 16;

/// The number of groups in a page.
pub const PAGE_GROUPS: usize = 56;

/// The number of blocks that a page covers.
pub const PAGE_BLOCKS: u64 = GROUP_BLOCKS * PAGE_GROUPS as u64;

const GROUP_SUMS: usize = GROUP_BLOCKS as usize;

/// A block's checksum, or one of three special values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockSum(u32);

impl BlockSum {
    /// The block reads as zeroes.
    pub const ZERO: Self = Self(0);

    /// The block's contents are unknown.
    pub const UNKNOWN: Self = Self(1);

    /// No node has the block or its checksum any more. Data matches this value only by chance, as
    /// it would match any wrong checksum.
    pub const LOST: Self = Self(u32::MAX);

    /// Converts a payload CRC from a batch. The CRCs 0 and 1 become 2 and 3, because 0 and 1 mean
    /// [`Self::ZERO`] and [`Self::UNKNOWN`].
    #[must_use]
    pub fn of_crc(crc: u32) -> Self {
        Self(if crc < 2 { crc + 2 } else { crc })
    }

    /// Returns the wire encoding.
    #[must_use]
    pub fn to_wire(self) -> u32 {
        self.0
    }

    /// Decodes the result of [`BlockSum::to_wire`].
    #[must_use]
    pub fn from_wire(n: u32) -> Self {
        Self(n)
    }

    /// Computes the checksum of a block that holds `bytes`.
    #[must_use]
    pub fn of(volume: VolumeId, block: u64, bytes: &[u8]) -> Self {
        Self::of_crc(crate::journal::batch::block_crc(volume, block, bytes))
    }

    /// Whether a block with this checksum belongs to no image, as in a replaced store. `changed` is
    /// its group's last-changed record. Adopted data also lacks checksums, but has a record.
    pub(crate) fn is_disowned(self, changed: Seq) -> bool {
        self == Self::UNKNOWN && changed == Seq(0)
    }

    /// Returns whether `bytes` match this checksum. [`Self::UNKNOWN`] matches any data.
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
    // The C library compares with the widest instructions that the processor has.
    static ZEROES: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    bytes
        .chunks(BLOCK_BYTES)
        .all(|chunk| *chunk == ZEROES[..chunk.len()])
}

/// The kind of a checksum table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Table {
    /// The table of the stores.
    Stores,
    /// The table of the data that a resync has staged so far.
    Staged,
    /// The staged table after its data has become the image. It is no longer written, and lost
    /// pages cannot be fetched again.
    Image,
}

impl Table {
    fn number(self) -> u8 {
        match self {
            Self::Stores => 0,
            Self::Staged | Self::Image => 1,
        }
    }

    /// Returns the checksum of a block that was never recorded.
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

/// A checksum table in memory.
#[derive(Clone, Debug)]
pub struct SumTable {
    table: Table,
    parts: Vec<Part>,
    pages: Vec<Contents>,
    /// The newest version of each page, or 0 if the page was never written. The lowest bit gives
    /// the version's slot.
    versions: Vec<u64>,
    /// The on-disk state of each page.
    on_disk: Vec<OnDisk>,
    /// No page before this index is dirty.
    dirty_from: usize,
    residency: Residency,
    /// The pages that were loaded without an intact slot.
    lost: Vec<usize>,
    /// The pages that were ahead of the stores at the last count. See `writes.rs`.
    ahead: Vec<usize>,
    dirty_pages: usize,
    /// The regions that were written since the current summary, or are about to be. `None` if there
    /// is no summary.
    written: Option<Regions>,
    /// Whether `written` has grown since the last [`SumTable::take_new_regions`].
    written_grew: bool,
    /// The summary that is being built, or that the driver is storing.
    draft: Option<Draft>,
}

/// The state of a page on disk, relative to memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OnDisk {
    /// The disk matches memory, or the write is in flight.
    Clean,
    /// Memory has doubt marks or a resync's progress that the disk lacks. No write is needed,
    /// because the next start derives them again.
    Behind,
    /// The page must be written.
    Dirty,
}

fn index(n: u64) -> usize {
    usize::try_from(n).expect("usize has 64 bits")
}

/// Returns the memory, in bytes, that the table for volumes of these sizes takes without its cached
/// pages.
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
    /// Creates a blank table for volumes of these sizes in bytes.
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
        // Empty slots have no pages, and share `first_page` with the next part. The last such part
        // owns the page.
        self.parts
            .partition_point(|p| p.first_page as usize <= page)
            - 1
    }

    /// Resizes the table for volumes of the given `sizes`.
    ///
    /// `kept` gives, for each slot, how many bytes of the old volume remain. All other blocks read
    /// as never written. Groups that contain new blocks count as changed by record `changed`.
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
            // Reset the entries of the last kept page that lie beyond the kept blocks.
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

    /// Returns the numbers of a page's groups and blocks that lie within its volume.
    fn extent_of(&self, page: usize) -> (usize, usize) {
        let part = &self.parts[self.part_of(page)];
        let first = (page - part.first_page as usize) as u64 * PAGE_BLOCKS;
        let blocks = (part.blocks - first).min(PAGE_BLOCKS);
        (index(blocks.div_ceil(GROUP_BLOCKS)), index(blocks))
    }

    /// Returns a block's page, and its index within the page.
    fn locate(&self, volume: VolumeId, block: u64) -> (usize, usize) {
        let part = &self.parts[usize::from(volume.0)];
        assert!(block < part.blocks, "a block of the volume");
        let page = part.first_page as usize + index(block / PAGE_BLOCKS);
        (page, index(block % PAGE_BLOCKS))
    }

    /// Returns a group's page, and its index within the page.
    fn locate_group(&self, volume: VolumeId, group: u64) -> (usize, usize) {
        let (page, block) = self.locate(volume, group * GROUP_BLOCKS);
        (page, block / index(GROUP_BLOCKS))
    }

    /// Returns the number of pages.
    #[must_use]
    pub fn pages(&self) -> u32 {
        u32::try_from(self.versions.len()).expect("fewer than 2^32 pages")
    }

    /// Returns a volume's size in blocks, or 0 if there is no such volume.
    #[must_use]
    pub fn blocks(&self, volume: VolumeId) -> u64 {
        let part = self.parts.get(usize::from(volume.0));
        part.map_or(0, |p| p.blocks)
    }

    /// Returns the number of groups in a volume.
    #[must_use]
    pub fn groups(&self, volume: VolumeId) -> u64 {
        self.parts[usize::from(volume.0)].groups()
    }

    /// Returns the number of volume slots.
    #[must_use]
    pub fn volumes(&self) -> u16 {
        u16::try_from(self.parts.len()).expect("at most 16 volumes")
    }

    /// Returns a block's checksum. It is [`BlockSum::UNKNOWN`] while the page is evicted.
    #[must_use]
    pub fn sum(&self, volume: VolumeId, block: u64) -> BlockSum {
        let (page, at) = self.locate(volume, block);
        self.pages[page].sum(at)
    }

    /// Returns the first block in `range` whose checksum satisfies `predicate`. A uniform page is
    /// tested once with its checksum, and an evicted page once with `None`.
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

    /// Returns the first run of blocks in `range` that are recorded as non-zero, as (first block,
    /// number of blocks). Blocks of evicted pages count as non-zero.
    #[must_use]
    pub fn first_data(&self, volume: VolumeId, range: Range<u64>) -> Option<(u64, u64)> {
        let is_data = |sum| !matches!(sum, Some(BlockSum::ZERO | BlockSum::UNKNOWN));
        let end = range.end;
        let first = self.first(volume, range, is_data)?;
        let after = self.first(volume, first..end, |sum| !is_data(sum));
        Some((first, after.unwrap_or(end) - first))
    }

    /// Returns the first block in `range` whose checksum is known, or whose page is evicted.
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

    /// Returns the runs of groups that a record may have changed, each with the last such record.
    /// A uniform or evicted page is one run, so empty space costs little.
    pub fn changes(&self, volume: VolumeId) -> impl Iterator<Item = (Range<u64>, Seq)> {
        let part = &self.parts[usize::from(volume.0)];
        let pages = self.pages[part.first_page as usize..][..part.pages()].iter();
        let runs = pages
            .zip((0..).step_by(PAGE_GROUPS))
            .flat_map(move |(page, first)| {
                let length = PAGE_GROUPS / page.groups().len();
                let runs = std::iter::zip((first..).step_by(length), page.groups());
                runs.map(move |(from, changed)| {
                    (from..part.groups().min(from + length as u64), changed.seq())
                })
            });
        runs.filter(|(groups, seq)| !groups.is_empty() && *seq > Seq(0))
    }

    /// Returns the first marked group at or after `from`. All groups of an evicted page are marked.
    #[must_use]
    pub fn next_marked(&self, volume: VolumeId, from: u64) -> Option<u64> {
        let (groups, mut group) = (self.groups(volume), from);
        while group < groups {
            let (page, at) = self.locate_group(volume, group);
            let first = group - at as u64;
            if let Some(found) = self.pages[page].next_marked(at) {
                return Some(first + found as u64).filter(|found| *found < groups);
            }
            group = first + PAGE_GROUPS as u64;
        }
        None
    }

    /// Returns the oldest and the newest last-changed record in the page of `group`. For an evicted
    /// page, both are its upper bound.
    #[must_use]
    pub fn page_changes(&self, volume: VolumeId, group: u64) -> RangeInclusive<Seq> {
        let (page, _) = self.locate_group(volume, group);
        self.pages[page].oldest(self.extent_of(page).0)..=self.newest_of(page)
    }

    /// Whether the page of `group` is known to cover only zeroes.
    #[must_use]
    pub fn is_page_zero(&self, volume: VolumeId, group: u64) -> bool {
        self.pages[self.locate_group(volume, group).0].has_only(BlockSum::ZERO)
    }

    /// Notes in a staged table that the stores have the whole page of `group`, as of record `seq`.
    /// Returns `false`, and does nothing, if any of its groups has been staged.
    ///
    /// The page needs no write, because a restarted resync asks about every group again.
    pub fn pass_page(&mut self, volume: VolumeId, group: u64, seq: Seq) -> bool {
        assert_eq!(self.table, Table::Staged);
        let (page, _) = self.locate_group(volume, group);
        if !self.pages[page].has_only(BlockSum::UNKNOWN) {
            return false;
        }
        self.pages[page] = Contents::new(BlockSum::UNKNOWN, self.newest_of(page).max(seq));
        if self.on_disk[page] == OnDisk::Clean {
            self.on_disk[page] = OnDisk::Behind;
        }
        true
    }

    /// Returns whether a group is marked. The meaning depends on the table:
    ///
    /// - In the stores' table, the group is in doubt. Its checksums may be older than the store's
    ///   contents, so they are not reported until the blocks have been read.
    /// - In the staged table, the group did change, but for each block with an unknown checksum the
    ///   store already holds the right data.
    #[must_use]
    pub fn is_marked(&self, volume: VolumeId, group: u64) -> bool {
        let (page, at) = self.locate_group(volume, group);
        self.pages[page].group(at).is_marked()
    }

    /// Marks a group. See [`Self::is_marked`].
    pub fn mark(&mut self, volume: VolumeId, group: u64) {
        let (page, group) = self.locate_group(volume, group);
        self.change(page, Change::Mark { group });
    }

    /// Returns a block's checksum for comparison with another node's, without reading the block. It
    /// is [`BlockSum::UNKNOWN`] if the group is in doubt.
    #[must_use]
    pub fn sum_for_sure(&self, volume: VolumeId, block: u64) -> BlockSum {
        if self.is_marked(volume, block / GROUP_BLOCKS) {
            BlockSum::UNKNOWN
        } else {
            self.sum(volume, block)
        }
    }

    /// Applies `change` to a page. Returns whether it had any effect, and if so marks the page as
    /// dirty.
    fn change(&mut self, page: usize, change: Change) -> bool {
        let is_changed = self.edit(page, |contents| contents.apply(change));
        if is_changed {
            self.mark_dirty(page);
        }
        is_changed
    }

    /// Applies `change` to all pages. Returns whether it had any effect.
    fn change_all(&mut self, change: &Change) -> bool {
        (0..self.pages.len()).fold(false, |any, page| self.change(page, change.clone()) | any)
    }

    /// Marks a page as dirty, and adds its region to those written since the summary.
    fn mark_dirty(&mut self, page: usize) {
        if self.on_disk[page] != OnDisk::Dirty {
            self.on_disk[page] = OnDisk::Dirty;
            self.dirty_pages += 1;
        }
        self.dirty_from = self.dirty_from.min(page);
        self.note_page(page);
    }

    /// Makes a block's page dirty without a change, because its copy on disk may be damaged.
    pub(crate) fn touch(&mut self, volume: VolumeId, block: u64) {
        self.mark_dirty(self.locate(volume, block).0);
    }

    /// Sets one block's checksum, without changing its group's last-changed record.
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

    /// Sets the group's last-changed record to `seq`, even if that lowers it.
    pub fn set_changed(&mut self, volume: VolumeId, group: u64, seq: Seq) {
        let (page, group) = self.locate_group(volume, group);
        self.change(page, Change::Changed { group, seq });
    }

    /// Raises the group's last-changed record to `seq`. Never lowers it.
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

    /// Records that record `seq` wrote `blocks` blocks from `start`. `sum` gives each block's
    /// checksum.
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

    /// Records that record `seq` zeroed `blocks` blocks from `start`. This is efficient even for an
    /// entire volume.
    ///
    /// A page that has only zeroes stays unchanged, so a trim of empty space costs no write and no
    /// resync. The caller must first raise the groups of any write that it leaves out.
    pub fn zero(&mut self, volume: VolumeId, start: u64, blocks: u64, seq: Seq) {
        let (mut block, end) = (start, start + blocks);
        while block < end {
            let next = end.min((block + 1).next_multiple_of(PAGE_BLOCKS));
            if !self.is_page_zero(volume, block / GROUP_BLOCKS) {
                self.fill(volume, block..next, seq, BlockSum::ZERO);
            }
            block = next;
        }
    }

    /// Forgets the checksums of `blocks` blocks from `start`. This is efficient even for an entire
    /// volume. Returns whether any of them may have been known.
    pub fn forget_sums(&mut self, volume: VolumeId, start: u64, blocks: u64) -> bool {
        let (mut from, end) = (start, start + blocks);
        while let Some(known) = self.first_known(volume, from..end) {
            let page = known / PAGE_BLOCKS * PAGE_BLOCKS;
            from = end.min(page + PAGE_BLOCKS);
            self.fill(volume, page.max(start)..from, Seq(0), BlockSum::UNKNOWN);
        }
        from > start
    }

    /// Sets all `blocks` to the same checksum, as written by record `seq`.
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

    /// Returns whether no page is dirty. Page writes may still be in flight.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.dirty_pages == 0
    }

    /// Marks every group as in doubt, and as changed by `applied` or later. Used when any page may
    /// be outdated. All pages become dirty.
    pub fn doubt(&mut self, applied: Seq) {
        self.change_all(&Change::Doubt(applied));
    }

    /// Marks the groups that changed after record `known` as in doubt. Returns whether there are
    /// any.
    pub fn doubt_after(&mut self, known: Seq) -> bool {
        self.change_all(&Change::DoubtAfter(known))
    }

    /// Forgets the groups that changed after record `known`.
    pub fn forget_after(&mut self, known: Seq) {
        self.change_all(&Change::ForgetAfter(known));
    }

    /// Resets the last-changed record of every group to 0.
    pub fn forget_changes(&mut self) {
        self.change_all(&Change::ForgetChanges);
    }

    /// Returns the number of dirty pages.
    #[must_use]
    pub fn dirty_pages(&self) -> usize {
        self.dirty_pages
    }

    /// Returns the newest last-changed record of all groups.
    #[must_use]
    pub fn newest(&self) -> Seq {
        let all = (0..self.pages.len()).map(|page| self.newest_of(page));
        all.max().unwrap_or_default()
    }

    /// The newest record that changed any group of a page.
    fn newest_of(&self, page: usize) -> Seq {
        // Ignore the groups beyond the volume's end.
        self.pages[page].newest(self.extent_of(page).0)
    }

    /// Forgets all groups of the volumes whose bits are set in `volumes`.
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

    /// Forgets a group's checksums and its last-changed record.
    pub fn forget(&mut self, volume: VolumeId, group: u64) {
        let (page, group) = self.locate_group(volume, group);
        self.change(page, Change::Forget { group });
    }
}

mod contents;
mod digest;
pub mod lacking;
mod page;
mod regions;
mod residency;
mod summary;
#[cfg(test)]
mod tests;
mod writes;

use contents::{Change, Contents};
pub use digest::PageDigest;
pub(crate) use page::StoredPage;
use page::pages_of;
pub use page::{Found, PageRead, STRIPE_BYTES, STRIPE_PAGES, areas, file_bytes, new_areas, used};
pub use regions::Regions;
use residency::Residency;
pub use residency::{LATEST_GROUPS, PageAt, ends, spread};
use summary::Draft;
pub use summary::{PREVIOUS_SUMMARY_FILE, SUMMARY_FILE, SummaryAt, is_of_stop};
