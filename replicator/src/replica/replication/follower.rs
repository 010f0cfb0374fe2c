//! This node as a follower: appends the Primary's batches and acknowledges the durable ones (N2,
//! N3, N6).

use std::collections::VecDeque;

use crate::disk::{Cost, Disk};
use crate::env::Env;
use crate::io::DropReason;
use crate::journal::batch::{self, Header};
use crate::journal::log::epoch_of;
use crate::memory::{Buffer, Memory};
use crate::replica::common::append::{AppendGate, records_are_valid};
use crate::replica::common::configs::Configs;
use crate::replica::common::fault::Fault;
use crate::replica::common::local::is_blank;
use crate::replica::common::peers::Peers;
use crate::replica::common::role::{FollowerView, StreamItem, Upstream};
use crate::types::*;
use crate::wire::frame::Frame;

/// The most batches that a follower has received and not yet appended. A Primary's send window is
/// smaller.
pub const INCOMING_MAX: usize = 1100;

/// The result of offering a batch to the log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Offered {
    /// The log has the batch now, or had it already.
    Accepted,
    /// Offer the batch again later.
    Wait,
    /// The batch does not connect to the log. The Primary needs a new report.
    Disconnected,
    /// This blank node must first adopt the batch's resource and history (D3).
    NeedsIdentity(ResourceUuid, HistoryId),
}

/// The state of a Secondary for one Primary, epoch and connection.
#[derive(Debug)]
pub(crate) struct Follower<B> {
    upstream: Upstream,
    /// The last record that is verified to equal the Primary's.
    matched: Seq,
    /// The last record that was acknowledged to the Primary.
    acked: Seq,
    primary_committed: Seq,
    primary_tail: Seq,
    /// The end of the Primary's log at its first heartbeat.
    catch_up_to: Option<Seq>,
    incoming: VecDeque<StreamItem<B>>,
}

impl<B: Buffer> Follower<B> {
    pub(crate) fn new(upstream: Upstream) -> Self {
        Self {
            upstream,
            matched: Seq(0),
            acked: Seq(0),
            primary_committed: Seq(0),
            primary_tail: Seq(0),
            catch_up_to: None,
            incoming: VecDeque::with_capacity(INCOMING_MAX),
        }
    }

    pub(crate) fn upstream(&self) -> Upstream {
        self.upstream
    }

    pub(crate) fn view(&self, is_term_over: bool) -> FollowerView {
        FollowerView {
            upstream: self.upstream,
            matched: self.matched,
            primary_committed: self.primary_committed,
            primary_tail: self.primary_tail,
            is_caught_up: self.is_caught_up(),
            is_term_over,
        }
    }

    fn is_caught_up(&self) -> bool {
        self.catch_up_to.is_some_and(|seq| self.acked >= seq)
    }

    pub(crate) fn on_heartbeat(&mut self, committed: Seq, tail: Seq) {
        self.on_commit(committed);
        self.primary_tail = self.primary_tail.max(tail);
        self.catch_up_to.get_or_insert(tail);
    }

    pub(crate) fn on_commit(&mut self, committed: Seq) {
        self.primary_committed = self.primary_committed.max(committed);
    }

    /// Extends the verified prefix of the log to `seq`.
    pub(crate) fn extend_match(&mut self, seq: Seq) {
        self.matched = self.matched.max(seq);
    }

    /// Caps the verified prefix of the log at `seq`.
    pub(crate) fn cap_match(&mut self, seq: Seq) {
        self.matched = self.matched.min(seq);
    }

    /// Queues a received item. Returns `false` if the queue is full, which only a faulty Primary
    /// causes.
    pub(crate) fn enqueue(&mut self, item: StreamItem<B>) -> bool {
        let fits = self.incoming.len() < INCOMING_MAX;
        if fits {
            self.incoming.push_back(item);
        }
        fits
    }

    pub(crate) fn dequeue(&mut self) -> Option<StreamItem<B>> {
        self.incoming.pop_front()
    }

    /// Returns an item that could not be processed yet to the front of the queue.
    pub(crate) fn requeue(&mut self, item: StreamItem<B>) {
        self.incoming.push_front(item);
    }

    pub(crate) fn queued(&self) -> usize {
        self.incoming.len()
    }

    pub(crate) fn discard_queued(&mut self) {
        self.incoming.clear();
    }

