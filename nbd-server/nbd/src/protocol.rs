//! The constants and codes of the NBD protocol.
//!
//! This module has no policy; that is in [`negotiation`](super::negotiation) and
//! [`transmission`](super::transmission). An unknown code is decoded as `Other` or `None`, and the
//! caller decides how to handle it.

use thiserror::Error;

/// First eight bytes of a server's greeting, "NBDMAGIC".
pub const GREETING_MAGIC: u64 = 0x4e42_444d_4147_4943;
/// Second eight bytes of the greeting and the start of every option, "IHAVEOPT".
pub const OPTION_MAGIC: u64 = 0x4948_4156_454f_5054;
/// Start of every reply to an option.
pub const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
/// Start of every (compact) request of the transmission phase.
pub const REQUEST_MAGIC: u32 = 0x2560_9513;
/// Start of every request with an extended header.
pub const EXTENDED_REQUEST_MAGIC: u32 = 0x21e4_1c71;
/// Start of every simple reply of the transmission phase.
pub const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
/// Start of every chunk of a structured reply.
pub const CHUNK_MAGIC: u32 = 0x668e_33ef;
/// Start of every chunk where extended headers are in use.
pub const EXTENDED_CHUNK_MAGIC: u32 = 0x6e8a_278c;

/// The chunk flag that marks the last chunk of a reply.
pub const CHUNK_FLAG_DONE: u16 = 1 << 0;

/// The only metadata context. It reports which ranges are allocated and which read as zeroes.
pub const ALLOCATION_CONTEXT: &str = "base:allocation";
/// The id of [`ALLOCATION_CONTEXT`] in the transmission phase.
pub const ALLOCATION_CONTEXT_ID: u32 = 1;
/// The extent status bit for a range that is not allocated in the store.
pub const STATE_HOLE: u32 = 1 << 0;
/// The extent status bit for a range that reads as zeroes.
pub const STATE_ZERO: u32 = 1 << 1;

/// The handshake flag, of server and client, that enables option replies and errors.
pub const FLAG_FIXED_NEWSTYLE: u16 = 1 << 0;
/// The handshake flag, of server and client, that omits the 124 zero bytes after the reply to
/// EXPORT_NAME.
pub const FLAG_NO_ZEROES: u16 = 1 << 1;

/// Longest string that the protocol allows in either direction, in bytes.
pub const STRING_BYTES_MAX: usize = 4096;
/// The number of zero bytes that end the reply to EXPORT_NAME without [`FLAG_NO_ZEROES`].
pub const EXPORT_NAME_ZEROES_BYTES: usize = 124;

/// The minimum block size. It is one byte, so any byte range is served.
pub const BLOCK_BYTES_MIN: u32 = 1;
/// The preferred block size. Requests that are aligned to it are the cheapest.
pub const BLOCK_BYTES_PREFERRED: u32 = 4096;
/// Largest payload of one READ or WRITE, in bytes. TRIM and WRITE_ZEROES carry no payload and may
/// be longer.
pub const PAYLOAD_BYTES_MAX: u32 = 32 << 20;
/// The maximum length of a READ with the DF (don't fragment) flag. The protocol requires at least
/// 64 KiB.
pub const UNFRAGMENTED_BYTES_MAX: u32 = 1 << 20;

const _: () = assert!(BLOCK_BYTES_PREFERRED.is_power_of_two() && BLOCK_BYTES_PREFERRED >= 512);
const _: () = assert!(PAYLOAD_BYTES_MAX.is_multiple_of(BLOCK_BYTES_PREFERRED));

/// An option that a client may send before the transmission phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionCode {
    /// Select an export the legacy way, which has no error reply.
    ExportName,
    /// End the negotiation cleanly.
    Abort,
    /// Ask for the names of all exports.
    List,
    /// Withdrawn from the protocol.
    PeekExport,
    /// Switch to TLS.
    StartTls,
    /// Ask about an export without choosing it.
    Info,
    /// Ask about an export and choose it.
    Go,
    /// Ask for structured replies, which consist of chunks.
    StructuredReply,
    /// Ask which metadata contexts exist.
    ListMetaContext,
    /// Choose metadata contexts.
    SetMetaContext,
    /// Ask for 64-bit request headers.
    ExtendedHeaders,
    /// An unknown option.
    Other(u32),
}

impl OptionCode {
    /// Decodes an option code.
    pub fn from_wire(code: u32) -> Self {
        match code {
            1 => Self::ExportName,
            2 => Self::Abort,
            3 => Self::List,
            4 => Self::PeekExport,
            5 => Self::StartTls,
            6 => Self::Info,
            7 => Self::Go,
            8 => Self::StructuredReply,
            9 => Self::ListMetaContext,
            10 => Self::SetMetaContext,
            11 => Self::ExtendedHeaders,
            other => Self::Other(other),
        }
    }

