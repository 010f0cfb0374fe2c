//! Replaces bad blocks with a peer's copy (P6). If no peer has a good copy, only reads of that
//! block fail.
//!
//! All data nodes are asked at once, and the first acceptable copy wins. The fault may be in the
//! store or in the checksum table. So a copy is accepted if it matches a checksum that is certain
//! here, or if the peer provably has the same version of the block as this node.
//!
//! The copy is written to the store, and also stays in memory for one turn. So waiting readers get
//! it even if the disk does not keep it. A block that keeps going bad is no longer rewritten.

mod history;
mod search;

use std::collections::BTreeSet;
use std::ops::Range;

use self::history::{History, REMEMBERED_NS};
use self::search::{Donors, PATIENCE_NS, Search};
use crate::disk::{self, Disk};
use crate::env::Env;
use crate::io::AdminError;
use crate::memory::{Buffer, Memory};
use crate::replica::common::configs::Configs;
use crate::replica::common::local::volume_name;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::replica::common::repairs::{Demand, Filled, RepairIo, RepairState, Repairs, repair_io};
use crate::replica::common::role::RoleView;
use crate::replica::common::store_reads::BlockBuffer;
use crate::replica::common::unapplied::{is_superseded, last_change};
use crate::store::sums::{BlockSum, GROUP_BLOCKS};
use crate::types::*;
use crate::wire::frame::{Blocks, Frame, Mend};

/// The most blocks that are repaired at once. Further bad blocks wait for a free slot.
pub(crate) const REPAIRS_MAX: usize = 12;
/// The most lost blocks that are counted.
const COUNTED_LOSSES_MAX: usize = 16_384;
/// Only this many events of each kind are logged.
const LOGGED_MAX: u64 = 20;
/// A block that was repaired this often recently is *worn*: its disk does not keep it.
const WORN_AFTER_REPAIRS: usize = 3;
/// A peer's query does not repeat a search that failed within this time.
const PEER_RETRY_NS: u64 = 1_000_000_000;

/// The parts of the node that a repair uses outside of a reader's call.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) role: RoleView,
}

/// In each state, a copy of `None` stands for zeroes.
#[derive(Debug)]
enum State<B> {
    Searching,
    /// The copy is being written to the store.
    Writing(Option<B>),
    Found {
        copy: Option<B>,
        is_stored: bool,
    },
    /// No peer has a good copy.
    Lost,
}

#[derive(Debug)]
struct Repair<B> {
    volume: VolumeId,
    block: u64,
    state: State<B>,
    /// From a verification: the correct checksum, and the record as of which it is correct.
    expected: Option<(BlockSum, Seq)>,
    is_worn: bool,
    search: Search,
}

/// A bad block for whose repair another process waits.
#[derive(Clone, Copy, Debug)]
struct Report {
    id: AdminId,
    volume: VolumeId,
    block: u64,
}

/// Totals since the start. A lost block counts once, however often it is read.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Counts {
    pub(crate) found: u64,
    pub(crate) repaired: u64,
    /// Starts over when a verification finds this node intact.
    pub(crate) lost: u64,
    worn: u64,
}

/// The running repairs, and the recent ones.
#[derive(Debug)]
pub(crate) struct ReadRepair<B> {
    repairs: Vec<Repair<B>>,
    /// At most [`REPAIRS_MAX`].
    reports: Vec<Report>,
    /// The number of unanswered requests to each node.
    outstanding: [usize; NODES_MAX],
    /// When a repair was last refused for lack of a slot.
    overflowed_at: Option<Time>,
    repaired: History,
    lost: History,
    /// The blocks in `counts.lost` for which no copy has arrived since.
    counted_losses: BTreeSet<(VolumeId, u64)>,
    worn_at: Option<Time>,
    counts: Counts,
}

