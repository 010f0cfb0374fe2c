//! Telling a peer what blocks hold, and what changed since when: for a resync, and for a block that is bad there.
//!
//! An answer is the newest that this node knows: what its stores hold, and over it what its log has and the stores lack. What
//! comes from a store is compared with its sum first; for a bad block a resync waits until another peer has given it, and who asks for such a
//! block itself is told at once. While an answer is made for a peer in resync, its stream of records stands still: so the answer has
//! its place among them, and holds everything that was sent before it.

mod newest;
pub(super) mod queue;

use std::ops::Range;

use arrayvec::ArrayVec;

use self::queue::{ASKS_MAX, Answer, Question, Wants};
use super::Replica;
use super::patches::Need;
use super::reads::{BlockBuffer, Reader};
use crate::disk::LoadFor;
use crate::io::*;
use crate::journal::batch::{self, Kind};
use crate::journal::log::TableAt;
use crate::memory::{Buffer, Memory, Purpose};
use crate::store::extents::Source;
use crate::store::sums::{BlockSum, GROUP_BLOCKS};
use crate::types::*;
use crate::wire::frame::{
    ASKED_BLOCKS_MAX, ASKED_GROUPS_MAX, Blocks, Changed, Compare, Compared, Frame,
};

/// A question that found no memory is tried again after this long.
const RETRY_NS: u64 = 1_000_000;

impl<M: Memory> Replica<M> {
    /// A peer asks about blocks.
    pub(super) fn got_question(&mut self, conn: ConnId, question: Frame) {
        let (token, volume, first, count, wants) = match question {
            Frame::BlocksAsk {
                token,
                volume,
                block,
                blocks,
            } => (token, volume, block, u64::from(blocks), Wants::Contents),
            Frame::Compare(compare) => {
                let Compare { token, volume, .. } = *compare;
                let (count, has) = (compare.sums.len() as u64, Box::new(compare.sums));
                let wants = Wants::Difference(has);
                (token, volume, compare.block, count, wants)
            }
            Frame::ChangedAsk {
                token,
                volume,
                group,
            } => {
                let count = ASKED_GROUPS_MAX as u64 * GROUP_BLOCKS;
                let first = group.saturating_mul(GROUP_BLOCKS);
                (token, volume, first, count, Wants::Changes)
            }
            _ => return,
        };
        let blocks = first..first.saturating_add(count);
        let queue = &mut self.serves.queue;
        let asked = queue.iter().filter(|q| q.conn == conn).count();
        let too_long = blocks.end - blocks.start > ASKED_BLOCKS_MAX as u64;
        if blocks.is_empty() || too_long && wants != Wants::Changes || asked >= ASKS_MAX {
            let reason = DropReason::Protocol("it requested invalid blocks, or too many at once");
            self.give_up(conn, reason);
            return;
        }
        let is_last = |wants: &Wants| matches!(wants, Wants::Difference(_));
        let at = if is_last(&wants) {
            queue.len()
        } else {
            queue.partition_point(|q| !is_last(&q.wants))
        };
        let question = Question {
            serial: self.env.next_token(),
            conn,
            token,
            volume,
            blocks,
            wants,
            answer: None,
        };
        queue.insert(at, question);
    }

    /// Whether what this node says of its blocks is to be believed: it is Primary, or its log equals the Primary's.
    fn may_serve(&self) -> bool {
        let sound = !self.is_witness()
            && !self.fresh()
            && !self.damaged()
            && !self.merging()
            && !self.inconsistent();
        let equal =
            self.role.following().is_some() && self.role.matched() == self.disk.log().tail().id.seq;
        sound && (self.role.is_primary() || equal)
    }

    pub(super) fn pump_serves(&mut self) {
        self.serves.retry_at = None;
        // What is answered needs the question and the node both: it is out of its place meanwhile.
        while let Some(mut question) = self.serves.queue.pop_front() {
            if !self.serve(&mut question) {
                self.serves.queue.push_front(question);
                return;
            }
        }
    }

