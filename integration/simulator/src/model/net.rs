//! The network: ordered connections with delays, resets, one-way partitions and half-open ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use replicator::memory::Buffer;
use replicator::types::ConnId;
use replicator::wire::frame::{FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frame, FrameHeader, encode};

use super::block::{Shared, flip};
use super::clock::US;
use super::forgery::Forgery;
use super::memory::SimBuffer;
use crate::rng::Rng;

/// The number of frames that a socket buffers. Beyond it, the sender must keep each batch until the
/// receiver has read it.
const SOCKET_FRAMES: usize = 8;

/// One end of a connection: the index of the connection, and the side (0 or 1).
pub(crate) type End = (usize, usize);

/// A predicate that selects frames.
pub(crate) type FrameKind = fn(&Frame) -> bool;

/// The effect of a [`Snag`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(test), expect(dead_code, reason = "only scenarios set snags"))]
pub(crate) enum Then {
    /// The connection breaks, and the frame is lost.
    BreakBefore,
    /// The frame is delivered, and the connection breaks.
    BreakAfter,
    /// The frame and all later ones are delayed until the link heals.
    Hold,
}

/// A fault that the next matching frame from one node to another triggers.
pub(crate) struct Snag {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) kind: FrameKind,
    pub(crate) then: Then,
}

/// A frame in transit.
struct Packet {
    due: u64,
    bytes: Vec<u8>,
    batch: Option<Shared>,
    /// Whether a bit of `bytes` was flipped.
    corrupt: bool,
    /// The sender's buffer, while the batch has not left the sender.
    unsent: Option<SimBuffer>,
}

impl Packet {
    /// Decodes the frame. Returns `None` if it is invalid or its batch has the wrong length.
    fn decode(&self) -> Option<Frame> {
        let (head, body) = self.bytes.split_at(FRAME_HEADER_BYTES);
        let header = FrameHeader::decode(head.try_into().ok()?).ok()?;
        let blocks = self.batch.as_ref().map_or(0, |b| b.blocks);
        assert!(self.corrupt || header.body_bytes == body.len());
        let frame = header.decode_body(body.get(..header.body_bytes)?).ok()?;
        (header.batch_blocks as usize == blocks).then_some(frame)
    }
}

/// A connection between two nodes. Side 0 is the node with the lower index.
pub(crate) struct Conn {
    pub(crate) nodes: [usize; 2],
    pub(crate) ids: [ConnId; 2],
    /// The boot of each node to which the connection belongs.
    pub(crate) boots: [u64; 2],
    pub(crate) up: [bool; 2],
    pub(crate) closed: [bool; 2],
    /// Whether each node has begun to close its own end.
    pub(crate) closing: [bool; 2],
    /// Whether a frame on this connection was corrupted or forged.
    pub(crate) tampered: bool,
    /// The frames in transit from each side.
    pipes: [VecDeque<Packet>; 2],
}

/// A bit to flip in the next frame on a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitFlip {
    /// Whether the bit is in the frame's batch. Otherwise it is in the frame itself.
    pub(crate) batch: bool,
    /// The index of the bit, modulo the number of bits.
    pub(crate) bit: u64,
}

/// The timing of a frame that was put on a connection.
pub(crate) struct Transit {
    /// The time at which the frame arrives.
    pub(crate) due: u64,
    /// The delay after which its batch has left the sender, if the socket had space for it.
    pub(crate) sent_after: Option<u64>,
}

/// The result of looking at the receiving end of a connection.
pub(crate) enum Arrival {
    Nothing,
    /// The next frame arrives at this time.
    NotBefore(u64),
    /// The next frame is invalid, so the driver closes the connection.
    Invalid,
    /// A snag breaks the connection.
    Break,
    /// A frame has arrived. It stays queued until [`Net::consume`] is called.
    Frame {
        frame: Frame,
        batch: Option<Shared>,
        /// The index of the snag that breaks the connection after this frame.
        break_after: Option<usize>,
    },
}

