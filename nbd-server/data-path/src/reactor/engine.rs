//! The state that all connections share: the core, the ring, and the table of pending requests.

use std::sync::Arc;

use replicator::Replica;
use replicator::event::Event as CoreEvent;
use replicator::io::{Answer, ClientError, ClientOp, READ_BYTES_MAX};
use replicator::memory::{Memory, Purpose};
use replicator::replica::CLIENT_BLOCKS_MIN;
use replicator::types::*;
use replicator::write_lease::WriterId;

use super::CLIENTS_MAX;
use super::holes::Mapper;
use super::pool::{Pool, PoolBuffer};
use super::record::{Event, Recorder};
use super::ring::Ring;
use super::slab::Slab;
use super::tag::Tag;
use crate::channel::Usage;
use crate::channel::meters::{Meters, RequestKind};
pub use crate::host::clock::now;

/// The state machine that the reactor drives.
pub type Core = Replica<Pool>;

/// A request, or a piece of one, that is pending in the core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Asked {
    /// The slab key of the connection.
    pub client: u32,
    /// The slab key of the job that this piece belongs to.
    pub job: u32,
    /// The index of the piece within the job.
    pub piece: u32,
    /// The blocks that the answer takes from the [`ReadBudget`].
    pub blocks: u32,
    /// The expected length of the answer's data.
    pub bytes: u32,
    /// The time of submission.
    pub since: Time,
}

/// A pending request together with the data for its metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InWork {
    /// The connection's description of the request.
    pub asked: Asked,
    kind: RequestKind,
    bytes: u64,
}

/// The read budget that is guaranteed to each connection. It fits an unaligned piece of 64 KiB.
pub const OWN_BLOCKS: u32 = 17;

/// The part of the read budget that is reserved for those guarantees.
const RESERVED_BLOCKS: u32 = CLIENTS_MAX as u32 * OWN_BLOCKS;

/// Limits the memory, in blocks, of read data that has not been sent to clients yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadBudget {
    free: u32,
    total: u32,
}

impl ReadBudget {
    /// Creates a budget of `blocks` blocks.
    ///
    /// # Panics
    /// Panics if the budget is too small for a single connection to read the largest piece.
    pub fn new(blocks: u32) -> Self {
        assert!(
            blocks as usize
                >= RESERVED_BLOCKS as usize + 2 * (READ_BYTES_MAX as usize / BLOCK_BYTES + 1)
        );
        Self {
            free: blocks,
            total: blocks,
        }
    }

    /// Returns the number of free blocks.
    pub fn free(&self) -> u32 {
        self.free
    }

    /// Returns the used and the total number of blocks.
    pub fn usage(&self) -> Usage {
        Usage {
            used: self.total - self.free,
            limit: self.total,
        }
    }

    /// Returns whether a connection that holds `held` blocks may take `blocks` more.
    ///
    /// [`OWN_BLOCKS`] are always allowed. Beyond that, a connection may hold at most a third of the
    /// unreserved blocks that would remain free. A connection that holds nothing may take as many
    /// as would remain free. Clients that never read their replies therefore cannot starve the
    /// others (dynamic thresholds: Choudhury and Hahne, 1998).
    pub fn allows(&self, held: u32, blocks: u32) -> bool {
        let holds = held.saturating_add(blocks);
        let left = self
            .free
            .saturating_sub(blocks)
            .saturating_sub(RESERVED_BLOCKS);
        holds <= OWN_BLOCKS || holds <= left / 3 || held == 0 && holds <= left
    }

    fn take(&mut self, blocks: u32) -> bool {
        let enough = self.free >= blocks;
        if enough {
            self.free -= blocks;
        }
        enough
    }

    /// Returns the blocks of an answer to the budget.
    pub fn give_back(&mut self, blocks: u32) {
        self.free += blocks;
    }
}

/// The free amounts of the shared resources that a starved connection can be waiting for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Supply {
    requests: u32,
    client_blocks: u32,
    peer_blocks: u32,
    read_blocks: u32,
}

impl Supply {
    /// Returns whether any resource has more free capacity than in `before`.
    pub fn has_grown_since(&self, before: &Self) -> bool {
        self.requests > before.requests
            || self.client_blocks > before.client_blocks
            || self.peer_blocks > before.peer_blocks
            || self.read_blocks > before.read_blocks
    }
}

/// The state that all connections share.
#[derive(Debug)]
pub struct Engine {
    /// The replication state machine.
    pub core: Core,
    /// The ring of the data thread.
    pub ring: Ring<Tag>,
    /// The requests that are pending in the core. The key is the request id.
    pub asked: Slab<InWork>,
    /// The memory budget for read data.
    pub reads: ReadBudget,
    /// The handle to the threads that build allocation maps.
    pub mapper: Mapper,
    /// The time at which the core last admitted a request.
    pub admitted_at: Time,
    /// The time of the current turn.
    pub now: Time,
    /// The recorder for the I/O trace.
    pub recorder: Recorder,
    /// The metrics counters.
    pub meters: Arc<Meters>,
}

