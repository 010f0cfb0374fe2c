//! Checksums for blocks that have none, as on an adopted disk (C5).
//!
//! A check computes them from the store. They are recorded only after the other copies have
//! matched, because a recorded checksum could make a rotten block the correct copy.

use super::Context;
use crate::disk::Disk;
use crate::memory::Memory;
use crate::replica::common::store_reads::BlockBuffer;
use crate::store::sums::{BlockSum, PAGE_BLOCKS, is_zero};
use crate::types::*;
use crate::wire::frame::{CheckAsk, Mend};

/// The computed checksums of one page.
#[derive(Debug)]
struct Computed {
    asker: Option<ConnId>,
    volume: VolumeId,
    page: u32,
    /// By the index in the page. A checksum is valid while the table has none for its block.
    sums: Vec<BlockSum>,
    /// The record as of which the asker has received them.
    sent_as_of: Option<Seq>,
}

impl Computed {
    fn is_for(&self, asker: Option<ConnId>, ask: &CheckAsk) -> bool {
        (self.asker, self.volume, self.page) == (asker, ask.volume, ask.page)
    }
}

#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    /// At most one for each asker.
    pages: Vec<Computed>,
    confirmed: Option<Computed>,
}

impl Unconfirmed {
    /// Whether no checksums wait to be recorded.
    pub(super) fn is_idle(&self) -> bool {
        self.confirmed.is_none()
    }

    pub(super) fn forget(&mut self, asker: Option<ConnId>) {
        self.pages.retain(|page| page.asker != asker);
    }

    /// Computes the checksums that the table lacks for `contents`.
    pub(super) fn compute<M: Memory>(
        &mut self,
        disk: &Disk<M>,
        asker: Option<ConnId>,
        ask: &CheckAsk,
        contents: &BlockBuffer<M::Buffer>,
    ) {
        let (volume, page) = (ask.volume, ask.page);
        let is_unknown = |block: &u64| {
            contents.has(*block) && disk.sums().sum(volume, *block) == BlockSum::UNKNOWN
        };
        for block in contents.range().filter(is_unknown) {
            let at = self
                .pages
                .iter()
                .position(|p| p.is_for(asker, ask))
                .unwrap_or_else(|| {
                    self.forget(asker);
                    let sums = vec![BlockSum::UNKNOWN; PAGE_BLOCKS as usize];
                    self.pages.push(Computed {
                        asker,
                        volume,
                        page,
                        sums,
                        sent_as_of: None,
                    });
                    self.pages.len() - 1
                });
            self.pages[at].sums[(block % PAGE_BLOCKS) as usize] = match contents.bytes(block) {
                bytes if is_zero(bytes) => BlockSum::ZERO,
                bytes => BlockSum::of(volume, block, bytes),
            };
        }
    }

    /// Whether the answer to `ask` gets computed checksums. They never decide a repair.
    pub(super) fn completes(&self, asker: Option<ConnId>, ask: &CheckAsk) -> bool {
        ask.sums && !ask.repair && self.pages.iter().any(|page| page.is_for(asker, ask))
    }

    /// Fills in the unknown checksums of an answer.
    pub(super) fn complete(
        &mut self,
        asker: Option<ConnId>,
        ask: &CheckAsk,
        sums: &mut [BlockSum],
    ) {
        if let Some(page) = self.pages.iter_mut().find(|page| page.is_for(asker, ask)) {
            page.sent_as_of = Some(ask.as_of);
            let pairs = sums.iter_mut().zip(&page.sums);
            pairs
                .filter(|(sum, _)| **sum == BlockSum::UNKNOWN)
                .for_each(|(sum, computed)| *sum = *computed);
        }
    }

    /// Notes that all copies of a page have matched.
    pub(super) fn confirm(&mut self, asker: Option<ConnId>, order: Mend) {
        let is_meant = |p: &Computed| {
            (p.asker, p.volume, p.sent_as_of) == (asker, order.volume, Some(order.as_of))
                && u64::from(p.page) * PAGE_BLOCKS == order.block
        };
        if let Some(at) = self.pages.iter().position(is_meant) {
            self.confirmed = Some(self.pages.swap_remove(at));
        }
    }

    /// Records the confirmed checksums. Returns `false` if that has to wait, with applying stopped.
    pub(super) fn record<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> bool {
        if cx.obstacle().is_some() {
            *self = Self::default();
        }
        let Some(page) = &self.confirmed else {
            return true;
        };
        let (volume, blocks) = (
            page.volume,
            cx.disk.sums().blocks_of_page(page.volume, page.page),
        );
        // A job may be writing this page, or these blocks.
        if !cx.disk.load_sums(cx.env, volume, blocks.clone()) || !cx.disk.has_no_jobs() {
            cx.disk.stop_at(Some(cx.disk.sums_as_of()));
            return false;
        }
        for (block, sum) in blocks.zip(&page.sums) {
            if cx.disk.sums().sum(volume, block) == BlockSum::UNKNOWN && !cx.has_lost_sums {
                cx.disk.sums_mut().set(volume, block, *sum);
            }
        }
        self.confirmed = None;
        true
    }
}
