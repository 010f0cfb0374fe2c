//! The checksum table on disk: the page format, the file layout, and the handling of damaged pages.
//!
//! Each page has two slots, and its versions alternate between them. A torn write therefore leaves
//! the previous version intact, and the replay from the applied floor recreates the new one. For
//! that to work, a page is written before the floor passes the records that changed it. A page that
//! was never written has the contents of a blank table.
//!
//! ```text
//! byte 0     magic, format, table, checksum, version, volume, page of the volume: 64 bytes
//! byte 64    56 groups: the last-changed record (8 bytes), 16 checksums (4 bytes each)
//! ```

use std::mem::offset_of;
use std::ops::AddAssign;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::contents::Changed;
use super::*;
use crate::io::disk::BlockRead;

const MAGIC: u64 = 0x534d_5553_4c50_5052; // "RPPLSUMS"

/// The numbers of pages in each state, counted while a table is loaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Found {
    /// The pages that have an intact version.
    pub whole: u32,
    /// The pages with one damaged slot. The cause is either a torn write, which the replay repeats,
    /// or corruption.
    ///
    /// After corruption, the checksums may be older than the stores, so a node that finds a
    /// mismatch asks a peer which side is right. All groups of such a page count as changed by the
    /// last applied record. A peer that has this record then has the newest data, and a peer that
    /// lacks it is sent all of these groups.
    pub doubtful: u32,
    /// The pages without a usable version. Their checksums are unknown.
    pub lost: u32,
}

impl AddAssign for Found {
    fn add_assign(&mut self, more: Self) {
        self.whole += more.whole;
        self.doubtful += more.doubtful;
        self.lost += more.lost;
    }
}

/// The result of loading one page.
#[derive(Clone, Copy, Debug)]
pub struct PageRead {
    /// The page's volume.
    pub volume: VolumeId,
    /// The byte offsets of the page's two slots in the file.
    pub slots: [u64; 2],
    /// The page's state, counted as for a table of only this page.
    pub found: Found,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy, Debug)]
#[repr(C)]
struct RawGroup {
    changed: U64,
    sums: [U32; GROUP_SUMS],
}

impl RawGroup {
    fn changed(&self) -> Changed {
        Changed(self.changed.get())
    }
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy, Debug)]
#[repr(C)]
struct RawPage {
    magic: U64,
    format: U16,
    table: u8,
    reserved0: u8,
    checksum: U32,
    version: U64,
    volume: U16,
    reserved1: [u8; 6],
    page: U64,
    reserved2: [u8; 24],
    groups: [RawGroup; PAGE_GROUPS],
}
const _: () = assert!(size_of::<RawPage>() == BLOCK_BYTES);
const _: () = {
    assert!(offset_of!(RawPage, format) == 8);
    assert!(offset_of!(RawPage, table) == 10);
    assert!(offset_of!(RawPage, checksum) == CHECKSUM_AT);
    assert!(offset_of!(RawPage, version) == 16);
    assert!(offset_of!(RawPage, volume) == 24);
    assert!(offset_of!(RawPage, page) == 32);
    assert!(offset_of!(RawPage, groups) == 64);
};
const CHECKSUM_AT: usize = 12;

fn checksum(block: &[u8]) -> u32 {
    crate::checksum::with_field_at(block, CHECKSUM_AT)
}

/// The number of pages in a stripe, a run of one volume's pages in the file. The volumes' stripes
/// are interleaved, so pages keep their offsets when a volume grows or is added.
pub const STRIPE_PAGES: u64 = 64;

/// The size of an area, which holds one slot of each page in a stripe.
pub(super) const AREA_BYTES: u64 = STRIPE_PAGES * BLOCK_BYTES_U64;

/// The size of a stripe in bytes: two tables with two slots each.
pub const STRIPE_BYTES: u64 = 4 * AREA_BYTES;

/// Returns the file offset of a volume's stripe.
fn stripe_offset(volume: u64, stripe: u64) -> u64 {
    (stripe * VOLUMES_MAX as u64 + volume) * STRIPE_BYTES
}

