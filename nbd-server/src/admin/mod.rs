//! The admin protocol between `replctl` and `repld`, on `RUN_DIR/admin.sock`.
//!
//! Each message is one JSON object on one line of at most [`LINE_BYTES_MAX`]. The client sends a
//! [`Request`] and gets one [`Response`]. For `watch` and `events` it gets a stream of responses
//! until it disconnects. After any answer but an error, the client may send another request on the
//! same connection.
//!
//! Other nodes can be asked for `status` and `watch` ([`remote`]). Data nodes can also move the
//! service ([`service`]).

#[doc(hidden)]
pub mod activity;
#[doc(hidden)]
pub mod adjusted;
pub(crate) mod admitted;
pub(crate) mod advice;
pub(crate) mod backup;
pub(crate) mod catalogue;
pub mod client;
mod client_error;
pub(crate) mod diagnosis;
mod event;
pub(crate) mod facts;
#[doc(hidden)]
pub mod feed;
pub(crate) mod file_system;
pub(crate) mod files;
pub(crate) mod finding;
#[doc(hidden)]
pub mod hardware;
#[doc(hidden)]
pub mod hello;
#[doc(hidden)]
pub mod hold;
#[doc(hidden)]
pub mod impairment;
pub(crate) mod inventory;
pub(crate) mod last_host;
pub mod lease;
mod line;
#[doc(hidden)]
pub mod lookup;
pub(crate) mod offer;
pub(crate) mod partner;
pub(crate) mod paths;
pub(crate) mod placement;
#[doc(hidden)]
pub mod points;
pub(crate) mod primary;
pub(crate) mod problem;
pub(crate) mod protocol;
pub(crate) mod quorums;
pub mod remote;
pub(crate) mod remount;
pub(crate) mod repairs;
pub(crate) mod repeats;
pub(crate) mod room;
pub(crate) mod roster;
pub mod service;
pub(crate) mod silence;
mod status;
#[cfg(test)]
pub(crate) mod tests;
#[doc(hidden)]
pub mod undo;
pub(crate) mod verdict;
mod verify;
#[doc(hidden)]
pub mod votes;

pub(crate) use advice::Advice;
pub use catalogue::Code;
pub(crate) use catalogue::paths as path_faults;
pub(crate) use catalogue::points::{explain_undo_fault, undo_findings, undo_kept};
pub(crate) use catalogue::rewinds;
pub(crate) use catalogue::{backups, faults, load, networks, provider};
pub use data_path::channel::{AdminError, ExitCode, UnknownExitCode};
pub(crate) use diagnosis::Diagnosis;
pub use event::{Event, EventKind, EventObject, changes, timestamp};
pub use finding::{Finding, Report, Severity, UnlistedNode};
pub(crate) use line::bounded_line;
pub use line::{LineBuffer, LineError};
pub use replicator::status::{
    ConnectionState as Connection, DiskState, FindingKind, Health, Membership,
    ReplicationState as Replication, Role, Suspended,
};
pub(crate) use silence::{Silence, SilenceKind};
pub use status::{
    EarlyStatus, IntegrityStatus, JournalStatus, Limits, MemoryStatus, PeerStatus, RestartStatus,
    SeqStatus, Status, VolumeStatus, WriteLeaseStatus, WriterStatus,
};
pub use verdict::Stopping;
pub(crate) use verdict::{Cause, Judgement};
pub use verify::{LostBlocks, VerifyCounts, VerifyFinding, VerifyResult, VerifyRun, VerifyStatus};

pub use crate::compat::admin::{Request, Response, read_request};
pub use crate::compat::verdict::{Answer, Verdict, stopping, verdict, verdict_of_reports};

use serde::Serialize;

/// The longest line, newline included.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// A data thread that has published no snapshot for this long counts as hung.
pub(crate) const HANGS_AFTER_MS: u64 = 5_000;

/// The default time-out of `promote`.
pub const PROMOTE_TIMEOUT_MS_DEFAULT: u64 = 30_000;

/// The default time-out of `suspend-io`.
pub const SUSPEND_TIMEOUT_MS_DEFAULT: u64 = 10_000;

/// Encodes a message as a line, newline included. Returns `None` if it exceeds [`LINE_BYTES_MAX`].
pub fn to_line<M: Serialize>(message: &M) -> Option<Vec<u8>> {
    let mut line = serde_json::to_vec(message).ok()?;
    line.push(b'\n');
    (line.len() <= LINE_BYTES_MAX).then_some(line)
}
