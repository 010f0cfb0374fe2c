//! The queue of unsent replies to an NBD client, and the buffer for their headers.

use std::collections::VecDeque;

use repl_nbd::{Echo, Extents, HEAD_BYTES_MAX, Head, Headers, NbdError};
use replicator::memory::Buffer;
use replicator::types::BLOCK_BYTES;

use super::bounds::{JOBS_MAX, READ_AHEAD};
use super::pool::{Pool, PoolBuffer};
use super::ring::{SEGMENTS_MAX, Segment, Segments};

/// A connection stops accepting requests while this many replies are queued.
pub const REPLIES_MAX: usize = 128;

/// The maximum number of reply chunks for one piece of a read.
const CHUNKS_MAX: usize = 4;

const _: () = assert!(HEAD_BYTES_MAX <= BLOCK_BYTES);

/// The data of a read, or of one piece of a read.
#[derive(Debug)]
pub struct Data {
    /// The buffer that holds the data.
    pub buffer: PoolBuffer,
    /// The offset of the data in the buffer.
    pub start: usize,
    /// The length of the data in bytes.
    pub length: usize,
    /// The blocks of read budget to release once the data has been sent.
    pub blocks: u32,
}

/// The position of a piece within its read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// The volume offset of the piece.
    pub offset: u64,
    /// Whether this is the first piece.
    pub first: bool,
    /// Whether this is the last piece.
    pub last: bool,
    /// Whether the client requires the data in a single chunk (NBD_CMD_FLAG_DF).
    pub whole: bool,
}

/// A queued item: a header, data, or both.
#[derive(Debug)]
struct Reply {
    echo: Echo,
    head: Option<Head>,
    data: Option<Data>,
}

/// The unsent replies of one connection, in sending order.
#[derive(Debug)]
pub struct Replies {
    headers: Headers,
    waiting: VecDeque<Reply>,
    /// Whether a simple reply to a read is partly queued. No other reply may interrupt it.
    in_read: bool,
    /// The replies that are deferred until that read is complete. None of them has data.
    deferred: VecDeque<Reply>,
    heads: PoolBuffer,
    /// The read budget held by the data in the current send.
    sending_blocks: u32,
}

impl Replies {
    /// Creates an empty queue. Returns `None` if `pool` has no block for the header buffer.
    pub fn new(pool: &Pool, headers: Headers) -> Option<Self> {
        // Requests that are already in progress can add replies beyond `REPLIES_MAX`.
        let chunks = if headers.has_chunks() { CHUNKS_MAX } else { 1 };
        Some(Self {
            headers,
            waiting: VecDeque::with_capacity(REPLIES_MAX + (JOBS_MAX + READ_AHEAD) * chunks),
            in_read: false,
            deferred: VecDeque::with_capacity(JOBS_MAX),
            heads: pool.alloc_connection(1)?,
            sending_blocks: 0,
        })
    }

    /// Returns whether replies are structured. If so, other replies and errors may be sent between
    /// the pieces of a read.
    pub fn has_chunks(&self) -> bool {
        self.headers.has_chunks()
    }

    fn push(&mut self, echo: Echo, head: Head) {
        let queue = if self.in_read {
            &mut self.deferred
        } else {
            &mut self.waiting
        };
        queue.push_back(Reply {
            echo,
            head: Some(head),
            data: None,
        });
    }

    /// Queues a success reply without data.
    pub fn done(&mut self, echo: Echo) {
        let head = if self.headers.has_chunks() {
            Head::Done
        } else {
            Head::Simple(Ok(()))
        };
        self.push(echo, head);
    }

    /// Queues an error reply. Only structured replies carry `text`.
    pub fn error(&mut self, echo: Echo, error: NbdError, text: &'static str) {
        let head = if self.headers.has_chunks() {
            Head::Error { error, text }
        } else {
            Head::Simple(Err(error))
        };
        self.push(echo, head);
    }

    /// Queues the reply to BLOCK_STATUS, which is only valid with structured replies.
    pub fn status(&mut self, echo: Echo, extents: Box<Extents>) {
        self.push(echo, Head::Status(extents));
    }

