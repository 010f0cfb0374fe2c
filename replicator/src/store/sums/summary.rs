//! The summary of a checksum table: the state of each page, without the per-block checksums.
//!
//! A summary saves the next start from reading the table, which takes seconds per TiB. It is
//! identified by a superblock version. Later superblocks refer to the summary, and list the regions
//! written since. A start after a crash reads only those regions.
//!
//! A stopping node builds its summary in one step. A running node builds it incrementally. A page
//! that changes meanwhile lies in a written region, so its entry in the summary is ignored. A new
//! summary is due when the written regions would make a start slow.
//!
//! ```text
//! byte 0     header, 24 bytes: magic, superblock version, checksum of the entries and the
//!            volume sizes, number of pages
//! byte 24    24 bytes per page: version, newest last-changed record, the checksum of a
//!            uniform page, kind
//! ```

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::contents::{Changed, Contents};
use super::{BlockSum, Found, OnDisk, PageAt, Regions, SumTable, Table};
use crate::io::disk::BlockRead;
use crate::types::*;

/// The magic of a summary from a stop. It is valid as long as the superblock's version is
/// unchanged.
const STOPPED: u64 = 0x4e49_5355_4c50_5052; // "RPPLUSIN"

/// The magic of a summary from a running node. It is valid if the superblock refers to it.
const RUNNING: u64 = 0x5552_5355_4c50_5052; // "RPPLUSRU"

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawHeader {
    magic: U64,
    superblock: U64,
    checksum: U32,
    pages: U32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned, Clone, Copy)]
#[repr(C)]
struct RawState {
    version: U64,
    newest: U64,
    sum: U32,
    /// `PER_BLOCK`, `UNIFORM` or `UNIFORM_MARKED`. `sum` is meaningful only for a uniform page.
    kind: U32,
}

/// The size of a summary for each page of the table.
pub(super) const BYTES_PER_PAGE: u64 = size_of::<RawState>() as u64;

/// A summary is due only if it spares a start this many times its own size. Otherwise the summaries
/// of a large volume would wear the disk.
const GAIN_MIN: u64 = 16;

const PER_BLOCK: u32 = 0;
const UNIFORM: u32 = 1;
const UNIFORM_MARKED: u32 = 2;

/// A summary that is being built, or that the driver is storing.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    /// The summary's superblock version, and the regions written since it was begun.
    pub(super) at: SummaryAt,
    /// Space for the header, then the entries so far. Empty once the driver has the summary.
    bytes: Vec<u8>,
    next_page: usize,
    checksum: u32,
}

/// A reference to the summary that a start may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SummaryAt {
    /// The superblock version that identifies the summary.
    pub superblock: u64,
    /// The regions that may have been written since the summary.
    pub written: Regions,
}

impl SumTable {
    /// Starts a summary that is identified by the superblock version `superblock`.
    fn new_draft(&self, superblock: u64, written: Regions) -> Draft {
        let pages = self.pages.len() * size_of::<RawState>();
        let mut bytes = Vec::with_capacity(size_of::<RawHeader>() + pages);
        bytes.resize(size_of::<RawHeader>(), 0);
        Draft {
            at: SummaryAt {
                superblock,
                written,
            },
            bytes,
            next_page: 0,
            checksum: 0,
        }
    }

    /// Adds up to `pages` pages to the draft. Returns the summary once it is complete.
    fn extend_draft(&self, draft: &mut Draft, pages: usize, magic: u64) -> Option<Vec<u8>> {
        let end = draft.next_page.saturating_add(pages).min(self.pages.len());
        let from = draft.bytes.len();
        for page in draft.next_page..end {
            draft.bytes.extend(self.state_of(page).as_bytes());
        }
        draft.next_page = end;
        draft.checksum = checksum_of(draft.checksum, &draft.bytes[from..]);
        if end < self.pages.len() {
            return None;
        }
        let header = RawHeader {
            magic: U64::new(magic),
            superblock: U64::new(draft.at.superblock),
            checksum: U32::new(self.with_sizes(draft.checksum)),
            pages: U32::new(self.pages()),
        };
        draft.bytes[..size_of::<RawHeader>()].copy_from_slice(header.as_bytes());
        Some(std::mem::take(&mut draft.bytes))
    }

    fn state_of(&self, page: usize) -> RawState {
        let (sum, kind) = match &self.pages[page] {
            Contents::Uniform { changed, sum } if changed.is_marked() => (*sum, UNIFORM_MARKED),
            Contents::Uniform { sum, .. } => (*sum, UNIFORM),
            Contents::PerBlock(_) | Contents::Evicted(_) => (BlockSum::UNKNOWN, PER_BLOCK),
        };
        RawState {
            version: U64::new(self.versions[page]),
            newest: U64::new(self.newest_of(page).0),
            sum: U32::new(sum.to_wire()),
            kind: U32::new(kind),
        }
    }

    /// Extends `checksum` with the volume sizes, because the same pages mean something else for
    /// other sizes.
    fn with_sizes(&self, checksum: u32) -> u32 {
        let sizes = self.parts.iter().map(|part| part.blocks.to_le_bytes());
        sizes.fold(checksum, |checksum, size| checksum_of(checksum, &size))
    }

