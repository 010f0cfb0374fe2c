//! Answers peers' queries about blocks: their contents, and the records that changed them last.
//! Peers use these for resyncs and for read repair.
//!
//! An answer has the newest contents that the peer may see: the stores, overlaid with the unapplied
//! records. Blocks from a store are verified first. If one is bad, a resync waits for its repair,
//! and a repairing peer is told at once.
//!
//! While an answer for a resync is assembled, that peer's record stream is paused
//! ([`BlockServer::is_answering`]). So the answer includes every record that was sent before it.

use std::collections::VecDeque;
use std::ops::Range;

use arrayvec::ArrayVec;

use crate::disk::{Disk, LoadFor};
use crate::env::Env;
use crate::journal::batch;
use crate::memory::{Buffer, Memory, Purpose};
use crate::replica::common::condition::{Action, Conditions};
use crate::replica::common::fault::Fault;
use crate::replica::common::peer::Peer;
use crate::replica::common::peers::Peers;
use crate::replica::common::repairs::{Demand, Repairs, repair_io};
use crate::replica::common::resync_throttle::ResyncThrottle;
use crate::replica::common::role::RoleView;
use crate::replica::common::store_reads::{BlockBuffer, Reader, StoreReads};
use crate::replica::common::unapplied;
use crate::store::block_set::BlockSet;
use crate::store::extents::Source;
use crate::store::sums::{BlockSum, GROUP_BLOCKS, PAGE_BLOCKS, PAGE_GROUPS};
use crate::types::*;
use crate::wire::frame::{
    ASKED_BLOCKS_MAX, ASKED_GROUPS_MAX, Blocks, Changed, Compare, Compared, Frame,
};

/// The most waiting queries of one peer.
pub(crate) const QUERIES_MAX: usize = 32;
/// A query that lacks memory or an evicted batch is retried after this long.
const RETRY_NS: u64 = 1_000_000;

/// The most unchanged groups that one answer reports (112 GiB), so that a turn stays short.
const UNCHANGED_GROUPS_MAX: u64 = (1 << 15) * PAGE_GROUPS as u64;

type Sums = ArrayVec<BlockSum, ASKED_BLOCKS_MAX>;

/// The parts of the node that the block server uses.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) peers: &'a mut Peers,
    pub(crate) reads: &'a mut StoreReads<M::Buffer>,
    pub(crate) repairs: &'a mut dyn Repairs<M>,
    pub(crate) throttle: &'a mut ResyncThrottle,
    pub(crate) role: RoleView,
    pub(crate) conditions: Conditions,
    /// The number of unanswered client requests, which take priority over a resync.
    pub(crate) client_requests: u32,
}

#[derive(PartialEq, Eq, Debug)]
enum Kind {
    /// The last record that changed each group, and the further groups that have not changed since
    /// this record.
    Changes(Seq),
    /// The contents of all blocks, for a read repair.
    Contents,
    /// The contents of the blocks that differ from these checksums, for a resync.
    Difference(Box<Sums>),
}

/// A peer's query.
#[derive(Debug)]
pub(crate) struct Query {
    token: u64,
    volume: VolumeId,
    blocks: Range<u64>,
    kind: Kind,
}

impl Query {
    fn new(token: u64, volume: VolumeId, first: u64, count: u64, kind: Kind) -> Self {
        Self {
            token,
            volume,
            blocks: first..first.saturating_add(count),
            kind,
        }
    }

    pub(crate) fn contents(token: u64, volume: VolumeId, first: u64, count: u64) -> Self {
        Self::new(token, volume, first, count, Kind::Contents)
    }

    pub(crate) fn difference(
        Compare {
            token,
            volume,
            block,
            sums,
        }: Compare,
    ) -> Self {
        Self::new(
            token,
            volume,
            block,
            sums.len() as u64,
            Kind::Difference(Box::new(sums)),
        )
    }

    pub(crate) fn changes(token: u64, volume: VolumeId, first_group: u64, since: Seq) -> Self {
        let count = ASKED_GROUPS_MAX as u64 * GROUP_BLOCKS;
        Self::new(
            token,
            volume,
            first_group.saturating_mul(GROUP_BLOCKS),
            count,
            Kind::Changes(since),
        )
    }