/// Returns the stripes of volumes of these sizes in bytes, as (volume, file offset).
fn stripes(volumes: impl Iterator<Item = u64>) -> impl Iterator<Item = (u64, u64)> {
    (0..).zip(volumes).flat_map(|(volume, bytes)| {
        let count = u64::from(pages_of(bytes)).div_ceil(STRIPE_PAGES);
        (0..count).map(move |stripe| (volume, stripe_offset(volume, stripe)))
    })
}

/// Returns the length of the checksum file for volumes of these sizes in bytes, given by slot. The
/// file is mostly holes.
#[must_use]
pub fn file_bytes(volumes: impl Iterator<Item = u64>) -> u64 {
    let ends = stripes(volumes).map(|(_, offset)| offset + STRIPE_BYTES);
    ends.max().unwrap_or(0)
}

/// Returns the file ranges that volumes of these sizes use, as (offset, length) in bytes.
pub fn used(volumes: impl Iterator<Item = u64>) -> impl Iterator<Item = (u64, u64)> {
    stripes(volumes).map(|(_, offset)| (offset, STRIPE_BYTES))
}

/// Like [`used`], but returns only the ranges of one table.
pub fn areas(table: Table, volumes: impl Iterator<Item = u64>) -> impl Iterator<Item = (u64, u64)> {
    let from = u64::from(table.number()) * 2 * AREA_BYTES;
    stripes(volumes).map(move |(_, offset)| (offset + from, 2 * AREA_BYTES))
}

/// Returns the file ranges of the pages that the stores' table gains when `volume` grows from
/// `before` to `bytes` bytes.
pub fn new_areas(volume: VolumeId, before: u64, bytes: u64) -> impl Iterator<Item = (u64, u64)> {
    let (mut from, end) = (u64::from(pages_of(before)), u64::from(pages_of(bytes)));
    std::iter::from_fn(move || {
        if from >= end {
            return None;
        }
        let (stripe, first) = (from / STRIPE_PAGES, from % STRIPE_PAGES);
        let count = (STRIPE_PAGES - first).min(end - from);
        from += count;
        let offset = stripe_offset(u64::from(volume.0), stripe) + first * BLOCK_BYTES_U64;
        Some((offset, count * BLOCK_BYTES_U64))
    })
    .flat_map(|(offset, bytes)| [(offset, bytes), (offset + AREA_BYTES, bytes)])
}

pub(super) fn pages_of(bytes: u64) -> u32 {
    u32::try_from((bytes / BLOCK_BYTES_U64).div_ceil(PAGE_BLOCKS))
        .expect("a volume has less than 2^32 pages")
}

/// Returns the file offset of one slot of a volume's page.
fn slot_offset(table: Table, volume: usize, page: u64, slot: usize) -> u64 {
    let area = u64::from(table.number()) * 2 + slot as u64;
    stripe_offset(volume as u64, page / STRIPE_PAGES)
        + area * AREA_BYTES
        + page % STRIPE_PAGES * BLOCK_BYTES_U64
}

/// Returns `bytes` as a raw page if they are an intact version of a volume's page.
fn checked(table: Table, volume: usize, page: u64, bytes: &[u8]) -> Option<&RawPage> {
    let raw = RawPage::ref_from_bytes(bytes).ok()?;
    let mut groups = raw.groups.iter();
    (raw.magic.get() == MAGIC
        && raw.checksum.get() == checksum(bytes)
        && raw.format.get() == SUMS_VERSION
        && raw.table == table.number()
        && usize::from(raw.volume.get()) == volume
        && raw.page.get() == page
        && (1..=NUMBER_MAX).contains(&raw.version.get())
        && groups.all(|group| group.changed().seq() <= Seq(NUMBER_MAX)))
    .then_some(raw)
}

/// One page of the stores' table, for a process that has no table in memory.
#[derive(Debug)]
pub(crate) struct StoredPage(Option<Box<RawPage>>);

impl StoredPage {
    /// Returns the file offset of one slot of a volume's page.
    pub(crate) fn offset(volume: VolumeId, page: u64, slot: usize) -> u64 {
        slot_offset(Table::Stores, usize::from(volume.0), page, slot)
    }