impl<B: Buffer> ReadRepair<B> {
    pub(crate) fn new() -> Self {
        Self {
            repairs: Vec::new(),
            reports: Vec::new(),
            outstanding: [0; NODES_MAX],
            overflowed_at: None,
            repaired: History::new(),
            lost: History::new(),
            counted_losses: BTreeSet::new(),
            worn_at: None,
            counts: Counts::default(),
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.repairs.is_empty()
    }

    /// Whether there is a repair, a report to answer, or a reader that has found no slot.
    pub(crate) fn has_work(&self) -> bool {
        !self.is_idle() || !self.reports.is_empty() || self.overflowed_at.is_some()
    }

    /// Whether a repaired block has recently gone bad again and again.
    pub(crate) fn has_worn_blocks(&self, now: Time) -> bool {
        self.worn_at.is_some_and(|at| now.since(at) < REMEMBERED_NS)
    }

    fn within(&self, volume: VolumeId, blocks: Range<u64>) -> impl Iterator<Item = &Repair<B>> {
        self.repairs
            .iter()
            .filter(move |r| r.volume == volume && blocks.contains(&r.block))
    }

    fn find(&self, volume: VolumeId, block: u64) -> Option<&Repair<B>> {
        self.within(volume, block..block + 1).next()
    }

    fn begin<M: Memory<Buffer = B>>(
        &mut self,
        io: &mut RepairIo<'_, M>,
        volume: VolumeId,
        block: u64,
        expected: Option<(BlockSum, Seq)>,
    ) -> bool {
        if self.find(volume, block).is_some() || is_superseded(io.disk, io.role, volume, block) {
            return true;
        }
        let (token, now) = (io.env.next_token(), io.env.now());
        if self.repairs.len() == REPAIRS_MAX {
            self.overflowed_at = Some(now);
            return false;
        }
        let is_worn = self.repaired.count(volume, block, now, REMEMBERED_NS) >= WORN_AFTER_REPAIRS;
        let (count, what) = if is_worn {
            self.worn_at = Some(now);
            (
                &mut self.counts.worn,
                "is bad again after a repair, so reads use a peer's copy; replace that disk",
            )
        } else if expected.is_some() {
            (
                &mut self.counts.found,
                "differs from the correct copy: fetching it from a peer",
            )
        } else {
            (
                &mut self.counts.found,
                "is bad (unreadable, or wrong checksum): fetching it from a peer; check that disk",
            )
        };
        let is_news = !self.counted_losses.contains(&(volume, block));
        *count += u64::from(is_news);
        if is_news && *count <= LOGGED_MAX {
            let name = volume_name(io.disk, volume);
            io.env
                .error(format!("block {block} of volume {name} {what}"));
        }
        let search = Search::new(token, now);
        let mut repair = Repair {
            volume,
            block,
            state: State::Searching,
            expected,
            is_worn,
            search,
        };
        self.ask_donors(io.env, io.disk, io.peers, &mut repair);
        self.repairs.push(repair);
        true
    }

    /// The data nodes that may have a good copy.
    fn donors<M: Memory<Buffer = B>>(&self, env: &Env<M>, disk: &Disk<M>, peers: &Peers) -> Donors {
        let mut donors = Donors::default();
        for peer in peers.iter().filter(|p| !env.config().is_witness(p.node())) {
            let has_just_left = peer
                .disconnected_at()
                .is_some_and(|at| env.now().since(at) < PATIENCE_NS);
            let set = match peer.conn() {
                // A node that does not receive the log has no current data.
                Some(_)
                    if peer
                        .incarnation()
                        .is_some_and(|i| !Configs::of(disk).is_fed(i)) =>
                {
                    continue;
                }
                Some(_) if self.outstanding[usize::from(peer.node().0)] < REPAIRS_MAX => {
                    &mut donors.ready
                }
                Some(_) => &mut donors.busy,
                None if peer.is_enabled() && has_just_left => &mut donors.away,
                None => continue,
            };
            set.insert(peer.node());
        }
        donors
    }

    /// Whether a reader must not wait for a copy. A resync must not wait for nodes in resync,
    /// because those may be waiting for this very read.
    fn would_deadlock<M: Memory<Buffer = B>>(&self, io: &RepairIo<'_, M>, demand: Demand) -> bool {
        demand == Demand::Resync && {
            let donors = self.donors(io.env, io.disk, io.peers).all();
            !io.peers
                .iter()
                .any(|p| donors.contains(p.node()) && !p.is_in_resync())
        }
    }

    /// Sends the request to the donors that are due. Returns `false` if no copy can be expected any
    /// more.
    fn ask_donors<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        peers: &mut Peers,
        repair: &mut Repair<B>,
    ) -> bool {
        let Some(nodes) = repair
            .search
            .next_round(env.now(), self.donors(env, disk, peers))
        else {
            return false;
        };
        let (token, volume, block) = (repair.search.token(), repair.volume, repair.block);
        for node in nodes.iter() {
            if let Some(conn) = peers.conn_to(node) {
                self.outstanding[usize::from(node.0)] += 1;
                peers.send(
                    env,
                    conn,
                    Frame::BlocksAsk {
                        token,
                        volume,
                        block,
                        blocks: 1,
                    },
                );
            }
        }
        true
    }

