//! A verification that this node runs, and pages that it is asked about.

use std::collections::VecDeque;

use arrayvec::ArrayVec;

use super::PATIENCE_NS;
use crate::replica::patches::{Nodes, bit, each};
use crate::types::*;
use crate::view::Finding;
use crate::wire::frame::{BAD_NAMED_MAX, CHECKED_BLOCKS_MAX, CheckAsk, Checked, Verified};

/// A node that was asked and has not answered for so long is left for later.
pub(super) const ANSWER_NS: u64 = 20_000_000_000;

/// Things that were found and are shown.
pub(in crate::replica) const FINDINGS_MAX: usize = 16;

const _: () = assert!(BAD_NAMED_MAX <= FINDINGS_MAX);

/// What a node does for verifications, and what the last one came to.
#[derive(Debug, Default)]
pub(in crate::replica) struct Verify {
    /// Questions about pages. The first one is worked on.
    pub(super) checks: VecDeque<Check>,
    /// Nothing more is read for them before.
    pub(super) reads_at: Time,
    /// When the first one is looked at again although nothing happens.
    pub(super) retry_at: Option<Time>,
    pub(super) run: Option<Box<Run>>,
    /// How many have ended that this node knows of, and what the last one came to.
    pub(super) ended: u64,
    pub(super) last: Option<(NodeId, Verified)>,
    pub(super) findings: ArrayVec<Finding, FINDINGS_MAX>,
    /// The nodes on which damaged blocks were left since the last verification ended.
    pub(super) damaged: Nodes,
    /// The same during the last one.
    pub(super) last_damaged: Nodes,
    /// Which peer asked last, and when.
    pub(super) heard: Option<(NodeId, Time)>,
    pub(super) told: u64,
}

impl Verify {
    /// Records the end of a verification that the node `by` ran.
    pub(super) fn end(&mut self, by: NodeId, verified: Verified) {
        self.ended += 1;
        self.last = Some((by, verified));
        self.last_damaged = std::mem::take(&mut self.damaged);
    }

    /// How many verifications have ended, and the nodes on which the last one left damaged blocks.
    pub(in crate::replica) fn damage(&self) -> (u64, Nodes) {
        (self.ended, self.last_damaged)
    }

    /// Somebody is gone.
    pub(in crate::replica) fn forget(&mut self, conn: ConnId, node: NodeId) {
        self.checks.retain(|c| c.conn != Some(conn));
        if self.heard.is_some_and(|(n, _)| n == node) {
            self.heard = None;
        }
        if let Some(page) = self.run.as_mut().and_then(|r| r.page.as_mut()) {
            page.lose(bit(node));
        }
    }

    pub(in crate::replica) fn timeout(&self) -> Option<Time> {
        let run = self.run.as_ref().map(|run| match &run.page {
            Some(page) if page.waiting != 0 => page.since.after(ANSWER_NS),
            _ => run.not_before,
        });
        let check = self.retry_at.filter(|_| !self.checks.is_empty());
        run.into_iter().chain(check).min()
    }
}

/// A verification that this node runs.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// 0: as fast as it goes.
    pub(super) bytes_per_second: u64,
    /// By volume and page: who has to be compared yet.
    pub(super) todo: Vec<Vec<Nodes>>,
    /// The volume and the page after those that were looked at last.
    pub(super) next: (usize, usize),
    /// The table of whoever is compared has to have this record: so all differences that were there at the beginning are found.
    pub(super) since: Seq,
    pub(super) page: Option<Page>,
    /// Nobody is asked before.
    pub(super) not_before: Time,
    /// When something was compared last.
    pub(super) progress_at: Time,
    /// Who could not answer: when to ask again.
    pub(super) unable: [Time; NODES_MAX],
    /// For each node, when its current series of failures began.
    pub(super) failing_since: [Option<Time>; NODES_MAX],
    /// Nodes that have kept failing for [`PATIENCE_NS`]. The run does not go on for them alone.
    pub(super) given_up: Nodes,
    pub(super) tally: Verified,
    pub(super) left_bytes: u64,
}

impl Run {
    /// Records that a node gave no usable answer, and leaves it out for `pause_ns`.
    pub(super) fn failed(&mut self, node: NodeId, now: Time, pause_ns: u64) {
        let index = usize::from(node.0);
        self.unable[index] = now.after(pause_ns);
        if now.since(*self.failing_since[index].get_or_insert(now)) >= PATIENCE_NS {
            self.given_up |= bit(node);
        }
    }

    /// Records that these nodes were compared on a page.
    pub(super) fn compared(&mut self, nodes: Nodes) {
        self.given_up &= !nodes;
        for node in each(nodes) {
            self.failing_since[usize::from(node.0)] = None;
        }
    }
}

/// The page that is being compared.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) volume: VolumeId,
    pub(super) page: u32,
    pub(super) token: u64,
    pub(super) nodes: Nodes,
    /// Those of them that were asked and have not answered.
    pub(super) waiting: Nodes,
    pub(super) answers: ArrayVec<(NodeId, Box<Checked>), NODES_MAX>,
    /// The sums are asked for, as of this record, or a later one if some node's table is past it.
    pub(super) aligned: Option<Seq>,
    pub(super) attempts: u32,
    /// What was found wrong the last time.
    pub(super) wrong: Option<usize>,
    pub(super) stalls: u32,
    pub(super) since: Time,
}

impl Page {
    pub(super) fn lose(&mut self, nodes: Nodes) {
        self.waiting &= !nodes;
        self.nodes &= !nodes;
        self.answers.retain(|(n, _)| nodes & bit(*n) == 0);
    }
}

/// Questions of one peer at once, at most. It has one, and may ask another one when the first takes too long.
pub(super) const ASKS_MAX: usize = 4;

/// Blocks that are read at once.
pub(super) const READ_BLOCKS: u64 = 128;

/// Some of the blocks that are read at once.
pub(super) type Few = ArrayVec<u64, { READ_BLOCKS as usize }>;

#[derive(Debug)]
pub(super) enum State {
    /// The next blocks are to be read.
    Read,
    /// They are being read: the name of that, and since when.
    Reading(u64, Time),
    /// Some of them are bad, and are being mended.
    Mending,
    /// The table is to be as of a record.
    Await,
}

/// A question about a page.
#[derive(Debug)]
pub(super) struct Check {
    /// Who asked; `None` for this node.
    pub(super) conn: Option<ConnId>,
    pub(super) ask: CheckAsk,
    pub(super) state: State,
    /// The next block to be read.
    pub(super) at: u64,
    pub(super) bad: ArrayVec<u16, CHECKED_BLOCKS_MAX>,
    pub(super) left: u16,
    /// Of the blocks that are read over and over while they are mended: those that nobody sees to yet, and those that can not be.
    pub(super) mends: Few,
    pub(super) hopeless: Few,
    /// Some of these blocks were not as recorded, and records up to this one were about to change that: all are read as of it, or
    /// of a later one.
    pub(super) settled: Option<Seq>,
    pub(super) since: Time,
}