    /// Takes the newest intact version from the readable slots of a volume's page.
    pub(crate) fn decode(volume: VolumeId, page: u64, slots: [Option<&[u8]>; 2]) -> Self {
        let versions = (0..2).filter_map(|slot| match slots[slot]? {
            // A page's first version goes to slot 1, so a blank slot 0 is its version 0.
            bytes if slot == 0 && is_zero(bytes) => RawPage::ref_from_bytes(bytes).ok(),
            bytes => checked(Table::Stores, usize::from(volume.0), page, bytes),
        });
        Self(
            versions
                .max_by_key(|raw| raw.version.get())
                .copied()
                .map(Box::new),
        )
    }

    /// Returns a block's checksum and its group's last-changed record, unless the page is damaged
    /// or the block is [disowned](BlockSum::is_disowned).
    pub(crate) fn entry(&self, block: u64) -> Option<(BlockSum, Seq)> {
        let at = index(block % PAGE_BLOCKS);
        let group = &self.0.as_ref()?.groups[at / GROUP_SUMS];
        let (sum, changed) = (
            BlockSum(group.sums[at % GROUP_SUMS].get()),
            group.changed().seq(),
        );
        (!sum.is_disowned(changed)).then_some((sum, changed))
    }

    /// Whether some blocks of this page have been zeroes since record `since`, or longer.
    pub(crate) fn has_zeroes(&self, mut blocks: Range<u64>, since: Seq) -> bool {
        let Some(raw) = &self.0 else { return false };
        let is_zero = |(sum, changed)| sum == BlockSum::ZERO && changed <= since;
        raw.version.get() == 0 || blocks.all(|block| self.entry(block).is_some_and(is_zero))
    }
}

impl SumTable {
    /// Loads a table. The checksums of an unreadable or corrupt page are unknown, and its groups
    /// count as changed by `applied`, the last applied record.
    pub fn load(
        table: Table,
        volumes: impl Iterator<Item = u64>,
        disk: &mut impl BlockRead,
        applied: Seq,
    ) -> (Self, Found) {
        Self::load_at_most(usize::MAX, table, volumes, disk, applied)
    }

    /// Like [`Self::load`], but limits the cache to `pages` pages.
    pub fn load_at_most(
        pages: usize,
        table: Table,
        volumes: impl Iterator<Item = u64>,
        disk: &mut impl BlockRead,
        applied: Seq,
    ) -> (Self, Found) {
        let mut found = Found::default();
        let mut loaded = Self::new(table, volumes);
        loaded.keep_at_most(pages);
        loaded.read(disk, applied, Regions::ALL, |page| found += page.found);
        (loaded, found)
    }

    /// Like [`Self::load`], but reports the state of each page to a callback.
    pub fn load_each(
        table: Table,
        volumes: impl Iterator<Item = u64>,
        disk: &mut impl BlockRead,
        applied: Seq,
        report: impl FnMut(PageRead),
    ) -> Self {
        let mut loaded = Self::new(table, volumes);
        loaded.read(disk, applied, Regions::ALL, report);
        loaded
    }

    /// Reads the pages of `regions`.
    pub(super) fn read(
        &mut self,
        disk: &mut impl BlockRead,
        applied: Seq,
        regions: Regions,
        mut report: impl FnMut(PageRead),
    ) {
        for pages in self.pages_in(regions) {
            self.read_pages(disk, applied, pages, &mut report);
        }
    }

