//! Checks one page for the node that runs a verification: reads its blocks, repairs bad ones if
//! asked to, and answers from the checksum table. The asker may disappear at any time.
//!
//! A bad block that an unapplied record will overwrite does no harm, unless the disk also fails to
//! keep the new contents. So it is read again after that record is applied.
//!
//! While clients are active, each read is followed by a pause as long as the read took.

use std::collections::VecDeque;
use std::ops::Range;

use arrayvec::ArrayVec;

use super::unconfirmed::Unconfirmed;
use super::{Context, Findings};
use crate::disk::Disk;
use crate::memory::{Memory, Purpose};
use crate::replica::common::local::volume_name;
use crate::replica::common::repairs::{RepairState, repair_io};
use crate::replica::common::store_reads::{BlockBuffer, Reader};
use crate::replica::common::unapplied::{is_superseded, last_change};
use crate::store::sums::{BlockSum, GROUP_BLOCKS};
use crate::types::*;
use crate::wire::frame::{BAD_NAMED_MAX, CHECKED_BLOCKS_MAX, CheckAsk, Checked, Mend};

/// The most requests of one peer. A run has one, and sends another if that takes too long.
const REQUESTS_MAX: usize = 4;
/// The number of blocks in one read.
const READ_BLOCKS: u64 = 256;
/// How long a check waits for a record to be applied.
const APPLY_WAIT_NS: u64 = 2_000_000_000;
/// A read that found no memory is retried after this long.
const RETRY_NS: u64 = 2_000_000;

/// Some of the blocks of one read.
type BlockList = ArrayVec<u64, { READ_BLOCKS as usize }>;

#[derive(Clone, Copy, Debug)]
enum State {
    /// The next blocks must be read.
    Idle,
    Reading {
        serial: u64,
        since: Time,
    },
    Repairing,
    /// Waiting for the checksum table to reach the requested record.
    Aligning,
}

enum Step {
    Again,
    Wait,
    WaitUntil(Time),
    Answer,
    /// Answer that the page cannot be compared now.
    Decline,
}

#[derive(Debug)]
struct Check {
    /// `None` for this node's own run.
    asker: Option<ConnId>,
    ask: CheckAsk,
    state: State,
    next_block: u64,
    /// The bad blocks, by their index in the page.
    bad: ArrayVec<u16, CHECKED_BLOCKS_MAX>,
    /// The bad blocks that were not repaired.
    left: Vec<u64>,
    /// Bad blocks of the current read whose repair has not started.
    to_repair: BlockList,
    /// Bad blocks of the current read whose repair has failed.
    unrepairable: BlockList,
    /// The current blocks must be read again once this record is applied.
    reread_after: Option<Seq>,
    /// The start of the current wait for a record.
    waiting_since: Time,
}

/// The requests for pages, which are checked one at a time.
#[derive(Debug, Default)]
pub(super) struct Checker {
    checks: VecDeque<Check>,
    unconfirmed: Unconfirmed,
    /// No read starts before this time.
    paused_until: Time,
    retry_at: Option<Time>,
}

impl Checker {
    pub(super) fn is_idle(&self) -> bool {
        self.checks.is_empty() && self.retry_at.is_none() && self.unconfirmed.is_idle()
    }

    pub(super) fn enqueue<M: Memory>(
        &mut self,
        cx: &Context<'_, M>,
        asker: Option<ConnId>,
        ask: CheckAsk,
    ) {
        if ask.read {
            self.unconfirmed.forget(asker);
        }
        // A peer that keeps asking has given up its oldest request.
        let is_from_peer = |c: &Check| asker.is_some() && c.asker == asker;
        if self.checks.iter().filter(|c| is_from_peer(c)).count() >= REQUESTS_MAX
            && let Some(oldest) = self.checks.iter().position(is_from_peer)
        {
            self.checks.remove(oldest);
        }
        self.checks.push_back(Check {
            asker,
            ask,
            state: if ask.read && !planted!(VerifyTrustsTable) {
                State::Idle
            } else {
                State::Aligning
            },
            next_block: cx.disk.sums().blocks_of_page(ask.volume, ask.page).start,
            bad: ArrayVec::new(),
            left: Vec::new(),
            to_repair: BlockList::new(),
            unrepairable: BlockList::new(),
            reread_after: None,
            waiting_since: cx.env.now(),
        });
    }

