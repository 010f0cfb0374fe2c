//! Encodes replies: simple replies, or chunks if the client negotiated structured replies.
//!
//! A [`Head`] is a reply without the data of a READ, which is sent from its own buffer. With
//! structured replies every reply consists of chunks, even where the protocol allows a simple
//! reply, so each client sees one format.

use arrayvec::ArrayVec;
use zerocopy::byteorder::big_endian::{U16, U32, U64};
use zerocopy::{Immutable, IntoBytes};

use super::protocol::{
    ALLOCATION_CONTEXT_ID, CHUNK_FLAG_DONE, CHUNK_MAGIC, ChunkType, Cookie, EXTENDED_CHUNK_MAGIC,
    Echo, NbdError,
};
use super::session::Headers;
use super::wire::{
    CHUNK_HEADER_BYTES_MAX, ChunkHeader, ErrorChunk, ExtendedChunkHeader, ExtendedExtentStatus,
    ExtentStatus, HoleChunk, simple_reply,
};

/// The maximum number of extents in a reply to BLOCK_STATUS. The client queries the rest of the
/// range again.
pub const EXTENTS_MAX: usize = 128;

/// The maximum length of an error message.
pub const TEXT_BYTES_MAX: usize = 160;

/// The maximum encoded size of a [`Head`].
pub const HEAD_BYTES_MAX: usize =
    CHUNK_HEADER_BYTES_MAX + 2 * size_of::<U32>() + EXTENTS_MAX * size_of::<ExtendedExtentStatus>();

const _: () =
    assert!(HEAD_BYTES_MAX >= CHUNK_HEADER_BYTES_MAX + size_of::<ErrorChunk>() + TEXT_BYTES_MAX);

/// A range of an export with a uniform status.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extent {
    /// The length in bytes. It is never 0 and never exceeds the requested length.
    pub len: u64,
    /// [`STATE_HOLE`](super::protocol::STATE_HOLE) and [`STATE_ZERO`](super::protocol::STATE_ZERO).
    pub status: u32,
}

/// Consecutive extents, at least one.
pub type Extents = ArrayVec<Extent, EXTENTS_MAX>;

/// A reply or one chunk of it, without the data of a READ.
#[derive(Clone, Debug)]
pub enum Head {
    /// A simple reply. After a successful READ header all data must follow; a later error can only
    /// be reported by disconnecting.
    Simple(Result<(), NbdError>),
    /// The header of a data chunk. The data follows it.
    Data {
        /// The start of the range.
        offset: u64,
        /// The length of the range.
        len: u32,
        /// Whether this is the reply's last chunk.
        last: bool,
    },
    /// A chunk for a range that reads as zeroes.
    Hole {
        /// The start of the range.
        offset: u64,
        /// The length of the range.
        len: u32,
        /// Whether this is the reply's last chunk.
        last: bool,
    },
    /// The final chunk of a successful reply.
    Done,
    /// The final chunk of a failed request.
    Error {
        /// The error code.
        error: NbdError,
        /// A message for the user.
        text: &'static str,
    },
    /// The reply to BLOCK_STATUS.
    Status(Box<Extents>),
}

impl Head {
    /// Returns the encoded size in bytes.
    pub fn bytes(&self, headers: Headers) -> usize {
        let mut counted = Bytes(None, 0);
        let placeholder = Echo {
            cookie: Cookie(0),
            offset: 0,
        };
        self.write(headers, placeholder, &mut counted);
        counted.1
    }

    /// Encodes the head at the start of `into`, which must be large enough. Returns the number of
    /// bytes written.
    pub fn encode(&self, headers: Headers, echo: Echo, into: &mut [u8]) -> usize {
        let mut bytes = Bytes(Some(into), 0);
        self.write(headers, echo, &mut bytes);
        bytes.1
    }

    fn write(&self, headers: Headers, echo: Echo, bytes: &mut Bytes<'_>) {
        let extended = headers == Headers::Extended;
        let chunk = |bytes: &mut Bytes<'_>, chunk: ChunkType, last: bool, len: usize| {
            let flags = U16::new(if last { CHUNK_FLAG_DONE } else { 0 });
            if extended {
                bytes.put(&ExtendedChunkHeader {
                    magic: EXTENDED_CHUNK_MAGIC.into(),
                    flags,
                    chunk: chunk.to_wire().into(),
                    cookie: echo.cookie.0.into(),
                    offset: echo.offset.into(),
                    len: U64::new(len as u64),
                });
            } else {
                bytes.put(&ChunkHeader {
                    magic: CHUNK_MAGIC.into(),
                    flags,
                    chunk: chunk.to_wire().into(),
                    cookie: echo.cookie.0.into(),
                    len: U32::new(len as u32),
                });
            }
        };
        match self {
            Self::Simple(result) => bytes.put(&simple_reply(echo.cookie, *result)),
            Self::Data { offset, len, last } => {
                let payload_bytes = size_of::<U64>() + *len as usize;
                chunk(bytes, ChunkType::Data, *last, payload_bytes);
                bytes.put(&U64::new(*offset));
            }
            Self::Hole { offset, len, last } => {
                chunk(bytes, ChunkType::Hole, *last, size_of::<HoleChunk>());
                bytes.put(&HoleChunk {
                    offset: (*offset).into(),
                    len: (*len).into(),
                });
            }
            Self::Done => chunk(bytes, ChunkType::None, true, 0),
            Self::Error { error, text } => {
                let text = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
                let payload_bytes = size_of::<ErrorChunk>() + text.len();
                chunk(bytes, ChunkType::Error, true, payload_bytes);
                bytes.put(&ErrorChunk {
                    error: error.to_wire().into(),
                    text_len: U16::new(text.len() as u16),
                });
                bytes.put(text.as_bytes());
            }
            Self::Status(extents) if extended => {
                let payload_bytes =
                    2 * size_of::<U32>() + extents.len() * size_of::<ExtendedExtentStatus>();
                chunk(bytes, ChunkType::BlockStatusExt, true, payload_bytes);
                bytes.put(&U32::new(ALLOCATION_CONTEXT_ID));
                bytes.put(&U32::new(extents.len() as u32));
                for extent in extents.iter() {
                    bytes.put(&ExtendedExtentStatus {
                        len: extent.len.into(),
                        status: u64::from(extent.status).into(),
                    });
                }
            }
            Self::Status(extents) => {
                let payload_bytes = size_of::<U32>() + extents.len() * size_of::<ExtentStatus>();
                chunk(bytes, ChunkType::BlockStatus, true, payload_bytes);
                bytes.put(&U32::new(ALLOCATION_CONTEXT_ID));
                for extent in extents.iter() {
                    bytes.put(&ExtentStatus {
                        // The cast cannot truncate, because a compact request has a 32-bit length.
                        len: U32::new(extent.len as u32),
                        status: extent.status.into(),
                    });
                }
            }
        }
    }
}

/// An output buffer and the number of bytes written. Without a buffer it only counts.
struct Bytes<'a>(Option<&'a mut [u8]>, usize);

impl Bytes<'_> {
    fn put<T: IntoBytes + Immutable + ?Sized>(&mut self, value: &T) {
        let value = value.as_bytes();
        if let Some(into) = &mut self.0 {
            into[self.1..self.1 + value.len()].copy_from_slice(value);
        }
        self.1 += value.len();
    }
}

#[cfg(test)]
mod tests;
