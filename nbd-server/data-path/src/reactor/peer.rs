//! A connection to a peer, which sends and receives frames and their batches.
//!
//! Frames are received into the bulk buffer. A batch is received straight into the pool's peer
//! share; while that share is exhausted, the connection stops reading. Outgoing frames are encoded
//! just before sending, so that one send carries many frames and their batches. The zeroes at the
//! end of a batch's header block are left out on the wire, and restored here.

use std::collections::VecDeque;

use nix::errno::Errno;
use replicator::event::Event;
use replicator::memory::{Buffer, Memory, Purpose};
use replicator::types::*;
use replicator::wire::frame::codec::encode_short;
use replicator::wire::frame::{
    FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frame, FrameError, FrameHeader, encode,
};

use super::engine::Progress;
use super::link::{Link, LinkError, Sent};
use super::pool::{Pool, PoolBuffer};
use super::ring::{Ring, SEGMENTS_MAX, Segment};
use super::tag::Tag;
use crate::tls::RecordError;

/// The maximum number of frames in the send queue. A peer that falls further behind is
/// disconnected.
pub const QUEUE_MAX: usize = 4096;

/// The size of the buffer that outgoing frames are encoded into.
pub const FRAME_BLOCKS: u32 = 16;

/// After a batch larger than this, the link expects more large batches.
const LARGE_BATCH_BLOCKS: u32 = 16;

/// The size of one receive within a batch. Each piece counts as a sign of life, because on a slow
/// link a whole batch can take longer than the peer timeout.
const PIECE_BYTES: usize = 256 << 10;

