//! Verifying: all copies of all volumes are read, and compared with each other by their checksums, while I/O goes on.
//!
//! It goes page by page (`store/sums.rs`): the node that runs it asks each data node, itself included, for one page after the
//! other. Whoever is asked reads the page's blocks, compares them with the sums that were recorded when they were written, and
//! answers with what the sums come to (`checking`). Where that is the same on all nodes, they hold the same. Where it is
//! not, a record may just be applied here and not yet there; so the sums themselves are asked for, as of one record: every node's
//! applier stops there for a moment. What differs then differs, and there is no false alarm.
//!
//! Which of the copies is the right one says rule C5 of `docs/internals/protocol.md`: what most data nodes have, else what the Primary has. A
//! node with another one is told the sum of that, and fetches it as it would for a bad block (`repair`).
//!
//! A run lives in memory only. Peers that go away are asked about what they missed when they come back; when the node that runs it
//! is restarted, it is over. Which pages have to be compared yet is known per node, so nothing is compared twice.

mod checking;
mod judging;
pub(super) mod state;

use arrayvec::ArrayVec;

use self::state::*;
use super::Replica;
use super::patches::{Nodes, bit, each};
use super::peers::state::Peer;
use crate::io::*;
use crate::memory::Memory;
use crate::store::sums::BlockSum;
use crate::types::*;
use crate::view::{Finding, FindingKind, VerifyView};
use crate::wire::frame::{CheckAsk, Checked, Frame, Mend, Verified, VerifyFrame};

/// So many things that were found are told of one by one.
const TOLD_MAX: u64 = 20;

/// A node that could not answer is asked again after this long.
const UNABLE_NS: u64 = 500_000_000;

/// A run that finds nobody to go on with ends after this long.
const PATIENCE_NS: u64 = 10_000_000_000;

/// How often the copies of a page are asked for as of one record before it is left for later.
const ALIGNED_MAX: u32 = 12;

/// The pause before they are asked for anew.
const PAUSE_NS: u64 = 20_000_000;

/// Blocks of a node that are mended before its page is looked at again.
const MENDS_MAX: usize = 8;

/// How often that may be in vain.
const STALLS_MAX: u32 = 3;

/// A peer that asked within this time is verifying.
const VERIFIER_NS: u64 = 5_000_000_000;