    fn is_for_resync_data(&self) -> bool {
        matches!(self.kind, Kind::Difference(_))
    }
}

/// An answer that is being assembled. Blocks are identified by their index in the query.
#[derive(Debug)]
struct Answer<B> {
    /// The last record that changed the blocks' groups.
    changed: Seq,
    /// The last record that the answer takes into account.
    through: Seq,
    /// Empty if the answer is a refusal.
    sums: Sums,
    /// The blocks whose contents are sent.
    given: BlockSet,
    /// The blocks that have no good copy on any reachable node.
    lost: BlockSet,
    /// `None` during a store read, and if no contents are sent.
    contents: Option<BlockBuffer<B>>,
}

impl<B> Answer<B> {
    /// An answer without contents. A nonzero `through` tells the peer that the blocks are bad here,
    /// so that it need not ask again.
    fn empty(changed: Seq, through: Seq) -> Self {
        Self {
            changed,
            through,
            sums: Sums::new(),
            given: BlockSet::default(),
            lost: BlockSet::default(),
            contents: None,
        }
    }
}

#[derive(Debug)]
struct Pending<B> {
    /// Identifies the store reads for this query.
    serial: u64,
    conn: ConnId,
    query: Query,
    answer: Option<Answer<B>>,
}

/// The queries of all peers, answered one at a time. Queries for resync data come last, because
/// they may wait for a repair that itself needs an answer from a peer.
#[derive(Debug)]
pub(crate) struct BlockServer<B> {
    queue: VecDeque<Pending<B>>,
    retry_at: Option<Time>,
}

impl<B: Buffer> BlockServer<B> {
    pub(crate) fn new() -> Self {
        Self {
            queue: VecDeque::with_capacity(2 * QUERIES_MAX),
            retry_at: None,
        }
    }