    fn record_loss<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        volume: VolumeId,
        block: u64,
    ) {
        self.lost.add(volume, block, env.now());
        if self.counted_losses.len() == COUNTED_LOSSES_MAX
            || !self.counted_losses.insert((volume, block))
        {
            return;
        }
        self.counts.lost += 1;
        if self.counts.lost <= LOGGED_MAX {
            let name = volume_name(disk, volume);
            env.error(format!(
                "block {block} of volume {name} is bad and no reachable peer has a good copy: \
                 reading it returns an error"
            ));
        }
    }

    /// Repeats requests, and ends the searches that have failed or become unnecessary.
    pub(crate) fn poll<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        // Readers that found no slot retry later in this turn.
        self.overflowed_at = None;
        for mut repair in std::mem::take(&mut self.repairs) {
            let (volume, block) = (repair.volume, repair.block);
            // Keep the block's checksum page in memory during the repair.
            cx.disk.load_sums(cx.env, volume, block..block + 1);
            let is_searching = matches!(repair.state, State::Searching);
            // A newer write may be applied before the next round. The search would then fail the
            // readers of a good block, so the Primary checks in every turn.
            if is_searching && cx.role.is_leader() && is_superseded(cx.disk, cx.role, volume, block)
            {
                continue;
            }
            if is_searching && cx.env.now() >= repair.search.next_round_at() {
                let is_stale = |(_, as_of)| last_change(cx.disk, volume, block..block + 1) > as_of;
                if repair.expected.is_some_and(is_stale)
                    || is_superseded(cx.disk, cx.role, volume, block)
                {
                    continue;
                }
                if !self.ask_donors(cx.env, cx.disk, cx.peers, &mut repair) {
                    // A block that merely differs stays readable, and the verification compares it
                    // again (C5).
                    if repair.expected.is_some() {
                        continue;
                    }
                    repair.state = State::Lost;
                    self.record_loss(cx.env, cx.disk, volume, block);
                }
            }
            self.repairs.push(repair);
        }
    }

    /// Handles a peer's answer to a request for a copy.
    pub(crate) fn on_answer<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        conn: ConnId,
        answer: &Blocks,
        data: Option<&B>,
    ) {
        let Some(peer) = cx.peers.on(conn) else {
            return;
        };
        let outstanding = &mut self.outstanding[usize::from(peer.node().0)];
        *outstanding = outstanding.saturating_sub(1);
        let is_asker =
            |r: &Repair<B>| r.search.token() == answer.token && matches!(r.state, State::Searching);
        let Some(at) = self.repairs.iter().position(is_asker) else {
            return;
        };
        let mut repair = self.repairs.swap_remove(at);
        let (volume, block) = (repair.volume, repair.block);
        if is_superseded(cx.disk, cx.role, volume, block) {
            return;
        }
        if let Some(sum) = repair.accept(cx.disk, cx.role, peer, answer, data) {
            self.counts.found += u64::from(self.counted_losses.remove(&(volume, block)));
            let copy = data.filter(|_| sum != BlockSum::ZERO).cloned();
            if repair.is_worn {
                repair.state = State::Found {
                    copy,
                    is_stored: false,
                };
            } else {
                repair.state = State::Writing(copy.clone());
                let changed = cx.disk.sums().changed(volume, block / GROUP_BLOCKS);
                cx.disk.submit_repair(disk::Repair {
                    volume,
                    block,
                    copy,
                    sum,
                    changed,
                    rewrites_page: self
                        .reports
                        .iter()
                        .any(|r| (r.volume, r.block) == (volume, block)),
                    done: false,
                });
            }
        } else {
            // An empty answer that names a record means that the peer's own block is bad.
            repair.search.on_refusal(
                peer.node(),
                answer.sums.is_empty() && answer.through > Seq(0),
            );
        }
        self.repairs.push(repair);
    }

    /// Handles the end of a disk job that wrote copies. A copy is not written if its block has
    /// changed meanwhile.
    pub(crate) fn on_written<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &Disk<M>,
        writes: &[disk::Repair<B>],
    ) {
        for &disk::Repair {
            volume,
            block,
            done,
            ..
        } in writes
        {
            let Some(at) = self
                .repairs
                .iter()
                .position(|r| (r.volume, r.block) == (volume, block))
            else {
                continue;
            };
            let State::Writing(copy) = &mut self.repairs[at].state else {
                continue;
            };
            if !done {
                self.repairs.swap_remove(at);
                continue;
            }
            self.repairs[at].state = State::Found {
                copy: copy.take(),
                is_stored: true,
            };
            self.counts.repaired += 1;
            self.repaired.add(volume, block, env.now());
            if self.counts.repaired <= LOGGED_MAX {
                let name = volume_name(disk, volume);
                env.warn(format!(
                    "block {block} of volume {name} was repaired from a peer's copy"
                ));
            }
        }
    }

    pub(crate) fn on_disconnected(&mut self, node: NodeId) {
        self.outstanding[usize::from(node.0)] = 0;
        for repair in &mut self.repairs {
            repair.search.forget(node);
        }
    }

    /// Starts the repair of a block that another process has found bad. If no slot is free, that
    /// process is told to try again.
    pub(crate) fn on_report<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        id: AdminId,
        volume: VolumeId,
        block: u64,
    ) {
        if self.reports.len() < REPAIRS_MAX && self.begin(repair_io!(cx), volume, block, None) {
            self.reports.push(Report { id, volume, block });
        } else {
            cx.env.answer(id, Ok(()));
        }
    }

    /// Answers the reports whose repairs have ended, or have become unnecessary.
    pub(crate) fn answer_reports<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>) {
        for at in (0..self.reports.len()).rev() {
            let Report { id, volume, block } = self.reports[at];
            let result = match self.find(volume, block).map(|repair| &repair.state) {
                Some(State::Searching | State::Writing(_)) => continue,
                Some(State::Found {
                    is_stored: true, ..
                })
                | None => Ok(()),
                Some(State::Found { .. }) => {
                    Err("it is bad again after each repair: replace this node's disk".into())
                }
                Some(State::Lost) => {
                    Err(message!([SeeAllNodes], "no reachable node has a good copy"))
                }
            };
            self.reports.swap_remove(at);
            env.answer(id, result.map_err(AdminError::Failed));
        }
    }

    /// Frees the slots of finished repairs. Called after all readers of this turn have seen them.
    pub(crate) fn retire_finished(&mut self) {
        self.repairs
            .retain(|r| matches!(r.state, State::Searching | State::Writing(_)));
    }

    /// Cancels all repairs, because the contents of the stores are being replaced.
    pub(crate) fn cancel_all<M: Memory<Buffer = B>>(&mut self, disk: &mut Disk<M>) {
        self.repairs.clear();
        disk.cancel_repairs();
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let slot_freed = self
            .overflowed_at
            .filter(|_| self.repairs.len() < REPAIRS_MAX);
        let due = self.repairs.iter().filter_map(|r| match r.state {
            State::Searching => Some(r.search.next_round_at()),
            State::Writing(_) => None,
            // A time in the past: the waiting readers need a turn at once.
            State::Found { .. } | State::Lost => Some(r.search.started_at()),
        });
        due.chain(slot_freed).min()
    }
}

