//! The admin protocol between `replctl` and `repld`, on `RUN_DIR/admin.sock`.
//!
//! Each message is one JSON object on one line of at most [`LINE_BYTES_MAX`]. The client sends a
//! [`Request`] and gets one [`Response`]. For `watch` and `events` it gets a stream of responses
//! until it disconnects. After any answer but an error, the client may send another request on the
//! same connection.
//!
//! Other nodes can be asked for `status` and `watch` ([`remote`]). Data nodes can also move the
//! service ([`service`]).

mod advice;
mod catalogue;
pub mod client;
mod diagnosis;
mod event;
pub(crate) mod extension;
mod finding;
#[doc(hidden)]
pub mod hello;
#[doc(hidden)]
pub mod hold;
pub mod lease;
mod line;
pub mod remote;
mod repairs;
pub mod service;
mod silence;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod verdict;
mod verify;
#[doc(hidden)]
pub mod votes;

#[doc(hidden)]
pub use advice::Advice;
pub use catalogue::Code;
pub(crate) use catalogue::faults;
#[doc(hidden)]
pub use diagnosis::Diagnosis;
pub use event::{Event, EventKind, EventObject, changes, timestamp};
pub(crate) use finding::ReportLine;
pub use finding::{Finding, Report, Severity, UnlistedNode};
pub use line::{LineBuffer, LineError};
pub use replicator::status::{
    ConnectionState as Connection, DiskState, FindingKind, Health, Membership,
    ReplicationState as Replication, Role, Suspended,
};
#[doc(hidden)]
pub use silence::{Silence, SilenceKind};
pub use status::{
    EarlyStatus, IntegrityStatus, JournalStatus, Limits, MemoryStatus, PeerStatus, RestartStatus,
    SeqStatus, Status, VolumeStatus, WriteLeaseStatus,
};
pub use verdict::{Answer, Stopping, Verdict, stopping, verdict, verdict_of_reports};
#[doc(hidden)]
pub use verdict::{Cause, Judgement, Reply};
pub use verify::{VerifyCounts, VerifyFinding, VerifyResult, VerifyRun, VerifyStatus};

use serde::{Deserialize, Serialize};

/// The longest line, newline included.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// The default time-out of `promote`.
pub const PROMOTE_TIMEOUT_MS_DEFAULT: u64 = 30_000;

/// The default time-out of `suspend-io`.
pub const SUSPEND_TIMEOUT_MS_DEFAULT: u64 = 10_000;

