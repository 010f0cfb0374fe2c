//! The messages about the service's *offer*: its ports, certificates, trunks and modules.
//! `auto-failover` records and compares the offer, and `repld` only relays these messages.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::admin::Problem;
use crate::config::Node;

/// Returns the file with this host's copy of the record.
#[must_use]
pub fn record_path(node: &Node) -> PathBuf {
    node.data_dir.join("offer.json")
}

/// Returns the file that exists while a drill's failure on this host has no known repair. A lost
/// item needs no such file, because the record has it.
#[must_use]
pub fn failure_path(node: &Node) -> PathBuf {
    node.data_dir.join("failed-drill")
}

/// The part of a `ServiceReport` about the offer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OfferReport {
    /// The version of the file at [`record_path`]. A host fetches a greater one from its peer.
    pub version: u64,
    /// The results of the last drills.
    pub drills: Drills,
    /// `None` from a version that does not report it.
    pub standing: Option<Standing>,
    /// Whether the tests of the present run have found a port of the phones to be lost.
    pub lacks_phone_port: bool,
    /// The findings about the present run, or else about the last one on this host.
    pub findings: Vec<Problem>,
    /// `None` unless the service works on this host, and no comparison is in progress.
    pub outcome: Option<Outcome>,
    /// The id of the last [`Task`] that this report reflects.
    pub done_task: Option<u64>,
    /// The test packets that the active host waits for.
    pub wanted_knocks: Option<Knocks>,
    /// The test packets that a standby has sent for that request.
    pub sent_knocks: Option<Knocks>,
}

impl OfferReport {
    /// Returns the parts on which the `auto-failover` of another host acts.
    pub(crate) fn for_peers(self) -> Self {
        Self {
            findings: Vec::new(),
            outcome: None,
            ..self
        }
    }
}

/// The result of the service's last run on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Standing {
    /// No fault is known.
    Clear,
    /// The run lacked a port of the phones.
    LackedPhonePort,
    /// The host had failed before the present run, which lacks a port of the phones.
    FailsAgain,
    /// The run had another fault. A value of a later version is read as this one.
    #[serde(other)]
    Failed,
}

/// The extent of a finished comparison.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// The working items in words, such as `3 ports and 1 trunk`.
    pub working: String,
    /// A sentence for each part that could not be compared.
    pub gaps: Vec<String>,
}

/// The Unix times at which drills have ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Drills {
    /// The last drill that passed.
    pub passed_at: Option<u64>,
    /// The last drill that failed.
    pub failed_at: Option<u64>,
}

/// The transport protocol of a [`Port`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// UDP.
    Udp,
    /// TCP, with or without TLS.
    Tcp,
}

/// One port at one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    /// The address and the port's number.
    pub at: SocketAddr,
    /// The protocol.
    pub transport: Transport,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.transport {
            Transport::Udp => write!(f, "UDP port {}", self.at),
            Transport::Tcp => write!(f, "TCP port {}", self.at),
        }
    }
}

/// One round of test packets from a standby to the active host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Knocks {
    /// The source port of each packet, which also identifies the round.
    pub source_port: u16,
    /// The destinations.
    pub ports: Vec<Port>,
}

/// A command's request to the `auto-failover` of one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// Differs from the id of the previous task.
    pub id: u64,
    /// The request.
    pub work: Work,
}

/// The kinds of [`Task`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Work {
    /// Tests every item again.
    Record,
    /// Accepts the reported losses on this host.
    Accept,
    /// Accepts the recorded losses of all other hosts.
    AcceptStandbys,
    /// Shortens the wait for the phones' ports in the present run, for a drill.
    Hurry,
    /// Records that this host has passed its part of a drill.
    NotePassedVisit,
    /// Records that this host has failed its part of a drill, for another reason than a lost item.
    NoteFailedVisit,
    /// Records that a drill has just passed.
    NotePassedDrill,
    /// Records that a drill has just failed.
    NoteFailedDrill,
    /// The request of a later version, which is ignored.
    #[serde(other)]
    Unknown,
}
