//! Looking at a page for whoever verifies, this node or a peer: its blocks are read and compared with their sums, what is bad
//! is mended if that is wanted, and then the answer is what the table of sums says. Nothing of it outlives the question, so it
//! does no harm when whoever asked is gone.
//!
//! What the store holds of a block that records in the log are about does not matter, since they are about to be applied. But a
//! disk may not keep what it is given then. So where such a block is not as recorded, it is read again once they are applied,
//! and before the next ones are.
//!
//! Clients come first: while they are served, as much time goes by between two reads as the one before took.

use std::ops::Range;

use arrayvec::ArrayVec;

use super::state::{ASKS_MAX, Check, Few, READ_BLOCKS, State};
use crate::memory::{Memory, Purpose};
use crate::replica::Replica;
use crate::replica::patches;
use crate::replica::reads::{BlockBuffer, Reader};
use crate::store::sums::{BlockSum, GROUP_BLOCKS};
use crate::types::*;
use crate::wire::frame::{BAD_NAMED_MAX, CheckAsk, Checked, Frame, VerifyFrame};

/// For a record to be applied so long is waited.
const WAIT_NS: u64 = 2_000_000_000;

/// What found no memory is tried again after this long.
const RETRY_NS: u64 = 2_000_000;

/// What a step of a question came to.
enum Step {
    /// Go on.
    On,
    /// Something has to happen first.
    Wait,
    /// It can be answered, if only by saying that nothing is known of the page now.
    Answer { is_known: bool },
}

impl<M: Memory> Replica<M> {
    /// A peer asks for what is known of a page.
    pub(super) fn got_check(&mut self, conn: ConnId, node: NodeId, ask: CheckAsk) {
        // Whoever asks on has given up the oldest of its questions.
        let checks = &mut self.verify.checks;
        let is_its = |c: &Check| c.conn == Some(conn);
        if checks.iter().filter(|c| is_its(c)).count() >= ASKS_MAX
            && let Some(oldest) = checks.iter().position(is_its)
        {
            checks.remove(oldest);
        }
        self.verify.heard = Some((node, self.env.now()));
        self.check(Some(conn), ask);
    }

    pub(super) fn check(&mut self, conn: Option<ConnId>, ask: CheckAsk) {
        let reads = ask.read && !planted!(VerifyTrustsTable);
        self.verify.checks.push_back(Check {
            conn,
            ask,
            state: if reads { State::Read } else { State::Await },
            at: self.disk.sums().blocks_of_page(ask.volume, ask.page).start,
            bad: ArrayVec::new(),
            left: 0,
            mends: Few::new(),
            hopeless: Few::new(),
            settled: None,
            since: self.env.now(),
        });
    }

    pub(super) fn pump_checks(&mut self) {
        self.verify.retry_at = None;
        // What a question comes to needs it and the node both: it is out of its place meanwhile.
        while let Some(mut check) = self.verify.checks.pop_front() {
            let ask = check.ask;
            let blocks = self.disk.sums().blocks_of_page(ask.volume, ask.page);
            let has_sums = self
                .disk
                .load_sums(&mut self.env, ask.volume, blocks.clone());
            let step = if has_sums {
                self.disk.stop_at(None);
                self.check_step(&mut check, &blocks)
            } else {
                // The table stays at the record at which it was to stop.
                Step::Wait
            };
            match step {
                Step::On => self.verify.checks.push_front(check),
                Step::Wait => {
                    self.verify.checks.push_front(check);
                    return;
                }
                Step::Answer { is_known } => {
                    let checked = Box::new(self.checked(&check, is_known.then_some(blocks)));
                    if ask.read && checked.left > 0 {
                        self.verify.damaged |= patches::bit(self.env.me());
                    }
                    match check.conn {
                        Some(conn) => {
                            self.send(conn, Frame::Verify(VerifyFrame::Checked(checked)));
                        }
                        None => self.got_checked(self.env.me(), checked, 0),
                    }
                }
            }
        }
        self.disk.stop_at(None);
    }

