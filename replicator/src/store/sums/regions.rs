//! Tracks the regions of the checksum table that were written since its last summary.
//!
//! A start after a crash reads these regions, and takes the rest from the summary. The superblock
//! lists a region before any of its pages is written.

use std::ops::Range;

use zerocopy::little_endian::U64;

use super::{OnDisk, PageAt, SumTable};
use crate::types::*;

/// The number of regions in a table. The number of pages per region depends on the table's size.
const REGIONS: usize = 2048;

const WORDS: usize = REGIONS / 64;

/// The number of pages whose transfer takes about as long as the latency of one read.
const READ_PAGES: usize = 16;

/// A set of regions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Regions([u64; WORDS]);

impl Regions {
    /// The empty set.
    pub const NONE: Self = Self([0; WORDS]);

    /// All regions.
    pub(super) const ALL: Self = Self([u64::MAX; WORDS]);

    /// Adds a region. Returns `true` if it was not in the set.
    fn add(&mut self, region: usize) -> bool {
        let (word, bit) = (&mut self.0[region / 64], 1 << (region % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    fn has(&self, region: usize) -> bool {
        self.0[region / 64] >> (region % 64) & 1 == 1
    }

    /// Returns the encoding that the superblock stores.
    #[must_use]
    pub fn to_raw(&self) -> [U64; WORDS] {
        self.0.map(U64::new)
    }

    /// Decodes the result of [`Regions::to_raw`].
    #[must_use]
    pub fn from_raw(raw: &[U64; WORDS]) -> Self {
        Self(raw.map(U64::get))
    }
}

impl SumTable {
    fn region_of(&self, page: usize) -> usize {
        page * REGIONS / self.pages.len()
    }

    /// Returns the pages of `regions`, in order. Ranges are joined if the gap costs less than a
    /// further read.
    pub(super) fn pages_in(&self, regions: Regions) -> impl Iterator<Item = Range<usize>> + use<> {
        let pages = self.pages.len();
        let first_page = move |region: usize| (region * pages).div_ceil(REGIONS);
        let regions = (0..REGIONS).filter(move |region| regions.has(*region));
        let mut ranges = regions
            .map(move |region| first_page(region)..first_page(region + 1))
            .peekable();
        std::iter::from_fn(move || {
            let mut joined = ranges.next()?;
            while let Some(next) = ranges.next_if(|next| next.start <= joined.end + READ_PAGES) {
                joined.end = next.end;
            }
            Some(joined)
        })
    }

    /// Returns the cost of reading both slots of the pages in `regions`, in bytes.
    pub(super) fn cost_bytes(&self, regions: Regions) -> u64 {
        let pages = self.pages_in(regions).map(|pages| pages.len() + READ_PAGES);
        pages.sum::<usize>() as u64 * 2 * BLOCK_BYTES_U64
    }

    /// Adds the region of a page that is about to be written.
    pub(super) fn note_page(&mut self, page: usize) {
        let region = self.region_of(page);
        if let Some(draft) = &mut self.draft {
            draft.at.written.add(region);
        }
        if let Some(written) = &mut self.written {
            self.written_grew |= written.add(region);
        }
    }

    /// Returns the regions of the pages that differ from the disk, or whose write is `unflushed`. A
    /// start must read these instead of trusting the summary.
    pub(super) fn regions_to_write(&self, unflushed: &[PageAt]) -> Regions {
        let mut regions = Regions::NONE;
        let differing = (0..self.pages.len()).filter(|&page| self.on_disk[page] != OnDisk::Clean);
        let unflushed = unflushed.iter().filter(|at| at.table == self.table);
        for page in differing.chain(unflushed.map(|at| at.page)) {
            regions.add(self.region_of(page));
        }
        regions
    }

    /// Returns the regions written since the summary, if the set has grown since the last call. No
    /// page in them may be written before the superblock lists them.
    pub fn take_new_regions(&mut self) -> Option<Regions> {
        let grew = std::mem::take(&mut self.written_grew);
        self.written.filter(|_| grew)
    }
}