    pub(crate) fn enqueue<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        conn: ConnId,
        query: Query,
    ) -> Result<(), Fault> {
        let count = query.blocks.end - query.blocks.start;
        let is_too_long =
            count > ASKED_BLOCKS_MAX as u64 && !matches!(query.kind, Kind::Changes(_));
        let waiting = self.queue.iter().filter(|p| p.conn == conn).count();
        if count == 0 || is_too_long || waiting >= QUERIES_MAX {
            return Err(Fault::protocol(
                conn,
                "it requested invalid blocks, or too many at once",
            ));
        }
        let at = if query.is_for_resync_data() {
            self.queue.len()
        } else {
            self.queue
                .partition_point(|p| !p.query.is_for_resync_data())
        };
        self.queue.insert(
            at,
            Pending {
                serial: env.next_token(),
                conn,
                query,
                answer: None,
            },
        );
        Ok(())
    }

    /// Answers queries until one has to wait.
    pub(crate) fn poll<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        self.retry_at = None;
        while let Some(pending) = self.queue.front_mut() {
            let Some(answer) = pending.advance(cx, &mut self.retry_at) else {
                return;
            };
            pending.send(cx, answer);
            self.queue.pop_front();
        }
    }

    /// Refuses all waiting queries, because their blocks are about to be removed.
    pub(crate) fn refuse_all<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        for pending in self.queue.drain(..) {
            pending.send(cx, Answer::empty(Seq(0), Seq(0)));
        }
    }

    pub(crate) fn on_read(&mut self, serial: u64, contents: BlockBuffer<B>) {
        let pending = self.queue.iter_mut().find(|p| p.serial == serial);
        if let Some(answer) = pending.and_then(|p| p.answer.as_mut()) {
            answer.contents = Some(contents);
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether an answer for this connection is partly assembled.
    pub(crate) fn is_answering(&self, conn: ConnId) -> bool {
        self.queue
            .iter()
            .any(|p| p.conn == conn && p.answer.is_some())
    }

    pub(crate) fn on_disconnected(&mut self, conn: ConnId) {
        self.queue.retain(|p| p.conn != conn);
    }

    /// Drops the queries of a peer's former resync.
    pub(crate) fn on_resync_restarted(&mut self, conn: ConnId) {
        self.queue
            .retain(|p| p.conn != conn || p.query.kind == Kind::Contents);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.retry_at.filter(|_| !self.is_idle())
    }
}

/// Whether this node's blocks can be trusted: it is Primary, or its whole log matches the
/// Primary's.
fn is_authoritative<M: Memory>(cx: &Context<'_, M>) -> bool {
    let matches = cx
        .role
        .follower()
        .is_some_and(|f| f.matched == cx.disk.log().tail().id.seq);
    cx.conditions.allow(Action::ServeBlocks) && (cx.role.is_leader() || matches)
}

/// The size of a volume in the stores, or in the log before entry `end` if that is larger.
fn volume_blocks<M: Memory>(disk: &Disk<M>, volume: VolumeId, end: u64) -> u64 {
    let through = disk.log().tail_before(end).id.seq;
    let newest = disk
        .log()
        .unapplied_volumes()
        .iter()
        .rfind(|t| t.at <= through);
    disk.sums()
        .blocks(volume)
        .max(newest.map_or(0, |t| t.volumes.blocks(volume)))
}

impl<B: Buffer> Pending<B> {
    /// Returns the answer, or `None` if it has to wait. Sets `retry_at` if no event will end the
    /// wait.
    fn advance<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        retry_at: &mut Option<Time>,
    ) -> Option<Answer<B>> {
        let (volume, blocks) = (self.query.volume, self.query.blocks.clone());
        let is_reading = matches!(&self.answer, Some(Answer { contents: None, .. }));
        if let Kind::Changes(since) = self.query.kind {
            // `send` looks up the changes.
            let has_pages = load_changed_pages(cx, volume, blocks, since);
            return has_pages.then(|| Answer::empty(Seq(0), Seq(0)));
        }
        if is_reading || !cx.disk.load_sums(cx.env, volume, blocks.clone()) {
            return None;
        }
        let peer = cx.peers.on(self.conn);
        let end = peer.map_or(cx.disk.log().next_number(), |p| {
            unapplied::visible_end(cx.disk, p)
        });
        // The peer may have learned of a larger volume before this node.
        if !is_authoritative(cx) || blocks.end > volume_blocks(cx.disk, volume, end) {
            return Some(Answer::empty(Seq(0), Seq(0)));
        }
        // If the store has moved past the answer, its blocks no longer match the checksums taken.
        self.answer
            .take_if(|a| unapplied::last_applied_change(cx.disk, volume, &blocks) > a.changed);
        if self.answer.is_none() {
            let now = cx.env.now();
            if peer.is_some_and(Peer::is_staging) {
                let queued = cx.peers.iter().map(Peer::queued).max().unwrap_or(0);
                *retry_at = cx.throttle.delay(cx.client_requests, queued, now);
                if retry_at.is_some() {
                    return None;
                }
            }
            self.answer = self.begin(cx.env, cx.disk, end);
            *retry_at = self.answer.is_none().then(|| now.after(RETRY_NS));
        }
        let answer = self.answer.take()?;
        self.complete(cx, answer)
    }

    /// Takes the checksums, and the contents that the log before entry `end` has. Returns `None` if
    /// it must be retried.
    fn begin<M: Memory<Buffer = B>>(
        &self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        end: u64,
    ) -> Option<Answer<B>> {
        let (volume, first) = (self.query.volume, self.query.blocks.start);
        let (sources, changed) = unapplied::locate(disk, volume, self.query.blocks.clone(), end);
        let in_memory = |entry| disk.log().entry(entry).and_then(|e| e.buffer.as_ref());
        let evicted = sources.iter().find_map(|source| match *source {
            Some(Source::Batch { entry, .. }) if in_memory(entry).is_none() => Some(entry),
            _ => None,
        });
        if let Some(entry) = evicted {
            disk.load(env, entry, LoadFor::Read);
            return None;
        }
        let bytes = |entry| in_memory(entry).expect("no batch is evicted").bytes();
        let peer_sums = match &self.query.kind {
            Kind::Difference(sums) => sums.as_slice(),
            _ => &[],
        };
        let mut answer = Answer::empty(changed, disk.log().tail_before(end).id.seq);
        for (index, source) in (0..).zip(&sources) {
            let sum = match *source {
                None => disk.sums().sum_for_sure(volume, first + u64::from(index)),
                Some(Source::Zero { .. }) => BlockSum::ZERO,
                Some(Source::Batch { entry, block }) => {
                    BlockSum::of_crc(batch::crc_of(bytes(entry), block))
                }
            };
            let sum_suffices = sum == BlockSum::ZERO || peer_sums.get(index as usize) == Some(&sum);
            if sum == BlockSum::UNKNOWN || !sum_suffices {
                answer.given.add(index, 1);
            }
            answer.sums.push(sum);
        }
        if answer.given.is_empty() {
            return Some(answer);
        }
        let count = u32::try_from(sources.len()).expect("at most 256 blocks");
        if peer_sums.is_empty() {
            answer.given.add(0, count);
        }
        let buffer = env.alloc(Purpose::Core, count)?;
        let mut contents = BlockBuffer::new(volume, first, buffer, disk.generation());
        for (index, source) in (0..).zip(&sources) {
            let block = first + u64::from(index);
            match *source {
                _ if !answer.given.has(index) => contents.skip(block),
                // `complete` reads this block from the store.
                None if answer.sums[index as usize] != BlockSum::ZERO => {}
                None | Some(Source::Zero { .. }) => contents.put(block, None),
                Some(Source::Batch { entry, block: at }) => {
                    let from = at as usize * BLOCK_BYTES;
                    contents.put(block, Some(&bytes(entry)[from..from + BLOCK_BYTES]));
                }
            }
        }
        answer.contents = Some(contents);
        Some(answer)
    }

    /// Fills the remaining blocks from repairs and from the store. Returns the answer once it is
    /// ready, and keeps it otherwise.
    fn complete<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        mut answer: Answer<B>,
    ) -> Option<Answer<B>> {
        let Some(mut contents) = answer.contents.take() else {
            return Some(answer);
        };
        let (volume, is_resync) = (self.query.volume, self.query.is_for_resync_data());
        if contents
            .bad()
            .any(|block| unapplied::is_superseded(cx.disk, cx.role, volume, block))
        {
            // No node keeps the old contents. The peer can ask again once the newer record is
            // committed.
            return Some(Answer::empty(answer.changed, answer.through));
        }
        let demand = if is_resync {
            Demand::Resync
        } else {
            Demand::PeerRepair
        };
        let filled = cx.repairs.fill(repair_io!(cx), &mut contents, demand);
        if !is_resync && (filled.is_pending || !filled.lost.is_empty()) {
            return Some(Answer::empty(answer.changed, answer.through));
        }
        // `send` computes the checksums of repaired blocks from their contents.
        for index in filled.copied.iter() {
            answer.sums[index as usize] = BlockSum::UNKNOWN;
        }
        // A resync gets only the checksum of a lost block, and keeps it as a bad block until a node
        // with a good copy returns.
        for index in filled.lost.iter() {
            let sum = &mut answer.sums[index as usize];
            if *sum == BlockSum::UNKNOWN {
                *sum = BlockSum::LOST;
            }
            answer.lost.add(index, 1);
            answer.given.remove(index);
            contents.skip(self.query.blocks.start + u64::from(index));
        }
        if contents.is_full() {
            answer.contents = Some(contents);
            return Some(answer);
        }
        if filled.is_pending {
            answer.contents = Some(contents);
        } else {
            cx.reads.start(
                cx.env,
                cx.disk,
                Reader::BlockServer {
                    serial: self.serial,
                },
                contents,
            );
        }
        self.answer = Some(answer);
        None
    }

    fn send<M: Memory<Buffer = B>>(&self, cx: &mut Context<'_, M>, answer: Answer<B>) {
        let Answer {
            changed,
            through,
            mut sums,
            given,
            lost,
            contents,
        } = answer;
        let Query {
            token,
            volume,
            ref blocks,
            ref kind,
        } = self.query;
        let data = contents.filter(|_| !given.is_empty()).map(|contents| {
            for index in given.iter() {
                let (sum, block) = (&mut sums[index as usize], blocks.start + u64::from(index));
                if *sum == BlockSum::UNKNOWN {
                    *sum = BlockSum::of(volume, block, contents.bytes(block));
                }
            }
            pack(contents.into_buffer(), given)
        });
        if cx.peers.on(self.conn).is_some_and(Peer::is_staging) {
            let bytes = data.as_ref().map_or(0, |d| u64::from(d.blocks())) * BLOCK_BYTES_U64;
            cx.throttle.on_sent(bytes, cx.env.now());
        }
        let frame = match kind {
            Kind::Changes(since) => Frame::Changed(Box::new(Changed {
                token,
                groups: group_changes(cx.disk, volume, blocks),
                unchanged_after: unchanged_groups(cx.disk, volume, blocks.end, *since),
            })),
            Kind::Contents => Frame::Blocks(Box::new(Blocks {
                token,
                changed,
                through,
                sums,
            })),
            Kind::Difference(_) => Frame::Compared(Box::new(Compared {
                token,
                changed,
                through,
                sums,
                given,
                lost,
            })),
        };
        cx.peers.send_with(cx.env, self.conn, frame, data);
    }
}

