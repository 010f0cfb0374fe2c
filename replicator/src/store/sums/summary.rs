//! What a node leaves of its table of checksums for its next start: how each page is, without the checksums. With that a start does not
//! read the table, which takes seconds for each TiB. It is of one version of the superblock. Later ones name it, and the regions that were
//! written to since: after a crash those are read.
//!
//! A node that stops makes one at once. One that goes on makes it bit by bit, while it works: a page that changes meanwhile is in a region
//! that was written to since, and what the summary says of that does not count.
//!
//! ```text
//! byte 0     magic, version of the superblock, checksum of all that follows and of the volumes' sizes, pages: 24 bytes
//! byte 24    of each page its version, the newest record that changed it, the sum of all of its blocks if that is the same, and what
//!            it is: 24 bytes
//! ```

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::contents::{Changed, Contents};
use super::{BlockSum, Found, OnDisk, Regions, SumTable, Table};
use crate::io::disk::BlockRead;
use crate::types::*;

/// Of a node that has stopped: it stands for the table as long as the superblock is that one.
const STOPPED: u64 = 0x4e49_5355_4c50_5052; // "RPPLUSIN"

/// Of a node that went on: it stands for the table if the superblock names it.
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
    /// Whether its blocks have different sums, or all this one; then whether it is marked.
    kind: U32,
}

/// The size of a summary for each page of the table.
pub(super) const BYTES_PER_PAGE: u64 = size_of::<RawState>() as u64;

const PER_BLOCK: u32 = 0;
const UNIFORM: u32 = 1;
const UNIFORM_MARKED: u32 = 2;

/// One that is being made, or kept.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    /// Its name, and the regions written to since it was begun.
    pub(super) at: SummaryAt,
    /// Room for the header, and the pages so far.
    bytes: Vec<u8>,
    next_page: usize,
    checksum: u32,
}

/// Which summary a start may go by.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SummaryAt {
    /// The version of the superblock that it is of.
    pub superblock: u64,
    /// What may have been written to since.
    pub written: Regions,
}

impl SumTable {
    /// One that is named by a version of the superblock.
    fn new_draft(&self, superblock: u64) -> Draft {
        let pages = self.pages.len() * size_of::<RawState>();
        let mut bytes = Vec::with_capacity(size_of::<RawHeader>() + pages);
        bytes.resize(size_of::<RawHeader>(), 0);
        Draft {
            at: SummaryAt {
                superblock,
                written: self.regions_to_write(),
            },
            bytes,
            next_page: 0,
            checksum: 0,
        }
    }

    /// Adds some pages; returns the summary once it has all.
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

    /// The same pages mean something else for volumes of other sizes.
    fn with_sizes(&self, checksum: u32) -> u32 {
        let sizes = self.parts.iter().map(|part| part.blocks.to_le_bytes());
        sizes.fold(checksum, |checksum, size| checksum_of(checksum, &size))
    }

    /// The summary that a stop leaves, if the disk has all pages as they are, and version `superblock` of the superblock.
    #[must_use]
    pub fn summary(&self, superblock: u64) -> Option<Vec<u8>> {
        if self.on_disk.iter().any(|p| *p != OnDisk::Clean) {
            return None;
        }
        self.extend_draft(&mut self.new_draft(superblock), usize::MAX, STOPPED)
    }

    /// Whether one is being made while the node goes on.
    #[must_use]
    pub fn is_summarizing(&self) -> bool {
        self.draft.is_some()
    }

    /// Begins one, if it would tell more than the one that there is. No page may be on its way to the disk.
    pub fn begin_summary(&mut self, superblock: u64) {
        if self.written != Some(Regions::NONE) {
            self.draft = Some(self.new_draft(superblock));
        }
    }

    /// Adds some pages to it; returns it once it has all. [`SumTable::summary_kept`] follows.
    pub fn summarize(&mut self, pages: usize) -> Option<Vec<u8>> {
        let mut draft = self.draft.take()?;
        let is_kept = draft.bytes.is_empty();
        let summary = (!is_kept).then(|| self.extend_draft(&mut draft, pages, RUNNING));
        self.draft = Some(draft);
        summary.flatten()
    }

    /// It is there, or could not be kept. What the superblock is to say of it, unless the table is of other volumes by now.
    pub fn summary_kept(&mut self, is_kept: bool) -> Option<SummaryAt> {
        // One that has no bytes is the one that the driver has.
        let draft = self.draft.take_if(|draft| draft.bytes.is_empty());
        let draft = draft.filter(|_| is_kept)?;
        (self.written, self.written_grew) = (Some(draft.at.written), false);
        Some(draft.at)
    }

    /// The table of the stores as a summary has it, and as the disk has what was written to since, with at most so many pages in memory.
    /// `None` if that is another summary, or not whole: then the table has to be read.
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
        table.read(disk, applied, Some(&at.written), |page| found += page.found);
        // The disk lost what the summary knows of.
        if std::iter::zip(&table.versions, &versions).any(|(now, then)| now < then) {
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

/// Whether a summary was left by a stop.
#[must_use]
pub fn is_of_stop(summary: &[u8]) -> bool {
    summary.starts_with(&STOPPED.to_le_bytes())
}

/// The name of its file in the data directory.
pub const SUMMARY_FILE: &str = "sums.summary";
