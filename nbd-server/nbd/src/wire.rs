//! The protocol's fixed-size structures, in their wire layout.
//!
//! All fields are big-endian and unaligned, so any bytes of the right length form a value. The
//! caller validates the content.

use zerocopy::byteorder::big_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned, transmute};

use super::protocol::{
    CommandFlags, Cookie, EXTENDED_REQUEST_MAGIC, NbdError, REQUEST_MAGIC, SIMPLE_REPLY_MAGIC,
};

/// The server's first bytes.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct Greeting {
    /// [`GREETING_MAGIC`](super::protocol::GREETING_MAGIC).
    pub magic: U64,
    /// [`OPTION_MAGIC`](super::protocol::OPTION_MAGIC).
    pub option_magic: U64,
    /// Handshake flags.
    pub flags: U16,
}

/// The header of an option.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct OptionHeader {
    /// [`OPTION_MAGIC`](super::protocol::OPTION_MAGIC).
    pub magic: U64,
    /// An [`OptionCode`](super::protocol::OptionCode).
    pub option: U32,
    /// Bytes of data that follow.
    pub len: U32,
}

/// The header of a reply to an option.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct OptionReplyHeader {
    /// [`OPTION_REPLY_MAGIC`](super::protocol::OPTION_REPLY_MAGIC).
    pub magic: U64,
    /// The option that this reply answers.
    pub option: U32,
    /// A [`ReplyCode`](super::protocol::ReplyCode).
    pub reply: U32,
    /// Bytes of data that follow.
    pub len: U32,
}

/// Data of a [`ReplyCode::Info`](super::protocol::ReplyCode::Info) of type
/// [`InfoType::Export`](super::protocol::InfoType::Export).
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct ExportInfo {
    /// [`InfoType::Export`](super::protocol::InfoType::Export).
    pub info: U16,
    /// The export's size in bytes.
    pub size: U64,
    /// [`TransmissionFlags`](super::protocol::TransmissionFlags).
    pub flags: U16,
}

/// Data of a [`ReplyCode::Info`](super::protocol::ReplyCode::Info) of type
/// [`InfoType::BlockSize`](super::protocol::InfoType::BlockSize). All sizes are in bytes.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct BlockSizeInfo {
    /// [`InfoType::BlockSize`](super::protocol::InfoType::BlockSize).
    pub info: U16,
    /// Offsets and lengths must be multiples of this.
    pub min: U32,
    /// Offsets and lengths should be multiples of this.
    pub preferred: U32,
    /// No payload may be longer than this.
    pub max: U32,
}

/// The reply to EXPORT_NAME, without the trailing zeroes.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct ExportNameReply {
    /// The export's size in bytes.
    pub size: U64,
    /// [`TransmissionFlags`](super::protocol::TransmissionFlags).
    pub flags: U16,
}

/// A request of the transmission phase.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct RequestHeader {
    /// [`REQUEST_MAGIC`].
    pub magic: U32,
    /// [`CommandFlags`].
    pub flags: U16,
    /// A [`Command`](super::protocol::Command).
    pub command: U16,
    /// The client's identifier of the request.
    pub cookie: U64,
    /// The start of the byte range.
    pub offset: U64,
    /// The length of the byte range.
    pub len: U32,
}

/// A request of the transmission phase, with an extended header.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct ExtendedRequestHeader {
    /// [`EXTENDED_REQUEST_MAGIC`].
    pub magic: U32,
    /// [`CommandFlags`].
    pub flags: U16,
    /// A [`Command`](super::protocol::Command).
    pub command: U16,
    /// The client's identifier of the request.
    pub cookie: U64,
    /// The start of the byte range.
    pub offset: U64,
    /// The length of the payload if [`CommandFlags::PAYLOAD_LEN`] is set, or else of the byte
    /// range.
    pub len: U64,
}

/// The payload of a BLOCK_STATUS that lists exactly one context.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct StatusPayload {
    /// The length of the byte range.
    pub len: U64,
    /// The context's id.
    pub context: U32,
}

/// A simple reply of the transmission phase, without the payload of a successful READ.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct SimpleReplyHeader {
    /// [`SIMPLE_REPLY_MAGIC`].
    pub magic: U32,
    /// Zero, or an [`NbdError`].
    pub error: U32,
    /// The request's cookie.
    pub cookie: U64,
}

/// The header of a chunk of a structured reply.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct ChunkHeader {
    /// [`CHUNK_MAGIC`](super::protocol::CHUNK_MAGIC).
    pub magic: U32,
    /// [`CHUNK_FLAG_DONE`](super::protocol::CHUNK_FLAG_DONE) or zero.
    pub flags: U16,
    /// A [`ChunkType`](super::protocol::ChunkType).
    pub chunk: U16,
    /// The request's cookie.
    pub cookie: U64,
    /// Bytes of payload that follow.
    pub len: U32,
}

