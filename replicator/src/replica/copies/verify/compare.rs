//! Compares the nodes' answers about one page, and orders the repair of wrong copies.

use std::ops::Range;

use arrayvec::ArrayVec;

use super::run::{Page, Run, UNABLE_NS, participants};
use super::{Context, Findings, lost};
use crate::memory::Memory;
use crate::replica::common::local::volume_name;
use crate::replica::common::node_set::NodeSet;
use crate::replica::common::repairs::repair_io;
use crate::store::sums::BlockSum;
use crate::types::*;
use crate::view::{Finding, FindingKind};
use crate::wire::frame::{Checked, Mend, VerifyFrame};

/// A page is left for later after this many attempts to get all nodes to the same record.
const ATTEMPTS_MAX: u32 = 12;
/// The pause before a page is requested again.
const PAUSE_NS: u64 = 20_000_000;
/// The time for the repairs that a trial has ordered.
const TRIAL_REPAIR_NS: u64 = 100_000_000;

/// The most repairs that are ordered on one node before the page is compared again.
const ORDERS_MAX: usize = 8;
/// The most repair rounds without progress.
const STALLS_MAX: u32 = 3;

/// A copy of a block that differs from the right one.
#[derive(Clone, Copy, Debug)]
struct WrongCopy {
    node: NodeId,
    block: u64,
    /// The right checksum, if the rules can determine one.
    right: Option<BlockSum>,
    /// The node has no checksum for the block.
    is_unknown: bool,
}

