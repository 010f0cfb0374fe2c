//! The table of checksums on disk: pages, where they are in the file, and what is made of one that is damaged.
//!
//! Each page has two slots. A version is written to the slot that does not hold the one before it, so a torn write leaves
//! the version before, and with that the replay from the applied floor makes the new one again. A page is written before the
//! floor moves past the records that changed it. A page that was never written means what a new node's table means.
//!
//! ```text
//! byte 0     magic, format, table, volume, page of the volume, version, checksum: 64 bytes
//! byte 64    56 groups: the record (8 bytes), 16 sums (4 bytes each)
//! ```

use std::mem::offset_of;
use std::ops::AddAssign;

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::contents::Changed;
use super::*;
use crate::io::disk::BlockRead;

const MAGIC: u64 = 0x534d_5553_4c50_5052; // "RPPLSUMS"

/// What was found when a table was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Found {
    /// Pages that were written at least once and are whole.
    pub whole: u32,
    /// Pages of which one slot is damaged: a write that a crash tore, which the replay makes again, or rot. After rot the
    /// sums may be older than the stores; whoever finds such a block asks a peer which of the two is right. So all of their
    /// groups count as changed by the last record that the stores have: a peer's copy that has that is the newest, and a
    /// peer that lacks it is given all of them.
    pub doubtful: u32,
    /// Pages that are lost: nothing is known of their blocks.
    pub lost: u32,
}

impl AddAssign for Found {
    fn add_assign(&mut self, more: Self) {
        self.whole += more.whole;
        self.doubtful += more.doubtful;
        self.lost += more.lost;
    }
}

/// A page that was read.
#[derive(Clone, Copy, Debug)]
pub struct PageRead {
    /// Whose page.
    pub volume: VolumeId,
    /// Where its slots are in the file, in bytes.
    pub slots: [u64; 2],
    /// In what state it is: that of a table of this page alone.
    pub found: Found,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy)]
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

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy)]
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

/// Pages of a stripe: as many of one volume lie together in the file. Stripes of the volumes take turns, so that pages keep their
/// places when a volume grows or another one comes.
pub const STRIPE_PAGES: u64 = 64;

/// Bytes that one slot of a stripe's pages has.
pub(super) const AREA_BYTES: u64 = STRIPE_PAGES * BLOCK_BYTES_U64;

/// Bytes of a stripe: two tables with two slots each.
pub const STRIPE_BYTES: u64 = 4 * AREA_BYTES;

/// Where a stripe of a volume is in the file.
fn stripe_offset(volume: u64, stripe: u64) -> u64 {
    (stripe * VOLUMES_MAX as u64 + volume) * STRIPE_BYTES
}

/// The stripes of volumes of these sizes in bytes: which volume's, and where in the file.
fn stripes(volumes: impl Iterator<Item = u64>) -> impl Iterator<Item = (u64, u64)> {
    (0..).zip(volumes).flat_map(|(volume, bytes)| {
        let count = u64::from(pages_of(bytes)).div_ceil(STRIPE_PAGES);
        (0..count).map(move |stripe| (volume, stripe_offset(volume, stripe)))
    })
}

/// Bytes of the file of checksums for volumes of these sizes in bytes, by their ids. Most of it are holes.
#[must_use]
pub fn file_bytes(volumes: impl Iterator<Item = u64>) -> u64 {
    let ends = stripes(volumes).map(|(_, offset)| offset + STRIPE_BYTES);
    ends.max().unwrap_or(0)
}

/// The ranges of the file that are used for volumes of these sizes: from where, and how many bytes.
pub fn used(volumes: impl Iterator<Item = u64>) -> impl Iterator<Item = (u64, u64)> {
    stripes(volumes).map(|(_, offset)| (offset, STRIPE_BYTES))
}

/// Those of them that are one table's.
pub fn areas(table: Table, volumes: impl Iterator<Item = u64>) -> impl Iterator<Item = (u64, u64)> {
    let from = u64::from(table.number()) * 2 * AREA_BYTES;
    stripes(volumes).map(move |(_, offset)| (offset + from, 2 * AREA_BYTES))
}

/// Where the pages are of the table of the stores that a volume of `bytes` has, and with `before` bytes has not.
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

impl SumTable {
    /// Reads a table. What can not be read, or does not verify, is not known; it counts as changed by the last record that
    /// the stores have, `applied`.
    pub fn load(
        table: Table,
        volumes: impl Iterator<Item = u64>,
        disk: &mut impl BlockRead,
        applied: Seq,
    ) -> (Self, Found) {
        Self::load_at_most(usize::MAX, table, volumes, disk, applied)
    }

