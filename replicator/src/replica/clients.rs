//! Client requests, from their arrival to their answer.
//!
//! `admission` gives writes their place in the log, and `batch` packs them. `gathering` lets a
//! batch wait for more writers. Writes wait in `parked` while the log has no room, or while
//! their stream has used up its part of it (`shares`). `reads`
//! assembles the newest committed contents of blocks. `hold` pauses writes for a backup.
//! `write_leases` decides which host may reconnect, and `writers` applies that to the requests.
//! `bookmarks` names points for undo, and `lost_block` zeroes a block that no node has. Answers are
//! released only while the Primary's lease is valid.

mod admission;
mod batch;
pub(super) mod bookmarks;
mod gathering;
pub(super) mod hold;
pub(super) mod lost_block;
mod parked;
mod reads;
mod request;
mod shares;
pub(super) mod write_leases;
mod writers;

use std::collections::VecDeque;

use self::batch::OpenBatch;
use self::gathering::Gathering;
use self::parked::Parked;
pub(crate) use self::request::Origin;
use self::request::{Payload, Read, Requests, Span, Work, Write};
use self::shares::{Share, Shares};
use self::write_leases::Leases;
use crate::disk::Disk;
use crate::env::Env;
use crate::io::*;
use crate::memory::{Buffer, Memory};
use crate::replica::common::peers::Peers;
use crate::replica::common::repairs::Repairs;
use crate::replica::common::resync_throttle::ResyncThrottle;
use crate::replica::common::role::RoleView;
use crate::replica::common::store_reads::StoreReads;
use crate::types::*;

/// No further requests are accepted while less client memory than this is free, in blocks. The
/// driver must leave this much free when it allocates payloads, or it could never submit them.
pub const CLIENT_BLOCKS_MIN: u32 = 128;

/// The parts of the node that client requests use.
pub(crate) struct Context<'a, M: Memory> {
    pub(crate) env: &'a mut Env<M>,
    pub(crate) disk: &'a mut Disk<M>,
    pub(crate) reads: &'a mut StoreReads<M::Buffer>,
    pub(crate) repairs: &'a mut dyn Repairs<M>,
    /// Passed on to `repairs`.
    pub(crate) peers: &'a mut Peers,
    pub(crate) throttle: &'a mut ResyncThrottle,
    pub(crate) role: RoleView,
    pub(crate) has_lease: bool,
    /// Whether an operator holds writes.
    pub(crate) is_held: bool,
}

/// The number of bytes of a volume that clients may access: its size in the stores, or in the log
/// if that is smaller.
pub(crate) fn accessible_bytes<M: Memory>(disk: &Disk<M>, volume: VolumeId) -> u64 {
    disk.volumes()
        .bytes(volume)
        .min(disk.log().volumes().bytes(volume))
}

/// All client requests of this node. The queues hold slots of `requests`.
#[derive(Debug)]
pub(crate) struct Clients<B> {
    requests: Requests<B>,
    parked: Parked,
    shares: Shares,
    /// Reads that wait for a commit, memory, a journal read or a repair.
    waiting_reads: Vec<u32>,
    /// Admitted writes, each with its last record.
    uncommitted: VecDeque<(Seq, u32, Share)>,
    /// Finished requests, which are answered as soon as the lease allows.
    finished: VecDeque<(u32, Answer<B>)>,
    batch: OpenBatch<B>,
    gathering: Gathering,
    leases: Leases,
}

impl<B: Buffer> Clients<B> {
    pub(crate) fn new(requests_max: u32) -> Self {
        let n = requests_max as usize;
        Self {
            requests: Requests::new(requests_max),
            parked: Parked::new(n),
            shares: Shares::default(),
            waiting_reads: Vec::with_capacity(n),
            uncommitted: VecDeque::with_capacity(n),
            finished: VecDeque::with_capacity(n),
            batch: OpenBatch::new(),
            gathering: Gathering::default(),
            leases: Leases::new(n),
        }
    }

    /// The number of unanswered requests.
    pub(crate) fn in_progress(&self) -> u32 {
        self.requests.in_use()
    }

    /// The number of further requests that the driver may submit.
    pub(crate) fn capacity(&self) -> u32 {
        self.requests.free()
    }

    /// The newest record that has a sequence number, including those of the open batch.
    pub(crate) fn last_admitted<M: Memory<Buffer = B>>(&self, disk: &Disk<M>) -> Seq {
        self.batch.last_seq(disk)
    }

    /// Whether a client has written data in the last seconds.
    pub(crate) fn has_written_lately(&self, now: Time) -> bool {
        self.shares.has_data_lately(now)
    }

