//! The NBD protocol without I/O: bytes in, requests out.
//!
//! [`Session`] is the server's side of one connection, from the greeting to the last request. It
//! owns no socket, clock or thread and never blocks. It does not see the payload of an accepted
//! WRITE, which the socket's owner reads from the stream. All validation of client input happens
//! here, so every [`Request`] lies within its export.
//!
//! | module | contents |
//! |---|---|
//! | [`protocol`] | constants and codes |
//! | [`wire`] | fixed-size structures |
//! | [`exports`] | the exports, and whether they may be opened |
//! | [`session`] | the phases of a connection |
//! | [`negotiation`] | options: the fixed newstyle handshake |
//! | [`transmission`] | parsing and validation of requests |
//! | [`reply`] | simple and structured replies |
//!
//! The server supports:
//!
//! - Options: EXPORT_NAME, ABORT, LIST, STARTTLS (if the socket's owner provides TLS), INFO, GO,
//!   STRUCTURED_REPLY, EXTENDED_HEADERS, and LIST_META_CONTEXT and SET_META_CONTEXT with
//!   `base:allocation`.
//! - Commands: READ with DF, WRITE, DISC, FLUSH, TRIM, CACHE, WRITE_ZEROES with NO_HOLE and
//!   FAST_ZERO, and BLOCK_STATUS with REQ_ONE and a payload. Every command accepts FUA.
//! - Several connections to one export, and read-only exports.

pub mod exports;
pub mod negotiation;
pub mod protocol;
pub mod reply;
pub mod session;
mod terms;
#[cfg(test)]
mod testing;
pub mod transmission;
pub mod wire;

pub use exports::{Export, ExportIndex, ExportTable, ExportTableError};
pub use negotiation::{CloseReason, NegotiationEvent};
pub use protocol::{Cookie, Echo, NbdError};
pub use reply::{EXTENTS_MAX, Extent, Extents, HEAD_BYTES_MAX, Head};
pub use session::{Headers, Limits, Session, Terms};
pub use transmission::{FatalReason, Op, Request, TransmissionEvent};
pub use wire::{SIMPLE_REPLY_BYTES, simple_reply};
