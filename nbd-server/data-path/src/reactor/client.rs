//! An NBD connection in the transmission phase. Turns requests into core inputs, and the core's
//! answers into replies.
//!
//! A connection receives one request at a time (`Intake`), and has up to [`JOBS_MAX`] in progress.
//! When it is blocked, it stops reading and keeps its state; the server calls [`Client::advance`]
//! again later. The core gets small writes straight from the receive buffer. Large payloads are
//! received into their final buffer.
//!
//! A request that is too large for the core is split into pieces. A split read does not wait for
//! earlier writes, because they can be held for a long time. Without structured replies, other
//! replies are sent before the first piece of that read or after the last one.

mod pieces;
mod status;
mod zeroes;

use std::collections::VecDeque;

use nix::errno::Errno;
use repl_nbd::protocol::UNFRAGMENTED_BYTES_MAX;
use repl_nbd::{Echo, Extents, FatalReason, NbdError, Op, Request, Session, TransmissionEvent};
use replicator::io::{Answer, ClientError, ClientOp, READ_BYTES_MAX};
use replicator::types::{Time, VolumeId};
use replicator::write_lease::WriterId;

use self::pieces::{LargeRead, LargeWrite};
use self::status::Status;
use self::zeroes::Zeroes;

use super::access::Access;
pub use super::bounds::JOBS_MAX;
use super::bounds::READ_AHEAD;
use super::engine::{Asked, Engine, Progress, ReadBudget};
use super::link::{Link, LinkError, Sent};
use super::pool::PoolBuffer;
use super::replies::{Data, Place, Replies};
use super::slab::Slab;
use super::tag::Tag;

/// The largest write that is passed to the core straight from the receive buffer.
pub const SMALL_WRITE_BYTES_MAX: u32 = 16 << 10;

/// How many requests a connection may submit before it yields to the others.
const REQUESTS_PER_TURN: u32 = 32;

/// The error message for clients with structured replies when the core fails a request.
const FAILED: &str = "the request failed on the server: see replctl status and the repld log there";

/// The error message for the write of a client that is not the volume's writer.
const BARRED: &str = "the volume has another writer: replctl status on the server names it";

const _: () = assert!(UNFRAGMENTED_BYTES_MAX <= READ_BYTES_MAX);

/// The reason why a client connection was closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CloseReason {
    /// The client sent NBD_CMD_DISC.
    #[error("the client has disconnected")]
    Disconnected,
    /// The socket failed or was closed.
    #[error("{0}")]
    Link(#[from] LinkError),
    /// The client violated the protocol.
    #[error("{0}")]
    Fatal(FatalReason),
    /// A read failed after part of its simple reply was queued, so no error can be reported.
    #[error("a read failed after part of its reply was sent")]
    ReadBroke,
    /// This node has stopped serving.
    #[error("this node has stopped serving")]
    Dropped,
}

/// A client's connection.
#[derive(Debug)]
pub struct Client {
    link: Link,
    volume: VolumeId,
    /// The core's name for this connection, if it has claimed the volume's write lease.
    writer: Option<WriterId>,
    access: Access,
    /// When the data thread received the connection.
    since: Time,
    /// Whether the connection's time as a writer is over. No further request of it may run.
    is_superseded: bool,
    session: Session,
    intake: Intake,
    jobs: Slab<Job>,
    /// The trim and write-zeroes jobs with pieces left to submit, in round-robin order.
    zeroing: VecDeque<u32>,
    /// The number of zeroing pieces in the core.
    zero_pieces: u32,
    /// The number of reads and read pieces in the core.
    reading: u32,
    replies: Replies,
    /// The blocks of the [`ReadBudget`] that this connection holds.
    held: u32,
    over: Option<CloseReason>,
    /// Whether the client has closed its socket in both directions, so no reply can reach it.
    hung_up: bool,
    /// Whether the mapper is working on a BLOCK_STATUS request of this connection.
    mapping: bool,
    /// Whether the connection is in the server's runnable or parked queue.
    pub queued: bool,
    /// Whether the connection has new replies to send.
    pub dirty: bool,
    /// Whether the server counts this client as attached.
    pub counted: bool,
}