/// The reason why a peer connection was closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerError {
    /// The socket failed or was closed.
    #[error("{0}")]
    Link(#[from] LinkError),
    /// The peer sent an invalid frame.
    #[error("{0}")]
    Frame(#[from] FrameError),
    /// The send queue overflowed.
    #[error("the peer receives too slowly, and the send queue is full")]
    Overflow,
    /// The core requested the disconnect, for the given reason.
    #[error("{0}")]
    Dropped(replicator::io::DropReason),
}

impl PeerError {
    /// Whether received data has failed a checksum or its authentication.
    pub(super) fn is_damage(&self) -> bool {
        use FrameError::{BodyChecksum, HeaderChecksum, Magic};
        match self {
            Self::Link(error) => *error == LinkError::Tls(RecordError::Tampered),
            Self::Frame(error) => matches!(error, Magic | HeaderChecksum | BodyChecksum),
            Self::Dropped(reason) => reason.is_damage(),
            Self::Overflow => false,
        }
    }
}

/// A connection to a peer.
#[derive(Debug)]
pub struct Peer {
    link: Link,
    conn: ConnId,
    node: NodeId,
    intake: Intake,
    queue: VecDeque<(Frame, Option<PoolBuffer>)>,
    frames: PoolBuffer,
    /// The number of batches in the current send.
    batches: usize,
    over: Option<PeerError>,
    /// Whether the connection is in the server's runnable or parked queue.
    pub queued: bool,
    /// Whether the connection has new frames to send.
    pub dirty: bool,
    /// Whether the close has been reported to the core.
    pub reported: bool,
}

#[derive(Debug)]
enum Intake {
    /// Waiting for the next frame.
    Frames,
    /// Waiting for memory for this frame's batch.
    Starved(Frame, FrameHeader),
    /// Receiving this frame's batch.
    Batch(Frame, Batch),
    /// The connection is closed.
    Ended,
}

#[derive(Debug)]
struct Batch {
    buffer: PoolBuffer,
    filled: usize,
    /// Whether a receive directly into the buffer is in flight.
    direct: bool,
}

impl Peer {
    /// Creates a connection that has finished its handshake. Returns `None` if `pool` is exhausted.
    pub fn new(link: Link, conn: ConnId, node: NodeId, pool: &Pool) -> Option<Self> {
        Some(Self {
            link,
            conn,
            node,
            intake: Intake::Frames,
            queue: VecDeque::with_capacity(QUEUE_MAX),
            frames: pool.alloc_connection(FRAME_BLOCKS)?,
            batches: 0,
            over: None,
            queued: false,
            dirty: false,
            reported: false,
        })
    }

    /// Returns the id by which the core refers to this connection.
    pub fn conn(&self) -> ConnId {
        self.conn
    }

    /// Returns the id of the peer.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the reason for closing, or `None` while the connection is open.
    pub fn over(&self) -> Option<&PeerError> {
        self.over.as_ref()
    }

    /// Returns the number of frames in the send queue.
    pub fn frames_waiting(&self) -> usize {
        self.queue.len()
    }

    /// Returns whether a ring operation on this connection is in flight.
    pub fn is_busy(&self) -> bool {
        self.link.is_busy()
    }

    /// Returns whether the core waits for the end of the current send.
    pub(super) fn sends_batches(&self) -> bool {
        self.batches > 0
    }

    /// Closes the connection.
    pub fn close(&mut self, reason: PeerError) {
        if self.over.is_some() {
            return;
        }
        self.over = Some(reason);
        self.intake = Intake::Ended;
        self.queue.clear();
        self.link.close();
    }

    /// Handles the completion of a receive.
    pub fn received(&mut self, result: Result<u32, Errno>) {
        let taken = match &mut self.intake {
            Intake::Batch(_, batch) if batch.direct => {
                batch.direct = false;
                self.link
                    .received_direct(result)
                    .map(|bytes| batch.filled += bytes)
            }
            Intake::Ended => self.link.received_direct(result).map(|_| ()),
            _ => self.link.received_bulk(result),
        };
        if let Err(error) = taken {
            self.close(error.into());
        }
    }

    /// Returns the next complete frame for the core, or else why there is none. Submits the next
    /// receive if that is needed.
    pub fn next_event(
        &mut self,
        ring: &mut Ring<Tag>,
        pool: &mut Pool,
        key: u32,
    ) -> Result<Event<'static, PoolBuffer>, Progress> {
        while self.over.is_none() {
            let step = match &self.intake {
                Intake::Frames => self.next_frame(ring, key),
                Intake::Starved(..) => self.allocate_batch(pool).map(|()| None),
                Intake::Batch(..) => self.next_batch(ring, key),
                Intake::Ended => return Err(Progress::Waits),
            };
            match step {
                Ok(None) => {}
                Ok(Some((frame, batch))) => {
                    let conn = self.conn;
                    return Ok(Event::Frame { conn, frame, batch });
                }
                Err(Stop::For(progress)) => return Err(progress),
                Err(Stop::Broken(error)) => self.close(error.into()),
            }
        }
        Err(Progress::Over)
    }

    fn next_frame(&mut self, ring: &mut Ring<Tag>, key: u32) -> Result<Option<Received>, Stop> {
        if self.link.is_receiving() {
            return Err(Stop::For(Progress::Waits));
        }
        let received = self.link.received();
        let Some((frame, header)) = decode(received)? else {
            self.link.receive(ring, Tag::PeerReceive(key));
            return Err(Stop::For(Progress::Waits));
        };
        self.link.consume(FRAME_HEADER_BYTES + header.body_bytes);
        if header.batch_blocks == 0 {
            return Ok(Some((frame, None)));
        }
        self.intake = Intake::Starved(frame, header);
        Ok(None)
    }

    fn allocate_batch(&mut self, pool: &mut Pool) -> Result<(), Stop> {
        let Intake::Starved(frame, header) = &self.intake else {
            return Ok(());
        };
        let mut buffer = pool
            .alloc(Purpose::Peer, header.batch_blocks)
            .ok_or(Stop::For(Progress::Starved))?;
        self.link
            .expect_large(header.batch_blocks > LARGE_BATCH_BLOCKS);
        let mut filled = 0;
        if let Some(bytes) = short_block_bytes(header) {
            let (head, zeroes) = buffer.bytes_mut()[..BLOCK_BYTES].split_at_mut(bytes);
            assert_eq!(self.link.take_into(head), bytes, "decode waits for them");
            zeroes.fill(0);
            filled = BLOCK_BYTES;
        }
        let batch = Batch {
            buffer,
            filled,
            direct: false,
        };
        self.intake = Intake::Batch(frame.clone(), batch);
        Ok(())
    }

    fn next_batch(&mut self, ring: &mut Ring<Tag>, key: u32) -> Result<Option<Received>, Stop> {
        if self.link.is_receiving() {
            return Err(Stop::For(Progress::Waits));
        }
        let Intake::Batch(_, batch) = &mut self.intake else {
            return Ok(None);
        };
        let length = batch.buffer.blocks() as usize * BLOCK_BYTES;
        if batch.filled < length {
            let rest = &mut batch.buffer.bytes_mut()[batch.filled..];
            batch.filled += self.link.take_into(rest);
        }
        if batch.filled < length {
            let tag = Tag::PeerReceive(key);
            if self.link.can_receive_directly() {
                batch.direct = true;
                let piece = PIECE_BYTES.min(length - batch.filled);
                let into = (batch.buffer.clone(), batch.filled, piece);
                self.link.receive_directly(ring, tag, into);
            } else {
                self.link.receive(ring, tag);
            }
            if batch.filled >= PIECE_BYTES {
                // Report the progress as a ping, so that the core does not time the peer out.
                return Ok(Some((Frame::Ping, None)));
            }
            return Err(Stop::For(Progress::Waits));
        }
        Ok(match std::mem::replace(&mut self.intake, Intake::Frames) {
            Intake::Batch(frame, batch) => Some((frame, Some(batch.buffer))),
            _ => None,
        })
    }

    /// Queues a frame and its batch for sending. Closes the connection if the queue is full.
    pub fn push(&mut self, frame: Frame, batch: Option<PoolBuffer>) {
        if self.over.is_some() {
            return;
        }
        if self.queue.len() >= QUEUE_MAX {
            self.close(PeerError::Overflow);
        } else {
            self.queue.push_back((frame, batch));
        }
    }

    /// Sends queued frames, unless a send is already in flight.
    pub fn flush(&mut self, ring: &mut Ring<Tag>, key: u32) {
        self.dirty = false;
        if self.over.is_some() || self.link.is_sending() || self.queue.is_empty() {
            return;
        }
        // Encode all frames first: the buffer becomes read-only once a segment shares it.
        let arena = self.frames.bytes_mut();
        // For each frame, its end in the buffer, and the bytes of its batch that are in there too.
        let mut ends = arrayvec::ArrayVec::<(usize, usize), SEGMENTS_MAX>::new();
        let (mut used, mut pieces, mut open) = (0, 0, false);
        for (frame, batch) in &self.queue {
            let needed = usize::from(!open) + usize::from(batch.is_some());
            if ends.is_full()
                || pieces + needed > SEGMENTS_MAX
                || arena.len() - used < FRAME_BYTES_MAX + BLOCK_BYTES
            {
                break;
            }
            let out = &mut arena[used..];
            let (bytes, covered) = match (frame, batch) {
                (Frame::Append { .. }, Some(batch)) => {
                    (encode_short(frame, batch.bytes(), out), BLOCK_BYTES)
                }
                _ => {
                    let blocks = batch.as_ref().map_or(0, PoolBuffer::blocks);
                    (encode(frame, blocks, out), 0)
                }
            };
            used += bytes;
            ends.push((used, covered));
            pieces += needed;
            open = batch.is_none();
        }
        let segments = self.link.outgoing();
        let (mut at, mut open) = (0, false);
        for (end, start) in ends {
            let Some((_, batch)) = self.queue.pop_front() else {
                break;
            };
            match segments.last_mut() {
                Some(last) if open => last.length += end - at,
                _ => segments.push(Segment {
                    buffer: self.frames.clone(),
                    start: at,
                    length: end - at,
                }),
            }
            at = end;
            open = batch.is_none();
            if let Some(buffer) = batch {
                self.batches += 1;
                let length = buffer.blocks() as usize * BLOCK_BYTES - start;
                segments.extend((length > 0).then_some(Segment {
                    buffer,
                    start,
                    length,
                }));
            }
        }
        if let Err(error) = self.link.send(ring, Tag::PeerSend(key)) {
            self.close(error.into());
        }
    }

    /// Handles the completion of a send. Returns the number of batches that have left.
    pub fn sent(&mut self, ring: &mut Ring<Tag>, key: u32, result: Result<u32, Errno>) -> usize {
        if self.over.is_some() {
            self.link.abandon_send();
            return 0;
        }
        match self.link.sent(ring, Tag::PeerSend(key), result) {
            Ok(Sent::Part) => {}
            Ok(Sent::All) => {
                let batches = std::mem::take(&mut self.batches);
                self.flush(ring, key);
                return batches;
            }
            Err(error) => self.close(error.into()),
        }
        0
    }
}

/// A frame, and its batch if it has one.
type Received = (Frame, Option<PoolBuffer>);

enum Stop {
    For(Progress),
    Broken(FrameError),
}

impl From<FrameError> for Stop {
    fn from(error: FrameError) -> Self {
        Self::Broken(error)
    }
}

/// Returns the bytes of the batch's first block that are on the wire, if that is not the whole block.
fn short_block_bytes(header: &FrameHeader) -> Option<usize> {
    (header.omitted_bytes() > 0).then(|| BLOCK_BYTES - header.omitted_bytes())
}

/// Decodes the frame at the start of `received`. Returns `None` until the frame is complete, and
/// with it the shortened first block of its batch.
fn decode(received: &[u8]) -> Result<Option<(Frame, FrameHeader)>, FrameError> {
    let Some((header, rest)) = received.split_first_chunk::<FRAME_HEADER_BYTES>() else {
        return Ok(None);
    };
    let header = FrameHeader::decode(header)?;
    if rest.len() < header.body_bytes + short_block_bytes(&header).unwrap_or(0) {
        return Ok(None);
    }
    let frame = header.decode_body(&rest[..header.body_bytes])?;
    Ok(Some((frame, header)))
}

#[cfg(test)]
mod tests;