    /// Returns the option's code on the wire.
    pub fn to_wire(self) -> u32 {
        match self {
            Self::ExportName => 1,
            Self::Abort => 2,
            Self::List => 3,
            Self::PeekExport => 4,
            Self::StartTls => 5,
            Self::Info => 6,
            Self::Go => 7,
            Self::StructuredReply => 8,
            Self::ListMetaContext => 9,
            Self::SetMetaContext => 10,
            Self::ExtendedHeaders => 11,
            Self::Other(code) => code,
        }
    }
}

/// The type of a reply to an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyCode {
    /// Success. This is the last reply to the option.
    Ack,
    /// One export's name (answer to LIST).
    Server,
    /// One piece of information about an export (answer to INFO and GO).
    Info,
    /// One metadata context (answer to LIST_META_CONTEXT and SET_META_CONTEXT).
    MetaContext,
    /// The option is not supported.
    ErrUnsup,
    /// The server's policy or present state forbids it.
    ErrPolicy,
    /// The option's data is malformed.
    ErrInvalid,
    /// Not supported on this platform.
    ErrPlatform,
    /// TLS has to be started first.
    ErrTlsReqd,
    /// There is no such export.
    ErrUnknown,
    /// The server is shutting down.
    ErrShutdown,
    /// The client has to ask for the block sizes.
    ErrBlockSizeReqd,
    /// The request is too large.
    ErrTooBig,
    /// Extended headers have to be chosen first.
    ErrExtHeaderReqd,
    /// An unknown reply type.
    Other(u32),
}

/// The bit that is set in the type of every error reply.
pub const REPLY_ERROR_BIT: u32 = 1 << 31;

impl ReplyCode {
    /// Decodes a reply type.
    pub fn from_wire(code: u32) -> Self {
        match code {
            1 => Self::Ack,
            2 => Self::Server,
            3 => Self::Info,
            4 => Self::MetaContext,
            0x8000_0001 => Self::ErrUnsup,
            0x8000_0002 => Self::ErrPolicy,
            0x8000_0003 => Self::ErrInvalid,
            0x8000_0004 => Self::ErrPlatform,
            0x8000_0005 => Self::ErrTlsReqd,
            0x8000_0006 => Self::ErrUnknown,
            0x8000_0007 => Self::ErrShutdown,
            0x8000_0008 => Self::ErrBlockSizeReqd,
            0x8000_0009 => Self::ErrTooBig,
            0x8000_000a => Self::ErrExtHeaderReqd,
            other => Self::Other(other),
        }
    }

    /// Returns the reply type's code on the wire.
    pub fn to_wire(self) -> u32 {
        match self {
            Self::Ack => 1,
            Self::Server => 2,
            Self::Info => 3,
            Self::MetaContext => 4,
            Self::ErrUnsup => REPLY_ERROR_BIT | 1,
            Self::ErrPolicy => REPLY_ERROR_BIT | 2,
            Self::ErrInvalid => REPLY_ERROR_BIT | 3,
            Self::ErrPlatform => REPLY_ERROR_BIT | 4,
            Self::ErrTlsReqd => REPLY_ERROR_BIT | 5,
            Self::ErrUnknown => REPLY_ERROR_BIT | 6,
            Self::ErrShutdown => REPLY_ERROR_BIT | 7,
            Self::ErrBlockSizeReqd => REPLY_ERROR_BIT | 8,
            Self::ErrTooBig => REPLY_ERROR_BIT | 9,
            Self::ErrExtHeaderReqd => REPLY_ERROR_BIT | 10,
            Self::Other(code) => code,
        }
    }

    /// Whether this reply reports an error.
    pub fn is_error(self) -> bool {
        self.to_wire() & REPLY_ERROR_BIT != 0
    }
}

/// The type of an information reply to INFO or GO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InfoType {
    /// The size and the transmission flags. Every successful INFO or GO includes them.
    Export,
    /// The export's canonical name.
    Name,
    /// A human-readable description.
    Description,
    /// Minimum and preferred block size, and the largest payload.
    BlockSize,
    /// An unknown type, which the receiver ignores.
    Other(u16),
}

impl InfoType {
    /// Decodes an information type.
    pub fn from_wire(code: u16) -> Self {
        match code {
            0 => Self::Export,
            1 => Self::Name,
            2 => Self::Description,
            3 => Self::BlockSize,
            other => Self::Other(other),
        }
    }

    /// Returns the information type's code on the wire.
    pub fn to_wire(self) -> u16 {
        match self {
            Self::Export => 0,
            Self::Name => 1,
            Self::Description => 2,
            Self::BlockSize => 3,
            Self::Other(code) => code,
        }
    }
}