/// The request that the connection is currently receiving or submitting.
#[derive(Debug)]
enum Intake {
    /// Waiting for the next request.
    Requests,
    /// A write, trim or zeroing on a connection that has no right to write yet.
    FirstWrite(Request),
    /// A read that fits into one piece.
    Read {
        job: u32,
        length: u32,
    },
    /// A write whose payload arrives in the receive buffer.
    SmallWrite {
        job: u32,
        offset: u64,
        length: u32,
    },
    /// A write whose payload is received into its final buffer.
    LargeWrite(LargeWrite),
    Flush {
        job: u32,
    },
    /// A read that is split into pieces.
    LargeRead(LargeRead),
    /// A BLOCK_STATUS request.
    Status(Status),
    /// The connection accepts no more requests.
    Ended,
}

/// A request in progress.
#[derive(Debug)]
struct Job {
    echo: Echo,
    /// Whether the client forbids splitting the reply (NBD_CMD_FLAG_DF).
    whole: bool,
    /// The remaining range of a trim or write-zeroes.
    zeroes: Option<Zeroes>,
    /// The result of a BLOCK_STATUS request.
    extents: Option<Box<Extents>>,
    /// The number of pieces in the core.
    waiting: u32,
    /// Whether all pieces have been submitted.
    complete: bool,
    failed: bool,
}

impl Client {
    /// Creates a connection that has finished negotiation.
    pub fn new(link: Link, volume: VolumeId, session: Session, replies: Replies) -> Self {
        Self {
            link,
            volume,
            writer: None,
            access: Access::Exempt,
            since: Time(0),
            is_superseded: false,
            session,
            intake: Intake::Requests,
            jobs: Slab::new(JOBS_MAX),
            zeroing: VecDeque::with_capacity(JOBS_MAX),
            zero_pieces: 0,
            reading: 0,
            replies,
            held: 0,
            over: None,
            hung_up: false,
            mapping: false,
            queued: false,
            dirty: false,
            counted: true,
        }
    }

    /// Sets the connection's rights. It submits its requests as `writer`.
    pub(super) fn admitted(self, since: Time, writer: Option<WriterId>, access: Access) -> Self {
        Self {
            writer,
            access,
            since,
            ..self
        }
    }

    /// Makes a plain connection the writer of a write lease (W11).
    pub(super) fn adopt(&mut self, writer: WriterId) {
        (self.writer, self.access) = (Some(writer), Access::Exempt);
    }

    pub(super) fn socket_inode(&self) -> Option<u64> {
        self.link.socket_inode()
    }

    pub(super) fn since(&self) -> Time {
        self.since
    }

    pub(super) fn access(&self) -> Access {
        self.access
    }

    pub(super) fn set_access(&mut self, access: Access) {
        self.access = access;
    }

    /// Whether the client can still send requests. Asks the socket, because the next client may
    /// arrive before the ring reports the end of this one.
    pub(super) fn is_open(&self) -> bool {
        self.over.is_none() && !matches!(self.intake, Intake::Ended) && !self.link.has_ended()
    }

    /// Finds out soon whether the client's host still has this connection.
    pub(super) fn probe(&self) {
        self.link.probe();
    }

    /// Parks the first write, so that it is judged again in every turn. Discards it if the client
    /// has hung up, like any other blocked request.
    pub(super) fn hold_back(&mut self, reads: &mut ReadBudget) -> Progress {
        if !self.hung_up {
            return Progress::Starved;
        }
        self.close(reads, LinkError::Closed.into());
        Progress::Over
    }

    /// Makes sure that no further write of this plain connection runs. Closes it if it has written.
    pub(super) fn end_writing(&mut self, reads: &mut ReadBudget) {
        match self.access {
            Access::Writer(_) => self.supersede(reads),
            Access::Reader(client) => self.access = Access::Barred(client),
            Access::Exempt | Access::Barred(_) => {}
        }
    }

    pub(super) fn writer(&self) -> Option<WriterId> {
        self.writer
    }

    /// Closes the connection because its time as a writer is over. The requests in its buffers
    /// and in its socket are never read.
    pub(super) fn supersede(&mut self, reads: &mut ReadBudget) {
        self.is_superseded |= self.over.is_none();
        self.close(reads, CloseReason::Dropped);
    }

    pub(super) fn is_superseded(&self) -> bool {
        self.is_superseded
    }