    fn check_step(&mut self, check: &mut Check, blocks: &Range<u64>) -> Step {
        if self.cannot_verify().is_some() || blocks.is_empty() {
            return Step::Answer { is_known: false };
        }
        if check.at > blocks.end {
            return Step::Answer { is_known: true };
        }
        let (now, ask, as_of) = (self.env.now(), check.ask, self.disk.sums_as_of());
        let wanted = ask.as_of.max(self.disk.maybe_applied_until());
        // What is asked of the sums alone is read at the record that they are to be as of, and only where they are in doubt.
        let doubts = !ask.read && matches!(check.state, State::Read | State::Reading(..));
        if doubts {
            self.disk.stop_at(Some(wanted));
        }
        match check.state {
            State::Read if check.at == blocks.end => {
                (check.state, check.since) = (State::Await, now);
                Step::On
            }
            State::Read => self.check_reads(check, blocks, doubts),
            State::Reading(..) => {
                if check.settled.is_some() {
                    self.disk.stop_at(Some(as_of));
                }
                Step::Wait
            }
            State::Mending => self.check_mends(check),
            State::Await => {
                // What was found by comparing the sums is being mended.
                if ask.repair && self.reads.patches.concern(ask.volume, blocks.clone()) {
                    check.since = now;
                    return Step::Wait;
                }
                if ask.sums && as_of == ask.as_of && as_of >= wanted && check.at < blocks.end {
                    check.state = State::Read;
                    return Step::On;
                }
                let until = check.since.after(WAIT_NS);
                if as_of >= wanted || now >= until {
                    return Step::Answer { is_known: true };
                }
                // The table stops at this record, so that it can be compared with others that do.
                self.disk.stop_at(Some(wanted));
                self.verify.retry_at = Some(until);
                Step::Wait
            }
        }
    }

    /// Begins to read the next blocks, if that can be.
    fn check_reads(&mut self, check: &mut Check, blocks: &Range<u64>, doubts: bool) -> Step {
        let (now, volume) = (self.env.now(), check.ask.volume);
        let rests = self.disk.is_apply_idle();
        if doubts {
            let next = self
                .disk
                .sums()
                .first_in_doubt(volume, check.at..blocks.end);
            let next = next.unwrap_or(blocks.end);
            if std::mem::replace(&mut check.at, next) != next {
                return Step::On;
            }
            // The stores may be past the table until an apply has ended; no other one begins.
            if !rests {
                return Step::Wait;
            }
        }
        if now < self.verify.reads_at {
            self.verify.retry_at = Some(self.verify.reads_at);
            return Step::Wait;
        }
        // The store is to hold what the table says, as of this record or a later one, and nothing is applied while it is read.
        // (Without memory for that it is, since that gives some back.)
        let as_of = self.disk.sums_as_of();
        if let Some(seq) = check.settled.filter(|&seq| as_of < seq || !rests) {
            if as_of < seq {
                let until = check.since.after(WAIT_NS);
                if now >= until {
                    // It may never be committed, or the store can not keep up.
                    return Step::Answer { is_known: false };
                }
                self.verify.retry_at = Some(until);
            }
            self.disk.stop_at(Some(seq.max(as_of)));
            return Step::Wait;
        }
        let count = u32::try_from(READ_BLOCKS.min(blocks.end - check.at)).expect("128 blocks");
        let Some(buffer) = self.env.alloc(Purpose::Core, count) else {
            self.verify.retry_at = Some(now.after(RETRY_NS));
            return Step::Wait;
        };
        let serial = self.env.next_token();
        check.state = State::Reading(serial, now);
        let contents = BlockBuffer::new(volume, check.at, buffer, self.disk.generation());
        let (reads, reader) = (&mut self.reads, Reader::Verify { serial });
        reads.start(&mut self.env, &mut self.disk, reader, contents);
        Step::On
    }

    /// Blocks were read, and compared with their sums.
    pub(in crate::replica) fn check_was_read(
        &mut self,
        serial: u64,
        contents: &BlockBuffer<M::Buffer>,
    ) {
        let Some(mut check) = self.verify.checks.pop_front() else {
            return;
        };
        if let State::Reading(name, since) = check.state
            && name == serial
        {
            let now = self.env.now();
            if self.clients.in_work() > 0 {
                self.verify.reads_at = now.after(now.since(since));
            }
            check.state = State::Read;
            self.judge_blocks(&mut check, contents);
        }
        self.verify.checks.push_front(check);
    }

