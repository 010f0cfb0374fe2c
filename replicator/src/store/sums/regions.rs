//! Which parts of the table of checksums were written to since a summary of it was left: a start after a crash reads those, and takes the rest
//! from the summary. The superblock names a region before the first page of it is written.

use zerocopy::little_endian::U64;

use super::{OnDisk, SumTable};

/// A table has so many regions, of as many pages each as it takes.
const REGIONS: usize = 2048;

const WORDS: usize = REGIONS / 64;

/// Some regions of a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Regions([u64; WORDS]);

impl Regions {
    /// None.
    pub const NONE: Self = Self([0; WORDS]);

    /// Adds one. `true` if it was not in there.
    fn add(&mut self, region: usize) -> bool {
        let (word, bit) = (&mut self.0[region / 64], 1 << (region % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    fn has(&self, region: usize) -> bool {
        self.0[region / 64] >> (region % 64) & 1 == 1
    }

    /// As the superblock has them.
    #[must_use]
    pub fn to_raw(&self) -> [U64; WORDS] {
        self.0.map(U64::new)
    }

    /// Reads what [`Regions::to_raw`] gave.
    #[must_use]
    pub fn from_raw(raw: &[U64; WORDS]) -> Self {
        Self(raw.map(U64::get))
    }
}

impl SumTable {
    fn region_of(&self, page: usize) -> usize {
        page * REGIONS / self.pages.len()
    }

    /// Whether any of some pages are in one of these regions.
    pub(super) fn any_within(&self, pages: std::ops::Range<usize>, regions: &Regions) -> bool {
        let (first, last) = (self.region_of(pages.start), self.region_of(pages.end - 1));
        (first..=last).any(|region| regions.has(region))
    }

    /// A page is to be written.
    pub(super) fn note_page(&mut self, page: usize) {
        let region = self.region_of(page);
        if let Some(draft) = &mut self.draft {
            draft.at.written.add(region);
        }
        if let Some(written) = &mut self.written {
            self.written_grew |= written.add(region);
        }
    }

    /// The regions of which a start has to see for itself what the disk has.
    pub(super) fn regions_to_write(&self) -> Regions {
        let mut regions = Regions::NONE;
        for page in (0..self.pages.len()).filter(|&page| self.on_disk[page] != OnDisk::Clean) {
            regions.add(self.region_of(page));
        }
        regions
    }

    /// The regions written to since the summary, if there are more than when this was asked last. No page of them may be written before the
    /// superblock has them.
    pub fn take_new_regions(&mut self) -> Option<Regions> {
        let grew = std::mem::take(&mut self.written_grew);
        self.written.filter(|_| grew)
    }
}
