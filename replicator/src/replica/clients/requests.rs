//! A request from its arrival to its answer. Writes get their place in the one order: small ones are copied into the turn's batch, large ones
//! become a batch from the buffer that they came in. What can not be taken now is parked, in order of arrival. Answers are told
//! while the lease runs.

use super::reads::Edges;
use super::*;
use crate::config::OnNoQuorum;
use crate::disk::extent_of;
use crate::io::*;
use crate::journal::batch::{DESCRIPTORS_MAX, Kind};
use crate::journal::log::{CONTROL_RESERVE_BLOCKS, UNCOMMITTED_BLOCKS_MAX};
use crate::memory::{Memory, Purpose};
use crate::replica::Replica;

/// Payload blocks from which on a write makes a batch of its own, from the buffer that it came in (64 KiB).
const OWN_BATCH_BLOCKS: u32 = 16;

/// Payload blocks of a batch of small writes, at most (512 KiB).
const OPEN_BLOCKS_MAX: u32 = 128;

impl<M: Memory> Replica<M> {
    pub(in crate::replica) fn client(&mut self, req: ReqId, op: ClientOp<'_, M::Buffer>) {
        if self.clients.early.serves() {
            self.shows_log();
        } else if !self.role.is_primary() || self.demoting() {
            // It came with the event that ended the term: its connection is being closed. Kept, it would be carried out
            // in a later term, behind what its client has long since written elsewhere.
            return;
        }
        let (volume, offset, length) = match op {
            ClientOp::Read {
                volume,
                offset,
                length,
            }
            | ClientOp::Write {
                volume,
                offset,
                length,
                ..
            } => (volume, offset, u64::from(length)),
            ClientOp::Zero {
                volume,
                offset,
                length,
                ..
            } => (volume, offset, length),
            ClientOp::Flush => (VolumeId(0), 0, 0),
        };
        let span = Span {
            volume,
            offset,
            length,
        };
        // What was made smaller meanwhile has no place for it; the driver sees to it that nobody is there then.
        if offset + length > self.limit(volume) {
            self.refuse(req);
            return;
        }
        self.serves.pace().begins(req, self.env.now());
        match op {
            ClientOp::Read { .. } => {
                assert!(length > 0 && length <= u64::from(READ_BYTES_MAX));
                let read = Read { span, blocks: None };
                let index = self.clients.take(req, Work::Read(read));
                if !self.try_read(index) {
                    self.clients.reads.push(index);
                }
            }
            ClientOp::Write { data, .. } => {
                assert!(length > 0 && length <= u64::from(WRITE_BYTES_MAX));
                match data {
                    WriteData::Owned(buffer) => {
                        assert_eq!(buffer.blocks(), HEADER_BLOCKS + span.block_count());
                        self.park(req, Write::new(span, What::Data(buffer)));
                    }
                    WriteData::Borrowed(bytes) => self.write_small(req, span, bytes),
                }
            }
            ClientOp::Zero { may_deallocate, .. } => {
                assert!(length > 0 && length <= ZERO_BYTES_MAX);
                self.park(req, Write::new(span, What::Zeroes { may_deallocate }));
            }
            ClientOp::Flush => {
                let index = self.clients.take(req, Work::Answer);
                self.finish(index, Answer::Done);
            }
        }
    }

    /// Copies whole blocks into the open batch at once, if nothing is before them.
    fn write_small(&mut self, req: ReqId, span: Span, bytes: &[u8]) {
        assert_eq!(bytes.len() as u64, span.length);
        let count = span.block_count();
        let is_whole = span.start() == 0 && bytes.len().is_multiple_of(BLOCK_BYTES);
        if is_whole
            && self.clients.is_next()
            && !self.clients.is_widening(span)
            && self.admits_now()
            && self.open_for(count, 1)
        {
            let index = self.clients.take(req, Work::Answer);
            let seq = self.push_write(span.volume, span.blocks().start, bytes);
            self.clients.uncommitted.push_back((seq, index));
            return;
        }
        // It has to wait, so it needs memory of its own. The driver leaves it some (`capacity`).
        let own = self.env.alloc(Purpose::Client, HEADER_BLOCKS + count);
        let own = own.or_else(|| self.env.alloc(Purpose::Core, HEADER_BLOCKS + count));
        let Some(mut buffer) = own else {
            self.refuse(req);
            return;
        };
        let at = BLOCK_BYTES + span.start();
        buffer.bytes_mut()[at..at + bytes.len()].copy_from_slice(bytes);
        self.park(req, Write::new(span, What::Data(buffer)));
    }