    /// Accepts a request from the driver.
    pub(crate) fn submit<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        origin: Origin,
        req: ReqId,
        op: ClientOp<'_, B>,
    ) {
        if !cx.role.is_leader() || cx.role.is_demoting() {
            // The request crossed the end of the term, and its connection is being closed. If it
            // were kept, a later term would apply it after newer writes of the same client.
            return;
        }
        let span = Span::of(&op);
        // The driver closes the exports before a volume shrinks, so this check is a safeguard.
        if span.offset + span.length > accessible_bytes(cx.disk, span.volume) {
            return reject(cx.env, req);
        }
        cx.throttle.on_request(req, cx.env.now());
        if matches!(op, ClientOp::Write { .. }) {
            self.shares.on_arrival(span.share(), cx.env.now());
        }
        if matches!(op, ClientOp::Write { .. } | ClientOp::Zero { .. }) {
            let commit_ns = self.shares.round_trip_ns();
            let is_small = span.share().is_small() || matches!(op, ClientOp::Zero { .. });
            if is_small && self.gathering.on_arrival(commit_ns, cx.env.now()) {
                self.batch.expect_many();
            }
            self.check_origin(cx, origin, span.volume);
            self.drop_writes_of_closed_writers();
        }
        match op {
            ClientOp::Read { .. } => {
                assert!(span.length > 0 && span.length <= u64::from(READ_BYTES_MAX));
                let slot = self
                    .requests
                    .insert(req, Work::Read(Read { span, blocks: None }));
                if !self.try_read(cx, slot) {
                    self.waiting_reads.push(slot);
                }
            }
            ClientOp::Write { data, .. } => {
                assert!(span.length > 0 && span.length <= u64::from(WRITE_BYTES_MAX));
                match data {
                    WriteData::Owned(buffer) => {
                        assert_eq!(buffer.blocks(), HEADER_BLOCKS + span.block_count());
                        self.park(cx, req, Write::new(origin, span, Payload::Data(buffer)));
                    }
                    WriteData::Borrowed(bytes) => self.write_borrowed(cx, origin, req, span, bytes),
                }
            }
            ClientOp::Zero { may_deallocate, .. } => {
                assert!(span.length > 0 && span.length <= ZERO_BYTES_MAX);
                self.park(
                    cx,
                    req,
                    Write::new(origin, span, Payload::Zeroes { may_deallocate }),
                );
            }
            ClientOp::Flush => {
                let slot = self.requests.insert(req, Work::Answer);
                self.finish(cx, slot, Answer::Done);
            }
        }
    }

    /// Whether [`Self::finish_writes`] would finish any write.
    pub(crate) fn has_writes_through(&self, seq: Seq) -> bool {
        self.uncommitted
            .front()
            .is_some_and(|(last, ..)| *last <= seq)
    }

    /// Finishes the writes whose records are at or before `seq`.
    pub(crate) fn finish_writes<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        seq: Seq,
    ) {
        while let Some((_, slot, share)) = self.uncommitted.pop_front_if(|(last, ..)| *last <= seq)
        {
            self.shares.on_committed(share, cx.env.now());
            if share.is_small() {
                let commit_ns = self.shares.round_trip_ns();
                self.gathering.on_answered(commit_ns, cx.env.now());
            }
            self.finish(cx, slot, Answer::Done);
        }
    }

    fn finish<M: Memory<Buffer = B>>(
        &mut self,
        cx: &mut Context<'_, M>,
        slot: u32,
        answer: Answer<B>,
    ) {
        self.finished.push_back((slot, answer));
        self.release_answers(cx);
    }

    /// Whether a read waits for its next attempt, or an answer for the lease.
    pub(crate) fn has_waiting_answers(&self) -> bool {
        !self.waiting_reads.is_empty() || !self.finished.is_empty()
    }

    /// Answers the finished requests, if the lease is valid at this moment (L1).
    pub(crate) fn release_answers<M: Memory<Buffer = B>>(&mut self, cx: &mut Context<'_, M>) {
        let may_answer = cx.role.is_established() && (cx.has_lease || planted!(AnswerPastLease));
        if !may_answer {
            return;
        }
        while let Some((slot, answer)) = self.finished.pop_front() {
            let req = self.requests.remove(slot);
            cx.throttle.on_reply(req, cx.env.now());
            cx.env.put(Output::Reply {
                req,
                result: Ok(answer),
            });
        }
    }

    fn fail<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>, slot: u32) {
        reject(env, self.requests.remove(slot));
    }

    /// Answers every request with an I/O error, for `on_no_quorum = "io-error"`.
    pub(crate) fn fail_all<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>) {
        for slot in self.requests.slots() {
            if self.requests.is_used(slot) {
                self.fail(env, slot);
            }
        }
        self.forget_requests();
    }

    /// Closes all client connections without answering their requests.
    pub(crate) fn disconnect_all<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>) {
        self.forget_requests();
        self.leases.on_clients_dropped(env);
        env.put(Output::DropClients);
    }

    fn forget_requests(&mut self) {
        self.requests.clear();
        self.parked.clear();
        self.shares.clear();
        self.gathering.forget_writers();
        self.waiting_reads.clear();
        self.uncommitted.clear();
        self.finished.clear();
    }

    /// Appends the open batch to the log. A control record must be preceded by this call, because
    /// the batch's records already have their numbers.
    pub(crate) fn close_batch<M: Memory<Buffer = B>>(&mut self, disk: &mut Disk<M>) {
        self.batch.close(disk);
    }

    /// Closes the batch at the end of a turn, unless it waits for more writers.
    pub(crate) fn end_batch<M: Memory<Buffer = B>>(&mut self, disk: &mut Disk<M>, now: Time) {
        if !(self.gathering.waits(now) && self.batch.has_all_new_records()) {
            self.batch.release(disk);
            self.gathering.on_released();
        }
    }

    /// When the open batch stops waiting for more writers.
    #[inline]
    pub(crate) fn batch_deadline(&self) -> Option<Time> {
        self.gathering.deadline()
    }

    pub(crate) fn on_term_began(&mut self, epoch_record: RecordId, is_continuation: bool) {
        self.leases.on_term_began(epoch_record, is_continuation);
    }

    /// Discards the open batch, which no disk or peer has seen, and disconnects the clients.
    pub(crate) fn on_term_ended<M: Memory<Buffer = B>>(&mut self, env: &mut Env<M>) {
        self.batch.discard();
        self.disconnect_all(env);
    }
}

fn reject<M: Memory>(env: &mut Env<M>, req: ReqId) {
    env.put(Output::Reply {
        req,
        result: Err(ClientError::Io),
    });
}
