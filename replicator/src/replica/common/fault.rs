//! Errors that a mechanism returns because their consequences reach other mechanisms.

use crate::disk::Failure;
use crate::io::DropReason;
use crate::types::ConnId;

/// An error that the node handles.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// The connection must be closed.
    Disconnect(ConnId, DropReason),
    /// The node must stop serving and replicating until it is restarted.
    Fatal(Failure),
    /// Like `Fatal`, because the Primary's log contradicts what this node holds as committed. That
    /// happens only after a voter was restored from an old copy (S3).
    Conflict(&'static str),
}

impl Fault {
    /// The peer on `conn` broke the protocol.
    pub(crate) fn protocol(conn: ConnId, violation: &'static str) -> Self {
        Self::Disconnect(conn, DropReason::Protocol(violation))
    }

    /// The node cannot continue, although no disk operation failed.
    pub(crate) fn fatal(what: &'static str) -> Self {
        Self::Fatal(Failure { what, error: None })
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        Self::Fatal(failure)
    }
}