/// Moves the blocks in `kept` to the front of the buffer, and releases the rest.
fn pack<B: Buffer>(mut buffer: B, kept: BlockSet) -> B {
    let bytes = buffer.bytes_mut();
    for (to, index) in kept
        .iter()
        .enumerate()
        .filter(|(to, index)| *to != *index as usize)
    {
        let from = index as usize * BLOCK_BYTES;
        bytes.copy_within(from..from + BLOCK_BYTES, to * BLOCK_BYTES);
    }
    buffer.shrink(kept.len());
    buffer
}

/// Loads the checksum pages of `blocks` that have changed after record `since`. For any other page,
/// its upper bound serves the peer as well. Returns whether all of them are in memory.
fn load_changed_pages<M: Memory>(
    cx: &mut Context<'_, M>,
    volume: VolumeId,
    blocks: Range<u64>,
    since: Seq,
) -> bool {
    let end = blocks.end.min(cx.disk.sums().blocks(volume));
    let pages = (blocks.start / PAGE_BLOCKS * PAGE_BLOCKS..end).step_by(PAGE_BLOCKS as usize);
    pages.fold(true, |has_all, first| {
        let is_old = *cx
            .disk
            .sums()
            .page_changes(volume, first / GROUP_BLOCKS)
            .end()
            <= since;
        (is_old || cx.disk.load_sums(cx.env, volume, first..first + 1)) && has_all
    })
}