    /// Returns the volume that the client is attached to.
    pub fn volume(&self) -> VolumeId {
        self.volume
    }

    /// Sets the volume size that new requests are checked against.
    pub fn resize(&mut self, bytes: u64) {
        self.session.resize(bytes);
    }

    /// Returns the reason for closing, or `None` while the connection is open.
    pub fn over(&self) -> Option<&CloseReason> {
        self.over.as_ref()
    }

    /// Returns whether a ring operation or an allocation map is still pending for this connection.
    pub fn is_busy(&self) -> bool {
        self.link.is_busy() || self.mapping
    }

    /// Closes the connection. Pending requests get no reply.
    pub fn close(&mut self, reads: &mut ReadBudget, reason: CloseReason) {
        if self.over.is_some() {
            return;
        }
        self.over = Some(reason);
        let mut blocks = self.replies.clear();
        if let Intake::LargeRead(read) = &mut self.intake {
            blocks += read.discard();
        }
        self.give_back(reads, blocks);
        self.intake = Intake::Ended;
        self.link.close();
    }

    fn give_back(&mut self, reads: &mut ReadBudget, blocks: u32) {
        self.held -= blocks;
        reads.give_back(blocks);
    }

    /// Starts polling for a hang-up, so that it is noticed even while no receive is in flight.
    pub fn watch(&mut self, engine: &mut Engine, key: u32) {
        self.link.watch(&mut engine.ring, Tag::ClientEnd(key));
    }

    /// Handles the completion of the poll that [`Client::watch`] started.
    pub fn watch_ended(&mut self, result: Result<u32, Errno>) {
        self.hung_up = self.link.watch_ended(result);
    }

    /// Keeps watching a client that has only half-closed its socket.
    pub(super) fn watch_on(&mut self, engine: &mut Engine, key: u32) {
        if !self.hung_up && self.over.is_none() {
            let tag = Tag::ClientEnd(key);
            self.link.watch_after_half_close(&mut engine.ring, tag);
        }
    }

    /// Handles the completion of a receive.
    pub fn received(&mut self, reads: &mut ReadBudget, result: Result<u32, Errno>) {
        let taken = match &mut self.intake {
            Intake::LargeWrite(LargeWrite {
                piece: Some(piece), ..
            }) if piece.direct => {
                piece.direct = false;
                self.link
                    .received_direct(result)
                    .map(|bytes| piece.filled += bytes)
            }
            // The receive may have targeted the buffer of a discarded request. Do not decrypt it.
            Intake::Ended => self.link.received_direct(result).map(|_| ()),
            _ => self.link.received_bulk(result),
        };
        if let Err(error) = taken {
            self.close(reads, error.into());
        }
    }

    /// Handles the completion of a send.
    pub fn sent(&mut self, engine: &mut Engine, key: u32, result: Result<u32, Errno>) {
        if self.over.is_some() {
            // The connection is closed, so a short send is not continued.
            self.link.abandon_send();
            return;
        }
        match self
            .link
            .sent(&mut engine.ring, Tag::ClientSend(key), result)
        {
            Ok(Sent::All) => {
                let blocks = self.replies.sent();
                self.give_back(&mut engine.reads, blocks);
            }
            Ok(Sent::Part) => {}
            Err(error) => self.close(&mut engine.reads, error.into()),
        }
    }