impl<M: Memory> Replica<M> {
    /// Why nothing can be said of this node's blocks now.
    fn cannot_verify(&self) -> Option<&'static str> {
        if self.is_witness() {
            return Some("this node is a witness and has no data: run verify on a data node");
        }
        if self.fresh() {
            return Some("this node has no data yet");
        }
        if self.damaged() || self.merging() || self.resync.is_some() {
            return Some("this node is behind: wait until it has caught up");
        }
        if self.clients.holds_writes() {
            return Some("writes are held by suspend-io: run replctl resume-io first");
        }
        if self.life.drain().is_some() || self.life.failed().is_some() || self.forking() {
            return Some("this node is stopping");
        }
        None
    }

    pub(super) fn verify(&mut self, repair: bool, bytes_per_second: u64) -> AdminResult {
        if let Some(reason) = self.cannot_verify() {
            return Err(AdminError::Failed(reason.into()));
        }
        if self.verify.run.is_some() {
            let text = "a verification is already running: follow it with replctl status, or run \
                 replctl verify --stop";
            return Err(AdminError::Failed(text.into()));
        }
        if let Some(node) = self.verifier() {
            let name = self.env.name(node);
            let text = format!(
                "{name} is already verifying: wait, or run replctl verify --stop \
                 there"
            );
            return Err(AdminError::Failed(text));
        }
        let mut run = Box::new(Run {
            bytes_per_second,
            since: self.disk.log().durable_id().seq,
            not_before: self.env.now(),
            progress_at: self.env.now(),
            tally: Verified {
                repair,
                ..Verified::default()
            },
            ..Run::default()
        });
        self.fit_to_volumes(&mut run);
        self.verify.findings.clear();
        self.verify.told = 0;
        self.verify.run = Some(run);
        self.env.info(format!(
            "verify: reading all blocks and comparing them with the peers' checksums{}",
            if repair { ", with repair" } else { "" }
        ));
        Ok(())
    }

    pub(super) fn stop_verify(&mut self) -> AdminResult {
        if self.verify.run.is_some() {
            self.end_verify(false);
            return Ok(());
        }
        match self.verifier() {
            Some(node) => {
                let name = self.env.name(node);
                let text = format!(
                    "the verification runs on {name}: run replctl verify --stop \
                     there"
                );
                Err(AdminError::Failed(text))
            }
            None => Ok(()),
        }
    }

    /// A peer that is verifying.
    fn verifier(&self) -> Option<NodeId> {
        let (node, at) = self.verify.heard?;
        (self.env.now().since(at) < VERIFIER_NS).then_some(node)
    }

    /// Data nodes that are to be compared: all but those that do not count.
    fn to_verify(&self) -> Nodes {
        let counts = |p: &&Peer| {
            !self.env.config().is_witness(p.node())
                && self.membership_of(p) != crate::view::Membership::Out
        };
        let peers = self.peers.iter().filter(counts);
        peers.fold(bit(self.env.me()), |all, p| all | bit(p.node()))
    }

    /// The volumes may have grown, or there are more of them.
    fn fit_to_volumes(&self, run: &mut Run) {
        let sums = self.disk.sums();
        let volumes = (0..sums.volumes()).map(VolumeId);
        let pages = volumes.map(|v| sums.pages_of_volume(v) as usize);
        if run.todo.iter().map(Vec::len).eq(pages.clone()) {
            return;
        }
        run.todo.resize(pages.len(), Vec::new());
        run.left_bytes = 0;
        for ((volume, todo), pages) in (0..).map(VolumeId).zip(&mut run.todo).zip(pages) {
            todo.resize(pages, self.to_verify());
            for (page, _) in (0..).zip(todo).filter(|(_, nodes)| **nodes != 0) {
                let blocks = sums.blocks_of_page(volume, page);
                run.left_bytes += (blocks.end - blocks.start) * BLOCK_BYTES_U64;
            }
        }
    }

    pub(super) fn pump_verify(&mut self) {
        self.pump_checks();
        // Whatever is decided needs the run and the node both: it is out of its place meanwhile.
        while let Some(mut run) = self.verify.run.take() {
            self.fit_to_volumes(&mut run);
            let goes_on = self.verify_step(&mut run);
            self.verify.run = Some(run);
            match goes_on {
                Go::On => self.pump_checks(),
                Go::Wait => return,
                Go::End => self.end_verify(true),
            }
        }
    }

    fn verify_step(&mut self, run: &mut Run) -> Go {
        let now = self.env.now();
        if let Some(page) = run.page.as_mut().filter(|p| p.waiting != 0) {
            if now.since(page.since) < ANSWER_NS {
                return Go::Wait;
            }
            let silent = page.waiting;
            page.lose(silent);
            for node in each(silent) {
                run.failed(node, now, PATIENCE_NS / 2);
            }
        }
        let is_to_ask = |p: &Page| p.answers.is_empty() && p.nodes != 0;
        match &run.page {
            Some(page) if !is_to_ask(page) => self.page_is_answered(run),
            _ if now < run.not_before => return Go::Wait,
            Some(_) => self.ask_about(run),
            None => return self.next_page(run),
        }
        Go::On
    }

    /// Those of the nodes that can be asked now.
    fn able(&self, run: &Run) -> Nodes {
        let me = self.env.me();
        let speaks = |p: &Peer| p.is_connected() && p.report().is_some();
        let is_here = |n: NodeId| n == me || self.peer(n).is_some_and(speaks);
        let is_able = |n: &NodeId| is_here(*n) && self.env.now() >= run.unable[usize::from(n.0)];
        let able = self.env.nodes().filter(is_able);
        able.fold(0, |all, n| all | bit(n)) & self.to_verify()
    }

    /// Takes the next page that somebody has to be compared by.
    fn next_page(&mut self, run: &mut Run) -> Go {
        let (now, able, me) = (self.env.now(), self.able(run), bit(self.env.me()));
        // A connected node may never become comparable, for example while it is Inconsistent.
        let is_stalled = now.since(run.progress_at) >= PATIENCE_NS;
        let wanted = if is_stalled {
            able & !run.given_up
        } else {
            able
        };
        // Once around, with the pages before the first one at the end.
        let (volume, mut from) = run.next;
        let volumes = run.todo.iter().enumerate().cycle().skip(volume);
        let mut volumes = volumes.take(run.todo.len() + 1);
        let found = volumes.find_map(|(volume, todo)| {
            let first = std::mem::take(&mut from);
            let mut pages = todo.iter().enumerate().skip(first);
            let (page, nodes) = pages.find(|(_, nodes)| **nodes & wanted != 0)?;
            Some((volume, page, nodes & able | me))
        });
        let Some((volume, page, nodes)) = found.filter(|_| wanted & me != 0) else {
            // A peer may come back; a node that does not count any more is not waited for.
            let all = self.to_verify();
            let is_wanted = run.todo.iter().flatten().any(|nodes| nodes & all != 0);
            if is_wanted && !is_stalled {
                run.not_before = now.after(UNABLE_NS);
                return Go::Wait;
            }
            return Go::End;
        };
        run.next = (volume, page + 1);
        run.page = Some(Page {
            volume: VolumeId(u16::try_from(volume).expect("at most 16 volumes")),
            page: u32::try_from(page).expect("fewer than 2^32 pages"),
            nodes,
            since: now,
            ..Page::default()
        });
        Go::On
    }

    /// Asks all nodes about the page.
    fn ask_about(&mut self, run: &mut Run) {
        let token = self.env.next_token();
        let newest = self.disk.log().durable_id().seq.max(self.disk.sums_as_of());
        let Some(page) = &mut run.page else { return };
        page.token = token;
        page.since = self.env.now();
        page.waiting = page.nodes;
        page.aligned = page.aligned.map(|at| at.max(newest));
        let ask = CheckAsk {
            token,
            volume: page.volume,
            page: page.page,
            as_of: page.aligned.unwrap_or(run.since),
            read: page.aligned.is_none(),
            repair: run.tally.repair,
            sums: page.aligned.is_some(),
        };
        for node in each(page.nodes) {
            self.tell(run, node, VerifyFrame::Ask(ask));
        }
        self.check(None, ask);
    }

    /// Says something to a peer for a run.
    fn tell(&mut self, run: &mut Run, node: NodeId, frame: VerifyFrame) {
        if let Some(conn) = self.peer(node).and_then(|p| p.conn()) {
            run.tally.wire_bytes += frame.wire_bytes();
            self.send(conn, Frame::Verify(frame));
        }
    }

    /// A node has answered.
    pub(super) fn got_checked(&mut self, node: NodeId, checked: Box<Checked>, wire_bytes: u64) {
        let Some(run) = &mut self.verify.run else {
            return;
        };
        run.tally.wire_bytes += wire_bytes;
        let Some(page) = &mut run.page else { return };
        if page.token != checked.token || page.waiting & bit(node) == 0 {
            return;
        }
        page.waiting &= !bit(node);
        page.answers.push((node, checked));
    }

    /// The run is over, at its end or before.
    pub(super) fn end_verify(&mut self, finished: bool) {
        let Some(run) = self.verify.run.take() else {
            return;
        };
        self.verify.checks.retain(|c| c.conn.is_some());
        let mut tally = run.tally;
        tally.finished = finished;
        let missed = run.todo.iter().flatten().fold(0, |all, n| all | n);
        tally.missed = missed & self.to_verify();
        let (found, left) = (tally.bad + tally.differing, tally.left);
        let end = if finished { "done" } else { "stopped early" };
        let mut text = format!(
            "verify: {end}; {found} bad or differing blocks, {left} not \
             repaired"
        );
        for node in each(tally.missed) {
            text += &format!("; {} was not fully compared", self.env.name(node));
        }
        if tally.is_clean() {
            self.env.info(text);
        } else {
            self.env.warn(text);
        }
        self.verify.end(self.env.me(), tally);
        self.send_all(&Frame::Verify(VerifyFrame::Verified(tally)));
    }

    pub(super) fn got_verify(&mut self, conn: ConnId, frame: VerifyFrame) {
        let Some(node) = self.peer_of(conn).map(|p| p.node()) else {
            return;
        };
        let wire_bytes = frame.wire_bytes();
        match frame {
            VerifyFrame::Ask(ask) => self.got_check(conn, node, ask),
            VerifyFrame::Checked(checked) => self.got_checked(node, checked, wire_bytes),
            // Whether it is this node's copy that is wrong will show: only one that fits is taken, and only while nothing newer is known.
            VerifyFrame::Mend(mend) if self.cannot_verify().is_none() => self.mend_block(mend),
            VerifyFrame::Mend(_) => {}
            VerifyFrame::Verified(verified) => {
                if self.is_witness() {
                    return;
                }
                self.verify.heard = None;
                self.verify.end(node, verified);
                self.verify.findings.clear();
            }
        }
    }

    pub(super) fn verify_view(&self) -> VerifyView {
        let run = self.verify.run.as_deref();
        let me = run.map(|_| self.env.me());
        VerifyView {
            by: me.or_else(|| self.verifier()),
            running: run.map(|r| r.tally),
            left_bytes: run.map_or(0, |r| r.left_bytes),
            ended: self.verify.ended,
            last: self.verify.last,
            findings: self.verify.findings.clone(),
        }
    }
}

/// Whether a run goes on.
enum Go {
    On,
    Wait,
    End,
}
