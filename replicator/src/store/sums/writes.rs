//! Counts the total number of page writes. The superblock stores this count, so a start that finds
//! a lower one detects that the disk has lost writes.
//!
//! A crash during an apply can leave pages that reflect records beyond the applied floor. Such a
//! page is *ahead*: it was written once more than the superblock's count includes. The count
//! excludes that extra write, which could otherwise hide a lost one.

use super::*;

impl SumTable {
    /// Returns whether a page has been written, and was changed by a record after `applied`.
    fn is_ahead(&self, page: usize, applied: Seq) -> bool {
        self.versions[page] > 0 && self.newest_of(page) > applied
    }

    /// Returns the total number of page writes.
    #[must_use]
    pub fn written(&self) -> u64 {
        total(&self.versions)
    }

    /// Returns the number of page writes up to record `applied`. Examines every page.
    pub fn count_written(&mut self, applied: Seq) -> u64 {
        let pages = 0..self.pages.len();
        self.ahead = pages.filter(|p| self.is_ahead(*p, applied)).collect();
        self.written() - self.ahead.len() as u64
    }

    /// Like [`Self::count_written`], but fast enough for every apply.
    ///
    /// Requires that only applied records have changed pages since the last full count. Such
    /// records put no page ahead, so only the pages that were already ahead are examined.
    pub fn written_by(&mut self, applied: Seq) -> u64 {
        let mut ahead = std::mem::take(&mut self.ahead);
        ahead.retain(|page| self.is_ahead(*page, applied));
        self.ahead = ahead;
        self.written() - self.ahead.len() as u64
    }

    /// Like [`Self::count_written`], but counts only the pages for the first `kept` bytes of each
    /// volume.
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

    /// Gives each lost page a version above any that it can have had, and marks it as dirty.
    ///
    /// A page that was merely unreadable may reappear later, so its replacement must be newer. All
    /// pages together were written at most a few times more than `written`, which bounds the
    /// version of any one page.
    pub fn outnumber(&mut self, written: u64) {
        for page in std::mem::take(&mut self.lost) {
            self.versions[page] = (written + 6) & !1;
            self.mark_dirty(page);
        }
    }
}

/// Returns the sum of `versions`, capped so that a corrupt version cannot overflow later
/// arithmetic. No real disk gets near the cap.
fn total<'a>(versions: impl IntoIterator<Item = &'a u64>) -> u64 {
    let add = |sum: u64, version: &u64| sum.saturating_add(*version);
    versions.into_iter().fold(0, add).min(NUMBER_MAX / 2)
}