    /// Submits requests to the core until the connection is blocked or has used up its turn.
    pub fn advance(&mut self, engine: &mut Engine, key: u32) -> Progress {
        let mut left = REQUESTS_PER_TURN;
        while self.over.is_none() {
            let step = match self.intake {
                _ if self.should_zero_now(engine) => self.submit_zeroes(engine, key),
                Intake::Requests if left == 0 => return Progress::More,
                Intake::Requests => {
                    left -= 1;
                    self.next_request(engine, key)
                }
                Intake::FirstWrite(_) if matches!(self.access, Access::Reader(_)) => {
                    self.flush(engine, key);
                    return Progress::AsksToWrite;
                }
                Intake::FirstWrite(request) => {
                    self.admit(request);
                    Ok(())
                }
                Intake::Read { job, length } => self.submit_read(engine, key, job, length),
                Intake::SmallWrite {
                    job,
                    offset,
                    length,
                } => self.submit_small_write(engine, key, job, (offset, length)),
                Intake::LargeWrite(_) => self.submit_large_write(engine, key),
                Intake::Flush { job } => self
                    .submit(engine, key, job, (0, 0, 0), ClientOp::Flush)
                    .map(|()| self.complete(job)),
                Intake::LargeRead(_) => self.submit_large_read(engine, key),
                Intake::Status(_) => self.submit_status(engine, key),
                Intake::Ended => {
                    let idle = self.jobs.is_empty() && self.replies.is_empty();
                    if idle && !self.link.is_sending() {
                        self.close(&mut engine.reads, CloseReason::Disconnected);
                    }
                    Err(Progress::Waits)
                }
            };
            if self.is_superseded {
                self.supersede(&mut engine.reads);
            } else if let Err(progress) = step {
                self.flush(engine, key);
                // Discard the blocked requests of a client that has hung up. If they ran later,
                // they could overwrite newer data that it wrote on a new connection.
                if self.hung_up && !self.link.is_receiving() {
                    let reason = match self.intake {
                        Intake::Ended => CloseReason::Disconnected,
                        _ => LinkError::Closed.into(),
                    };
                    self.close(&mut engine.reads, reason);
                }
                if self.over.is_none() {
                    return progress;
                }
            }
        }
        Progress::Over
    }

    /// Sends the replies that are ready, if no send is in flight.
    pub fn flush(&mut self, engine: &mut Engine, key: u32) {
        self.dirty = false;
        if self.over.is_some() || self.link.is_sending() || self.replies.is_empty() {
            return;
        }
        self.replies.fill(self.link.outgoing());
        if let Err(error) = self.link.send(&mut engine.ring, Tag::ClientSend(key)) {
            self.close(&mut engine.reads, error.into());
        }
    }

    fn next_request(&mut self, engine: &mut Engine, key: u32) -> Result<(), Progress> {
        if self.link.is_receiving() || self.jobs.is_full() || self.replies.is_full() {
            return Err(Progress::Waits);
        }
        let received = self.link.received();
        if received.is_empty() {
            self.link.receive(&mut engine.ring, Tag::ClientReceive(key));
            return Err(Progress::Waits);
        }
        let (taken, event) = self.session.next_request(received);
        self.link.consume(taken);
        match event {
            TransmissionEvent::NeedInput => {}
            TransmissionEvent::Request(request) => self.admit(request),
            TransmissionEvent::Done { echo } => self.replies.done(echo),
            TransmissionEvent::Reject { echo, error, text } => {
                self.replies.error(echo, error, text);
            }
            TransmissionEvent::Disconnect => self.intake = Intake::Ended,
            TransmissionEvent::Fatal(reason) => {
                self.close(&mut engine.reads, CloseReason::Fatal(reason));
            }
        }
        Ok(())
    }

    /// Begins a request, unless it would change the volume without the right to.
    fn admit(&mut self, request: Request) {
        let changes = matches!(
            request.op,
            Op::Write { .. } | Op::Trim { .. } | Op::WriteZeroes { .. }
        );
        match self.access {
            Access::Reader(_) if changes => self.intake = Intake::FirstWrite(request),
            Access::Barred(_) if changes => {
                self.intake = Intake::Requests;
                match request.op {
                    Op::Write { len, .. } => self.session.reject_write(request.echo, len, BARRED),
                    _ => self.replies.error(request.echo, NbdError::Perm, BARRED),
                }
            }
            _ => self.begin(request),
        }
    }

    fn begin(&mut self, request: Request) {
        let job = Job {
            echo: request.echo,
            whole: matches!(request.op, Op::Read { whole: true, .. }),
            zeroes: Zeroes::of(request.op),
            extents: None,
            waiting: 0,
            complete: false,
            failed: false,
        };
        let Some(job) = self.jobs.insert(job) else {
            return;
        };
        self.intake = match request.op {
            Op::Read { len, .. } if len <= READ_BYTES_MAX => Intake::Read { job, length: len },
            Op::Read { offset, len, .. } => Intake::LargeRead(LargeRead::new(job, offset, len)),
            Op::Write { offset, len, .. } => {
                let small = len <= SMALL_WRITE_BYTES_MAX;
                self.link.expect_large(!small);
                if small {
                    Intake::SmallWrite {
                        job,
                        offset,
                        length: len,
                    }
                } else {
                    Intake::LargeWrite(LargeWrite {
                        job,
                        offset,
                        left: len,
                        piece: None,
                    })
                }
            }
            Op::Flush => Intake::Flush { job },
            // Zeroing can take many pieces, so it runs concurrently with later requests.
            Op::Trim { .. } | Op::WriteZeroes { .. } => {
                self.zeroing.push_back(job);
                Intake::Requests
            }
            Op::BlockStatus { offset, len, one } => Intake::Status(Status {
                job,
                offset,
                len,
                one,
                extents: None,
            }),
        };
    }