/// The capabilities of an export, which the server sends at the end of the negotiation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransmissionFlags(u16);

impl TransmissionFlags {
    /// Marks the flags as valid. Always set.
    pub const HAS_FLAGS: Self = Self(1 << 0);
    /// Writes are refused.
    pub const READ_ONLY: Self = Self(1 << 1);
    /// FLUSH is supported.
    pub const SEND_FLUSH: Self = Self(1 << 2);
    /// FUA is supported on every command.
    pub const SEND_FUA: Self = Self(1 << 3);
    /// TRIM is supported.
    pub const SEND_TRIM: Self = Self(1 << 5);
    /// WRITE_ZEROES and NO_HOLE are supported.
    pub const SEND_WRITE_ZEROES: Self = Self(1 << 6);
    /// DF is supported.
    pub const SEND_DF: Self = Self(1 << 7);
    /// FLUSH and FUA hold across all connections to the export.
    pub const CAN_MULTI_CONN: Self = Self(1 << 8);
    /// CACHE is supported.
    pub const SEND_CACHE: Self = Self(1 << 10);
    /// FAST_ZERO is supported.
    pub const SEND_FAST_ZERO: Self = Self(1 << 11);
    /// BLOCK_STATUS may have a payload that lists the contexts to query.
    pub const BLOCK_STATUS_PAYLOAD: Self = Self(1 << 12);

    /// The flags of a writable export that supports TRIM.
    pub const SERVED: Self = Self(
        Self::HAS_FLAGS.0
            | Self::SEND_FLUSH.0
            | Self::SEND_FUA.0
            | Self::SEND_TRIM.0
            | Self::SEND_WRITE_ZEROES.0
            | Self::CAN_MULTI_CONN.0
            | Self::SEND_CACHE.0
            | Self::SEND_FAST_ZERO.0,
    );

    /// The trim and zeroing flags, which a read-only export does not offer.
    pub const ZEROING: Self =
        Self(Self::SEND_TRIM.0 | Self::SEND_WRITE_ZEROES.0 | Self::SEND_FAST_ZERO.0);

    /// Returns these flags, with `others` added if `condition` holds.
    #[must_use]
    pub fn with_if(self, condition: bool, others: Self) -> Self {
        if condition {
            Self(self.0 | others.0)
        } else {
            self
        }
    }

    /// Returns these flags without `others`.
    #[must_use]
    pub fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    /// Decodes the flags. Unknown bits are kept.
    pub fn from_wire(bits: u16) -> Self {
        Self(bits)
    }

    /// Returns the flags' bits on the wire.
    pub fn to_wire(self) -> u16 {
        self.0
    }

    /// Whether all flags of `other` are set.
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// A command of the transmission phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Read a byte range.
    Read,
    /// Write a byte range; its payload follows the request.
    Write,
    /// End the connection once all replies are sent.
    Disconnect,
    /// Make all acknowledged writes durable.
    Flush,
    /// Discard a byte range.
    Trim,
    /// Prefetch a byte range.
    Cache,
    /// Write zeroes without a payload.
    WriteZeroes,
    /// Query the allocation status of a byte range.
    BlockStatus,
    /// Withdrawn from the protocol; not offered.
    Resize,
}

impl Command {
    /// Decodes a command. Returns `None` for an unknown code.
    pub fn from_wire(code: u16) -> Option<Self> {
        Some(match code {
            0 => Self::Read,
            1 => Self::Write,
            2 => Self::Disconnect,
            3 => Self::Flush,
            4 => Self::Trim,
            5 => Self::Cache,
            6 => Self::WriteZeroes,
            7 => Self::BlockStatus,
            8 => Self::Resize,
            _ => return None,
        })
    }

    /// Returns the command's code on the wire.
    pub fn to_wire(self) -> u16 {
        match self {
            Self::Read => 0,
            Self::Write => 1,
            Self::Disconnect => 2,
            Self::Flush => 3,
            Self::Trim => 4,
            Self::Cache => 5,
            Self::WriteZeroes => 6,
            Self::BlockStatus => 7,
            Self::Resize => 8,
        }
    }
}

/// The flags of one command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandFlags(u16);

impl CommandFlags {
    /// No flag.
    pub const NONE: Self = Self(0);
    /// Reply only when this command's data is durable.
    pub const FUA: Self = Self(1 << 0);
    /// Zeroes must be allocated.
    pub const NO_HOLE: Self = Self(1 << 1);
    /// Do not split the reply into several chunks. Structured replies only.
    pub const DF: Self = Self(1 << 2);
    /// Return only one extent. BLOCK_STATUS only.
    pub const REQ_ONE: Self = Self(1 << 3);
    /// Fail WRITE_ZEROES unless it is faster than an ordinary write.
    pub const FAST_ZERO: Self = Self(1 << 4);
    /// The length field is the length of a payload. Extended headers only.
    pub const PAYLOAD_LEN: Self = Self(1 << 5);