    /// Returns the summary for a stop, identified by the superblock version `superblock`. Returns
    /// `None` if any page differs from the disk.
    #[must_use]
    pub fn summary(&self, superblock: u64) -> Option<Vec<u8>> {
        if self.on_disk.iter().any(|p| *p != OnDisk::Clean) {
            return None;
        }
        let mut draft = self.new_draft(superblock, Regions::NONE);
        self.extend_draft(&mut draft, usize::MAX, STOPPED)
    }

    /// Returns whether an incremental summary is in progress.
    #[must_use]
    pub fn is_summarizing(&self) -> bool {
        self.draft.is_some()
    }

    /// Starts an incremental summary if a start after a crash would read more than `start_bytes_max`
    /// of the table, and the summary would at least halve that. `unflushed` has the pages whose
    /// writes are not durable yet.
    pub fn begin_summary(&mut self, superblock: u64, unflushed: &[PageAt], start_bytes_max: u64) {
        let start_bytes = self.cost_bytes(self.written.unwrap_or(Regions::ALL));
        let summary_bytes = u64::from(self.pages()) * BYTES_PER_PAGE;
        if start_bytes <= start_bytes_max.max(GAIN_MIN * summary_bytes) {
            return;
        }
        let written = self.regions_to_write(unflushed);
        if self.cost_bytes(written) <= start_bytes / 2 {
            self.draft = Some(self.new_draft(superblock, written));
        }
    }

    /// Adds up to `pages` pages to the incremental summary. Returns the summary once it is
    /// complete. The caller must then store it and call [`SumTable::summary_kept`].
    pub fn summarize(&mut self, pages: usize) -> Option<Vec<u8>> {
        let mut draft = self.draft.take()?;
        let is_kept = draft.bytes.is_empty();
        let summary = (!is_kept).then(|| self.extend_draft(&mut draft, pages, RUNNING));
        self.draft = Some(draft);
        summary.flatten()
    }

    /// Records whether the driver stored the summary. Returns the reference for the superblock, or
    /// `None` if the summary was not stored or the table was resized meanwhile.
    pub fn summary_kept(&mut self, is_kept: bool) -> Option<SummaryAt> {
        // Only a draft without bytes was handed to the driver. Any other draft is a newer one.
        let draft = self.draft.take_if(|draft| draft.bytes.is_empty());
        let draft = draft.filter(|_| is_kept)?;
        (self.written, self.written_grew) = (Some(draft.at.written), false);
        Some(draft.at)
    }

    /// Builds the stores' table from a summary, and reads the regions written since from `disk`.
    /// The cache is limited to `pages_max` pages.
    ///
    /// Returns `None` if the summary is damaged, is not the one that `at` refers to, or disagrees
    /// with the disk. The caller must then load the entire table.
    pub fn from_summary(
        summary: &[u8],
        at: &SummaryAt,
        volumes: impl Iterator<Item = u64>,
        disk: &mut impl BlockRead,
        pages_max: usize,
        applied: Seq,
    ) -> Option<(Self, Found)> {
        let (header, rest) = RawHeader::ref_from_prefix(summary).ok()?;
        let states = <[RawState]>::ref_from_bytes(rest).ok()?;
        let mut table = Self::new(Table::Stores, volumes);
        table.keep_at_most(pages_max);
        let is_intact = [STOPPED, RUNNING].contains(&header.magic.get())
            && header.superblock.get() == at.superblock
            && header.checksum.get() == table.with_sizes(checksum_of(0, rest))
            && header.pages.get() == table.pages()
            && states.len() == table.pages.len();
        if !is_intact {
            return None;
        }
        for (page, state) in states.iter().enumerate() {
            let (newest, sum) = (Seq(state.newest.get()), BlockSum(state.sum.get()));
            table.versions[page] = state.version.get();
            table.pages[page] = match state.kind.get() {
                PER_BLOCK => Contents::evicted(newest),
                kind => Contents::Uniform {
                    changed: Changed::new(newest, kind == UNIFORM_MARKED),
                    sum,
                },
            };
        }
        let (mut found, versions) = (Found::default(), table.versions.clone());
        table.read(disk, applied, at.written, |page| found += page.found);
        // One write of a page may have been in flight. An older page means that the disk lost one.
        if std::iter::zip(&table.versions, &versions).any(|(now, then)| now + 1 < *then) {
            return None;
        }
        table.written = Some(at.written);
        let mut block = vec![0; BLOCK_BYTES];
        for page in table.recognition_pages() {
            if table.pages[page].is_evicted() {
                disk.read(table.at(page).offset, &mut block).ok()?;
                if !table.take_version(page, &block, false) {
                    return None;
                }
            }
        }
        Some((table, found))
    }
}

fn checksum_of(before: u32, bytes: &[u8]) -> u32 {
    let mut checksum = crc32fast::Hasher::new_with_initial(before);
    checksum.update(bytes);
    checksum.finalize()
}

/// Returns whether a summary was written by a stop.
#[must_use]
pub fn is_of_stop(summary: &[u8]) -> bool {
    summary.starts_with(&STOPPED.to_le_bytes())
}

/// The name of the summary's file in the data directory.
pub const SUMMARY_FILE: &str = "sums.summary";

/// The name of the previous summary's file. The superblock may still refer to that one.
pub const PREVIOUS_SUMMARY_FILE: &str = "sums.previous";