    pub(super) fn park(&mut self, req: ReqId, write: Write<M::Buffer>) {
        if self.clients.early.serves() {
            // It is kept until this node is Primary.
            self.clients.kept.push_back(write);
            let index = self.clients.take(req, Work::Answer);
            self.finish(index, Answer::Done);
            return;
        }
        let index = self.clients.take(req, Work::Write(write));
        self.clients.parked.push_back(index);
        self.pump_parked();
    }

    /// Whether writes may get a sequence number now.
    fn admits_now(&self) -> bool {
        self.may_admit() && !self.clients.holds_writes()
    }

    fn may_admit(&self) -> bool {
        self.serving() && self.lease_runs() && !self.demoting()
    }

    /// Takes parked writes in, in their order, as far as there is room.
    fn pump_parked(&mut self) {
        while let Some(&index) = self.clients.parked.get(self.clients.widening) {
            if !(self.admits_now() || planted!(HoldForgetsParked) && self.may_admit()) {
                return;
            }
            let edges = self.edges(index);
            if edges == Edges::Waiting {
                // What comes after it must not wait for this disk read, unless it is about the same blocks.
                self.clients.widening += 1;
                continue;
            }
            if edges == Edges::Known && !self.admit(index) {
                return;
            }
            self.clients.parked.remove(self.clients.widening);
            if edges == Edges::Lost {
                self.fail_op(index);
            }
        }
    }

    /// The same once a turn, also of those whose old contents may have come.
    pub(in crate::replica) fn pump_all_parked(&mut self) {
        self.clients.widening = 0;
        self.pump_parked();
    }

    /// Gives a parked write its place in the log. `false` if there is no room.
    fn admit(&mut self, index: u32) -> bool {
        let write = self.clients.parked_write(index);
        let (span, count) = (write.span, write.span.block_count());
        let own = count >= OWN_BATCH_BLOCKS;
        let fits = match write.what {
            What::Data(_) if own => self.room_for(count, 1),
            What::Data(_) => self.open_for(count, 1),
            // A part of a block may be left at both ends.
            What::Zeroes { .. } => self.open_for(2, 3),
        };
        if !fits {
            return false;
        }
        let work = &mut self.clients.ops[index as usize].work;
        let Work::Write(write) = std::mem::replace(work, Work::Answer) else {
            unreachable!("only writes are parked");
        };
        let (volume, blocks) = (span.volume, span.blocks());
        let edges = write.edges.into_iter().flatten().map(|edge| {
            let before = edge.before.expect("the edges are known");
            (edge.block, span.covered(edge.block), before)
        });
        let last = match write.what {
            What::Data(mut buffer) => {
                for (block, covered, before) in edges {
                    let place = usize::try_from(block - blocks.start).expect("at most 257 blocks");
                    let at = (HEADER_BLOCKS as usize + place) * BLOCK_BYTES;
                    let target = &mut buffer.bytes_mut()[at..at + BLOCK_BYTES];
                    let before = before.bytes(block);
                    target[..covered.start].copy_from_slice(&before[..covered.start]);
                    target[covered.end..].copy_from_slice(&before[covered.end..]);
                }
                if own {
                    self.append_write(volume, blocks.start, buffer)
                } else {
                    self.push_write(volume, blocks.start, &buffer.bytes()[BLOCK_BYTES..])
                }
            }
            What::Zeroes { may_deallocate } => {
                let (mut last, mut whole) = (Seq(0), blocks);
                for (block, covered, before) in edges {
                    let mut content = before.into_buffer();
                    content.bytes_mut()[covered].fill(0);
                    last = self.push_write(volume, block, content.bytes());
                    if block == whole.start {
                        whole.start += 1;
                    } else {
                        whole.end -= 1;
                    }
                }
                if !whole.is_empty() {
                    last = self.push_zero(volume, whole, may_deallocate);
                }
                last
            }
        };
        self.clients.uncommitted.push_back((last, index));
        true
    }

