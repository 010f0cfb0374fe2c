//! A verification that this node runs: chooses the next page, and collects the nodes' answers.

use arrayvec::ArrayVec;

use super::{Context, Findings};
use crate::memory::Memory;
use crate::replica::common::configs::Configs;
use crate::replica::common::node_set::NodeSet;
use crate::replica::common::peer::Peer;
use crate::types::*;
use crate::view::Membership;
use crate::wire::frame::{CheckAsk, Checked, Frame, Mend, Verified, VerifyFrame};

/// A node that has not answered within this time is left for later.
const ANSWER_NS: u64 = 20_000_000_000;
/// A node that could not compare a page is asked again after this long.
pub(super) const UNABLE_NS: u64 = 500_000_000;
/// A run that makes no progress for this long ends.
const PATIENCE_NS: u64 = 10_000_000_000;

pub(super) enum Step {
    Again,
    /// The peers were asked about a page; this node must check it too.
    CheckHere(CheckAsk),
    Wait,
    End,
}

/// The page that is being compared.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) volume: VolumeId,
    pub(super) number: u32,
    token: u64,
    /// The nodes that take part.
    pub(super) nodes: NodeSet,
    /// Those of them that were asked and have not answered.
    waiting: NodeSet,
    pub(super) answers: ArrayVec<(NodeId, Box<Checked>), NODES_MAX>,
    /// Set once the digests have differed: the checksums are requested as of this record.
    pub(super) aligned_at: Option<Seq>,
    /// Whether nodes without checksums answer with computed ones, which must decide no repair.
    pub(super) is_trial: bool,
    /// The blocks that are bad on every node.
    pub(super) lost: Vec<u64>,
    pub(super) attempts: u32,
    /// The number of wrong copies in the last comparison.
    pub(super) wrong: Option<usize>,
    /// The number of repair rounds that did not reduce `wrong`.
    pub(super) stalls: u32,
    pub(super) asked_at: Time,
}

impl Page {
    pub(super) fn exclude(&mut self, nodes: NodeSet) {
        self.waiting -= nodes;
        self.nodes -= nodes;
        self.answers.retain(|(node, _)| !nodes.contains(*node));
    }
}

#[derive(Debug, Default)]
pub(super) struct Run {
    /// 0 for no limit.
    bytes_per_second: u64,
    /// For each volume and page, the nodes that remain to be compared.
    todo: Vec<Vec<NodeSet>>,
    /// The volume and page at which the search for the next page starts.
    cursor: (usize, usize),
    /// A node must have applied this record to be compared. So every difference that existed at the
    /// start is found.
    pub(super) since: Seq,
    pub(super) page: Option<Page>,
    /// No request is sent before this time.
    pub(super) not_before: Time,
    progress_at: Time,
    /// For each node, when it may be asked again after a failure.
    retry_at: [Time; NODES_MAX],
    /// For each node, when its current series of failures began.
    failing_since: [Option<Time>; NODES_MAX],
    /// Nodes that have kept failing for [`PATIENCE_NS`]. The run does not go on for them alone.
    given_up: NodeSet,
    /// A confirmation for this node's own checker.
    pub(super) own_confirmation: Option<Mend>,
    pub(super) tally: Verified,
    pub(super) left_bytes: u64,
}

/// The nodes to compare: this one, and all data nodes that are not out of the membership.
pub(super) fn participants<M: Memory>(cx: &Context<'_, M>) -> NodeSet {
    let takes_part = |p: &&Peer| {
        !cx.env.config().is_witness(p.node())
            && Configs::of(cx.disk).membership_of(cx.env, p) != Membership::Out
    };
    cx.peers
        .iter()
        .filter(takes_part)
        .map(Peer::node)
        .chain([cx.env.me()])
        .collect()
}

impl Run {
    pub(super) fn new<M: Memory>(cx: &Context<'_, M>, repair: bool, bytes_per_second: u64) -> Self {
        let mut run = Self {
            bytes_per_second,
            since: cx.disk.log().durable_id().seq,
            not_before: cx.env.now(),
            progress_at: cx.env.now(),
            tally: Verified {
                repair,
                ..Verified::default()
            },
            ..Self::default()
        };
        run.fit_to_volumes(cx);
        run
    }