/// A request, in the form in which it travels over the socket.
///
/// The daemon does not ask for confirmation. For a request that can lose data, the client must do
/// that first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    /// Returns the node's status once, as [`Response::Status`].
    Status,
    /// Streams the node's status, after each change and at least once a second.
    Watch,
    /// Streams [`Response::Event`]: the present state as `exists` events, then every change.
    Events,
    /// Makes the node Primary; answers when the exports serve.
    Promote {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
        /// Promotes without a majority, on this node's data, and forks the history. This can lose
        /// acknowledged writes.
        #[serde(default)]
        force: bool,
    },
    /// Stops serving.
    Demote {
        /// Demotes even while clients are attached.
        #[serde(default)]
        force: bool,
    },
    /// Removes a node from the members and voters; answers when that is committed.
    Drop {
        /// The name of the node.
        peer: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Readmits a dropped node; answers when it counts towards the majority again.
    Return {
        /// The name of the node.
        peer: String,
        /// How long to wait, in milliseconds.
        timeout_ms: u64,
    },
    /// Admits a node with new disks; answers when it counts towards the majority.
    Replace {
        /// The name of the node.
        peer: String,
        /// How long to wait, in milliseconds.
        timeout_ms: u64,
    },
    /// Discards this node's data, so that it is resynced; answers when the data is discarded.
    Invalidate {
        /// How long to wait for the Primary's consent, in milliseconds.
        timeout_ms: u64,
        /// Invalidates even if no Primary is connected.
        #[serde(default)]
        force: bool,
    },
    /// Prevents a node from committing anything more; answers when that is guaranteed, whatever the
    /// node does.
    Fence {
        /// The name of the node.
        peer: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Allows a fenced node to be promoted again; answers when enough voters have agreed.
    Unfence {
        /// The name of the node, which may be this node.
        peer: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Fences the Primary and promotes the node with the best data; answers when that node serves.
    Failover {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Declares that a node is off. The client must be certain: an operator has checked it, or a
    /// fence device has cut its power.
    ConfirmStopped {
        /// The name of the node.
        peer: String,
    },
    /// Changes the size of a volume; answers when this node's clients can use the new size.
    Resize {
        /// The name of the volume.
        volume: String,
        /// The new size in bytes.
        size: u64,
        /// Allows shrinking, which destroys the data past the new end.
        force: bool,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Adds a volume that is in every node's config file; answers when this node's clients can use
    /// it.
    AddVolume {
        /// The name of the volume.
        volume: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Removes a volume with its data; answers when that is committed.
    RemoveVolume {
        /// The name of the volume.
        volume: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Raises the feature level to the highest that all nodes support; answers when that is
    /// committed. Nodes with older versions are refused from then on.
    Upgrade {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Reloads the config file, and applies the changes that need no restart. The notice has one
    /// line for each change.
    Adjust {
        /// Reports the changes without applying them.
        #[serde(default)]
        dry_run: bool,
        /// How long volumes may take to come or to grow, in milliseconds.
        timeout_ms: u64,
    },
    /// Reports what [`Request::Adjust`] would do if the config file had this text. Changes nothing.
    PreviewConfig {
        /// The text of the file.
        text: String,
    },
    /// Holds writes; answers when the stores contain every acknowledged write. They do not change
    /// until the hold ends.
    SuspendIo {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Ends the hold of [`Request::SuspendIo`].
    ResumeIo,
    /// Compares all blocks of all data nodes; answers when that has started. The status shows the
    /// progress and the result.
    Verify {
        /// Repairs the damaged blocks that are found.
        #[serde(default)]
        repair: bool,
        /// The rate limit. With 0, only client I/O limits the rate.
        #[serde(default)]
        bytes_per_second: u64,
    },
    /// Ends the verification that this node runs.
    StopVerify,
    /// Replaces the findings that a program on this host reports about the node.
    SetFindings {
        /// The program's name for this group of findings.
        source: String,
        /// The findings. An empty list clears them.
        findings: Vec<Finding>,
        /// How long they stay unless they are sent again; without it, until `repld` ends.
        #[serde(default)]
        lifetime_ms: Option<u64>,
    },
    /// Reports, shows or moves the service of `[failover]`: [`Response::Service`].
    Service {
        /// The operation.
        request: service::ServiceRequest,
    },
    /// Restores replication with a peer.
    Connect {
        /// The name of the peer.
        peer: String,
    },
    /// Ends replication with a peer.
    Disconnect {
        /// The name of the peer.
        peer: String,
    },
}

impl Request {
    /// Returns the request as a command line, such as `promote --force` or `drop pbx-b`, for the
    /// event history. Returns `None` for queries and for reports of other programs.
    #[must_use]
    pub fn command(&self) -> Option<String> {
        if matches!(
            self,
            Self::Status
                | Self::Watch
                | Self::Events
                | Self::Adjust { dry_run: true, .. }
                | Self::PreviewConfig { .. }
                | Self::SetFindings { .. }
                | Self::Service { .. }
        ) {
            return None;
        }
        let fields = serde_json::to_value(self).ok()?;
        let text = |key| fields.get(key).and_then(serde_json::Value::as_str);
        let mut words: Vec<&str> = ["verb", "peer", "volume"]
            .into_iter()
            .filter_map(text)
            .collect();
        if fields.get("force") == Some(&true.into()) {
            words.push("--force");
        }
        Some(words.join(" "))
    }
}

/// An answer of the daemon.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Response {
    /// The answer to `status` and `watch`.
    Status(Box<Status>),
    /// The answer to `events`.
    Event(Event),
    /// The answer to `service`.
    Service(service::ServiceView),
    /// A command was carried out.
    Done {
        /// Additional information for the operator, for example that the quorum is now lost.
        notice: Option<String>,
    },
    /// The request was refused, or failed.
    Error(AdminError),
}

/// The reason why a request was refused or failed. The data thread, the control thread and the
/// socket all use this type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct AdminError {
    /// The exit code for `replctl`.
    pub code: ExitCode,
    /// The cause and the remedy, on one line.
    pub message: String,
}

/// The longest error message, in bytes. It fits into a line even if JSON escapes every character.
const MESSAGE_BYTES_MAX: usize = 4096;

impl AdminError {
    /// Creates an error. The message may quote a client's input, so control characters are replaced
    /// and an overlong message is truncated.
    pub fn new(code: ExitCode, message: impl Into<String>) -> Self {
        let mut message = message.into().replace(char::is_control, " ");
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
            message.push_str("...");
        }
        Self { code, message }
    }
}

/// Gives a refusal of the core its exit code.
impl From<replicator::io::AdminError> for AdminError {
    fn from(error: replicator::io::AdminError) -> Self {
        use replicator::io::AdminError as Refusal;
        match error {
            Refusal::Failed(text) => Self::new(ExitCode::Failed, text),
            Refusal::NoQuorum(text) => Self::new(ExitCode::NoQuorum, text),
            Refusal::OtherPrimary(text) => Self::new(ExitCode::OtherPrimary, text),
            Refusal::NoData(text) => Self::new(ExitCode::NotUpToDate, text),
        }
    }
}

/// The exit codes of `replctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "u8", try_from = "u8")]
#[repr(u8)]
pub enum ExitCode {
    /// The command succeeded.
    Done = 0,
    /// The command failed; the message has the reason.
    Failed = 1,
    /// Usage or config error.
    Usage = 2,
    /// This node's `repld` cannot be reached.
    Unreachable = 3,
    /// A majority of the voters is unreachable, or did not promise.
    NoQuorum = 10,
    /// Another node is Primary.
    OtherPrimary = 11,
    /// In use: an NBD client is attached.
    InUse = 12,
    /// No access to up-to-date data.
    NotUpToDate = 17,
}

impl ExitCode {
    /// All exit codes.
    pub const ALL: [Self; 8] = [
        Self::Done,
        Self::Failed,
        Self::Usage,
        Self::Unreachable,
        Self::NoQuorum,
        Self::OtherPrimary,
        Self::InUse,
        Self::NotUpToDate,
    ];
}

impl From<ExitCode> for u8 {
    fn from(code: ExitCode) -> Self {
        code as Self
    }
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(u8::from(code))
    }
}

/// A number that is not an exit code of `replctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not an exit code of replctl")]
pub struct UnknownExitCode(u8);

impl TryFrom<u8> for ExitCode {
    type Error = UnknownExitCode;

    fn try_from(code: u8) -> Result<Self, UnknownExitCode> {
        Self::ALL
            .into_iter()
            .find(|known| u8::from(*known) == code)
            .ok_or(UnknownExitCode(code))
    }
}

/// Parses a request from its line.
///
/// # Errors
/// Returns the error to send to the client if the line is not a valid request.
pub fn read_request(line: &[u8]) -> Result<Request, AdminError> {
    serde_json::from_slice(line).map_err(|error| {
        let text =
            format!("cannot read the request; use the same version of replctl and repld: {error}");
        AdminError::new(ExitCode::Failed, text)
    })
}

/// Encodes a message as a line, newline included. Returns `None` if it exceeds [`LINE_BYTES_MAX`].
pub fn to_line<M: Serialize>(message: &M) -> Option<Vec<u8>> {
    let mut line = serde_json::to_vec(message).ok()?;
    line.push(b'\n');
    (line.len() <= LINE_BYTES_MAX).then_some(line)
}