    /// Makes sure that the open batch takes so many more records, with `blocks` payload blocks together. `false` if it must wait.
    fn open_for(&mut self, blocks: u32, records: usize) -> bool {
        let draft = &self.clients.draft;
        if let Some(open) = &self.clients.open {
            let used = 1 + draft.payload_blocks() + blocks;
            let fits = draft.fits(blocks) && draft.records().len() + records <= DESCRIPTORS_MAX;
            if used <= open.blocks() && fits {
                return self.room_for(blocks, records);
            }
            self.close_batch();
        }
        if !self.room_for(blocks, records) {
            return false;
        }
        let expected = self.clients.expected_blocks.clamp(1, OPEN_BLOCKS_MAX);
        let open = self.env.alloc(Purpose::Core, 1 + expected.max(blocks));
        self.clients.open = open.or_else(|| self.env.alloc(Purpose::Core, 1 + blocks));
        self.clients.open.is_some()
    }

    /// Whether ring, overlay and the peers' journals take this besides the open batch.
    fn room_for(&self, blocks: u32, records: usize) -> bool {
        let (draft, log) = (&self.clients.draft, self.disk.log());
        let blocks = 2 + draft.payload_blocks() + blocks;
        let records = draft.records().len() + records;
        let committed = self.role.term().map_or(0, |l| l.committed_position());
        let uncommitted = log.tail().position - committed + u64::from(blocks);
        log.has_room(blocks, records, CONTROL_RESERVE_BLOCKS)
            && uncommitted <= UNCOMMITTED_BLOCKS_MAX
            && self.disk.overlay().room() >= 2 * (records + 2)
    }

    /// The newest record that got a number.
    pub(in crate::replica) fn admitted(&self) -> Seq {
        Seq(self.disk.log().tail().id.seq.0 + self.clients.draft.records().len() as u64)
    }

    /// Copies whole blocks into the open batch, which takes them.
    fn push_write(&mut self, volume: VolumeId, block: u64, bytes: &[u8]) -> Seq {
        let clients = &mut self.clients;
        let open = clients.open.as_mut().expect("a batch was opened");
        let at = (1 + clients.draft.payload_blocks()) as usize * BLOCK_BYTES;
        open.bytes_mut()[at..at + bytes.len()].copy_from_slice(bytes);
        let blocks = u32::try_from(bytes.len() / BLOCK_BYTES).expect("at most 384 blocks");
        clients.turn_blocks += blocks;
        let draft = &mut clients.draft;
        draft.push(Kind::Write, volume, block, blocks, bytes);
        self.cover_stores()
    }

    fn push_zero(&mut self, volume: VolumeId, blocks: Range<u64>, may_deallocate: bool) -> Seq {
        let count = u32::try_from(blocks.end - blocks.start).expect("at most 2^14 blocks");
        let kind = Kind::Zero { may_deallocate };
        let draft = &mut self.clients.draft;
        draft.push(kind, volume, blocks.start, count, &[]);
        self.cover_stores()
    }

    /// The last record of the draft is the newest about its blocks. Returns its number.
    fn cover_stores(&mut self) -> Seq {
        let (entry, seq) = (self.disk.log().next_number(), self.admitted());
        let record = self.clients.draft.records().last();
        let extent = record.and_then(|record| extent_of(record, entry, seq));
        let extent = extent.expect("client records are about blocks");
        self.disk.overlay_insert(extent);
        seq
    }

    /// A large write makes a batch from the buffer that it came in.
    fn append_write(&mut self, volume: VolumeId, block: u64, buffer: M::Buffer) -> Seq {
        if !planted!(LargeWriteOvertakes) {
            self.close_batch();
        }
        let payload = &buffer.bytes()[BLOCK_BYTES..];
        let draft = &mut self.clients.draft;
        let blocks = buffer.blocks() - HEADER_BLOCKS;
        draft.push(Kind::Write, volume, block, blocks, payload);
        let seq = self.cover_stores();
        self.append_draft(buffer);
        seq
    }

