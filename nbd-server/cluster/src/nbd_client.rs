//! An NBD client for our own tools and tests.
//!
//! [`Handshake`] and [`Pipeline`] do no I/O and treat the server's bytes as untrusted. They check
//! every length before use, and a reply that matches no request ends the connection. [`Client`]
//! runs them on a socket and keeps any number of requests in flight.

mod blocking;
pub mod claim;
mod handshake;
mod pipeline;
mod uri;

pub use blocking::{Client, Options};
pub use handshake::{ExportDetails, Handshake, HandshakeEvent};
pub use pipeline::{ClientRequest, Completion, Pipeline};
pub use uri::{Endpoint, Uri};

use std::io;

use thiserror::Error;

use repl_nbd::protocol::{NbdError, ReplyCode};

/// An error of the NBD client.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The connection could not be established.
    #[error("cannot connect to the NBD server")]
    Connect(#[source] io::Error),
    /// The server's policy refuses the export at present. A node that is not Primary names the
    /// Primary in the text.
    #[error("refused by the server's policy: {text}")]
    Policy {
        /// The server's message.
        text: String,
    },
    /// The server refused the export with another error than a policy error.
    #[error("refused by the server ({code:?}): {text}")]
    Refused {
        /// The server's error code.
        code: ReplyCode,
        /// The server's message.
        text: String,
    },
    /// The connection ended. Unanswered requests may or may not have been executed.
    #[error("connection to the NBD server lost")]
    Lost(#[source] Option<io::Error>),
    /// The connection was idle for the whole idle timeout. It is still usable, and the caller may
    /// wait again.
    #[error("timed out waiting for the NBD server")]
    TimedOut,
    /// The server sent something that the protocol does not allow.
    #[error("protocol violation by the NBD server: {0}")]
    Protocol(&'static str),
    /// The server answered a request with an error.
    #[error("request failed: {0}")]
    Io(#[from] NbdError),
    /// The caller made a request that the protocol cannot express, or a call that is invalid in
    /// this state.
    #[error("{0}")]
    Usage(&'static str),
}

#[cfg(test)]
mod tests;