    fn judge_blocks(&mut self, check: &mut Check, contents: &BlockBuffer<M::Buffer>) {
        // What was replaced meanwhile is read again, and so is what can not be judged now.
        if self.cannot_verify().is_some() || contents.is_open() {
            return;
        }
        let (ask, range) = (check.ask, contents.range());
        let bad: Few = contents.bad().collect();
        // A record that the store lacks, or half has, is about a block: what it holds does not matter, but for its sum.
        let is_settled = !ask.read || check.settled.is_some();
        if !is_settled && bad.iter().any(|&b| self.rewritten(ask.volume, b)) {
            check.settled = Some(self.newest_change(ask.volume, range));
            check.since = self.env.now();
            return;
        }
        let page = self.disk.sums().blocks_of_page(ask.volume, ask.page);
        for block in &bad {
            let n = u16::try_from(block - page.start).expect("896 blocks");
            if !check.bad.contains(&n) {
                check.bad.push(n);
            }
        }
        let mends = bad.iter().filter(|b| !check.hopeless.contains(b));
        let mends: Few = mends.copied().collect();
        if ask.read && ask.repair && !mends.is_empty() {
            (check.state, check.mends) = (State::Mending, mends);
            return;
        }
        check.left += u16::try_from(bad.len()).expect("128 blocks");
        check.hopeless.clear();
        check.settled = None;
        check.at = range.end;
        if ask.read && !ask.repair {
            for block in bad {
                self.tell_bad(ask.volume, block);
            }
        }
    }

    /// Bad blocks are being mended, as many at once as there are places for; then all are read again, since a disk may not keep what it is
    /// given.
    fn check_mends(&mut self, check: &mut Check) -> Step {
        let (volume, blocks) = (check.ask.volume, check.at..check.at + READ_BLOCKS);
        check.mends.retain(|block| !self.seek(volume, *block, None));
        let mut waits = !check.mends.is_empty();
        for patch in self.reads.patches.within(volume, blocks) {
            match patch.state {
                patches::State::Sought | patches::State::Placing(_) => waits = true,
                patches::State::Copied(_, true) => {}
                _ if check.hopeless.contains(&patch.block) => {}
                _ => check.hopeless.push(patch.block),
            }
        }
        if waits {
            return Step::Wait;
        }
        (check.state, check.settled) = (State::Read, None);
        Step::On
    }

    /// The answer to a question, about these blocks if anything can be said of them.
    fn checked(&self, check: &Check, blocks: Option<Range<u64>>) -> Checked {
        let (sums, ask) = (self.disk.sums(), check.ask);
        // What was applied before the last start and is not again is in it as well: it is no image then.
        let as_of = self.disk.sums_as_of();
        let is_whole = as_of >= self.disk.maybe_applied_until();
        let mut checked = Checked {
            token: ask.token,
            as_of: if is_whole { as_of } else { Seq(0) },
            ..Checked::default()
        };
        let Some(blocks) = blocks else { return checked };
        let found = sums.digest(ask.volume, blocks.clone());
        (checked.digest, checked.unknown) = (found.digest, found.unknown);
        checked.blocks = u16::try_from(blocks.end - blocks.start).expect("896 blocks");
        // The volume may have been made smaller while it was read.
        let bad = || check.bad.iter().copied().filter(|&n| n < checked.blocks);
        checked.bad = u16::try_from(bad().count()).expect("896 blocks");
        checked.named = bad().take(BAD_NAMED_MAX).collect();
        checked.left = check.left.min(checked.bad);
        if ask.sums && (checked.as_of == ask.as_of || planted!(VerifyUnaligned)) {
            // A sum in doubt that is not that of what the store holds tells nothing of this copy.
            let told = |(n, block): (u16, u64)| {
                if sums.is_marked(ask.volume, block / GROUP_BLOCKS) && check.bad.contains(&n) {
                    BlockSum::UNKNOWN
                } else {
                    sums.sum(ask.volume, block)
                }
            };
            checked.sums = (0..).zip(blocks).map(told).collect();
        }
        checked
    }

    /// A bad block was found by reading everything.
    fn tell_bad(&mut self, volume: VolumeId, block: u64) {
        self.verify.told += 1;
        if self.verify.told <= super::TOLD_MAX {
            let name = self.volume_name(volume);
            self.env.error(format!(
                "verify: block {block} of volume {name} is bad (unreadable, or wrong checksum); \
                 run replctl verify --repair"
            ));
        }
    }
}