impl Run {
    /// Evaluates a page once all nodes have answered or dropped out.
    pub(super) fn compare<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        findings: &mut Findings,
        mut page: Page,
    ) {
        let now = cx.env.now();
        let blocks = cx.disk.sums().blocks_of_page(page.volume, page.number);
        let count = blocks.end - blocks.start;
        let unable = page
            .answers
            .iter()
            .filter(|(_, a)| u64::from(a.blocks) != count || count == 0);
        let unable: NodeSet = unable.map(|(node, _)| *node).collect();
        for node in unable.iter() {
            self.on_failure(node, now, UNABLE_NS);
        }
        page.exclude(unable);
        // Every comparison needs this node's own copy.
        if !page.nodes.contains(cx.env.me()) || page.answers.is_empty() {
            self.not_before = now.after(PAUSE_NS);
            return;
        }
        if let Some(at) = page.aligned_at {
            return self.compare_sums(cx, findings, page, at, blocks);
        }
        // A repeated attempt would report the same bad blocks again.
        let uncounted = if page.attempts == 0 {
            self.todo_on(&page)
        } else {
            NodeSet::default()
        };
        // An absent node may have a good copy.
        if (participants(cx) - (uncounted & page.nodes)).is_empty() {
            let answers = page.answers.iter().map(|(_, answer)| &**answer);
            page.lost = lost::on_page(&findings.left_on_page, blocks.start, answers);
            for block in &page.lost {
                self.tally.lost = self.tally.lost.saturating_add(1);
                lost::add(&mut findings.lost, page.volume, *block);
            }
        }
        for (node, answer) in page
            .answers
            .iter()
            .filter(|(node, _)| uncounted.contains(*node))
        {
            self.tally.bad += u64::from(answer.bad);
            self.tally.left += u64::from(answer.left);
            if usize::from(answer.left) > page.lost.len() {
                self.tally.damaged |= NodeSet::of(*node).bits();
            }
            for index in &answer.named {
                report(
                    cx,
                    findings,
                    *node,
                    page.volume,
                    blocks.start + u64::from(*index),
                    FindingKind::Bad,
                );
            }
        }
        if page.answers.iter().any(|(_, a)| a.as_of < self.since) {
            // The awaited record may be uncommitted, or may have been truncated.
            self.since = self.since.min(cx.disk.log().durable_id().seq);
            return self.retry_unaligned(now, page, self.since);
        }
        let digest = page.answers[0].1.digest;
        if page
            .answers
            .iter()
            .all(|(_, a)| a.digest == digest && a.unknown == 0)
        {
            return self.finish_page(cx, &page, count);
        }
        (page.aligned_at, page.attempts) = (Some(Seq(0)), 0);
        page.is_trial = page.answers.iter().any(|(_, a)| a.unknown > 0);
        page.answers.clear();
        self.page = Some(page);
    }

    /// Repeats a page on which some node was not at record `seq`. In the end the lagging nodes are
    /// left out, because they may never reach it.
    fn retry_unaligned(&mut self, now: Time, mut page: Page, seq: Seq) {
        page.attempts += 1;
        if page.attempts < ATTEMPTS_MAX {
            return self.repeat(now, page);
        }
        for (node, _) in page.answers.iter().filter(|(_, a)| a.as_of < seq) {
            self.on_failure(*node, now, UNABLE_NS);
        }
    }

    fn repeat(&mut self, now: Time, mut page: Page) {
        page.answers.clear();
        (self.not_before, self.page) = (now.after(PAUSE_NS), Some(page));
    }

    /// Lets the nodes record the checksums that they have computed for the page at `block`.
    fn confirm<M: Memory>(&mut self, cx: &mut Context<'_, M>, page: &Page, as_of: Seq, block: u64) {
        if page.answers.len() < data_nodes(cx).min(2) {
            return;
        }
        let order = Mend {
            volume: page.volume,
            block,
            as_of,
            sum: BlockSum::UNKNOWN,
        };
        for (node, _) in page.answers.iter().filter(|(_, a)| a.unknown > 0) {
            if *node == cx.env.me() {
                self.own_confirmation = Some(order);
            } else {
                self.send(cx, *node, VerifyFrame::Mend(order));
            }
        }
    }

    /// Compares the individual checksums, which were requested as of record `at`.
    fn compare_sums<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        findings: &mut Findings,
        mut page: Page,
        at: Seq,
        blocks: Range<u64>,
    ) {
        let is_aligned =
            |a: &Checked| !a.sums.is_empty() && (a.as_of == at || planted!(VerifyUnaligned));
        if !page.answers.iter().all(|(_, a)| is_aligned(a)) {
            page.aligned_at = page.answers.iter().map(|(_, a)| a.as_of).chain([at]).max();
            return self.retry_unaligned(cx.env.now(), page, at);
        }
        let mut wrong = wrong_copies(cx, &page, blocks.start);
        wrong.retain(|copy| !page.lost.contains(&copy.block));
        // Otherwise only computed checksums could decide, so all blocks without one are replaced.
        let is_decided = page.stalls < STALLS_MAX && agrees_with_recorded(&page, &wrong);
        if page.is_trial && wrong.is_empty() {
            self.confirm(cx, &page, at, blocks.start);
        } else if page.is_trial && self.tally.repair && !is_decided {
            (page.is_trial, page.stalls) = (false, 0);
            return self.repeat(cx.env.now(), page);
        }
        // A node may have no checksum for a bad block. That block is counted as bad already.
        let is_reported_bad = |w: &&WrongCopy| {
            let answer = page.answers.iter().find(|(node, _)| *node == w.node);
            answer.is_some_and(|(_, a)| {
                let is_named = a
                    .named
                    .iter()
                    .any(|&index| blocks.start + u64::from(index) == w.block);
                w.is_unknown && (is_named || usize::from(a.bad) > a.named.len())
            })
        };
        let differing = || wrong.iter().filter(|w| !is_reported_bad(w));
        let uncounted = differing()
            .filter(|w| self.todo_on(&page).contains(w.node))
            .count() as u64;
        if page.wrong.is_none() {
            self.tally.differing += uncounted;
            for copy in differing() {
                let kind = if copy.is_unknown {
                    FindingKind::Unknown
                } else {
                    FindingKind::Differs
                };
                report(cx, findings, copy.node, page.volume, copy.block, kind);
            }
        }
        if page
            .wrong
            .replace(wrong.len())
            .is_some_and(|before| wrong.len() >= before)
        {
            page.stalls += 1;
        }
        let is_hopeless = wrong.iter().all(|w| w.right.is_none()) || page.stalls > STALLS_MAX;
        if !self.tally.repair || is_hopeless {
            self.tally.left += uncounted;
            self.tally.damaged |= NodeSet::from_iter(wrong.iter().map(|w| w.node)).bits();
            return self.finish_page(cx, &page, page.answers[0].1.sums.len() as u64);
        }
        let mut orders = [0; NODES_MAX];
        for &WrongCopy {
            node, block, right, ..
        } in &wrong
        {
            let count = &mut orders[usize::from(node.0)];
            let Some(sum) = right.filter(|_| *count < ORDERS_MAX) else {
                continue;
            };
            *count += 1;
            let order = Mend {
                volume: page.volume,
                block,
                as_of: at,
                sum,
            };
            if node == cx.env.me() {
                cx.repairs.replace(repair_io!(cx), order);
            } else {
                self.send(cx, node, VerifyFrame::Mend(order));
            }
        }
        // In a trial, the nodes answer without waiting for their repairs.
        let pause_ns = if page.is_trial { TRIAL_REPAIR_NS } else { 0 };
        self.repeat(cx.env.now().after(pause_ns), page);
    }
}

