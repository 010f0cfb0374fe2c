//! Verification (C5): reads all copies of all volumes and compares them by their checksums, while
//! I/O continues.
//!
//! The node that runs a verification (`run`) works through the pages of the checksum table. For
//! each page it asks every data node, including itself. Each node (`checker`) reads the page's
//! blocks, verifies them, and answers with a digest of the checksums.
//!
//! Equal digests mean equal data. Digests can also differ because one node has applied more
//! records. So the run then asks for the checksums themselves, as of one record at which all nodes
//! briefly stop applying. A difference there is real (`compare`), and a node with a wrong copy is
//! told to fetch the right one.
//!
//! A run exists in memory only. It tracks the remaining pages for each node, so a peer that was
//! away is asked only for the pages that it missed.

mod checker;
mod compare;
mod lost;
mod run;
mod unconfirmed;

use std::sync::Arc;

use arrayvec::ArrayVec;

use self::checker::Checker;
use self::run::{Run, Step};
use crate::disk::Disk;
use crate::env::Env;
use crate::io::{AdminError, AdminResult};
use crate::memory::Memory;
use crate::replica::common::condition::{Action, Condition, Conditions};
use crate::replica::common::node_set::NodeSet;
use crate::replica::common::peers::Peers;
use crate::replica::common::repairs::{Repairs, repair_io};
use crate::replica::common::role::RoleView;
use crate::replica::common::store_reads::{BlockBuffer, StoreReads};
use crate::store::sums::BlockSum;
use crate::types::*;
use crate::view::{Finding, LostRun, VerifyView};
use crate::wire::frame::{BAD_NAMED_MAX, Frame, Verified, VerifyFrame};

/// Only this many findings are logged.
const LOGGED_MAX: u64 = 20;
/// Only this many findings are shown in the status.
const FINDINGS_MAX: usize = 16;
const _: () = assert!(BAD_NAMED_MAX <= FINDINGS_MAX);
/// A peer that asked for a page within this time counts as verifying.
const PEER_RUN_NS: u64 = 5_000_000_000;

/// The parts of the node that a verification uses.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) reads: &'a mut StoreReads<M::Buffer>,
    pub(crate) repairs: &'a mut dyn Repairs<M>,
    pub(crate) role: RoleView,
    pub(crate) conditions: Conditions,
    /// Whether an operator holds writes. The stores must not change then, so nothing may be
    /// repaired.
    pub(crate) is_held: bool,
    /// Whether the disk has lost checksum pages. Blocks without a checksum are then a finding.
    pub(crate) has_lost_sums: bool,
}

impl<M: Memory> Context<'_, M> {
    /// The reason why this node's blocks cannot be compared now.
    fn obstacle(&self) -> Option<&'static str> {
        match self.conditions.obstacle_to(Action::Verify) {
            Some(Condition::Witness) => {
                Some("this node is a witness and has no data: run verify on a data node")
            }
            Some(other) => Some(other.reason()),
            None => self.is_held.then_some("writes are held by suspend-io"),
        }
    }
}

/// The findings of the current verification.
#[derive(Debug, Default)]
struct Findings {
    shown: ArrayVec<Finding, FINDINGS_MAX>,
    count: u64,
    /// Whether this node is left with bad blocks.
    is_damaged: bool,
    /// Those blocks on the page that this node has last read for its own run.
    left_on_page: Vec<u64>,
    lost: Vec<LostRun>,
}

impl Findings {
    /// Counts a finding, and returns whether it should be logged.
    fn count_one(&mut self) -> bool {
        self.count += 1;
        self.count <= LOGGED_MAX
    }
}

/// This node's part in verifications, and the result of the last one.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    checker: Checker,
    run: Option<Box<Run>>,
    findings: Findings,
    /// The last peer that asked for a page, and when.
    last_asker: Option<(NodeId, Time)>,
    /// The number of verifications that have ended, on any node.
    ended: u64,
    /// The node that ran the last verification, and its result.
    last: Option<(NodeId, Verified)>,
    last_damaged: NodeSet,
    last_lost: Option<Arc<[LostRun]>>,
    /// The highest count of lost blocks since a verification last found this node intact.
    most_lost: u32,
}