    /// Verifies a batch and appends it to the log if it fits there.
    pub(crate) fn offer<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        gate: &mut AppendGate,
        buffer: &B,
    ) -> Result<Offered, Fault> {
        // A batch that waits is offered in every turn, and its payload should be summed only once.
        if is_next_without_room(disk, buffer) {
            return await_room(disk);
        }
        // A catch-up is not slowed, because the cluster lacks a copy until it ends. Nor is a
        // resync, whose merge keeps the stores from following at any rate.
        let is_slowed =
            disk.is_lagging() && self.is_caught_up() && disk.superblock().resync.is_none();
        let cost = is_slowed.then(|| Cost::of_batch(buffer.bytes())).flatten();
        if cost.is_some_and(|cost| disk.is_paused(cost, env.now())) {
            return Ok(Offered::Wait);
        }
        let header = self.verify(disk, buffer)?;
        let superblock = disk.superblock();
        if (header.uuid, header.history) != (superblock.uuid, superblock.history) {
            // A blank node joins the first config that lists it, even if it drew another identity
            // in a failed first promotion.
            let config = batch::config_of(buffer.bytes(), &header);
            if is_blank(disk) && config.is_some_and(|c| c.is_voter(superblock.incarnation)) {
                return Ok(Offered::NeedsIdentity(header.uuid, header.history));
            }
            let reason = DropReason::Unrelated("its log belongs to another resource");
            return Err(Fault::Disconnect(self.upstream.conn, reason));
        }
        let tail = disk.log().tail();
        let is_known = planted!(SameNumberSameRecord) || disk.log().contains(header.last_id());
        if header.last() <= tail.id.seq && is_known {
            self.extend_match(header.last());
            return Ok(Offered::Accepted);
        }
        if header.prev_id() != tail.id {
            // If the log has the batch's predecessor, the records after it are from an older epoch.
            let (log, prev) = (disk.log(), disk.log().tail_with(header.prev_id().seq));
            let has_prev = (prev.id, prev.checksum) == (header.prev_id(), header.prev_checksum);
            // Only the epoch history shows the records before the log's entries.
            let replaces_applied = header.first <= log.start().id.seq
                && epoch_of(log.epochs(), header.first).is_some_and(|own| own != header.epoch);
            if !has_prev && !replaces_applied {
                return Ok(Offered::Disconnected);
            }
            gate.truncate(env, disk, header.prev_id().seq)?;
            return Ok(Offered::Wait);
        }
        if header.prev_checksum != tail.checksum {
            return Err(Fault::Conflict(
                "two batches have the same id but different contents",
            ));
        }
        disk.append(&header, buffer.clone());
        if let Some(cost) = cost {
            disk.pause_after(cost, env.now());
        }
        self.extend_match(header.last());
        Ok(Offered::Accepted)
    }

    fn verify<M: Memory<Buffer = B>>(&self, disk: &Disk<M>, buffer: &B) -> Result<Header, Fault> {
        let violation = |text| Fault::protocol(self.upstream.conn, text);
        let header = if planted!(PeerBatchTrusted) {
            batch::read_header(buffer.bytes())
        } else {
            batch::verify(buffer.bytes())
        };
        let header = header.map_err(|_| violation(crate::io::DropReason::DAMAGED_BATCH))?;
        let volumes = disk.log().volumes_after(header.prev_id().seq);
        if volumes.is_some_and(|v| !records_are_valid(&header, buffer.bytes(), v)) {
            return Err(violation("it sent records that fit no volume"));
        }
        if header.epoch > self.upstream.epoch && !planted!(LaterEpochTaken) {
            return Err(violation("it sent a record of an epoch after its own"));
        }
        Ok(header)
    }

    /// Advances the committed floor (N6), and acknowledges the records that have become durable.
    pub(crate) fn acknowledge<M: Memory<Buffer = B>>(
        &mut self,
        env: &mut Env<M>,
        disk: &mut Disk<M>,
        peers: &mut Peers,
    ) {
        let verified = if planted!(UnverifiedFloor) {
            disk.log().tail().id.seq
        } else {
            self.matched
        };
        let mut seq = disk.log().durable_id().seq.min(self.matched);
        if planted!(AckOnReceipt) {
            seq = self.matched;
        }
        disk.commit_to(self.primary_committed.min(verified));
        let Upstream { conn, epoch, .. } = self.upstream;
        let is_promised = disk.durable_state().promised == epoch || planted!(StaleEpochHeard);
        if is_promised && seq > self.acked {
            self.acked = seq;
            peers.send(env, conn, Frame::Ack { epoch, seq });
        }
    }
}

/// Whether the batch continues the log, but does not fit into the journal. Reads only its header.
fn is_next_without_room<M: Memory>(disk: &Disk<M>, buffer: &M::Buffer) -> bool {
    let (log, tail) = (disk.log(), disk.log().tail());
    !log.has_room(buffer.blocks(), batch::DESCRIPTORS_MAX, 0)
        && batch::read_header(buffer.bytes()).is_ok_and(|header| {
            (header.prev_id(), header.prev_checksum) == (tail.id, tail.checksum)
                && !log.has_room(header.blocks(), usize::from(header.records), 0)
        })
}

fn await_room<M: Memory>(disk: &mut Disk<M>) -> Result<Offered, Fault> {
    if disk.merge_lacks_room() && Configs::of(disk).is_one_of_two() {
        // The Primary of a two-node cluster can continue only once this node is gone.
        let reason = "a store has no space for the resync data, and the journal is full";
        return Err(Fault::fatal(reason));
    }
    disk.apply_now();
    Ok(Offered::Wait)
}

#[cfg(test)]
mod tests;