    /// Goes on with a question. `false` if it has to wait.
    fn serve(&mut self, question: &mut Question<M::Buffer>) -> bool {
        if matches!(&question.answer, Some(Answer { contents: None, .. })) {
            return false; // The store is being read.
        }
        let (volume, blocks) = (question.volume, question.blocks.clone());
        if !self.disk.load_sums(&mut self.env, volume, blocks.clone()) {
            return false;
        }
        if question.wants == Wants::Changes {
            self.answer(question, Answer::new(Seq(0), Seq(0)));
            return true;
        }
        // The log before this entry is what a peer is answered by.
        let asker = self.peers.iter().find(|p| p.conn() == Some(question.conn));
        let limit = asker.map_or(self.disk.log().next_number(), |p| self.feed_limit(p));
        let is_staging = asker.is_some_and(|p| p.is_staging());
        // One of two nodes may know of larger volumes first.
        if !self.may_serve() || blocks.end > self.blocks_by(volume, limit) {
            self.answer(question, Answer::new(Seq(0), Seq(0)));
            return true;
        }
        let is_old = |a: &Answer<_>| self.stored_change(volume, &blocks) > a.changed;
        if question.answer.as_ref().is_some_and(is_old) {
            question.answer = None; // What the store has now is newer than the rest: it is begun anew.
        }
        if question.answer.is_none() {
            let now = self.env.now();
            if is_staging {
                // Clients come first.
                let queued = self.peers.iter().map(|p| p.queued()).max().unwrap_or(0);
                let waiting = self.clients.in_work();
                self.serves.retry_at = self.serves.pace().ready(waiting, queued, now);
                if self.serves.retry_at.is_some() {
                    return false;
                }
            }
            question.answer = self.begin_answer(question, limit);
            if question.answer.is_none() {
                self.serves.retry_at = Some(now.after(RETRY_NS));
                return false;
            }
        }
        self.go_on_with(question)
    }

    /// What is asked about now may not be there any more.
    pub(super) fn serve_nothing_more(&mut self) {
        for question in std::mem::take(&mut self.serves.queue) {
            self.answer(&question, Answer::new(Seq(0), Seq(0)));
        }
    }

    fn answer(&mut self, question: &Question<M::Buffer>, mut answer: Answer<M::Buffer>) {
        let (token, changed, through) = (question.token, answer.changed, answer.through);
        let contents = answer.contents.take();
        let contents = contents.filter(|_| !answer.given.is_empty());
        let data = contents.map(|contents| {
            for n in answer.given.iter() {
                let (sum, block) = (
                    &mut answer.sums[n as usize],
                    question.blocks.start + u64::from(n),
                );
                if *sum == BlockSum::UNKNOWN {
                    *sum = BlockSum::of(question.volume, block, contents.bytes(block));
                }
            }
            // What is given moves together.
            let mut buffer = contents.into_buffer();
            let bytes = buffer.bytes_mut();
            let moved = answer.given.iter().enumerate();
            for (to, n) in moved.filter(|(to, n)| *to != *n as usize) {
                let from = n as usize * BLOCK_BYTES;
                bytes.copy_within(from..from + BLOCK_BYTES, to * BLOCK_BYTES);
            }
            buffer.shrink(answer.given.len());
            buffer
        });
        if self.peer_of(question.conn).is_some_and(|p| p.is_staging()) {
            let bytes = data.as_ref().map_or(0, |d| u64::from(d.blocks())) * BLOCK_BYTES_U64;
            self.serves.pace().gave(bytes, self.env.now());
        }
        let frame = match question.wants {
            Wants::Changes => {
                let groups = self.changes(question.volume, &question.blocks);
                Frame::Changed(Box::new(Changed { token, groups }))
            }
            Wants::Contents => Frame::Blocks(Box::new(Blocks {
                token,
                changed,
                through,
                sums: answer.sums,
            })),
            Wants::Difference(_) => Frame::Compared(Box::new(Compared {
                token,
                changed,
                through,
                sums: answer.sums,
                given: answer.given,
                lost: answer.lost,
            })),
        };
        self.send_with(question.conn, frame, data);
    }