    fn read_pages(
        &mut self,
        disk: &mut impl BlockRead,
        applied: Seq,
        pages: Range<usize>,
        mut report: impl FnMut(PageRead),
    ) {
        // A summary is out of date for these pages.
        self.pages[pages.clone()].fill(Contents::new(self.table.unwritten(), Seq(0)));
        self.versions[pages.clone()].fill(0);
        let mut slots = [vec![0; AREA_BYTES as usize], vec![0; AREA_BYTES as usize]];
        let (mut first, mut hole) = (pages.start, 0..0);
        while first < pages.end {
            // Read one stripe at a time, because its pages are contiguous.
            let part = &self.parts[self.part_of(first)];
            let (of_part, at) = (part.pages(), first - part.first_page as usize);
            let count = (STRIPE_PAGES as usize - at % STRIPE_PAGES as usize)
                .min(of_part - at)
                .min(pages.end - first);
            let length = count * BLOCK_BYTES;
            // Skip holes, because most of a large volume may never have been written. Remember the
            // last hole, because the time to find the next data grows with its length.
            let is_blank = [0, 1].iter().all(|&slot| {
                let from = self.slot_offset(first, slot);
                let end = from + length as u64;
                if from < hole.start || hole.end < end {
                    hole = from..disk.next_data(from).unwrap_or(u64::MAX);
                }
                end <= hole.end
            });
            for (slot, bytes) in slots.iter_mut().enumerate().filter(|_| !is_blank) {
                self.read_slots(disk, slot, first, &mut bytes[..length]);
            }
            for n in 0..count {
                let at = n * BLOCK_BYTES..(n + 1) * BLOCK_BYTES;
                let found = if is_blank {
                    Found::default()
                } else {
                    let two = [&slots[0][at.clone()], &slots[1][at]];
                    self.load_page(first + n, two, applied)
                };
                report(PageRead {
                    volume: VolumeId(
                        u16::try_from(self.part_of(first + n)).expect("at most 16 volumes"),
                    ),
                    slots: [0, 1].map(|slot| self.slot_offset(first + n, slot)),
                    found,
                });
            }
            first += count;
            self.keep_newest(first);
        }
    }

    /// Reads one slot of consecutive pages. If the read fails, retries page by page, and fills each
    /// unreadable page with ones so that it counts as damaged.
    fn read_slots(&self, disk: &mut impl BlockRead, slot: usize, first: usize, into: &mut [u8]) {
        let offset = |page| self.slot_offset(page, slot);
        if disk.read(offset(first), into).is_ok() {
            return;
        }
        for (page, block) in (first..).zip(into.chunks_exact_mut(BLOCK_BYTES)) {
            if disk.read(offset(page), block).is_err() {
                block.fill(0xff);
            }
        }
    }

    pub(super) fn slot_offset(&self, page: usize, slot: usize) -> u64 {
        let part = self.part_of(page);
        let page = (page - self.parts[part].first_page as usize) as u64;
        slot_offset(self.table, part, page, slot)
    }

    fn load_page(&mut self, page: usize, slots: [&[u8]; 2], applied: Seq) -> Found {
        let raws = slots.map(|bytes| self.checked(page, bytes));
        let damaged =
            std::iter::zip(slots, raws).filter(|(bytes, raw)| raw.is_none() && !is_zero(bytes));
        let (damaged, is_of_stores) = (damaged.count(), self.table == Table::Stores);
        let best = raws
            .into_iter()
            .zip(0..)
            .filter_map(|(raw, slot)| raw.filter(|raw| raw.version.get() % 2 == slot));
        // Never fall back to an older version of a staged page, because the resync would miss
        // blocks. Staged data can be fetched again instead. (For `Table::Image`, the superblock's
        // count of page writes reveals an older version.)
        let best = best
            .max_by_key(|raw| raw.version.get())
            .filter(|_| damaged == 0 || self.table != Table::Staged);
        let mut found = Found::default();
        match best {
            Some(raw) => {
                found.whole = 1;
                found.doubtful = u32::from(damaged > 0);
                self.take_page(page, raw);
                if damaged > 0 && is_of_stores {
                    // The damaged slot may have held the newer version, so any group may have
                    // changed since.
                    self.pages[page].apply(Change::Doubt(applied));
                    self.on_disk[page] = OnDisk::Behind;
                }
            }
            None if damaged == 0 => {}
            // A page's first version goes to slot 1. If that write was torn, the page counts as
            // never written.
            None if damaged == 1 && is_zero(slots[0]) && is_of_stores => {
                found.doubtful = 1;
                self.pages[page].apply(Change::Doubt(applied));
            }
            None => {
                found.lost = 1;
                self.pages[page] = Contents::new(BlockSum::UNKNOWN, applied);
                self.versions[page] = 2;
                self.lost.push(page);
            }
        }
        found
    }