impl<M: Memory> Repairs<M> for ReadRepair<M::Buffer> {
    fn fill(
        &mut self,
        io: &mut RepairIo<'_, M>,
        blocks: &mut BlockBuffer<M::Buffer>,
        demand: Demand,
    ) -> Filled {
        let (mut filled, volume) = (Filled::default(), blocks.volume());
        blocks.expire_bad(io.disk.generation());
        for repair in self.within(volume, blocks.range()) {
            let index = blocks.index_of(repair.block);
            match &repair.state {
                _ if blocks.has(repair.block) => {}
                State::Found { copy, .. } => {
                    blocks.put(repair.block, copy.as_ref().map(Buffer::bytes));
                    filled.copied.add(index, 1);
                }
                State::Lost => filled.lost.add(index, 1),
                _ if self.would_deadlock(io, demand) => filled.lost.add(index, 1),
                _ => filled.is_pending = true,
            }
        }
        let trusts_loss_ns = match demand {
            Demand::Client => 0,
            Demand::PeerRepair => PEER_RETRY_NS,
            Demand::Resync => REMEMBERED_NS,
        };
        for block in blocks.bad() {
            if self.find(volume, block).is_some() {
                continue;
            }
            if self.lost.count(volume, block, io.env.now(), trusts_loss_ns) > 0 {
                filled.lost.add(blocks.index_of(block), 1);
            } else if self.would_deadlock(io, demand) {
                self.counts.found += u64::from(!self.counted_losses.contains(&(volume, block)));
                self.record_loss(io.env, io.disk, volume, block);
                filled.lost.add(blocks.index_of(block), 1);
            } else {
                self.begin(io, volume, block, None);
                filled.is_pending = true;
            }
        }
        filled
    }