/// Whether some node has recorded all its checksums of the page, and none of those is `wrong`.
fn agrees_with_recorded(page: &Page, wrong: &[WrongCopy]) -> bool {
    let recorded = page.answers.iter().filter(|(_, a)| a.unknown == 0);
    let recorded = NodeSet::from_iter(recorded.map(|(node, _)| *node));
    !recorded.is_empty() && !wrong.iter().any(|copy| recorded.contains(copy.node))
}

/// Finds the copies on a page that differ from the right one (C5). The right copy is that of a
/// majority of all data nodes, or else the Primary's, or else the only known one.
fn wrong_copies<M: Memory>(cx: &Context<'_, M>, page: &Page, first_block: u64) -> Vec<WrongCopy> {
    let data_nodes = data_nodes(cx);
    let primary = if cx.role.is_leader() {
        Some(cx.env.me())
    } else {
        cx.role.upstream().map(|u| u.node)
    };
    // Recorded checksums outrank the Primary's computed ones.
    let recorded = page
        .answers
        .iter()
        .filter(|(_, a)| page.is_trial && a.unknown == 0);
    let primary = recorded
        .map(|(node, _)| *node)
        .max_by_key(|node| Some(*node) == primary)
        .or(primary);
    let mut all = Vec::new();
    for index in 0..page.answers[0].1.sums.len() {
        let sums = page.answers.iter().map(|(node, a)| (*node, a.sums[index]));
        let mut sums: ArrayVec<(NodeId, BlockSum), NODES_MAX> = sums.collect();
        let first = sums[0].1;
        if first != BlockSum::UNKNOWN && sums.iter().all(|(_, sum)| *sum == first) {
            continue;
        }
        let block = first_block + index as u64;
        // Written zeroes have an ordinary checksum, and are equal to a block that was never
        // written.
        if sums.iter().any(|(_, sum)| *sum == BlockSum::ZERO) {
            for (_, sum) in sums.iter_mut().filter(|(_, sum)| *sum != BlockSum::UNKNOWN) {
                if sum.admits(page.volume, block, &[0; BLOCK_BYTES]) {
                    *sum = BlockSum::ZERO;
                }
            }
        }
        let known = || sums.iter().filter(|(_, sum)| *sum != BlockSum::UNKNOWN);
        let votes = |sum| known().filter(|(_, other)| *other == sum).count();
        let of_majority = known().find(|(_, sum)| 2 * votes(*sum) > data_nodes);
        let of_primary = known().find(|(node, _)| Some(*node) == primary);
        let only = known()
            .next()
            .filter(|(_, sum)| votes(*sum) == known().count());
        let right = of_majority.or(of_primary).or(only).map(|(_, sum)| *sum);
        let wrong = sums.iter().filter(|(_, sum)| Some(*sum) != right);
        all.extend(wrong.map(|&(node, sum)| WrongCopy {
            node,
            block,
            right,
            is_unknown: sum == BlockSum::UNKNOWN,
        }));
    }
    all
}

fn data_nodes<M: Memory>(cx: &Context<'_, M>) -> usize {
    cx.env
        .nodes()
        .filter(|n| !cx.env.config().is_witness(*n))
        .count()
}

fn report<M: Memory>(
    cx: &mut Context<'_, M>,
    findings: &mut Findings,
    node: NodeId,
    volume: VolumeId,
    block: u64,
    kind: FindingKind,
) {
    // Findings beyond the list's capacity are only counted.
    let _ = findings.shown.try_push(Finding {
        node,
        volume,
        block,
        kind,
    });
    if findings.count_one() {
        let (name, of) = (cx.env.name(node), volume_name(cx.disk, volume));
        let what = match kind {
            FindingKind::Bad => "is bad in the store",
            FindingKind::Differs => "differs from the correct copy",
            FindingKind::Unknown => "has no checksum",
        };
        cx.env.warn(format!(
            "verify: block {block} of volume {of} {what} on {name}"
        ));
    }
}