    /// Submits one piece to the core. `expected` holds the index of the piece, and the blocks and
    /// bytes of its answer.
    fn submit(
        &mut self,
        engine: &mut Engine,
        client: u32,
        job: u32,
        expected: (u32, u32, u32),
        op: ClientOp<'_, PoolBuffer>,
    ) -> Result<(), Progress> {
        let (piece, blocks, bytes) = expected;
        if !engine.has_room_to_read(self.held, blocks) {
            // Sending replies, on any connection, frees read budget and unblocks this one.
            return Err(Progress::Starved);
        }
        let asked = Asked {
            client,
            job,
            piece,
            blocks,
            bytes,
            since: engine.now,
        };
        let req = engine.admit(asked).ok_or(Progress::Starved)?;
        if let Some(job) = self.jobs.get_mut(job) {
            job.waiting += 1;
        }
        self.reading += u32::from(blocks > 0);
        self.held += blocks;
        self.is_superseded |= !engine.submit(self.writer, req, op);
        Ok(())
    }

    /// Marks a job as fully submitted, and moves on to the next request.
    fn complete(&mut self, job: u32) {
        self.intake = Intake::Requests;
        if let Some(job) = self.jobs.get_mut(job) {
            job.complete = true;
        }
        self.finish(job);
    }

    /// Queues the reply for a job if all of its pieces have completed.
    fn finish(&mut self, key: u32) {
        let Some(job) = self.jobs.get(key) else {
            return;
        };
        if !job.complete || job.waiting > 0 {
            return;
        }
        let Some(job) = self.jobs.remove(key) else {
            return;
        };
        match job.extents {
            _ if job.failed => self.replies.error(job.echo, NbdError::Io, FAILED),
            Some(extents) => self.replies.status(job.echo, extents),
            None => self.replies.done(job.echo),
        }
    }

    /// Handles the core's answer to one piece. The blocks of a read return to `reads` after the
    /// data has been sent.
    pub fn answered(
        &mut self,
        reads: &mut ReadBudget,
        asked: Asked,
        result: Result<Answer<PoolBuffer>, ClientError>,
    ) {
        let Some(job) = self.jobs.get_mut(asked.job).filter(|_| self.over.is_none()) else {
            reads.give_back(asked.blocks);
            return;
        };
        job.waiting -= 1;
        self.zero_pieces -= u32::from(job.zeroes.is_some());
        self.reading -= u32::from(asked.blocks > 0);
        let data = match result {
            Ok(Answer::Data {
                buffer,
                start,
                length,
            }) if length == asked.bytes as usize && length > 0 => Some(Data {
                buffer,
                start,
                length,
                blocks: asked.blocks,
            }),
            Ok(Answer::Done) if asked.bytes == 0 => None,
            Ok(_) | Err(ClientError::Io) => {
                job.failed = true;
                None
            }
        };
        let (echo, waiting) = (job.echo, job.waiting);
        let place = Place {
            offset: echo.offset,
            first: true,
            last: true,
            whole: job.whole,
        };
        if data.is_none() {
            self.give_back(reads, asked.blocks);
        }
        match &mut self.intake {
            Intake::LargeRead(read) if read.job == asked.job => {
                match data {
                    Some(ready) => read.ready[asked.piece as usize % READ_AHEAD] = Some(ready),
                    None => read.failed = true,
                }
                self.continue_large_read(reads, echo, waiting);
            }
            _ => {
                if let Some(data) = data {
                    self.jobs.remove(asked.job);
                    let blocks = self.replies.read(echo, place, data);
                    self.give_back(reads, blocks);
                } else {
                    self.finish(asked.job);
                }
            }
        }
    }
}
