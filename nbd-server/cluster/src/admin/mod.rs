//! The admin protocol between `replctl` and `repld`, on `RUN_DIR/admin.sock`.
//!
//! Each message is one JSON object on one line of at most [`LINE_BYTES_MAX`]. The client sends a
//! [`Request`] and gets one [`Response`]. For `watch` and `events` it gets a stream of responses
//! until it disconnects. After any answer but an error, the client may send another request on the
//! same connection.
//!
//! Other nodes can be asked for `status` and `watch` ([`remote`]). Data nodes can also move the
//! service ([`service`]).

pub mod activity;
pub mod adjusted;
pub(crate) mod admitted;
pub(crate) mod advice;
pub mod backup;
pub mod catalogue;
pub mod client;
mod client_error;
pub(crate) mod diagnosis;
mod event;
pub mod facts;
pub mod feed;
pub mod file_system;
pub mod finding;
pub mod hardware;
pub mod hello;
pub mod hold;
pub mod last_host;
pub mod lease;
pub(crate) mod line;
pub mod lookup;
pub mod nagios;
pub mod partner;
pub mod paths;
pub mod points;
pub mod primary;
pub mod problem;
pub mod protocol;
pub mod quorums;
pub mod remote;
pub mod remount;
pub(crate) mod repairs;
pub mod repeats;
pub mod room;
pub mod roster;
pub(crate) mod silence;
mod status;
#[cfg(test)]
mod tests;
pub mod undo;
pub mod verdict;
mod verify;
pub mod votes;

pub use advice::Advice;
pub use catalogue::Code;
pub use catalogue::paths as path_faults;
pub use catalogue::points::{explain_undo_fault, undo_findings, undo_kept};
pub use catalogue::rewinds;
pub use catalogue::{backups, faults, load, next_steps};
pub use data_path::channel::{AdminError, ExitCode, UnknownExitCode};
pub use diagnosis::Diagnosis;
pub use event::{Event, EventKind, EventObject, HistoryPart, changes, timestamp};
pub use finding::UnlistedNode;
pub use line::bounded_line;
pub use line::{LineBuffer, LineError};
pub use problem::{Problem, Severity, warnings};
pub use replicator::status::{
    ConnectionState as Connection, DiskState, FindingKind, Health, Membership,
    ReplicationState as Replication, Role, Suspended,
};
pub use silence::{Silence, SilenceKind};
pub use status::{
    IntegrityStatus, JournalStatus, Limits, MemoryStatus, PeerStatus, RestartStatus, SeqStatus,
    Status, VolumeStatus, WriteLeaseStatus, WriterStatus,
};
pub use verdict::Judgement;
pub use verdict::Stopping;
pub use verify::{LostBlocks, VerifyCounts, VerifyFinding, VerifyResult, VerifyRun, VerifyStatus};

use serde::Serialize;

/// The longest line, newline included.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// A data thread that has published no snapshot for this long counts as hung.
pub const HANGS_AFTER_MS: u64 = 5_000;

/// Encodes a message as a line, newline included. Returns `None` if it exceeds [`LINE_BYTES_MAX`].
pub fn to_line<M: Serialize>(message: &M) -> Option<Vec<u8>> {
    let mut line = serde_json::to_vec(message).ok()?;
    line.push(b'\n');
    (line.len() <= LINE_BYTES_MAX).then_some(line)
}