    /// Decodes the flags. Unknown bits are kept.
    pub fn from_wire(bits: u16) -> Self {
        Self(bits)
    }

    /// Returns the flags' bits on the wire.
    pub fn to_wire(self) -> u16 {
        self.0
    }

    /// Whether all flags of `other` are set.
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the union with `other`.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns `self` if `condition` holds, or else no flags.
    #[must_use]
    pub fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::NONE }
    }
}

/// The errors that the protocol allows in a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NbdError {
    /// EPERM.
    #[error("operation not permitted (EPERM)")]
    Perm,
    /// EIO.
    #[error("input/output error (EIO)")]
    Io,
    /// ENOMEM.
    #[error("out of memory (ENOMEM)")]
    NoMem,
    /// EINVAL.
    #[error("invalid argument (EINVAL)")]
    Inval,
    /// ENOSPC.
    #[error("no space left (ENOSPC)")]
    NoSpc,
    /// EOVERFLOW.
    #[error("value too large (EOVERFLOW)")]
    Overflow,
    /// ENOTSUP.
    #[error("operation not supported (ENOTSUP)")]
    NotSup,
    /// ESHUTDOWN. This server never sends it, because the kernel's and QEMU's clients pass it to
    /// the application as an I/O error. Closing the connection instead makes both wait, reconnect
    /// and retry the request.
    #[error("server is shutting down (ESHUTDOWN)")]
    Shutdown,
}

impl NbdError {
    /// Decodes an error code. Returns `None` for zero, which means success. An unknown code becomes
    /// EINVAL, as the specification requires of clients.
    pub fn from_wire(code: u32) -> Option<Self> {
        Some(match code {
            0 => return None,
            1 => Self::Perm,
            5 => Self::Io,
            12 => Self::NoMem,
            28 => Self::NoSpc,
            75 => Self::Overflow,
            95 => Self::NotSup,
            108 => Self::Shutdown,
            _ => Self::Inval,
        })
    }

    /// Returns the error's code on the wire.
    pub fn to_wire(self) -> u32 {
        match self {
            Self::Perm => 1,
            Self::Io => 5,
            Self::NoMem => 12,
            Self::Inval => 22,
            Self::NoSpc => 28,
            Self::Overflow => 75,
            Self::NotSup => 95,
            Self::Shutdown => 108,
        }
    }

    /// Maps the `errno` of a failed system call to an NBD error. Errors without an equivalent
    /// become EIO.
    pub fn from_errno(errno: i32) -> Self {
        const EFBIG: i32 = 27;
        const EDQUOT: i32 = 122;
        match errno {
            1 => Self::Perm,
            12 => Self::NoMem,
            22 => Self::Inval,
            28 | EFBIG | EDQUOT => Self::NoSpc,
            75 => Self::Overflow,
            95 => Self::NotSup,
            108 => Self::Shutdown,
            _ => Self::Io,
        }
    }
}

/// The type of a chunk of a structured reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkType {
    /// An empty chunk that ends a reply.
    None,
    /// Part of the data of a READ.
    Data,
    /// Part of a READ that is all zeroes.
    Hole,
    /// Extents of a metadata context.
    BlockStatus,
    /// Extents with 64-bit lengths, for extended headers.
    BlockStatusExt,
    /// The request failed.
    Error,
    /// The request failed at an offset; not used here.
    ErrorOffset,
    /// An unknown chunk type.
    Other(u16),
}

impl ChunkType {
    /// Decodes a chunk type.
    pub fn from_wire(code: u16) -> Self {
        match code {
            0 => Self::None,
            1 => Self::Data,
            2 => Self::Hole,
            5 => Self::BlockStatus,
            6 => Self::BlockStatusExt,
            0x8001 => Self::Error,
            0x8002 => Self::ErrorOffset,
            other => Self::Other(other),
        }
    }

    /// Returns the chunk type's code on the wire.
    pub fn to_wire(self) -> u16 {
        match self {
            Self::None => 0,
            Self::Data => 1,
            Self::Hole => 2,
            Self::BlockStatus => 5,
            Self::BlockStatusExt => 6,
            Self::Error => 0x8001,
            Self::ErrorOffset => 0x8002,
            Self::Other(code) => code,
        }
    }
}

/// The client's identifier of a request. The server returns it unchanged in the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cookie(pub u64);

/// The fields of a request that its reply repeats. Only extended replies include the offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    /// The request's cookie.
    pub cookie: Cookie,
    /// The request's offset.
    pub offset: u64,
}