    pub(super) fn cancel(&mut self, asker: Option<ConnId>) {
        self.checks.retain(|c| c.asker != asker);
        self.unconfirmed.forget(asker);
    }

    pub(super) fn confirm(&mut self, asker: Option<ConnId>, order: Mend) {
        self.unconfirmed.confirm(asker, order);
    }

    /// Returns the next finished check and its asker. While a check waits for an exact record, this
    /// also stops the disk from applying past it.
    pub(super) fn poll<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        findings: &mut Findings,
    ) -> Option<(Option<ConnId>, Box<Checked>)> {
        self.retry_at = None;
        if !self.unconfirmed.record(cx) {
            self.retry_at = Some(cx.env.now().after(RETRY_NS));
            return None;
        }
        while let Some(check) = self.checks.front_mut() {
            let blocks = cx
                .disk
                .sums()
                .blocks_of_page(check.ask.volume, check.ask.page);
            // While the page loads, applying stays stopped where the last step left it.
            if !cx.disk.load_sums(cx.env, check.ask.volume, blocks.clone()) {
                return None;
            }
            cx.disk.stop_at(None);
            let compared = match check.step(cx, &blocks, self.paused_until) {
                Step::Again => continue,
                Step::Wait => return None,
                Step::WaitUntil(at) => {
                    self.retry_at = Some(at);
                    return None;
                }
                Step::Answer => Some(blocks),
                Step::Decline => None,
            };
            let mut checked = check.answer(cx.disk, compared);
            if !checked.sums.is_empty() && self.unconfirmed.completes(check.asker, &check.ask) {
                // The stores can be ahead of the table until the running apply ends.
                if !cx.disk.is_apply_idle() {
                    cx.disk.stop_at(Some(checked.as_of));
                    self.retry_at = Some(cx.env.now().after(RETRY_NS));
                    return None;
                }
                self.unconfirmed
                    .complete(check.asker, &check.ask, &mut checked.sums);
            }
            findings.is_damaged |= check.ask.read && checked.left > 0;
            if check.ask.read && check.asker.is_none() {
                findings.left_on_page = std::mem::take(&mut check.left);
            }
            return self
                .checks
                .pop_front()
                .map(|check| (check.asker, Box::new(checked)));
        }
        cx.disk.stop_at(None);
        None
    }

    pub(super) fn on_read<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        findings: &mut Findings,
        serial: u64,
        contents: &BlockBuffer<M::Buffer>,
        has_clients: bool,
    ) {
        if let Some(check) = self.checks.front_mut()
            && let State::Reading {
                serial: awaited,
                since,
            } = check.state
            && awaited == serial
        {
            let now = cx.env.now();
            if has_clients {
                self.paused_until = now.after(now.since(since));
            }
            check.state = State::Idle;
            if !cx.has_lost_sums {
                self.unconfirmed
                    .compute(cx.disk, check.asker, &check.ask, contents);
            }
            check.evaluate(cx, findings, contents);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.retry_at
            .filter(|_| !self.checks.is_empty() || !self.unconfirmed.is_idle())
    }
}

