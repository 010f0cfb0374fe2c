//! What the nodes answered about a page, compared: who has what others have not, and who is told to mend it.

use super::*;

/// A copy of a block that is not as it should be.
#[derive(Clone, Copy, Debug)]
struct Wrong {
    node: NodeId,
    block: u64,
    right: Option<BlockSum>,
    unknown: bool,
}

impl<M: Memory> Replica<M> {
    /// All have answered, or are gone.
    pub(super) fn page_is_answered(&mut self, run: &mut Run) {
        let now = self.env.now();
        let Some(mut page) = run.page.take() else {
            return;
        };
        let blocks = self.disk.sums().blocks_of_page(page.volume, page.page);
        let count = usize::try_from(blocks.end - blocks.start).expect("896 blocks");
        for at in (0..page.answers.len()).rev() {
            let (node, answer) = &page.answers[at];
            if usize::from(answer.blocks) != count || count == 0 {
                run.failed(*node, now, UNABLE_NS);
                let node = bit(*node);
                page.lose(node);
            }
        }
        // Without this node's own copy there is nothing to compare with.
        if page.nodes & bit(self.env.me()) == 0 || page.answers.is_empty() {
            run.not_before = now.after(PAUSE_NS);
            return;
        }
        if let Some(at) = page.aligned {
            self.page_is_aligned(run, page, at, blocks.start);
            return;
        }
        for (node, answer) in &page.answers {
            self.note_bad(run, &page, *node, answer, blocks.start);
        }
        if page.answers.iter().any(|(_, a)| a.as_of < run.since) {
            // The record that was to be there may have been cut, or is not committed.
            run.since = run.since.min(self.disk.log().durable_id().seq);
            self.try_again(run, page, run.since);
            return;
        }
        let first = &page.answers[0].1;
        let same = |a: &Checked| a.digest == first.digest && a.unknown == 0;
        if page.answers.iter().all(|(_, a)| same(a)) {
            self.page_is_done(run, &page, count as u64);
            return;
        }
        page.aligned = Some(Seq(0));
        page.attempts = 0;
        page.answers.clear();
        run.page = Some(page);
    }

    /// Some node's table is not as of this record. In the end the page is left for later: who has not come to that record may never do
    /// so, and the others are compared without it.
    fn try_again(&self, run: &mut Run, mut page: Page, seq: Seq) {
        page.attempts += 1;
        if page.attempts < ALIGNED_MAX {
            self.again(run, page);
            return;
        }
        for (node, _) in page.answers.iter().filter(|(_, a)| a.as_of < seq) {
            run.failed(*node, self.env.now(), UNABLE_NS);
        }
    }

    fn again(&self, run: &mut Run, mut page: Page) {
        page.answers.clear();
        run.not_before = self.env.now().after(PAUSE_NS);
        run.page = Some(page);
    }

    /// The sums themselves are there, as of one record.
    fn page_is_aligned(&mut self, run: &mut Run, mut page: Page, at: Seq, start: u64) {
        let exact =
            |a: &Checked| !a.sums.is_empty() && (a.as_of == at || planted!(VerifyUnaligned));
        if !page.answers.iter().all(|(_, a)| exact(a)) {
            page.aligned = page.answers.iter().map(|(_, a)| a.as_of).chain([at]).max();
            self.try_again(run, page, at);
            return;
        }
        let wrong = self.wrong_copies(&page, start);
        // What was compared before has been counted then.
        let todo = run.todo[usize::from(page.volume.0)][page.page as usize];
        // Of a block that is bad a node can not always tell what should be there; that it is bad was told already.
        let is_bad = |w: &Wrong| {
            let answer = page.answers.iter().find(|(node, _)| *node == w.node);
            answer.is_some_and(|(_, a)| {
                let named = a.named.iter().any(|&n| start + u64::from(n) == w.block);
                w.unknown && (named || usize::from(a.bad) > a.named.len())
            })
        };
        let new = |wrong: &[Wrong]| {
            let news = wrong.iter().filter(|w| todo & bit(w.node) != 0);
            news.filter(|w| !is_bad(w)).count() as u64
        };
        let first = page.wrong.is_none();
        if first {
            run.tally.differing += new(&wrong);
            for wrong in wrong.iter().filter(|w| !is_bad(w)) {
                let kind = if wrong.unknown {
                    FindingKind::Unknown
                } else {
                    FindingKind::Differs
                };
                self.note_finding(wrong.node, page.volume, wrong.block, kind);
            }
        }
        if page.wrong.is_some_and(|before| wrong.len() >= before) {
            page.stalls += 1;
        }
        page.wrong = Some(wrong.len());
        let hopeless = wrong.iter().all(|w| w.right.is_none()) || page.stalls > STALLS_MAX;
        if !run.tally.repair || hopeless {
            run.tally.left += new(&wrong);
            self.verify.damaged |= wrong.iter().fold(0, |all, w| all | bit(w.node));
            let count = page.answers[0].1.sums.len() as u64;
            self.page_is_done(run, &page, count);
            return;
        }
        let mut told = [0; NODES_MAX];
        for wrong in &wrong {
            let Some(sum) = wrong.right else { continue };
            let n = usize::from(wrong.node.0);
            if told[n] < MENDS_MAX {
                told[n] += 1;
                let mend = Mend {
                    volume: page.volume,
                    block: wrong.block,
                    as_of: at,
                    sum,
                };
                if wrong.node == self.env.me() {
                    self.mend_block(mend);
                } else {
                    self.tell(run, wrong.node, VerifyFrame::Mend(mend));
                }
            }
        }
        self.again(run, page);
    }

