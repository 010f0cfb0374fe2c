//! The requests and the answers of the admin protocol.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::activity::{Counters, Minute};
use super::adjusted::Line;
use super::facts::Facts;
use super::points::{Closest, Offer, Wanted};
use super::room::{Need, Outlook};
use super::votes::Decision;
use super::{AdminError, Event, ExitCode, Problem, Status};
use crate::manager::admin::inventory::{Inventory, Query};
use crate::manager::admin::service;

/// A request, in the form in which it travels over the socket.
///
/// The daemon does not ask for confirmation. For a request that can lose data, the client must do
/// that first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case", deny_unknown_fields)]
#[allow(clippy::large_enum_variant, reason = "each request is short-lived")]
pub enum Request {
    /// Returns the node's status once, as [`Response::Status`].
    Status,
    /// Streams the node's status, after each change and at least once a second.
    Watch,
    /// Returns [`Response::News`] when the node has changed since the last one on this connection.
    AwaitNews {
        /// The time after which the answer comes without a change.
        limit_ms: u16,
    },
    /// Streams [`Response::Event`]: the present state as `exists` events, then every change.
    Events,
    /// Reads a part of the event history: [`Response::History`].
    History {
        /// Whether to read the older of its two files.
        is_rotated: bool,
        /// 0, or the `next_bytes` of the last part.
        offset_bytes: u64,
    },
    /// Returns [`Response::Facts`].
    Facts {
        /// Whether the observers run first.
        anew: bool,
    },
    /// Like [`Request::Watch`], with [`Response::Facts`] before the first status and after a change.
    Follow {
        /// The longest pause between two statuses while the node is `ok`, in milliseconds.
        period_ms: u64,
    },
    /// Streams [`Response::Service`] for the `auto-failover` of a peer, also while nothing changes.
    FollowService,
    /// Lets both sides shorten the lines that repeat their last one. This request has no answer.
    OmitRepeats,
    /// Returns [`Response::Counters`].
    Counters,
    /// Returns [`Response::LastHour`].
    LastHour,
    /// Returns [`Response::Points`].
    Points,
    /// Returns [`Response::HasPoint`].
    HasPoint {
        /// The point to look for.
        wanted: Wanted,
    },
    /// Returns [`Response::ClosestPoint`].
    ClosestPoint {
        /// The time that the point must precede, in milliseconds since 1970.
        before_ms: u64,
    },
    /// Replaces a bad block of a store with a peer's copy; answers when it can be read again.
    RepairBlock {
        /// The name of the volume.
        volume: String,
        /// The number of the block.
        block: u64,
        /// How long to wait, in milliseconds.
        timeout_ms: u64,
    },
    /// Makes the node Primary; answers when the exports serve.
    Promote {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
        /// Promotes without a majority, on this node's data, and forks the history. This can lose
        /// acknowledged writes.
        #[serde(default)]
        force: bool,
    },
    /// Like an ordinary promotion, but never runs a `[fencing]` handler. For `mount`.
    PromoteToMount {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Makes the node Primary again if its `repld` has ended in that role (protocol W10). For the
    /// holder of a device.
    Resume {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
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
    /// Like [`Request::ConfirmStopped`], for a fence that has ended the process behind one
    /// connection. It is refused if there has been a later connection (F5).
    ConfirmFenced {
        /// The name of the node.
        peer: String,
        /// The `connection` of a [`Partner`](super::partner::Partner).
        connection: String,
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
        /// Whether the operator has confirmed a loss of undo points.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        discard_points: bool,
        /// The peers that the new config need not reach. Versions up to 0.7.0 refuse the key.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        may_lose: Vec<String>,
    },
    /// Reports what [`Request::Adjust`] would do if the config file had this text. Changes nothing.
    PreviewConfig {
        /// The text of the file.
        text: String,
        /// As in [`Request::Adjust`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        may_lose: Vec<String>,
    },
    /// Describes this host for `replctl protect`: [`Response::Inventory`]. Changes nothing.
    Inventory {
        /// The units and accounts to look up.
        query: Query,
    },
    /// Judges this host's room for a command: [`Response::Room`]. Changes nothing.
    Room {
        /// The command's changes on this host.
        need: Need,
    },
    /// Reads the summary that this host's `auto-failover` offers: [`Response::FileSummary`].
    FileSummary {
        /// The length of the parts so far.
        offset_bytes: u64,
    },
    /// Reads this host's record of the service's offer: [`Response::FileSummary`].
    OfferRecord {
        /// The length of the parts so far.
        offset_bytes: u64,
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
    /// Overwrites a block with zeroes, if no reachable node can read it. Any other block stays.
    ZeroLostBlock {
        /// The name of the volume.
        volume: String,
        /// The number of the block.
        block: u64,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Ends the verification that this node runs.
    StopVerify,
    /// Replaces the findings that a program on this host reports about the node.
    SetFindings {
        /// The program's name for this group of findings.
        source: String,
        /// The findings. An empty list clears them.
        findings: Vec<Problem>,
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
    /// Takes a volume's write lease for this node; answers when that is committed.
    TakeLease {
        /// The name of the volume. The empty name selects the only one.
        volume: String,
        /// Ends the lease of another host even if that host still uses it.
        take_over: bool,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Like [`Request::TakeLease`], for a plain connection that stays open (W11).
    AdoptClient {
        /// The name of the volume.
        volume: String,
        /// The end of the connection in `repld`.
        socket_inode: u64,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Ends a write lease; answers when that is committed.
    ReleaseLease {
        /// The export name that claims the lease.
        export: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Names the present state of all volumes; answers when that is committed.
    Mark {
        /// The name for the point.
        name: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Like [`Request::TakeLease`], but the lease refuses all other clients until it is released.
    BeginRewind {
        /// The name of the volume.
        volume: String,
        /// The number of the rewind's lease that the volume must have now, if any.
        replaces: Option<u32>,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Like [`Request::ReleaseLease`], but recorded in the history as the end of a rewind.
    EndRewind {
        /// The export name that claims the lease.
        export: String,
        /// How long to try, in milliseconds.
        timeout_ms: u64,
    },
    /// Replaces the program in place; answers just before the old program stops serving.
    Restart {
        /// How long no other node may be promoted, in milliseconds.
        reservation_ms: u32,
        /// Restarts even if that harms clients.
        force: bool,
    },
    /// Answers when the restart that started this program is complete.
    AwaitRestart,
    /// Decides about a witness's vote; answers when that is durable.
    Decide {
        /// The decision.
        decision: Decision,
    },
    /// Like [`Request::SuspendIo`], but the hold ends by itself.
    LimitedHold {
        /// How long to try, in milliseconds.
        timeout_ms: u64,
        /// How long the hold lasts after the answer, in milliseconds.
        limit_ms: u64,
    },
    /// Like [`Request::ResumeIo`], for one job.
    EndHold {
        /// The id that the job got.
        id: HoldId,
    },
}

impl Request {
    /// Parses a request from its line.
    ///
    /// # Errors
    /// Returns the error to send to the client if the line is not a valid request.
    pub fn read(line: &[u8]) -> Result<Self, AdminError> {
        serde_json::from_slice(line).map_err(|error| {
            let text = format!(
                "cannot read the request; use the same version of replctl and repld: {error}"
            );
            AdminError::new(ExitCode::Failed, text)
        })
    }

    /// Returns the request as a command line, such as `promote --force` or `drop pbx-b`, for the
    /// event history. Returns `None` for queries and for reports of other programs.
    #[must_use]
    pub fn command(&self) -> Option<String> {
        Some(match self {
            Self::Status
            | Self::Watch
            | Self::AwaitNews { .. }
            | Self::Events
            | Self::History { .. }
            | Self::Facts { .. }
            | Self::Follow { .. }
            | Self::FollowService
            | Self::OmitRepeats
            | Self::Counters
            | Self::LastHour
            | Self::Points
            | Self::HasPoint { .. }
            | Self::ClosestPoint { .. }
            | Self::RepairBlock { .. }
            | Self::Adjust { dry_run: true, .. }
            | Self::PreviewConfig { .. }
            | Self::Inventory { .. }
            | Self::Room { .. }
            | Self::FileSummary { .. }
            | Self::OfferRecord { .. }
            | Self::SetFindings { .. }
            | Self::Service { .. }
            | Self::Resume { .. }
            | Self::AdoptClient { .. }
            | Self::AwaitRestart => return None,
            Self::PromoteToMount { .. } => "promote (mount)".to_owned(),
            Self::TakeLease {
                volume, take_over, ..
            } => {
                let option = if *take_over { " --take-over" } else { "" };
                format!("attach {volume}{option}")
            }
            Self::ReleaseLease { export, .. } => {
                format!("detach {}", export.split('@').next().unwrap_or_default())
            }
            Self::Mark { name, .. } => {
                let name = name.parse::<replicator::meta::bookmark::Bookmark>().ok()?;
                format!("mark {}", crate::host::shell::quoted(name.as_str()))
            }
            Self::ZeroLostBlock { volume, block, .. } => {
                format!("verify --zero-lost (block {block} of {volume})")
            }
            Self::BeginRewind { volume, .. } => format!("rewind {volume}"),
            Self::EndRewind { export, .. } => {
                let volume = export.split('@').next().unwrap_or_default();
                format!("rewind {volume} (end)")
            }
            Self::Decide { decision } => decision.verb().to_owned(),
            Self::LimitedHold { limit_ms, .. } => {
                format!("suspend-io --max-hold {}", limit_ms / 1000)
            }
            Self::EndHold { .. } => "resume-io".to_owned(),
            // The other requests have the name of their verb.
            _ => {
                let fields = serde_json::to_value(self).ok()?;
                let text = |key| fields.get(key).and_then(serde_json::Value::as_str);
                let mut words =
                    Vec::from_iter(["verb", "peer", "volume"].into_iter().filter_map(text));
                if fields.get("force") == Some(&true.into()) {
                    words.push("--force");
                }
                words.join(" ")
            }
        })
    }
}

/// An answer of the daemon.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(
    clippy::large_enum_variant,
    reason = "a response is never stored in bulk"
)]
pub enum Response {
    /// The answer to `status` and `watch`.
    Status(Box<Status>),
    /// The answer to `await-news`.
    News {
        /// The time from the request's arrival until just before the status was built.
        waited_ms: u64,
        /// The node's status.
        status: Box<Status>,
        /// The orders and the planned move, without the caller's own report.
        view: service::ServiceView,
    },
    /// The answer to `events`.
    Event(Event),
    /// The answer to `history`, or the reason why the file cannot be read.
    History(Result<super::HistoryPart, String>),
    /// The facts of the node's host.
    Facts(Facts),
    /// The counters of the node's I/O since `repld` started.
    Counters(Counters),
    /// The node's I/O by minute, the current minute first.
    LastHour(Vec<Minute>),
    /// A summary of the node's undo points.
    Points(Offer),
    /// Whether the node has the wanted point.
    HasPoint(bool),
    /// The node's last point before a time, if it has exactly one.
    ClosestPoint(Option<Closest>),
    /// The answer to `service`.
    Service(service::ServiceView),
    /// A command was carried out.
    Done {
        /// Additional information for the operator, for example that the quorum is now lost.
        notice: Option<String>,
        /// The notice of `adjust` as data.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        lines: Vec<Line>,
    },
    /// The answer to `inventory`, or the reason why the host cannot be examined.
    Inventory(Result<Inventory, String>),
    /// The answer to `room`, or the reason why the host cannot be examined.
    Room(Result<Outlook, String>),
    /// The next part of the summary, which is empty at its end.
    FileSummary(Result<String, String>),
    /// The answer to `take-lease`.
    Lease(Lease),
    /// The resource's feature level has no write leases.
    NoLeases {},
    /// The answer to `await-restart`.
    Restarted(Restarted),
    /// The answer to `limited-hold`.
    Held {
        /// The id for `end-hold`.
        id: HoldId,
        /// Warnings for the job.
        notice: Option<String>,
    },
    /// The request was refused, or failed.
    Error(AdminError),
}

impl Response {
    /// A success without a notice.
    pub const DONE: Self = Self::Done {
        notice: None,
        lines: Vec::new(),
    };
}

/// A write lease that was granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The lease's number. Each later lease has a higher one.
    pub number: u32,
    /// The export name that claims the lease: the volume's name, `@`, and opaque text.
    pub export: String,
}

/// A completed restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarted {
    /// The version of the new program.
    pub version: String,
    /// Whether the node was Primary, and is Primary again.
    pub is_primary: bool,
    /// How long the node was out of service, in milliseconds.
    pub pause_ms: u64,
}

/// Identifies one uninterrupted hold. It is random, so no other node or process has the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldId(pub u64);

impl fmt::Display for HoldId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for HoldId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = u64::from_str_radix(text.trim(), 16).map(Self);
        id.map_err(|_| "use the id that replctl suspend-io --max-hold has printed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_verbs_keep_their_lines_and_their_entries_in_the_history() {
        for (line, command) in [
            (
                r#"{"verb":"take-lease","volume":"db","take_over":true,"timeout_ms":1}"#,
                Some("attach db --take-over"),
            ),
            (
                r#"{"verb":"release-lease","export":"db@secret","timeout_ms":1}"#,
                Some("detach db"),
            ),
            (
                r#"{"verb":"restart","reservation_ms":1,"force":true}"#,
                Some("restart --force"),
            ),
            (r#"{"verb":"await-restart"}"#, None),
            (
                r#"{"verb":"decide","decision":"restore-vote"}"#,
                Some("restore-vote"),
            ),
            (
                r#"{"verb":"limited-hold","timeout_ms":1,"limit_ms":9000}"#,
                Some("suspend-io --max-hold 9"),
            ),
            (r#"{"verb":"end-hold","id":7}"#, Some("resume-io")),
        ] {
            let request = Request::read(line.as_bytes()).unwrap();
            assert_eq!(serde_json::to_string(&request).unwrap(), line);
            assert_eq!(request.command().as_deref(), command);
        }
        let released: Response = serde_json::from_str(r#"{"done":{}}"#).unwrap();
        assert_eq!(released, Response::DONE);
    }
}