    /// Adapts the list of pages to the current volumes, which can change during a run.
    fn fit_to_volumes<M: Memory>(&mut self, cx: &Context<'_, M>) {
        let sums = cx.disk.sums();
        let pages = (0..sums.volumes()).map(|v| sums.pages_of_volume(VolumeId(v)) as usize);
        if self.todo.iter().map(Vec::len).eq(pages.clone()) {
            return;
        }
        self.todo.resize(pages.len(), Vec::new());
        self.left_bytes = 0;
        for ((volume, todo), pages) in (0..).map(VolumeId).zip(&mut self.todo).zip(pages) {
            todo.resize(pages, participants(cx));
            for (page, _) in (0..).zip(todo).filter(|(_, nodes)| !nodes.is_empty()) {
                let blocks = sums.blocks_of_page(volume, page);
                self.left_bytes += (blocks.end - blocks.start) * BLOCK_BYTES_U64;
            }
        }
    }

    pub(super) fn step<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        findings: &mut Findings,
    ) -> Step {
        self.fit_to_volumes(cx);
        let now = cx.env.now();
        if let Some(page) = self.page.as_mut().filter(|p| !p.waiting.is_empty()) {
            if now.since(page.asked_at) < ANSWER_NS {
                return Step::Wait;
            }
            let silent = page.waiting;
            page.exclude(silent);
            for node in silent.iter() {
                self.on_failure(node, now, PATIENCE_NS / 2);
            }
        }
        if let Some(page) = self
            .page
            .take_if(|p| !p.answers.is_empty() || p.nodes.is_empty())
        {
            self.compare(cx, findings, page);
            return Step::Again;
        }
        if now < self.not_before {
            return Step::Wait;
        }
        match self.page.take() {
            Some(page) => self.ask(cx, page),
            None => self.choose_page(cx),
        }
    }

    /// Chooses the next page on which an available node remains to be compared.
    fn choose_page<M: Memory>(&mut self, cx: &Context<'_, M>) -> Step {
        let (now, me, participants) = (cx.env.now(), cx.env.me(), participants(cx));
        let is_available = |node: &NodeId| {
            (*node == me || cx.peers.report_of(*node).is_some())
                && now >= self.retry_at[usize::from(node.0)]
        };
        let available: NodeSet = participants.iter().filter(is_available).collect();
        // A connected node may never become comparable, for example while it is Inconsistent.
        let is_stalled = now.since(self.progress_at) >= PATIENCE_NS;
        let wanted = if is_stalled {
            available - self.given_up
        } else {
            available
        };
        // Search once around, starting at the cursor.
        let (volume, mut from) = self.cursor;
        let mut volumes = self
            .todo
            .iter()
            .enumerate()
            .cycle()
            .skip(volume)
            .take(self.todo.len() + 1);
        let found = volumes.find_map(|(volume, todo)| {
            let mut pages = todo.iter().enumerate().skip(std::mem::take(&mut from));
            let (page, nodes) = pages.find(|(_, nodes)| nodes.intersects(wanted))?;
            Some((volume, page, *nodes & available | NodeSet::of(me)))
        });
        let Some((volume, page, nodes)) = found.filter(|_| wanted.contains(me)) else {
            // A missing participant may still return.
            if !is_stalled
                && self
                    .todo
                    .iter()
                    .flatten()
                    .any(|nodes| nodes.intersects(participants))
            {
                self.not_before = now.after(UNABLE_NS);
                return Step::Wait;
            }
            return Step::End;
        };
        self.cursor = (volume, page + 1);
        self.page = Some(Page {
            volume: VolumeId(u16::try_from(volume).expect("at most 16 volumes")),
            number: u32::try_from(page).expect("fewer than 2^32 pages"),
            nodes,
            asked_at: now,
            ..Page::default()
        });
        Step::Again
    }

    fn ask<M: Memory>(&mut self, cx: &mut Context<'_, M>, mut page: Page) -> Step {
        let newest = cx.disk.log().durable_id().seq.max(cx.disk.sums_as_of());
        (page.token, page.asked_at, page.waiting) = (cx.env.next_token(), cx.env.now(), page.nodes);
        page.aligned_at = page.aligned_at.map(|at| at.max(newest));
        let ask = CheckAsk {
            token: page.token,
            volume: page.volume,
            page: page.number,
            as_of: page.aligned_at.unwrap_or(self.since),
            read: page.aligned_at.is_none(),
            repair: self.tally.repair && !page.is_trial,
            sums: page.aligned_at.is_some(),
        };
        for node in page.nodes.iter() {
            self.send(cx, node, VerifyFrame::Ask(ask));
        }
        self.page = Some(page);
        Step::CheckHere(ask)
    }

    /// Sends a frame to `node` if that is a connected peer, and counts its bytes.
    pub(super) fn send<M: Memory>(
        &mut self,
        cx: &mut Context<'_, M>,
        node: NodeId,
        frame: VerifyFrame,
    ) {
        if let Some(conn) = cx.peers.conn_to(node) {
            self.tally.wire_bytes += frame.wire_bytes();
            cx.peers.send(cx.env, conn, Frame::Verify(frame));
        }
    }

    pub(super) fn on_answer(&mut self, node: NodeId, checked: Box<Checked>, wire_bytes: u64) {
        self.tally.wire_bytes += wire_bytes;
        if let Some(page) = self
            .page
            .as_mut()
            .filter(|p| p.token == checked.token && p.waiting.contains(node))
        {
            page.waiting.remove(node);
            page.answers.push((node, checked));
        }
    }

    pub(super) fn on_disconnected(&mut self, node: NodeId) {
        if let Some(page) = &mut self.page {
            page.exclude(NodeSet::of(node));
        }
    }

    /// Records that a node gave no usable answer, and leaves it out for `pause_ns`.
    pub(super) fn on_failure(&mut self, node: NodeId, now: Time, pause_ns: u64) {
        let index = usize::from(node.0);
        self.retry_at[index] = now.after(pause_ns);
        if now.since(*self.failing_since[index].get_or_insert(now)) >= PATIENCE_NS {
            self.given_up.insert(node);
        }
    }

    /// The nodes that remain to be compared on `page`. The other nodes' findings there are counted
    /// already.
    pub(super) fn todo_on(&self, page: &Page) -> NodeSet {
        self.todo[usize::from(page.volume.0)][page.number as usize]
    }

    pub(super) fn finish_page<M: Memory>(&mut self, cx: &Context<'_, M>, page: &Page, blocks: u64) {
        self.given_up -= page.nodes;
        for node in page.nodes.iter() {
            self.failing_since[usize::from(node.0)] = None;
        }
        let todo = &mut self.todo[usize::from(page.volume.0)][page.number as usize];
        // Reading this node's own copy again, for a peer that then failed, is no progress.
        if todo.intersects(page.nodes) {
            self.progress_at = cx.env.now();
        }
        *todo -= page.nodes;
        let bytes = blocks * BLOCK_BYTES_U64;
        if !todo.intersects(participants(cx)) {
            self.tally.bytes += bytes;
            self.left_bytes = self.left_bytes.saturating_sub(bytes);
        }
        if self.bytes_per_second > 0 {
            let ns = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second);
            self.not_before = self
                .not_before
                .max(page.asked_at)
                .after(u64::try_from(ns).unwrap_or(u64::MAX));
        }
    }

    /// Logs the result and returns it.
    pub(super) fn into_result<M: Memory>(
        self,
        cx: &mut Context<'_, M>,
        finished: bool,
    ) -> Verified {
        let remaining = self
            .todo
            .iter()
            .flatten()
            .fold(NodeSet::default(), |all, nodes| all | *nodes);
        let missed = remaining & participants(cx);
        let result = Verified {
            finished,
            missed: missed.bits(),
            ..self.tally
        };
        let (found, left) = (result.bad + result.differing, result.left);
        let end = if finished { "done" } else { "stopped early" };
        let mut text =
            format!("verify: {end}; {found} bad or differing blocks, {left} not repaired");
        if result.lost > 0 {
            text += &format!("; {} blocks have no good copy on any node", result.lost);
        }
        for node in missed.iter() {
            text += &format!("; {} was not fully compared", cx.env.name(node));
        }
        if result.is_clean() {
            cx.env.info(text);
        } else {
            cx.env.warn(text);
        }
        result
    }

    pub(super) fn deadline(&self) -> Time {
        match &self.page {
            Some(page) if !page.waiting.is_empty() => page.asked_at.after(ANSWER_NS),
            _ => self.not_before,
        }
    }
}