    /// Returns `bytes` as a raw page if they are an intact version of `page`.
    fn checked<'a>(&self, page: usize, bytes: &'a [u8]) -> Option<&'a RawPage> {
        let part = self.part_of(page);
        let place = page - self.parts[part].first_page as usize;
        checked(self.table, part, place as u64, bytes)
    }

    fn take_page(&mut self, page: usize, raw: &RawPage) {
        let (groups, blocks) = self.extent_of(page);
        let mut contents = Contents::new(self.table.unwritten(), Seq(0));
        let each = contents.per_block();
        for (changed, raw) in each.changed[..groups].iter_mut().zip(&raw.groups) {
            *changed = raw.changed();
        }
        let sums = raw.groups.iter().flat_map(|group| &group.sums);
        for (sum, raw) in each.sums[..blocks].iter_mut().zip(sums) {
            *sum = BlockSum(raw.get());
        }
        contents.compact();
        self.edit(page, |page| *page = contents);
        self.versions[page] = raw.version.get();
    }

    /// Loads a page from `block`, which must hold the newest version, or any version if `older` is
    /// set. Returns `false` if it does not.
    pub(super) fn take_version(&mut self, page: usize, block: &[u8], older: bool) -> bool {
        let raw = self.checked(page, block);
        let wanted = raw.filter(|raw| older || raw.version.get() == self.versions[page]);
        wanted.inspect(|raw| self.take_page(page, raw)).is_some()
    }

    /// Encodes the next dirty page into `block`, and returns its file offset. The page counts as
    /// written from now on.
    ///
    /// # Panics
    /// If `block` is not exactly one block long.
    pub fn take_dirty(&mut self, block: &mut [u8]) -> Option<u64> {
        let written = self.take_dirty_or(block, |_| false)?;
        Some(written.offset)
    }

    /// Like [`Self::take_dirty`], for a table with evicted pages. An evicted dirty page must be
    /// loaded before it can be written, so it is passed to `fetch`, which returns whether it can
    /// accept more pages.
    ///
    /// # Panics
    /// If `block` is not exactly one block long.
    pub fn take_dirty_or(
        &mut self,
        block: &mut [u8],
        mut fetch: impl FnMut(PageAt) -> bool,
    ) -> Option<PageAt> {
        assert_eq!(block.len(), BLOCK_BYTES);
        let (mut from, mut first_left) = (self.dirty_from, None);
        while self.dirty_pages > 0 {
            let mut rest = self.on_disk[from..].iter();
            let Some(next) = rest.position(|p| *p == OnDisk::Dirty) else {
                break;
            };
            let page = from + next;
            from = page + 1;
            if self.pages[page].is_evicted() {
                first_left.get_or_insert(page);
                if fetch(self.at(page)) {
                    continue;
                }
                break;
            }
            self.dirty_from = first_left.unwrap_or(from);
            self.on_disk[page] = OnDisk::Clean;
            self.dirty_pages -= 1;
            self.versions[page] += 1;
            self.encode(page, self.versions[page], block);
            return Some(self.at(page));
        }
        self.dirty_from = first_left.unwrap_or(self.on_disk.len());
        None
    }

    fn encode(&self, page: usize, version: u64, block: &mut [u8]) {
        let (groups, blocks) = self.extent_of(page);
        let (index, contents) = (self.part_of(page), &self.pages[page]);
        let part = &self.parts[index];
        block.fill(0);
        let raw = RawPage::mut_from_bytes(block).expect("a page is one block");
        raw.magic = U64::new(MAGIC);
        raw.format = U16::new(SUMS_VERSION);
        raw.table = self.table.number();
        raw.version = U64::new(version);
        raw.volume = U16::new(u16::try_from(index).expect("at most 16 volumes"));
        raw.page = U64::new((page - part.first_page as usize) as u64);
        for (group, raw) in raw.groups[..groups].iter_mut().enumerate() {
            raw.changed = U64::new(contents.group(group).0);
            let first = group * GROUP_SUMS;
            let last = (first + GROUP_SUMS).min(blocks);
            let raw = &mut raw.sums[..last - first];
            if let Contents::PerBlock(per_block) = contents {
                let pairs = raw.iter_mut().zip(&per_block.sums[first..last]);
                pairs.for_each(|(raw, sum)| *raw = U32::new(sum.0));
            } else {
                raw.fill(U32::new(contents.sum(first).0));
            }
        }
        raw.checksum = U32::new(checksum(raw.as_bytes()));
    }
}