/// The header of a chunk, with extended headers.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct ExtendedChunkHeader {
    /// [`EXTENDED_CHUNK_MAGIC`](super::protocol::EXTENDED_CHUNK_MAGIC).
    pub magic: U32,
    /// [`CHUNK_FLAG_DONE`](super::protocol::CHUNK_FLAG_DONE) or zero.
    pub flags: U16,
    /// A [`ChunkType`](super::protocol::ChunkType).
    pub chunk: U16,
    /// The request's cookie.
    pub cookie: U64,
    /// The request's offset.
    pub offset: U64,
    /// Bytes of payload that follow.
    pub len: U64,
}

/// Payload of a [`ChunkType::Hole`](super::protocol::ChunkType::Hole).
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct HoleChunk {
    /// The start of the hole.
    pub offset: U64,
    /// The length of the hole.
    pub len: U32,
}

/// The start of the payload of a [`ChunkType::Error`](super::protocol::ChunkType::Error). The
/// message follows.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct ErrorChunk {
    /// An [`NbdError`].
    pub error: U32,
    /// The length of the message.
    pub text_len: U16,
}

/// One extent in a [`ChunkType::BlockStatus`](super::protocol::ChunkType::BlockStatus). The extents
/// follow the context id.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct ExtentStatus {
    /// The extent's length.
    pub len: U32,
    /// The extent's status bits.
    pub status: U32,
}

/// One extent in a [`ChunkType::BlockStatusExt`](super::protocol::ChunkType::BlockStatusExt). The
/// extents follow the context id and the extent count.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct ExtendedExtentStatus {
    /// The extent's length.
    pub len: U64,
    /// The extent's status bits.
    pub status: U64,
}

/// The size of a [`RequestHeader`].
pub const REQUEST_BYTES: usize = size_of::<RequestHeader>();
/// The size of an [`ExtendedRequestHeader`].
pub const EXTENDED_REQUEST_BYTES: usize = size_of::<ExtendedRequestHeader>();
/// The size of a [`StatusPayload`].
pub const STATUS_PAYLOAD_BYTES: usize = size_of::<StatusPayload>();
/// The size of a [`SimpleReplyHeader`].
pub const SIMPLE_REPLY_BYTES: usize = size_of::<SimpleReplyHeader>();
/// The size of an [`ExtendedChunkHeader`], the longer of the two chunk headers.
pub const CHUNK_HEADER_BYTES_MAX: usize = size_of::<ExtendedChunkHeader>();

const _: () = assert!(size_of::<Greeting>() == 18);
const _: () = assert!(size_of::<OptionHeader>() == 16);
const _: () = assert!(size_of::<OptionReplyHeader>() == 20);
const _: () = assert!(size_of::<ExportInfo>() == 12);
const _: () = assert!(size_of::<BlockSizeInfo>() == 14);
const _: () = assert!(size_of::<ExportNameReply>() == 10);
const _: () = assert!(REQUEST_BYTES == 28);
const _: () = assert!(SIMPLE_REPLY_BYTES == 16);
const _: () = assert!(EXTENDED_REQUEST_BYTES == 32);
const _: () = assert!(STATUS_PAYLOAD_BYTES == 12);
const _: () = assert!(size_of::<ChunkHeader>() == 20);
const _: () = assert!(CHUNK_HEADER_BYTES_MAX == 32);
const _: () = assert!(size_of::<HoleChunk>() == 12);
const _: () = assert!(size_of::<ErrorChunk>() == 6);
const _: () = assert!(size_of::<ExtentStatus>() == 8);
const _: () = assert!(size_of::<ExtendedExtentStatus>() == 16);

/// Encodes a simple reply. After a successful READ header all data must follow; a later error can
/// only be reported by disconnecting.
pub fn simple_reply(cookie: Cookie, result: Result<(), NbdError>) -> [u8; SIMPLE_REPLY_BYTES] {
    let error = result.err().map_or(0, NbdError::to_wire);
    transmute!(SimpleReplyHeader {
        magic: SIMPLE_REPLY_MAGIC.into(),
        error: error.into(),
        cookie: cookie.0.into(),
    })
}

/// Encodes a request. `command` may be any number, so that tests can send unknown commands.
pub fn request(
    command: u16,
    flags: CommandFlags,
    cookie: Cookie,
    offset: u64,
    len: u32,
) -> [u8; REQUEST_BYTES] {
    transmute!(RequestHeader {
        magic: REQUEST_MAGIC.into(),
        flags: flags.to_wire().into(),
        command: command.into(),
        cookie: cookie.0.into(),
        offset: offset.into(),
        len: len.into(),
    })
}

/// Encodes a request with an extended header.
pub fn extended_request(
    command: u16,
    flags: CommandFlags,
    cookie: Cookie,
    offset: u64,
    len: u64,
) -> [u8; EXTENDED_REQUEST_BYTES] {
    transmute!(ExtendedRequestHeader {
        magic: EXTENDED_REQUEST_MAGIC.into(),
        flags: flags.to_wire().into(),
        command: command.into(),
        cookie: cookie.0.into(),
        offset: offset.into(),
        len: len.into(),
    })
}

#[cfg(test)]
mod tests;
