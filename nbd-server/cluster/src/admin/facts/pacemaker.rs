//! Pacemaker's view of the service, which is every resource that depends on this disk.
//!
//! `replicator-pacemaker@.service` asks Pacemaker's tools, and answers each connection to its
//! socket with the result. Hosts have their names from the config file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::needs::Need;
use crate::admin::{Advice, LINE_BYTES_MAX, Problem};
use crate::host::unix;

/// The time that Pacemaker's tools get for one view.
pub const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The time that `repld` waits for the unit's answer.
pub const ANSWER_LIMIT: Duration = TIME_LIMIT.saturating_add(Duration::from_secs(1));

/// The reason for a missing view. On the wire it is its sentence, which 0.7.0 reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "String", into = "String")]
pub enum NoView {
    /// One of the two times has passed.
    #[error("Pacemaker does not answer in time")]
    Late,
    /// The tools cannot connect.
    #[error("Pacemaker does not run")]
    Stopped,
    /// The configuration lacks this disk.
    #[error("Pacemaker has no resource for this disk")]
    NoResource,
    /// Nothing listens on the socket.
    #[error("its unit replicator-pacemaker@ does not run")]
    NoReporter,
    /// A reason that is only shown.
    #[error("{0}")]
    Other(String),
}

impl From<String> for NoView {
    fn from(text: String) -> Self {
        let known = [
            Self::Late,
            Self::Stopped,
            Self::NoResource,
            Self::NoReporter,
        ];
        let found = known.into_iter().find(|why| why.to_string() == text);
        found.unwrap_or(Self::Other(text))
    }
}

impl From<NoView> for String {
    fn from(why: NoView) -> Self {
        why.to_string()
    }
}

/// What runs now, and what Pacemaker's scheduler would do next.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// Whether the reporting host's partition has Corosync's quorum.
    pub has_quorum: bool,
    /// The version of Pacemaker's configuration and status, which each change raises.
    pub version: [u64; 3],
    /// The host on which Pacemaker has promoted the disk.
    pub promoted: Option<String>,
    /// The resources of the service that do not run on the promoted host.
    pub missing: Vec<String>,
    /// Those of them that run on another host.
    #[serde(default)]
    pub elsewhere: Vec<String>,
    /// Whether the scheduler is about to start all of these.
    pub is_starting: bool,
    /// The effect of each host's shutdown. Empty if nothing runs or is about to.
    pub stops: BTreeMap<String, AfterStop>,
    /// Everything that keeps the service from a host.
    pub obstacles: Vec<Obstacle>,
    /// The software that the disk and the service need on each data host.
    #[serde(default)]
    pub needs: BTreeSet<Need>,
    /// The hosts whose fence always cuts the power, each with Pacemaker's name for it.
    #[serde(default)]
    pub power_fences: BTreeMap<String, String>,
    /// The command that ends the wait, while Corosync waits for the second of two hosts to start.
    #[serde(default)]
    pub end_of_wait: Option<String>,
    /// The faults on the reporting host that the scheduler cannot see. Only the unit looks for them.
    #[serde(default)]
    pub risks: Option<Vec<Problem>>,
}

/// The state of the service after a host has shut down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AfterStop {
    /// The service runs on this host.
    RunsOn(String),
    /// The remaining hosts lack Corosync's quorum, and so lose a resource.
    NoQuorum,
    /// A resource is lost for another reason.
    Ends,
}

/// A state of Pacemaker that keeps the service from one host, or from all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obstacle {
    /// `None` for all hosts.
    pub host: Option<String>,
    /// Who or what ends the state.
    pub kind: Kind,
    /// A sentence, such as `pbx-b is in standby`.
    pub text: String,
    /// The step that ends the state.
    pub step: Advice,
}

/// The kinds of [`Obstacle`]. Older versions cannot read a view with a further kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The admin has stopped a resource.
    Stopped,
    /// A standby, a ban, maintenance, or a setting that only the admin can change.
    Order,
    /// A failure that Pacemaker has on record.
    Failure,
    /// The host is offline or not ready, as during its boot.
    Passing,
    /// Pacemaker could not fence a dead host. A shutdown needs no fence.
    NoFence,
}

/// Returns the socket of `replicator-pacemaker@.service`.
#[must_use]
pub fn socket(run_dir: &Path) -> PathBuf {
    run_dir.join("pacemaker.sock")
}

/// Asks that unit for the present view, and waits up to `limit`.
///
/// # Errors
/// The reason why there is no view.
pub fn ask(run_dir: &Path, limit: Duration) -> Result<View, NoView> {
    let limit = Some(limit);
    let read = || {
        let (stream, mut answer) = (unix::connect(&socket(run_dir), limit)?, Vec::new());
        stream.set_read_timeout(limit)?;
        let mut bounded = stream.take(LINE_BYTES_MAX as u64);
        bounded.read_to_end(&mut answer).map(|_| answer)
    };
    match read() {
        Ok(answer) => serde_json::from_slice(&answer).unwrap_or(Err(NoView::NoReporter)),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(NoView::Late),
        Err(_) => Err(NoView::NoReporter),
    }
}