impl Check {
    fn step<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        blocks: &Range<u64>,
        paused_until: Time,
    ) -> Step {
        if cx.obstacle().is_some() || blocks.is_empty() {
            return Step::Decline;
        }
        // The volume has shrunk during the check.
        if self.next_block > blocks.end {
            return Step::Answer;
        }
        let (now, ask, as_of) = (cx.env.now(), self.ask, cx.disk.sums_as_of());
        let wanted = ask.as_of.max(cx.disk.maybe_applied_until());
        // A request for checksums alone reads only the blocks whose checksums are in doubt, at
        // exactly the requested record.
        if !ask.read && matches!(self.state, State::Idle | State::Reading { .. }) {
            cx.disk.stop_at(Some(wanted));
        }
        match self.state {
            State::Idle if self.next_block == blocks.end => {
                (self.state, self.waiting_since) = (State::Aligning, now);
                Step::Again
            }
            State::Idle => self.start_read(cx, blocks, paused_until),
            State::Reading { .. } => {
                if self.reread_after.is_some() {
                    cx.disk.stop_at(Some(as_of));
                }
                Step::Wait
            }
            State::Repairing => self.await_repairs(cx),
            // Repairs that the last comparison ordered must end first.
            State::Aligning if ask.repair && cx.repairs.overlaps(ask.volume, blocks.clone()) => {
                self.waiting_since = now;
                Step::Wait
            }
            State::Aligning
                if ask.sums
                    && as_of == ask.as_of
                    && as_of >= wanted
                    && self.next_block < blocks.end =>
            {
                self.state = State::Idle;
                Step::Again
            }
            State::Aligning => {
                let until = self.waiting_since.after(APPLY_WAIT_NS);
                if as_of >= wanted || now >= until {
                    return Step::Answer;
                }
                cx.disk.stop_at(Some(wanted));
                Step::WaitUntil(until)
            }
        }
    }

    fn start_read<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        blocks: &Range<u64>,
        paused_until: Time,
    ) -> Step {
        let (now, volume, is_applying) = (cx.env.now(), self.ask.volume, !cx.disk.is_apply_idle());
        if !self.ask.read {
            let next = cx
                .disk
                .sums()
                .first_in_doubt(volume, self.next_block..blocks.end);
            let next = next.unwrap_or(blocks.end);
            if std::mem::replace(&mut self.next_block, next) != next {
                return Step::Again;
            }
            // The stores can be ahead of the table until the running apply ends.
            if is_applying {
                return Step::Wait;
            }
        }
        if now < paused_until {
            return Step::WaitUntil(paused_until);
        }
        // A second read needs the record applied, and no apply during the read. Applying does
        // continue while memory is short, because it frees some.
        let as_of = cx.disk.sums_as_of();
        if let Some(seq) = self.reread_after.filter(|&seq| as_of < seq || is_applying) {
            let until = self.waiting_since.after(APPLY_WAIT_NS);
            if as_of < seq && now >= until {
                // The record may never commit, or the store cannot keep up.
                return Step::Decline;
            }
            cx.disk.stop_at(Some(seq.max(as_of)));
            return if as_of < seq {
                Step::WaitUntil(until)
            } else {
                Step::Wait
            };
        }
        let count = u32::try_from(READ_BLOCKS.min(blocks.end - self.next_block))
            .expect("at most 256 blocks");
        let Some(buffer) = cx.env.alloc(Purpose::Core, count) else {
            return Step::WaitUntil(now.after(RETRY_NS));
        };
        let serial = cx.env.next_token();
        self.state = State::Reading { serial, since: now };
        let contents = BlockBuffer::new(volume, self.next_block, buffer, cx.disk.generation());
        cx.reads
            .start(cx.env, cx.disk, Reader::Verification { serial }, contents);
        Step::Again
    }

    /// Evaluates a read. The same blocks are read again unless `next_block` advances.
    fn evaluate<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        findings: &mut Findings,
        contents: &BlockBuffer<M::Buffer>,
    ) {
        if cx.obstacle().is_some() || contents.needs_read() {
            return;
        }
        let (ask, range) = (self.ask, contents.range());
        let bad: BlockList = contents.bad().collect();
        let is_first_read = ask.read && self.reread_after.is_none();
        if is_first_read
            && bad
                .iter()
                .any(|&block| is_superseded(cx.disk, cx.role, ask.volume, block))
        {
            self.reread_after = Some(last_change(cx.disk, ask.volume, range));
            self.waiting_since = cx.env.now();
            return;
        }
        let page = cx.disk.sums().blocks_of_page(ask.volume, ask.page);
        for block in &bad {
            let index = u16::try_from(block - page.start).expect("at most 896 blocks");
            if !self.bad.contains(&index) {
                self.bad.push(index);
            }
        }
        let repairable: BlockList = bad
            .iter()
            .copied()
            .filter(|b| !self.unrepairable.contains(b))
            .collect();
        if ask.read && ask.repair && !repairable.is_empty() {
            (self.state, self.to_repair) = (State::Repairing, repairable);
            return;
        }
        self.left.extend(&bad);
        self.unrepairable.clear();
        (self.reread_after, self.next_block) = (None, range.end);
        for block in bad.into_iter().filter(|_| ask.read && !ask.repair) {
            if findings.count_one() {
                let name = volume_name(cx.disk, ask.volume);
                cx.env.error(message!(
                    [Repair],
                    "verify: block {block} of volume {name} is bad (unreadable, or wrong checksum)"
                ));
            }
        }
    }

    /// Starts repairs as slots become free. Afterwards the blocks are read again, because a disk
    /// may not keep the repaired data.
    fn await_repairs<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> Step {
        let volume = self.ask.volume;
        self.to_repair
            .retain(|block| !cx.repairs.start(repair_io!(cx), volume, *block));
        let mut is_pending = !self.to_repair.is_empty();
        for block in self.next_block..self.next_block + READ_BLOCKS {
            match cx.repairs.state(volume, block) {
                Some(RepairState::InProgress) => is_pending = true,
                Some(RepairState::Failed) if !self.unrepairable.contains(&block) => {
                    self.unrepairable.push(block);
                }
                _ => {}
            }
        }
        if is_pending {
            return Step::Wait;
        }
        (self.state, self.reread_after) = (State::Idle, None);
        Step::Again
    }

    /// Builds the answer about `blocks`, or a refusal for `None`.
    fn answer<M: Memory>(&self, disk: &Disk<M>, blocks: Option<Range<u64>>) -> Checked {
        let (sums, ask, as_of) = (disk.sums(), self.ask, disk.sums_as_of());
        // Until the records that a crash interrupted are applied again, the table matches no single
        // record.
        let as_of = if as_of >= disk.maybe_applied_until() {
            as_of
        } else {
            Seq(0)
        };
        let mut checked = Checked {
            token: ask.token,
            as_of,
            ..Checked::default()
        };
        let Some(blocks) = blocks else { return checked };
        let found = sums.digest(ask.volume, blocks.clone());
        (checked.digest, checked.unknown) = (found.digest, found.unknown);
        checked.blocks = u16::try_from(blocks.end - blocks.start).expect("at most 896 blocks");
        // The volume may have shrunk since the blocks were read.
        let bad = || {
            self.bad
                .iter()
                .copied()
                .filter(|&index| index < checked.blocks)
        };
        checked.bad = u16::try_from(bad().count()).expect("at most 896 blocks");
        checked.named = bad().take(BAD_NAMED_MAX).collect();
        checked.left = u16::try_from(self.left.len()).map_or(checked.bad, |n| n.min(checked.bad));
        if ask.sums && (as_of == ask.as_of || planted!(VerifyUnaligned)) {
            // A doubtful checksum that does not match the store says nothing about this copy.
            let sum = |(index, block): (u16, u64)| {
                if sums.is_marked(ask.volume, block / GROUP_BLOCKS) && self.bad.contains(&index) {
                    BlockSum::UNKNOWN
                } else {
                    sums.sum(ask.volume, block)
                }
            };
            checked.sums = (0..).zip(blocks).map(sum).collect();
        }
        checked
    }
}