impl Engine {
    /// Passes an admitted request to the core, as `writer` if its connection has a claim. Returns
    /// `false`, and frees the request, if the core has closed that writer.
    #[must_use]
    pub(super) fn submit(
        &mut self,
        writer: Option<WriterId>,
        req: ReqId,
        op: ClientOp<'_, PoolBuffer>,
    ) -> bool {
        self.note_request(req, &op);
        let accepts = |writer| self.core.accepts(writer, &op);
        if writer.is_none_or(accepts) {
            self.deliver(CoreEvent::Client { writer, req, op });
            return true;
        }
        if let Some(work) = self.answered(req) {
            self.reads.give_back(work.asked.blocks);
        }
        false
    }

    /// Passes an event to the core.
    pub(super) fn deliver(&mut self, event: CoreEvent<'_, PoolBuffer>) {
        self.core.on_event(self.now, event);
    }

    fn note_request(&mut self, req: ReqId, op: &ClientOp<'_, PoolBuffer>) {
        self.recorder.note(|| Event::Asked {
            req,
            op,
            admitted: self.core.view().admitted,
        });
        let (kind, bytes) = match op {
            ClientOp::Read { length, .. } => (RequestKind::Read, u64::from(*length)),
            ClientOp::Write { length, .. } => (RequestKind::Write, u64::from(*length)),
            ClientOp::Zero { length, .. } => (RequestKind::Zero, *length),
            ClientOp::Flush => (RequestKind::Flush, 0),
        };
        let work = u32::try_from(req.0).ok();
        if let Some(work) = work.and_then(|key| self.asked.get_mut(key)) {
            (work.kind, work.bytes) = (kind, bytes);
        }
    }

    /// Returns whether a connection that holds `held` blocks of read data may read `blocks` more.
    /// Both the budget and the pool must have room.
    pub fn has_room_to_read(&mut self, held: u32, blocks: u32) -> bool {
        let memory = self.core.memory_mut();
        self.reads.allows(held, blocks)
            && (blocks <= OWN_BLOCKS
                || memory.free_blocks(Purpose::Client) >= blocks + CLIENT_BLOCKS_MIN
                    && memory.alloc(Purpose::Client, blocks).is_some())
    }

    /// Records the core's answer to a request in the I/O trace.
    pub fn note_answer(&self, req: ReqId, result: &Result<Answer<PoolBuffer>, ClientError>) {
        self.recorder.note(|| Event::Answered {
            req,
            done: result.is_ok(),
            committed: self.core.view().committed,
        });
    }

    /// Registers a request, takes its read budget, and returns its id. Returns `None` if the core
    /// or the budget has no capacity.
    pub fn admit(&mut self, asked: Asked) -> Option<ReqId> {
        if self.core.capacity().requests == 0
            || self.asked.is_full()
            || !self.reads.take(asked.blocks)
        {
            return None;
        }
        let key = self.asked.insert(InWork {
            asked,
            kind: RequestKind::Flush,
            bytes: 0,
        })?;
        self.admitted_at = self.now;
        Some(ReqId(u64::from(key)))
    }

    /// Removes an answered request from the table and returns it.
    pub fn answered(&mut self, req: ReqId) -> Option<InWork> {
        self.asked.remove(u32::try_from(req.0).ok()?)
    }

    /// Adds an answered request to the metrics of `volume`. `done` is false if it failed.
    pub fn count(&self, volume: VolumeId, work: &InWork, done: bool) {
        let counted = self.meters.requests(usize::from(volume.0), work.kind);
        counted.duration.observe(self.now.since(work.asked.since));
        if done {
            counted.bytes.add(work.bytes);
        } else {
            counted.failed.add(1);
        }
    }

    /// Discards all pending requests, after the core has announced that it will not answer them.
    pub fn forget_all(&mut self) {
        while let Some(key) = self.asked.find(|_| true) {
            if let Some(work) = self.asked.remove(key) {
                self.reads.give_back(work.asked.blocks);
            }
        }
    }

    /// Returns the free amounts of the shared resources.
    pub fn supply(&mut self) -> Supply {
        let requests = self.core.capacity().requests;
        let memory = self.core.memory_mut();
        Supply {
            requests,
            client_blocks: memory.free_blocks(Purpose::Client),
            peer_blocks: memory.free_blocks(Purpose::Peer),
            read_blocks: self.reads.free(),
        }
    }
}

/// The reason why a connection stopped advancing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// The connection waits for its own socket or for answers from the core.
    Waits,
    /// The connection waits for memory or for request capacity in the core.
    Starved,
    /// The connection has more work, but yields to the others.
    More,
    /// The connection of a plain client has its first write, on which the server must decide.
    AsksToWrite,
    /// The connection is closed and its socket is shut down.
    Over,
}
