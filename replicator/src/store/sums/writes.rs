//! How often pages were written, all together: the superblock has that number, and a start that finds fewer knows that the disk has lost some.
//!
//! A crash may come while records are applied. Then some pages have what the stores do not count as having: they are *ahead*, and were written
//! once more than the number says. Without a look at that, such a page would make up for one that is lost.

use super::*;

impl SumTable {
    /// Whether a record after this one has changed a page that was written.
    fn is_ahead(&self, page: usize, applied: Seq) -> bool {
        self.versions[page] > 0 && self.newest_of(page) > applied
    }

    /// How often pages were written.
    #[must_use]
    pub fn written(&self) -> u64 {
        total(&self.versions)
    }

    /// How often until the stores were at a record. Looks at all pages.
    pub fn count_written(&mut self, applied: Seq) -> u64 {
        let pages = 0..self.pages.len();
        self.ahead = pages.filter(|p| self.is_ahead(*p, applied)).collect();
        self.written() - self.ahead.len() as u64
    }

    /// The same for a later record, when nothing but applied records has changed a page since. No page gets ahead by those: so it looks at the ones
    /// that were, and is quick enough for each apply.
    pub fn written_by(&mut self, applied: Seq) -> u64 {
        let mut ahead = std::mem::take(&mut self.ahead);
        ahead.retain(|page| self.is_ahead(*page, applied));
        self.ahead = ahead;
        self.written() - self.ahead.len() as u64
    }

    /// The same for a table of which so many bytes of each volume are kept.
    #[must_use]
    pub fn written_within(&self, kept: &[u64], applied: Seq) -> u64 {
        let pages = || {
            self.parts.iter().zip(kept).flat_map(|(part, bytes)| {
                let first = part.first_page as usize;
                first..first + (pages_of(*bytes) as usize).min(part.pages())
            })
        };
        let ahead = pages().filter(|page| self.is_ahead(*page, applied));
        total(pages().map(|page| &self.versions[page])) - ahead.count() as u64
    }

    /// Pages that are lost may be there again one day, if the disk only did not give them: what is written next in their place
    /// has to be newer. All pages together were written `written` times before, or a few times more, so none was oftener.
    pub fn outnumber(&mut self, written: u64) {
        for page in std::mem::take(&mut self.lost) {
            self.versions[page] = (written + 6) & !1;
            self.mark_dirty(page);
        }
    }
}

/// The sum of versions. No disk gets near the bound; a page that says so must not overflow what is computed from it.
fn total<'a>(versions: impl IntoIterator<Item = &'a u64>) -> u64 {
    let add = |sum: u64, version: &u64| sum.saturating_add(*version);
    versions.into_iter().fold(0, add).min(NUMBER_MAX / 2)
}