/// All connections, and the faults of each link. A link is a direction from one node to another.
#[derive(Default)]
pub(crate) struct Net {
    pub(crate) conns: Vec<Conn>,
    /// The connections with an open end. These are few, while `conns` keeps growing.
    open: Vec<usize>,
    /// The links that deliver nothing.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// The factor by which each link is slower than normal.
    pub(crate) slow: BTreeMap<(usize, usize), u64>,
    /// The fixed delay of all links of a far node, in nanoseconds.
    pub(crate) far: BTreeMap<usize, u64>,
    /// The links on which the next suitable frame is forged.
    pub(crate) forge: BTreeMap<(usize, usize), Forgery>,
    /// The links on which the next frame is corrupted.
    pub(crate) flips: BTreeMap<(usize, usize), BitFlip>,
    pub(crate) snags: Vec<Snag>,
    /// The links from a witness on which it appears as a second copy of itself. The copy has other
    /// sessions, but shares the witness's votes.
    pub(crate) copies: BTreeSet<(usize, usize)>,
    /// The number of batch blocks sent on each link so far.
    pub(crate) sent_blocks: BTreeMap<(usize, usize), u64>,
    /// The part of `sent_blocks` that was sent in replies, and not in appends.
    pub(crate) reply_blocks: BTreeMap<(usize, usize), u64>,
    /// Whether any frame was corrupted or forged.
    pub(crate) tampered: bool,
    /// The number of frames per thousand that arrive with random contents.
    pub(crate) garble_permille: u64,
}

/// Returns the bytes of a frame that is followed by a batch of `blocks` blocks.
pub(crate) fn encoded(frame: &Frame, blocks: u32) -> Vec<u8> {
    let mut bytes = [0; FRAME_BYTES_MAX];
    let length = encode(frame, blocks, &mut bytes);
    bytes[..length].to_vec()
}

impl Net {
    /// Opens a connection and returns its index.
    pub(crate) fn open(&mut self, nodes: [usize; 2], boots: [u64; 2]) -> usize {
        let index = self.conns.len();
        let id = |side: u64| ConnId(index as u64 * 2 + side + 1);
        self.conns.push(Conn {
            nodes,
            ids: [id(0), id(1)],
            boots,
            up: [false; 2],
            closed: [false; 2],
            closing: [false; 2],
            tampered: false,
            pipes: [VecDeque::new(), VecDeque::new()],
        });
        self.open.push(index);
        index
    }

    /// Marks one end of a connection as closed.
    pub(crate) fn close(&mut self, conn: usize, side: usize) {
        let c = &mut self.conns[conn];
        c.closed[side] = true;
        if c.closed == [true; 2] {
            self.open.retain(|&open| open != conn);
        }
    }

    /// Returns the connection and the side that have this id.
    pub(crate) fn find(id: ConnId) -> (usize, usize) {
        let n = usize::try_from(id.0 - 1).expect("a small number");
        (n / 2, n % 2)
    }

    /// Returns the sender and the receiver of the frames from one side of a connection.
    pub(crate) fn link(&self, conn: usize, side: usize) -> (usize, usize) {
        let nodes = self.conns[conn].nodes;
        (nodes[side], nodes[1 - side])
    }