    /// The same, and keeps no more pages than these in memory.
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
        loaded.read(disk, applied, None, |page| found += page.found);
        (loaded, found)
    }

    /// The same, and tells of each page in what state it is.
    pub fn load_each(
        table: Table,
        volumes: impl Iterator<Item = u64>,
        disk: &mut impl BlockRead,
        applied: Seq,
        report: impl FnMut(PageRead),
    ) -> Self {
        let mut loaded = Self::new(table, volumes);
        loaded.read(disk, applied, None, report);
        loaded
    }

    /// Reads all pages, or those alone that may be in some regions.
    pub(super) fn read(
        &mut self,
        disk: &mut impl BlockRead,
        applied: Seq,
        regions: Option<&Regions>,
        mut report: impl FnMut(PageRead),
    ) {
        let pages = self.versions.len();
        let mut slots = [vec![0; AREA_BYTES as usize], vec![0; AREA_BYTES as usize]];
        let (mut first, mut hole) = (0, 0..0);
        while first < pages {
            // What lies together: a stripe of a volume.
            let part = &self.parts[self.part_of(first)];
            let (of_part, at) = (part.pages(), first - part.first_page as usize);
            let count = (STRIPE_PAGES as usize - at % STRIPE_PAGES as usize).min(of_part - at);
            let length = count * BLOCK_BYTES;
            if let Some(regions) = regions {
                if !self.any_within(first..first + count, regions) {
                    first += count;
                    continue;
                }
                // What the summary says of them is out of date.
                self.pages[first..first + count]
                    .fill(Contents::new(self.table.unwritten(), Seq(0)));
                self.versions[first..first + count].fill(0);
            }
            // Most of a large volume may never have been written. To ask for the next data can take as long as there are holes.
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

    /// Reads pages of one slot; what the disk does not give is read page by page, and is filled with ones if it is not
    /// given so either.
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
        let area = u64::from(self.table.number()) * 2 + slot as u64;
        stripe_offset(part as u64, page / STRIPE_PAGES)
            + area * AREA_BYTES
            + page % STRIPE_PAGES * BLOCK_BYTES_U64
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
        // What is staged can be had again. An older version of that must not be taken for the newest: blocks would be missed. (Of the image
        // it is known how many versions there have to be.)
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
                    // The one that is damaged may be the newer one: then any of its groups may have changed since.
                    self.pages[page].apply(Change::Doubt(applied));
                    self.on_disk[page] = OnDisk::Behind;
                }
            }
            None if damaged == 0 => {}
            // The first version that was ever written goes to slot 1: torn, it leaves a page that was never written.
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

    /// A slot of a page, if it is one.
    fn checked<'a>(&self, page: usize, bytes: &'a [u8]) -> Option<&'a RawPage> {
        let (raw, part) = (RawPage::ref_from_bytes(bytes).ok()?, self.part_of(page));
        let place = page - self.parts[part].first_page as usize;
        (raw.magic.get() == MAGIC
            && raw.checksum.get() == checksum(bytes)
            && raw.format.get() == SUMS_VERSION
            && raw.table == self.table.number()
            && usize::from(raw.volume.get()) == part
            && raw.page.get() == place as u64
            && raw.version.get() > 0
            && raw.version.get() <= NUMBER_MAX
            && raw
                .groups
                .iter()
                .all(|group| group.changed().seq() <= Seq(NUMBER_MAX)))
        .then_some(raw)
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

    /// Takes a page from its newest version, or from any older one. `false` if this is none.
    pub(super) fn take_version(&mut self, page: usize, block: &[u8], older: bool) -> bool {
        let raw = self.checked(page, block);
        let wanted = raw.filter(|raw| older || raw.version.get() == self.versions[page]);
        wanted.inspect(|raw| self.take_page(page, raw)).is_some()
    }

    /// The next page to be written: it counts as written from now on. Encodes it into `block` and returns its place in the
    /// file.
    ///
    /// # Panics
    /// If `block` is no block.
    pub fn take_dirty(&mut self, block: &mut [u8]) -> Option<u64> {
        let written = self.take_dirty_or(block, |_| false)?;
        Some(written.offset)
    }

    /// The same for a table of which pages are on the disk only. Those have to be read back first: `fetch` is asked for them, and says whether
    /// others can come as well.
    ///
    /// # Panics
    /// If `block` is no block.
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
        let mut raw =
            RawPage::read_from_bytes(&[0; BLOCK_BYTES]).expect("the length is the type's own");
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
            for (block, raw) in (first..last).zip(&mut raw.sums) {
                *raw = U32::new(contents.sum(block).0);
            }
        }
        raw.checksum = U32::new(checksum(raw.as_bytes()));
        block.copy_from_slice(raw.as_bytes());
    }
}