    /// The copies that differ from the right one (protocol C5), of all blocks of a page.
    fn wrong_copies(&self, page: &Page, start: u64) -> Vec<Wrong> {
        let nodes = self.env.nodes();
        let nodes = nodes.filter(|n| !self.env.config().is_witness(*n)).count();
        let primary = if self.role.is_primary() {
            Some(self.env.me())
        } else {
            self.role.following().map(|f| f.node)
        };
        let mut all = Vec::new();
        for at in 0..page.answers[0].1.sums.len() {
            let sums = page.answers.iter().map(|(n, a)| (*n, a.sums[at]));
            let mut sums: ArrayVec<(NodeId, BlockSum), NODES_MAX> = sums.collect();
            let first = sums[0].1;
            if first != BlockSum::UNKNOWN && sums.iter().all(|(_, s)| *s == first) {
                continue;
            }
            let block = start + at as u64;
            // Zeroes that were written have a checksum like everything else; those that never were say so.
            if sums.iter().any(|(_, s)| *s == BlockSum::ZERO) {
                let known = sums.iter_mut().filter(|(_, s)| *s != BlockSum::UNKNOWN);
                for (_, sum) in known {
                    if sum.admits(page.volume, block, &[0; BLOCK_BYTES]) {
                        *sum = BlockSum::ZERO;
                    }
                }
            }
            let known = || sums.iter().filter(|(_, s)| *s != BlockSum::UNKNOWN);
            let votes = |sum| known().filter(|(_, s)| *s == sum).count();
            let most = known().find(|(_, s)| 2 * votes(*s) > nodes);
            let of_primary = known().find(|(n, _)| Some(*n) == primary);
            let only = known().next().filter(|(_, s)| votes(*s) == known().count());
            let right = most.or(of_primary).or(only).map(|(_, s)| *s);
            let wrong = sums.iter().filter(|(_, s)| Some(*s) != right);
            all.extend(wrong.map(|&(node, sum)| Wrong {
                node,
                block,
                right,
                unknown: sum == BlockSum::UNKNOWN,
            }));
        }
        all
    }

    /// What a node found by reading a page.
    fn note_bad(&mut self, run: &mut Run, page: &Page, node: NodeId, a: &Checked, start: u64) {
        let todo = run.todo[usize::from(page.volume.0)][page.page as usize];
        if todo & bit(node) == 0 || page.attempts > 0 {
            return; // It is counted already.
        }
        run.tally.bad += u64::from(a.bad);
        run.tally.left += u64::from(a.left);
        if a.left > 0 {
            self.verify.damaged |= bit(node);
        }
        for n in &a.named {
            let block = start + u64::from(*n);
            self.note_finding(node, page.volume, block, FindingKind::Bad);
        }
    }

    fn note_finding(&mut self, node: NodeId, volume: VolumeId, block: u64, kind: FindingKind) {
        let finding = Finding {
            node,
            volume,
            block,
            kind,
        };
        let _ = self.verify.findings.try_push(finding);
        self.verify.told += 1;
        if self.verify.told <= TOLD_MAX {
            let name = self.env.name(node);
            let of = self.volume_name(volume);
            let what = match kind {
                FindingKind::Bad => "is bad in the store",
                FindingKind::Differs => "differs from the correct copy",
                FindingKind::Unknown => "has no checksum",
            };
            self.env.warn(format!(
                "verify: block {block} of volume {of} {what} on {name}"
            ));
        }
    }

    fn page_is_done(&mut self, run: &mut Run, page: &Page, blocks: u64) {
        run.compared(page.nodes);
        let todo = &mut run.todo[usize::from(page.volume.0)][page.page as usize];
        // Reading this node's own copy again, for a peer that then failed, is no progress.
        if *todo & page.nodes != 0 {
            run.progress_at = self.env.now();
        }
        *todo &= !page.nodes;
        let bytes = blocks * BLOCK_BYTES_U64;
        if *todo & self.to_verify() == 0 {
            run.tally.bytes += bytes;
            run.left_bytes = run.left_bytes.saturating_sub(bytes);
        }
        if run.bytes_per_second > 0 {
            let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(run.bytes_per_second);
            let nanos = u64::try_from(nanos).unwrap_or(u64::MAX);
            run.not_before = run.not_before.max(page.since).after(nanos);
        }
    }
}
