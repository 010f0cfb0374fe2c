//! Checks clients that are served before their node is Primary (E1 to E4).
//!
//! Such clients read the node's log with their own writes laid over it. Their writes count only
//! once the promotion adopts them, and must then follow that log in their original order. If the
//! clients are dropped before the node leads, none of the writes may appear anywhere.

use replicator::io::Answer;
use replicator::journal::batch::block_crc;
use replicator::memory::Buffer;
use replicator::types::BLOCK_BYTES;
use replicator::view::{Role, View};

use super::batches::Batches;
use super::log::LogChecker;
use crate::model::client::{Kind, Request};
use crate::model::content::{UNITS_PER_BLOCK, stamps_of_block};
use crate::model::ids::volume_id;
use crate::model::memory::SimBuffer;

/// The replies that one node has sent before its promotion.
#[derive(Default)]
pub(crate) struct EarlyClients {
    /// The acknowledged writes, in the order of their replies.
    writes: Vec<Request>,
    /// The last record of the log at the first reply.
    shown: Option<u64>,
    /// The last record of the log in this turn.
    tail: u64,
    /// Whether the replies of this turn are early.
    is_early: bool,
}

impl EarlyClients {
    /// Prepares for the outputs of a turn that has changed the node's view from `before` to
    /// `after`.
    pub(crate) fn on_turn(&mut self, before: &View, after: &View) {
        self.is_early = before.serves_early() && before.role != Role::Primary;
        let view = if after.role == Role::Primary {
            before
        } else {
            after
        };
        self.tail = view.admitted.0;
    }

    /// Returns whether the replies of this turn come from a node that is not Primary yet.
    pub(crate) fn is_early(&self) -> bool {
        self.is_early
    }

    /// Records an early write, or checks an early read.
    pub(crate) fn on_reply(
        &mut self,
        request: &Request,
        answer: &Answer<SimBuffer>,
        log: &LogChecker,
    ) {
        self.shown.get_or_insert(self.tail);
        if request.is_write() {
            self.writes.push(request.clone());
        } else if let (Kind::Read, Answer::Data { buffer, .. }) = (request.kind, answer)
            && !log.is_unrecoverable()
        {
            let blocks = buffer.bytes().chunks_exact(BLOCK_BYTES);
            for (block, bytes) in (request.blocks().start..).zip(blocks) {
                self.check_block(request.node, request.volume, block, bytes, log);
            }
        }
    }

    /// Checks that a block shows the newest early writes to it, or the log's contents if there are
    /// none.
    fn check_block(&self, node: usize, volume: usize, block: u64, bytes: &[u8], log: &LogChecker) {
        let stamps = stamps_of_block(bytes, block).expect("whole units");
        let mut written = false;
        for (unit, stamp) in (block * UNITS_PER_BLOCK..).zip(stamps) {
            let about = |w: &&Request| w.volume == volume && w.units.contains(&unit);
            let Some(newest) = self.writes.iter().rev().find(about) else {
                continue;
            };
            written = true;
            let wrote = match newest.kind {
                Kind::Zero { .. } => 0,
                _ => newest.stamp,
            };
            assert_eq!(
                stamp, wrote,
                "E2: unit {unit} of volume {volume} is read early at node {node}, and is not what was written"
            );
        }
        let shown = self.shown.unwrap_or(0);
        if !written && log.journaled(node) >= shown {
            let expected = log.crc_in_log(node, volume, block, shown);
            assert_eq!(
                block_crc(volume_id(volume), block, bytes),
                expected,
                "E2: block {block} of volume {volume} is read early at node {node}, and is not what its log has"
            );
        }
    }

    /// Returns the stamps of the early writes if the promotion has committed them in this turn.
    pub(crate) fn take_committed(
        &mut self,
        node: usize,
        view: &View,
        batches: &Batches,
        log: &LogChecker,
    ) -> Vec<u64> {
        let Some(shown) = self
            .shown
            .filter(|_| view.early.is_some_and(|e| e.committed))
        else {
            return Vec::new();
        };
        if !log.is_unrecoverable() {
            log.check_epoch_follows(node, shown);
        }
        self.take_all(node, batches, log)
    }

    /// Ends early service and returns the stamps of the early writes. Checks that the writes in the
    /// log are a prefix of them, in the same order (E3).
    pub(crate) fn take_all(
        &mut self,
        node: usize,
        batches: &Batches,
        log: &LogChecker,
    ) -> Vec<u64> {
        let writes = std::mem::take(self).writes;
        let mut previous = Some(0);
        for write in writes
            .iter()
            .filter(|w| !matches!(w.kind, Kind::Zero { .. }))
        {
            let seq = batches.position(write.stamp).map(|at| at.seq);
            assert!(
                seq.is_none_or(|seq| previous.is_some_and(|previous| previous <= seq))
                    || log.is_unrecoverable(),
                "E3: early write {} at node {node} overtook an earlier one",
                write.stamp
            );
            previous = seq;
        }
        writes.iter().map(|write| write.stamp).collect()
    }
}