    /// Queues a piece of a read. Pieces must be passed in order, and with simple replies the pieces
    /// of different reads must not interleave.
    ///
    /// Returns the blocks of read budget that can be released at once, because the piece is sent as
    /// holes only.
    pub fn read(&mut self, echo: Echo, place: Place, data: Data) -> u32 {
        if !self.headers.has_chunks() {
            assert_ne!(
                place.first, self.in_read,
                "simple replies to reads must not interleave"
            );
            self.waiting.push_back(Reply {
                echo,
                head: place.first.then_some(Head::Simple(Ok(()))),
                data: Some(data),
            });
            self.in_read = !place.last;
            if place.last {
                self.waiting.append(&mut self.deferred);
            }
            return 0;
        }
        let Data {
            buffer,
            start,
            length,
            blocks,
        } = data;
        let (mut at, mut chunks, mut has_data) = (0, 0, false);
        while at < length {
            let rest = &buffer.bytes()[start + at..start + length];
            let offset = place.offset + at as u64;
            let (mut bytes, zero) = if place.whole {
                (rest.len(), false)
            } else {
                leading_run(rest, offset)
            };
            chunks += 1;
            let split = chunks == CHUNKS_MAX && bytes < rest.len();
            if split {
                bytes = rest.len();
            }
            let len = u32::try_from(bytes).expect("a piece is small");
            at += bytes;
            let last = place.last && at == length;
            if zero && !split {
                self.push(echo, Head::Hole { offset, len, last });
                continue;
            }
            self.waiting.push_back(Reply {
                echo,
                head: Some(Head::Data { offset, len, last }),
                data: Some(Data {
                    buffer: buffer.clone(),
                    start: start + at - bytes,
                    length: bytes,
                    blocks: 0,
                }),
            });
            has_data = true;
        }
        // Attach the budget to the last data chunk: the buffer is in use until that is sent.
        let newest = self.waiting.iter_mut().rev();
        match newest.filter_map(|reply| reply.data.as_mut()).next() {
            Some(data) if has_data => {
                data.blocks = blocks;
                0
            }
            _ => blocks,
        }
    }

    /// Returns whether no reply is ready to be sent.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns whether the connection should stop accepting requests.
    pub fn is_full(&self) -> bool {
        self.waiting.len() >= REPLIES_MAX
    }

    /// Moves as many replies as fit to `segments`. Must not be called while a send is in flight.
    pub fn fill(&mut self, segments: &mut Segments) {
        let arena = self.heads.bytes_mut();
        let (mut count, mut used, mut pieces) = (0, 0, 0);
        // Adjacent headers share one segment.
        let mut open = false;
        for reply in &self.waiting {
            let head_bytes = reply
                .head
                .as_ref()
                .map_or(0, |head| head.bytes(self.headers));
            let needed = usize::from(head_bytes > 0 && !open) + usize::from(reply.data.is_some());
            if pieces + needed > SEGMENTS_MAX || used + head_bytes > BLOCK_BYTES {
                break;
            }
            if let Some(head) = &reply.head {
                used += head.encode(self.headers, reply.echo, &mut arena[used..]);
            }
            open = reply.data.is_none();
            pieces += needed;
            count += 1;
        }
        let mut at = 0;
        let mut open = false;
        for reply in self.waiting.drain(..count) {
            if let Some(head) = &reply.head {
                let length = head.bytes(self.headers);
                match segments.last_mut() {
                    Some(last) if open => last.length += length,
                    _ => segments.push(Segment {
                        buffer: self.heads.clone(),
                        start: at,
                        length,
                    }),
                }
                at += length;
            }
            open = reply.data.is_none();
            if let Some(data) = reply.data {
                self.sending_blocks += data.blocks;
                segments.push(Segment {
                    buffer: data.buffer,
                    start: data.start,
                    length: data.length,
                });
            }
        }
    }

    /// Completes the send that [`Replies::fill`] prepared. Returns the read budget to release.
    pub fn sent(&mut self) -> u32 {
        std::mem::take(&mut self.sending_blocks)
    }

    /// Discards all replies. Returns the read budget to release.
    pub fn clear(&mut self) -> u32 {
        self.in_read = false;
        self.deferred.clear();
        let waiting: u32 = self
            .waiting
            .drain(..)
            .filter_map(|reply| reply.data.map(|data| data.blocks))
            .sum();
        waiting + self.sent()
    }
}

/// Returns the length of the leading run of all-zero or non-zero blocks, and whether it is zero.
/// `offset` is the volume offset of `bytes`, and determines the block boundaries.
fn leading_run(bytes: &[u8], offset: u64) -> (usize, bool) {
    let first = BLOCK_BYTES - (offset % BLOCK_BYTES as u64) as usize;
    let (first, rest) = bytes.split_at(first.min(bytes.len()));
    let zero = is_zero(first);
    let more = rest.chunks(BLOCK_BYTES);
    let more = more.take_while(|block| is_zero(block) == zero);
    (first.len() + more.map(<[u8]>::len).sum::<usize>(), zero)
}

fn is_zero(bytes: &[u8]) -> bool {
    // The inner loop has no early exit, so that the compiler can vectorize it.
    let is_zero = |chunk: &[u8]| chunk.iter().fold(0, |all, byte| all | byte) == 0;
    bytes.chunks(256).all(is_zero)
}

#[cfg(test)]
mod tests;