    /// Begins to make the answer to a question. `None` if that must wait.
    fn begin_answer(
        &mut self,
        question: &Question<M::Buffer>,
        limit: u64,
    ) -> Option<Answer<M::Buffer>> {
        let (volume, first) = (question.volume, question.blocks.start);
        let (sources, changed) = self.newest_of(volume, question.blocks.clone(), limit);
        let log = self.disk.log();
        let batch = |entry| log.entry(entry).and_then(|e| e.buffer.as_ref());
        let missing = sources.iter().find_map(|source| match *source {
            Some(Source::Batch { entry, .. }) if batch(entry).is_none() => Some(entry),
            _ => None,
        });
        if let Some(entry) = missing {
            self.disk.load(&mut self.env, entry, LoadFor::Read);
            return None;
        }
        let bytes = |entry| batch(entry).expect("it was just seen").bytes();
        let has = match &question.wants {
            Wants::Difference(has) => has.as_slice(),
            _ => &[],
        };
        let mut answer = Answer::new(changed, log.tail_before(limit).id.seq);
        for (n, source) in (0..).zip(&sources) {
            let block = first + u64::from(n);
            let sum = match *source {
                None => self.disk.sums().sum_for_sure(volume, block),
                Some(Source::Zero { .. }) => BlockSum::ZERO,
                Some(Source::Batch { entry, block }) => {
                    BlockSum::of_crc(batch::crc_of(bytes(entry), block))
                }
            };
            let is_there = sum == BlockSum::ZERO || has.get(n as usize) == Some(&sum);
            if sum == BlockSum::UNKNOWN || !is_there {
                answer.given.add(n, 1);
            }
            answer.sums.push(sum);
        }
        if answer.given.is_empty() {
            return Some(answer);
        }
        let blocks = u32::try_from(sources.len()).expect("256 blocks");
        if has.is_empty() {
            answer.given.add(0, blocks);
        }
        let buffer = self.env.alloc(Purpose::Core, blocks)?;
        let mut contents = BlockBuffer::new(volume, first, buffer, self.disk.generation());
        let log = self.disk.log();
        for (n, source) in (0..).zip(&sources) {
            let block = first + u64::from(n);
            match *source {
                _ if !answer.given.has(n) => contents.skip(block),
                None if answer.sums[n as usize] != BlockSum::ZERO => {} // It has yet to be read.
                None | Some(Source::Zero { .. }) => contents.put(block, None),
                Some(Source::Batch { entry, block: at }) => {
                    let batch = log.entry(entry).and_then(|e| e.buffer.as_ref());
                    let from = at as usize * BLOCK_BYTES;
                    let batch = batch.expect("it was just seen").bytes();
                    contents.put(block, Some(&batch[from..from + BLOCK_BYTES]));
                }
            }
        }
        answer.contents = Some(contents);
        Some(answer)
    }

    /// Brings together what is to be given. `false` if that has to wait.
    fn go_on_with(&mut self, question: &mut Question<M::Buffer>) -> bool {
        let Some(mut answer) = question.answer.take() else {
            return true;
        };
        let Some(mut contents) = answer.contents.take() else {
            self.answer(question, answer); // There is nothing to give.
            return true;
        };
        let first = question.blocks.start;
        let block = |n: u32| first + u64::from(n);
        let is_resync = matches!(question.wants, Wants::Difference(_));
        if contents.bad().any(|b| self.rewritten(question.volume, b)) {
            // Nobody has what it held before any more: once that is committed there is something to tell.
            self.answer(question, Answer::new(answer.changed, answer.through));
            return true;
        }
        let need = if is_resync {
            Need::Checksum
        } else {
            Need::Help
        };
        let patched = self.patch(&mut contents, need);
        for n in patched.copied.iter() {
            answer.sums[n as usize] = BlockSum::UNKNOWN;
        }
        if !is_resync && (patched.waits || !patched.lost.is_empty()) {
            // By the record it says that it has looked, and need not be asked again.
            self.answer(question, Answer::new(answer.changed, answer.through));
            return true;
        }
        // A node in resync is told what these should hold, and has them as bad ones until somebody comes who has them.
        for n in patched.lost.iter() {
            let sum = &mut answer.sums[n as usize];
            if *sum == BlockSum::UNKNOWN {
                *sum = BlockSum::LOST;
            }
            answer.lost.add(n, 1);
            answer.given.remove(n);
            contents.skip(block(n));
        }
        let is_done = contents.is_full();
        if is_done || patched.waits {
            answer.contents = Some(contents);
        } else {
            let serial = question.serial;
            let (reads, reader) = (&mut self.reads, Reader::Peer { serial });
            reads.start(&mut self.env, &mut self.disk, reader, contents);
        }
        if is_done {
            self.answer(question, answer);
        } else {
            question.answer = Some(answer);
        }
        is_done
    }

    /// Which records changed the groups of some blocks last.
    fn changes(&self, volume: VolumeId, blocks: &Range<u64>) -> ArrayVec<Seq, ASKED_GROUPS_MAX> {
        // A witness has no volumes to tell of, and one of two nodes may know of larger ones first.
        let sums = self.disk.sums();
        let first = blocks.start / GROUP_BLOCKS;
        let end = blocks.end.min(sums.blocks(volume)).div_ceil(GROUP_BLOCKS);
        let changes = (first..end).map(|group| sums.changed(volume, group));
        let mut changes: ArrayVec<Seq, ASKED_GROUPS_MAX> = changes.collect();
        if planted!(GroupMissed) {
            return changes;
        }
        for extent in self.unapplied_extents().filter(|e| e.volume == volume) {
            let last = extent.end().div_ceil(GROUP_BLOCKS).min(end);
            for group in (extent.start / GROUP_BLOCKS).max(first)..last {
                changes[usize::try_from(group - first).expect("448 groups")] = extent.seq;
            }
        }
        changes
    }
}