impl Verifier {
    pub(crate) fn start<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        repair: bool,
        bytes_per_second: u64,
    ) -> AdminResult {
        let text = if let Some(reason) = cx.obstacle() {
            match cx.conditions.allow(Action::Verify) {
                true => message!([ResumeIo], "{reason}"),
                false => reason.into(),
            }
        } else if self.run.is_some() {
            message!(
                [FollowProgress, StopVerify],
                "a verification is already running"
            )
        } else if let Some(node) = self.verifying_peer(cx.env.now()) {
            let name = cx.env.name(node);
            message!([StopVerify, On(Some(name))], "{name} is already verifying")
        } else {
            self.run = Some(Box::new(Run::new(cx, repair, bytes_per_second)));
            self.findings.shown.clear();
            self.findings.count = 0;
            cx.env.info(format!(
                "verify: reading all blocks and comparing them with the peers' checksums{}",
                if repair { ", with repair" } else { "" }
            ));
            return Ok(());
        };
        Err(AdminError::Failed(text))
    }

    /// Handles `verify --stop`.
    pub(crate) fn stop<M: Memory>(&mut self, cx: &mut Context<'_, M>) -> AdminResult {
        if let Some(node) = self
            .verifying_peer(cx.env.now())
            .filter(|_| self.run.is_none())
        {
            let name = cx.env.name(node);
            let text = message!([StopVerify, On(Some(name))], "{name} runs the verification");
            return Err(AdminError::Failed(text));
        }
        self.abort(cx);
        Ok(())
    }

    /// Ends this node's run early, if there is one.
    pub(crate) fn abort<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        self.end_run(cx, false);
    }

    pub(crate) fn verifying_peer(&self, now: Time) -> Option<NodeId> {
        let (node, at) = self.last_asker?;
        (now.since(at) < PEER_RUN_NS).then_some(node)
    }

    /// Whether [`Self::poll`] has nothing to do. It also lifts the limit that a cancelled check has
    /// set for applying.
    pub(crate) fn is_idle<M: Memory>(&self, disk: &Disk<M>) -> bool {
        self.run.is_none() && self.checker.is_idle() && !disk.has_stop()
    }

    pub(crate) fn poll<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        self.answer_checks(cx);
        while let Some(run) = &mut self.run {
            match run.step(cx, &mut self.findings) {
                Step::Wait => return,
                Step::End => self.end_run(cx, true),
                Step::Again => {
                    if let Some(order) = run.own_confirmation.take() {
                        self.checker.confirm(None, order);
                    }
                    self.answer_checks(cx);
                }
                Step::CheckHere(ask) => {
                    self.checker.enqueue(cx, None, ask);
                    self.answer_checks(cx);
                }
            }
        }
    }

    fn answer_checks<M: Memory>(&mut self, cx: &mut Context<'_, M>) {
        while let Some((asker, checked)) = self.checker.poll(cx, &mut self.findings) {
            match (asker, &mut self.run) {
                (Some(conn), _) => {
                    cx.peers
                        .send(cx.env, conn, Frame::Verify(VerifyFrame::Checked(checked)))
                }
                (None, Some(run)) => run.on_answer(cx.env.me(), checked, 0),
                (None, None) => {}
            }
        }
    }

    fn end_run<M: Memory>(&mut self, cx: &mut Context<'_, M>, is_finished: bool) {
        if let Some(run) = self.run.take() {
            self.checker.cancel(None);
            let result = run.into_result(cx, is_finished);
            self.record_result(cx, cx.env.me(), result);
            cx.peers
                .broadcast(cx.env, &Frame::Verify(VerifyFrame::Verified(result)));
        }
    }

    fn record_result<M: Memory>(&mut self, cx: &mut Context<'_, M>, by: NodeId, result: Verified) {
        self.ended += 1;
        self.last = Some((by, result));
        let me = cx.env.me();
        let has = |bits: u8, node: NodeId| bits >> node.0 & 1 == 1;
        let known = cx.env.nodes().filter(|node| by == me || *node == me);
        self.last_damaged = known.filter(|node| has(result.damaged, *node)).collect();
        // Only the runner can tell lost blocks from others, and one of version 0.7 names no node.
        if std::mem::take(&mut self.findings.is_damaged) && result.lost == 0 {
            self.last_damaged.insert(me);
        }
        let is_compared = result.finished && !has(result.missed, me);
        self.most_lost = self.most_lost.max(result.lost);
        if is_compared && result.left == 0 {
            cx.repairs.forget_losses();
            // The lost blocks were overwritten. That undo could not save them is no further fault.
            let overwritten = std::mem::take(&mut self.most_lost);
            cx.disk.excuse_unsaved_blocks(overwritten.into());
        }
        self.last_lost = (by == me).then(|| std::mem::take(&mut self.findings.lost).into());
    }

    pub(crate) fn on_frame<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        node: NodeId,
        frame: VerifyFrame,
    ) {
        let wire_bytes = frame.wire_bytes();
        match frame {
            VerifyFrame::Ask(ask) => {
                self.last_asker = Some((node, cx.env.now()));
                self.checker.enqueue(cx, Some(conn), ask);
            }
            VerifyFrame::Checked(checked) => {
                if let Some(run) = &mut self.run {
                    run.on_answer(node, checked, wire_bytes);
                }
            }
            VerifyFrame::Mend(order) if order.sum == BlockSum::UNKNOWN => {
                self.checker.confirm(Some(conn), order)
            }
            // The order need not be trusted: only a copy with the named checksum is accepted, and
            // only while no newer record exists.
            VerifyFrame::Mend(order) if cx.obstacle().is_none() => {
                cx.repairs.replace(repair_io!(cx), order)
            }
            VerifyFrame::Verified(result) if !cx.env.is_witness() => {
                self.last_asker = None;
                self.record_result(cx, node, result);
                self.findings.shown.clear();
            }
            VerifyFrame::Mend(_) | VerifyFrame::Verified(_) => {}
        }
    }

    /// Handles a finished store read. `has_clients` slows the reading down.
    pub(crate) fn on_read<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        serial: u64,
        contents: &BlockBuffer<M::Buffer>,
        has_clients: bool,
    ) {
        self.checker
            .on_read(cx, &mut self.findings, serial, contents, has_clients);
    }

    pub(crate) fn on_disconnected(&mut self, conn: ConnId, node: NodeId) {
        self.checker.cancel(Some(conn));
        self.last_asker.take_if(|(asker, _)| *asker == node);
        if let Some(run) = &mut self.run {
            run.on_disconnected(node);
        }
    }

    #[inline]
    pub(crate) fn deadline(&self) -> Option<Time> {
        let run = self.run.as_ref().map(|run| run.deadline());
        earliest([run, self.checker.deadline()])
    }

    pub(crate) fn view<M: Memory>(&self, env: &Env<M>) -> VerifyView {
        let run = self.run.as_deref();
        VerifyView {
            by: run
                .map(|_| env.me())
                .or_else(|| self.verifying_peer(env.now())),
            running: run.map(|r| r.tally),
            left_bytes: run.map_or(0, |r| r.left_bytes),
            ended: self.ended,
            last: self.last,
            findings: self.findings.shown.clone(),
            lost: self.last_lost.clone(),
        }
    }

    /// The number of verifications that have ended, and the nodes that the last one left damaged.
    pub(crate) fn damage(&self) -> (u64, NodeSet) {
        (self.ended, self.last_damaged)
    }
}

#[cfg(test)]
mod tests;
