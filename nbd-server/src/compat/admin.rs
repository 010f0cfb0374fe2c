//! The released requests and answers of the admin protocol. They are a subset of the current ones,
//! with the same lines on the socket.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::admin::client::{Client, ClientError};
use crate::admin::{AdminError, Event, ExitCode, Finding, Report, Status, protocol, service};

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
        self.current().ok()?.command()
    }

    pub(crate) fn current(&self) -> serde_json::Result<protocol::Request> {
        serde_json::from_value(serde_json::to_value(self)?)
    }
}

/// An answer of the daemon.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(clippy::large_enum_variant, reason = "the variants are released")]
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

impl Client {
    /// Sends a request. Read the answers with [`Client::next`].
    ///
    /// # Errors
    /// [`ClientError::Broken`] if sending fails. [`ClientError::OtherNode`] if the wrong node is
    /// connected; the request is not sent then.
    pub fn send(&mut self, request: &Request) -> Result<(), ClientError> {
        self.submit(&request.current()?)
    }

    /// Returns the next answer. A `timeout` of `None` waits indefinitely.
    ///
    /// # Errors
    /// Fails if the connection ends, the time-out expires, the answer is malformed, or the wrong
    /// node answers.
    pub fn next(&mut self, timeout: Option<Duration>) -> Result<Response, ClientError> {
        let answer = self.receive(timeout)?;
        self.released(answer)
    }

    /// Sends a request and returns its answer. The time-out depends on the request.
    ///
    /// # Errors
    /// As [`Client::send`] and [`Client::next`].
    pub fn call(&mut self, request: &Request) -> Result<Response, ClientError> {
        let answer = self.request(&request.current()?)?;
        self.released(answer)
    }

    /// Adds the findings to the status that this connection received last.
    #[must_use]
    pub fn report(&self, status: Status) -> Report {
        match self.last_report.as_deref() {
            Some(last) => Report {
                status,
                ..last.clone()
            },
            None => Report::from(status),
        }
    }

    fn released(&mut self, answer: protocol::Response) -> Result<Response, ClientError> {
        Ok(match answer {
            protocol::Response::Status(report) => {
                Response::Status(Box::new(self.last_report.insert(report).status.clone()))
            }
            protocol::Response::Event(event) => Response::Event(event),
            protocol::Response::Service(view) => Response::Service(view),
            protocol::Response::Done { notice, .. } => Response::Done { notice },
            protocol::Response::Error(error) => Response::Error(error),
            // No released request has another answer.
            _ => return Err(ClientError::Closed),
        })
    }
}