/// The last record that changed each group of `blocks`. The list ends with the volume, so it is
/// empty on a witness.
fn group_changes<M: Memory>(
    disk: &Disk<M>,
    volume: VolumeId,
    blocks: &Range<u64>,
) -> ArrayVec<Seq, ASKED_GROUPS_MAX> {
    let sums = disk.sums();
    let first = blocks.start / GROUP_BLOCKS;
    let end = blocks.end.min(sums.blocks(volume)).div_ceil(GROUP_BLOCKS);
    let mut changes: ArrayVec<_, _> = (first..end)
        .map(|group| sums.changed(volume, group))
        .collect();
    if planted!(GroupMissed) {
        return changes;
    }
    for extent in unapplied::extents(disk).filter(|e| e.volume == volume) {
        let last = extent.end().div_ceil(GROUP_BLOCKS).min(end);
        for group in (extent.start / GROUP_BLOCKS).max(first)..last {
            changes[usize::try_from(group - first).expect("at most 448 groups")] = extent.seq;
        }
    }
    changes
}

/// Counts the groups from `block` on that have not changed after record `since`. It judges whole
/// pages of checksums, and so reads none.
fn unchanged_groups<M: Memory>(disk: &Disk<M>, volume: VolumeId, block: u64, since: Seq) -> u32 {
    let (sums, first) = (disk.sums(), block / GROUP_BLOCKS);
    let limit = (sums.blocks(volume).div_ceil(GROUP_BLOCKS)).min(first + UNCHANGED_GROUPS_MAX);
    if first >= limit || !first.is_multiple_of(PAGE_GROUPS as u64) {
        return 0;
    }
    let unapplied = unapplied::extents(disk).filter(|e| e.volume == volume && e.end() > block);
    let limit = unapplied.fold(limit, |limit, e| limit.min(e.start / GROUP_BLOCKS));
    let mut pages = (first..limit).step_by(PAGE_GROUPS);
    let end = pages.find(|group| *sums.page_changes(volume, *group).end() > since);
    u32::try_from(end.unwrap_or(limit).saturating_sub(first)).expect("the count is limited")
}

#[cfg(test)]
mod tests;