    fn start(&mut self, io: &mut RepairIo<'_, M>, volume: VolumeId, block: u64) -> bool {
        self.begin(io, volume, block, None)
    }

    fn replace(&mut self, io: &mut RepairIo<'_, M>, order: Mend) {
        let Mend {
            volume,
            block,
            as_of,
            sum,
        } = order;
        if block < io.disk.sums().blocks(volume)
            && sum != BlockSum::UNKNOWN
            && io.disk.sums().sum(volume, block) != sum
            && io.disk.sums_as_of() >= as_of
            && last_change(io.disk, volume, block..block + 1) <= as_of
        {
            self.begin(io, volume, block, Some((sum, as_of)));
        }
    }

    fn state(&self, volume: VolumeId, block: u64) -> Option<RepairState> {
        self.find(volume, block).map(|repair| match repair.state {
            State::Searching | State::Writing(_) => RepairState::InProgress,
            State::Found {
                is_stored: true, ..
            } => RepairState::Repaired,
            State::Found { .. } | State::Lost => RepairState::Failed,
        })
    }

    fn overlaps(&self, volume: VolumeId, blocks: Range<u64>) -> bool {
        self.within(volume, blocks).next().is_some()
    }

    fn forget_losses(&mut self) {
        self.counted_losses.clear();
        self.counts.lost = 0;
    }
}

impl<B: Buffer> Repair<B> {
    /// Returns the checksum of a peer's copy, if that copy is the block that this node should have.
    fn accept<M: Memory<Buffer = B>>(
        &self,
        disk: &Disk<M>,
        role: RoleView,
        peer: &Peer,
        answer: &Blocks,
        data: Option<&B>,
    ) -> Option<BlockSum> {
        let (volume, block, sum) = (self.volume, self.block, *answer.sums.first()?);
        let bytes = match data {
            _ if sum == BlockSum::ZERO => &[0; BLOCK_BYTES],
            Some(data) if data.blocks() == 1 => data.bytes(),
            _ => return None,
        };
        let changed = last_change(disk, volume, block..block + 1);
        let is_right_version = || match self.expected {
            Some((expected, as_of)) => changed <= as_of && expected.admits(volume, block, bytes),
            None => {
                // An uncertain checksum may be old, and would then match the stale copy of a
                // lagging peer.
                let own = disk.sums().sum_for_sure(volume, block);
                own != BlockSum::UNKNOWN && own.admits(volume, block, bytes)
                    || has_same_version(disk, role, peer, changed, answer)
            }
        };
        let is_good =
            planted!(RepairTrusted) || sum.admits(volume, block, bytes) && is_right_version();
        is_good.then(|| match sum {
            BlockSum::ZERO => sum,
            _ => BlockSum::of(volume, block, bytes),
        })
    }
}

/// Whether a peer's answer rests on the same log as this node's, includes the record `changed`, and
/// includes no later change of the block.
fn has_same_version<M: Memory>(
    disk: &Disk<M>,
    role: RoleView,
    peer: &Peer,
    changed: Seq,
    answer: &Blocks,
) -> bool {
    let shares_log = match role {
        RoleView::Leader(_) => peer.is_fed() && !peer.is_staging() && peer.acked() >= changed,
        RoleView::Follower(f) => f.upstream.node == peer.node() && f.matched >= changed,
        RoleView::Idle => false,
    };
    // The peer may follow a newer Primary by now, so only committed records are certain to be the
    // same there. After a resync it overstates when its blocks changed, and its log's end decides.
    shares_log
        && answer.through >= changed
        && answer.changed.min(answer.through) <= disk.committed()
}

#[cfg(test)]
mod tests;
