//! The admin protocol: what `replctl` and `repld` say to each other over `RUN_DIR/admin.sock`.
//!
//! One JSON object per line each way, a line at most [`LINE_BYTES_MAX`]. The client sends one [`Request`]; it is
//! answered by one [`Response`], or for `watch` and `events` by one after the other until the client hangs up.
//! After an answer that is not an error the client may send its next request on the same connection.
//!
//! Other nodes can be asked for `status` and `watch` ([`remote`]). Data nodes can also move the
//! service ([`service`]).

mod catalogue;
pub mod client;
mod event;
mod finding;
mod line;
pub mod remote;
pub mod service;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod verdict;
mod verify;

pub use catalogue::Code;
pub(crate) use catalogue::faults;
pub use event::{Event, EventKind, EventObject, changes, timestamp};
pub(crate) use finding::ReportLine;
pub use finding::{Finding, Report, Severity, UnlistedNode};
pub use line::{LineBuffer, LineError};
pub use replicator::status::{
    ConnectionState as Connection, DiskState, FindingKind, Health, Membership,
    ReplicationState as Replication, Role, Suspended,
};
pub use status::{
    EarlyStatus, IntegrityStatus, JournalStatus, Limits, MemoryStatus, PeerStatus, SeqStatus,
    Status, VolumeStatus,
};
pub use verdict::{Answer, Verdict, verdict, verdict_of_reports};
pub use verify::{VerifyCounts, VerifyFinding, VerifyResult, VerifyRun, VerifyStatus};

use serde::{Deserialize, Serialize};

/// The longest line, newline included.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// How long `promote` tries where nothing is said.
pub const PROMOTE_TIMEOUT_MS_DEFAULT: u64 = 30_000;

/// How long `suspend-io` tries where nothing is said.
pub const SUSPEND_TIMEOUT_MS_DEFAULT: u64 = 10_000;

/// What a client asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    /// The node's view, once: [`Response::Status`].
    Status,
    /// The node's view, at each change and each second.
    Watch,
    /// The present state as `exists` events, then every change: [`Response::Event`].
    Events,
    /// Makes the node Primary; answers when the exports serve.
    Promote {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
        /// Alone, with the data that is here, in a history of its own. Whoever asks has made sure that it is meant.
        #[serde(default)]
        force: bool,
    },
    /// Stops serving.
    Demote {
        /// Also while clients are attached.
        #[serde(default)]
        force: bool,
    },
    /// Takes a node out of members and voters; answers when that is committed.
    Drop {
        /// Its name.
        peer: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Takes a node that was dropped back; answers when it counts.
    Return {
        /// Its name.
        peer: String,
        /// How long to wait, in milliseconds.
        timeout_ms: u64,
    },
    /// Admits a node with new disks; answers when it counts. Whoever asks has made sure that it is meant.
    Replace {
        /// Its name.
        peer: String,
        /// How long to wait, in milliseconds.
        timeout_ms: u64,
    },
    /// Gives this node's data up and fetches it anew; answers when it is given up. Whoever asks has made sure that it is meant.
    Invalidate {
        /// How long to wait for the Primary's consent, in milliseconds.
        timeout_ms: u64,
        /// Also where no Primary is connected.
        #[serde(default)]
        force: bool,
    },
    /// Makes sure that a node commits nothing more; answers when it does not, whatever it does itself.
    Fence {
        /// Its name.
        peer: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Lets a node that was fenced be promoted again; answers when enough voters do.
    Unfence {
        /// Its name; this node's too.
        peer: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Fences the Primary and promotes the node with the best data; answers when that one serves.
    Failover {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Somebody answers for it that a node is off: an operator, or a fence that cut its power. Whoever asks has made sure of it.
    ConfirmStopped {
        /// Its name.
        peer: String,
    },
    /// Gives a volume another size; answers when clients of this node can have it. Who makes one smaller has made sure that it is
    /// meant.
    Resize {
        /// Its name.
        volume: String,
        /// Its size in bytes.
        size: u64,
        /// Whether it may get smaller.
        force: bool,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Adds a volume that the config file of every node has; answers when clients of this node can have it.
    AddVolume {
        /// Its name.
        volume: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Removes a volume; answers when that is committed. Who asks has made sure that it is meant.
    RemoveVolume {
        /// Its name.
        volume: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Lets the resource use what all its nodes know; answers when that is committed. Older versions are refused from then on.
    Upgrade {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Takes up what was changed in the config file, as far as that can be done without a restart. The notice says what
    /// came of it, a line each.
    Adjust {
        /// Only say what that would be.
        #[serde(default)]
        dry_run: bool,
        /// How long volumes may take to come or to grow, in milliseconds.
        timeout_ms: u64,
    },
    /// Says what [`Request::Adjust`] would do if the config file had this text. Changes nothing.
    PreviewConfig {
        /// The text of the file.
        text: String,
    },
    /// Holds writes; answers when the stores are the image, and stay so.
    SuspendIo {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Lets writes go on.
    ResumeIo,
    /// Reads all blocks of all data nodes and compares them; answers when it has begun, the rest is in the status.
    Verify {
        /// Mend what is found.
        #[serde(default)]
        repair: bool,
        /// How fast at most; 0 for as fast as clients leave room for.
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
        /// Its name.
        peer: String,
    },
    /// Ends replication with a peer.
    Disconnect {
        /// Its name.
        peer: String,
    },
}

impl Request {
    /// What changes something, as it is typed: `promote --force`, `drop pbx-b`. `None` of a question.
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

/// What the daemon answers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Response {
    /// To `status` and `watch`.
    Status(Box<Status>),
    /// To `events`.
    Event(Event),
    /// To `service`.
    Service(service::ServiceView),
    /// A command was carried out.
    Done {
        /// What the operator should know besides, for example that the quorum is lost now.
        notice: Option<String>,
    },
    /// It was refused, or failed.
    Error(AdminError),
}

/// Why something was refused, or failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct AdminError {
    /// What `replctl` exits with.
    pub code: ExitCode,
    /// One line: what is wrong and what to do.
    pub message: String,
}

/// The longest message of an error, in bytes: whatever it is made of, it fits into a line.
const MESSAGE_BYTES_MAX: usize = 4096;

impl AdminError {
    /// An error with its code. The message may have words in it that somebody sent: it is made one line, and cut if it is far too long.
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
    /// Done.
    Done = 0,
    /// Failed; the message says why.
    Failed = 1,
    /// Usage or config error.
    Usage = 2,
    /// `repld` of this node can not be reached.
    Unreachable = 3,
    /// No quorum: a majority of voters can not be reached, or did not promise.
    NoQuorum = 10,
    /// Another node is Primary.
    OtherPrimary = 11,
    /// In use: an NBD client is attached.
    InUse = 12,
    /// No access to up-to-date data.
    NotUpToDate = 17,
}

impl ExitCode {
    /// Every code.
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

/// A number that is no exit code of `replctl`.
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

/// Reads a request from its line.
///
/// # Errors
/// What the client is to be told.
pub fn read_request(line: &[u8]) -> Result<Request, AdminError> {
    serde_json::from_slice(line).map_err(|error| {
        let text =
            format!("cannot read the request; use the same version of replctl and repld: {error}");
        AdminError::new(ExitCode::Failed, text)
    })
}

/// A message as a line, newline included; `None` if it would be too long.
pub fn to_line<M: Serialize>(message: &M) -> Option<Vec<u8>> {
    let mut line = serde_json::to_vec(message).ok()?;
    line.push(b'\n');
    (line.len() <= LINE_BYTES_MAX).then_some(line)
}