    /// Closes the open batch: from here on it never changes.
    pub(in crate::replica) fn close_batch(&mut self) {
        if let Some(mut buffer) = self.clients.open.take()
            && !self.clients.draft.is_empty()
        {
            buffer.shrink(1 + self.clients.draft.payload_blocks());
            self.append_draft(buffer);
        }
    }

    /// What was drafted becomes a batch, with the payload that is in `buffer`.
    fn append_draft(&mut self, buffer: M::Buffer) {
        let mut draft = std::mem::take(&mut self.clients.draft);
        self.append_own(&draft, buffer);
        draft.clear();
        self.clients.draft = draft;
    }

    /// At the end of a turn: the batch leaves, and the next one's size is guessed from this turn.
    pub(in crate::replica) fn end_batch(&mut self) {
        self.close_batch();
        if self.clients.turn_blocks > 0 {
            self.clients.expected_blocks = self.clients.turn_blocks.next_power_of_two();
            self.clients.turn_blocks = 0;
        }
    }

    /// Throws the open batch away, of which nobody has seen anything.
    pub(in crate::replica) fn discard_open(&mut self) {
        self.clients.open = None;
        self.clients.draft.clear();
    }

    /// Answers writes up to `seq`.
    pub(in crate::replica) fn pump_committed(&mut self, seq: Seq) {
        while let Some(&(last, index)) = self.clients.uncommitted.front()
            && last <= seq
        {
            self.clients.uncommitted.pop_front();
            self.finish(index, Answer::Done);
        }
    }

    pub(super) fn finish(&mut self, index: u32, answer: Answer<M::Buffer>) {
        self.clients.ready.push_back((index, answer));
        self.pump_ready();
    }

    /// Answers what is finished, while the lease runs (protocol L1: tested when a reply is released).
    pub(in crate::replica) fn pump_ready(&mut self) {
        let serves = self.serving() && (self.lease_runs() || planted!(AnswerPastLease));
        if !serves && !self.clients.early.serves() {
            return;
        }
        while let Some((index, answer)) = self.clients.ready.pop_front() {
            let req = self.clients.release(index);
            // What was kept was answered then.
            if req != KEPT {
                self.serves.pace().ends(req, self.env.now());
                let result = Ok(answer);
                self.env.put(Output::Reply { req, result });
            }
        }
    }

    fn refuse(&mut self, req: ReqId) {
        let result = Err(ClientError::Io);
        self.env.put(Output::Reply { req, result });
    }

    pub(super) fn fail_op(&mut self, index: u32) {
        let req = self.clients.release(index);
        if req == KEPT {
            // It was answered when it was kept: as far as its client can tell the disk has died.
            let text = "a write that was acknowledged early failed: disconnecting the clients";
            self.env.warn(text.into());
            self.drop_clients();
        } else {
            self.refuse(req);
        }
    }

    /// With `on_no_quorum = "io-error"`: whatever waits while the lease is over gets an error.
    pub(in crate::replica) fn pump_no_quorum(&mut self) {
        if self.env.config().on_no_quorum != OnNoQuorum::IoError
            || self.lease_runs()
            || !self.may_have_clients()
        {
            return;
        }
        // The first heartbeats of a term may still be under way; so may answers to a node that stood still itself, and finds its lease
        // over.
        let over_since = self.role.term().map_or(self.env.now(), |l| l.turned_at());
        if self.env.now().since(over_since) < self.env.config().heartbeat_ns() {
            return;
        }
        for index in 0..self.clients.ops.len() {
            if !matches!(self.clients.ops[index].work, Work::Free) {
                self.fail_op(u32::try_from(index).expect("at most 2^32 requests"));
            }
        }
        self.clients.forget();
    }

    /// This node serves nobody any more: requests are forgotten, and what was admitted but has no batch yet is gone.
    pub(in crate::replica) fn drop_clients(&mut self) {
        self.clients.forget();
        self.clients.early = Early::default();
        self.clients.kept = VecDeque::new();
        self.env.put(Output::DropClients);
    }
}