    pub(crate) fn passes(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Returns whether two nodes have a connection that neither end has closed.
    pub(crate) fn connected(&self, a: usize, b: usize) -> bool {
        let mut open = self.open.iter().map(|&conn| &self.conns[conn]);
        open.any(|c| c.nodes == [a.min(b), a.max(b)] && c.closed == [false; 2])
    }

    /// Returns the ends of connections that a node has not closed.
    pub(crate) fn of(&self, node: usize) -> Vec<(usize, usize)> {
        self.open
            .iter()
            .filter_map(|&i| {
                let c = &self.conns[i];
                let side = c.nodes.iter().position(|&n| n == node)?;
                (!c.closed[side]).then_some((i, side))
            })
            .collect()
    }

    /// Puts a frame, encoded as `bytes`, on a connection, and applies the faults of its link.
    /// Returns `None` if the sending end is down.
    pub(crate) fn transmit(
        &mut self,
        (conn, side): End,
        (frame, bytes): (&Frame, Vec<u8>),
        batch: Option<SimBuffer>,
        now: u64,
        mean_ns: u64,
        rng: &mut Rng,
    ) -> Option<Transit> {
        let link = self.link(conn, side);
        let mean = mean_ns * self.slow.get(&link).copied().unwrap_or(1);
        let delay = if rng.chance(2) {
            mean * 20
        } else {
            rng.between(mean / 4, mean * 2)
        };
        let c = &self.conns[conn];
        if !c.up[side] || c.closed[side] {
            return None;
        }
        let blocks = batch.as_ref().map_or(0, Buffer::blocks);
        *self.sent_blocks.entry(link).or_default() += u64::from(blocks);
        if blocks > 0 && !matches!(frame, Frame::Append { .. }) {
            *self.reply_blocks.entry(link).or_default() += u64::from(blocks);
        }
        let distance: u64 = [link.0, link.1].iter().flat_map(|n| self.far.get(n)).sum();
        let due = (now + distance + delay).max(c.pipes[side].back().map_or(0, |p| p.due));
        let mut packet = Packet {
            due,
            bytes,
            batch: batch.as_ref().map(SimBuffer::share),
            corrupt: false,
            unsent: batch,
        };
        let tampered = self.tamper(link, frame, blocks, &mut packet);
        self.tampered |= tampered;
        let c = &mut self.conns[conn];
        c.tampered |= tampered;
        let has_space = c.pipes[side].len() < SOCKET_FRAMES;
        let sent = packet.unsent.take_if(|_| has_space);
        let sent_after = sent.map(|_| rng.below(200 * US));
        c.pipes[side].push_back(packet);
        Some(Transit { due, sent_after })
    }

    /// Applies the forgery and the bit flip that are planned for a link. Returns whether the packet
    /// was changed.
    fn tamper(
        &mut self,
        link: (usize, usize),
        frame: &Frame,
        blocks: u32,
        packet: &mut Packet,
    ) -> bool {
        let mut tampered = false;
        let forgery = self.forge.get(&link);
        if let Some((forged, batch)) = forgery.and_then(|f| f.apply(frame, packet.batch.as_ref())) {
            self.forge.remove(&link);
            (packet.bytes, packet.batch) = (encoded(&forged, blocks), batch);
            tampered = true;
        }
        if let Some(planned) = self.flips.get(&link).copied()
            && (packet.batch.is_some() || !planned.batch)
        {
            self.flips.remove(&link);
            match &mut packet.batch {
                Some(batch) if planned.batch => batch.flip(planned.bit),
                _ => {
                    flip(&mut packet.bytes, planned.bit);
                    packet.corrupt = true;
                }
            }
            tampered = true;
        }
        tampered
    }

    /// Returns the next arrival at one end of a connection, and triggers the snag that matches it.
    pub(crate) fn poll(&mut self, (conn, side): End, now: u64) -> Arrival {
        let c = &self.conns[conn];
        let link = self.link(conn, 1 - side);
        let is_open = c.up[side] && !self.cut.contains(&link);
        let Some(packet) = c.pipes[1 - side].front().filter(|_| is_open) else {
            return Arrival::Nothing;
        };
        if packet.due > now {
            return Arrival::NotBefore(packet.due);
        }
        let Some(frame) = packet.decode() else {
            assert!(c.tampered, "an intact frame does not decode");
            return Arrival::Invalid;
        };
        assert!(
            !packet.corrupt,
            "P9: a corrupted frame is accepted as {frame:?}"
        );
        let matches = |s: &Snag| (s.from, s.to) == link && (s.kind)(&frame);
        let snag = self.snags.iter().position(matches);
        if let Some(index) = snag
            && self.snags[index].then != Then::BreakAfter
        {
            if self.snags.remove(index).then == Then::Hold {
                self.cut.insert(link);
                return Arrival::Nothing;
            }
            return Arrival::Break;
        }
        Arrival::Frame {
            frame,
            batch: packet.batch.clone(),
            break_after: snag,
        }
    }

    /// Removes the frame that [`Net::poll`] returned. Returns whether the sender is still waiting
    /// for the report that its batch has left.
    pub(crate) fn consume(&mut self, (conn, side): End) -> bool {
        let c = &mut self.conns[conn];
        let packet = c.pipes[1 - side].pop_front().expect("a frame has arrived");
        packet.unsent.is_some() && c.up[1 - side]
    }

    /// Takes a connection down at once. The frames in transit are lost.
    pub(crate) fn sever(&mut self, conn: usize) {
        let c = &mut self.conns[conn];
        c.up = [false; 2];
        c.pipes.iter_mut().for_each(VecDeque::clear);
    }

    /// Releases the sender's buffers of all batches that have not left one end.
    pub(crate) fn release_buffers(&mut self, (conn, side): End) {
        for packet in &mut self.conns[conn].pipes[side] {
            packet.unsent = None;
        }
    }

    /// Returns whether a connection of this node holds a buffer of a batch that has not left.
    pub(crate) fn holds_buffers_of(&self, node: usize) -> bool {
        let holds = |(conn, side): End| {
            self.conns[conn].pipes[side]
                .iter()
                .any(|p| p.unsent.is_some())
        };
        self.of(node).into_iter().any(holds)
    }
}
