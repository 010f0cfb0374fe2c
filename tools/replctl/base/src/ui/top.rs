//! One screen of `replctl top`: turns the nodes' counters into rates, and finds the disk or link
//! that writes wait for. The types are also the JSON output.

#[cfg(test)]
mod tests;

use std::time::Duration;

use repl_cluster::admin::activity::{Counters, Tally, per_second};
use repl_cluster::admin::primary::primary_among;
use repl_cluster::admin::quorums::plain_quorum_of;
use repl_cluster::admin::{Code, Status, Suspended};
use repl_cluster::config::{Config, NodeRole};
use serde::Serialize;

/// A node's latest report and its counters for the interval, or the reason why they are missing.
pub type Measured<'a> = Result<(&'a Status, Counters), String>;

/// The I/O of the cluster in one interval.
#[derive(Debug, Serialize)]
pub struct Top {
    /// The Primary, if its counters are known.
    pub primary: Option<String>,
    pub volumes: Vec<Volume>,
    pub nodes: Vec<DataNode>,
    /// `None` if nothing was written.
    pub(crate) waits_for: Option<Wait>,
}

#[derive(Debug, Serialize)]
pub struct Volume {
    pub name: String,
    pub read: Rate,
    pub write: Rate,
}

#[derive(Debug, Serialize)]
pub struct DataNode {
    pub name: String,
    pub error: Option<String>,
    pub journal: Option<Rate>,
    /// The time from the Primary's acceptance of a write to this node's acknowledgement.
    pub(crate) acknowledgement_ms: Option<f64>,
    pub behind_bytes: Option<u64>,
}

#[derive(Debug, Serialize)]
pub struct Rate {
    pub(crate) requests_per_second: f64,
    pub bytes_per_second: u64,
    /// The mean; `None` if no request has ended.
    pub(crate) latency_ms: Option<f64>,
}

/// The slowest part that a commit needs.
#[derive(Debug, Serialize)]
pub(crate) struct Wait {
    pub part: Part,
    pub node: String,
    pub(crate) latency_ms: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part {
    /// The disk of the node's journal.
    Disk,
    /// The node's stores, which cannot keep up with its journal.
    Stores,
    /// The network from the Primary to the node.
    Link,
    /// The node's disk or link. Without its counters they cannot be told apart.
    Peer,
    /// A majority of the nodes.
    Quorum,
    /// The end of `suspend-io`.
    Hold,
}

pub fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

impl Rate {
    fn new(tally: Tally, interval: &Counters) -> Self {
        Self {
            requests_per_second: (per_second(tally.count, interval.time_ms) * 100.0).round()
                / 100.0,
            bytes_per_second: per_second(tally.bytes, interval.time_ms) as u64,
            latency_ms: tally.mean().map(millis),
        }
    }
}

impl Top {
    /// `measured` has one entry for each node of the config, in its order.
    pub fn new(config: &Config, measured: &[Measured<'_>]) -> Self {
        let primary = primary_among(measured.iter().flatten(), |(report, _)| report);
        let volumes = primary.iter().flat_map(|(_, interval)| {
            interval.volumes.iter().map(|(name, requests)| Volume {
                name: name.clone(),
                read: Rate::new(requests.reads, interval),
                write: Rate::new(requests.writes, interval),
            })
        });
        let nodes = config.nodes.iter().zip(measured);
        let nodes = nodes
            .filter(|(node, _)| node.role == NodeRole::Data)
            .map(|(node, own)| {
                let latency = primary.and_then(|(_, i)| Some(i.peers.get(&node.name)?.latency()));
                let peer = primary.and_then(|(r, _)| r.peers.iter().find(|p| p.name == node.name));
                DataNode {
                    name: node.name.clone(),
                    error: own.as_ref().err().cloned(),
                    journal: own.as_ref().ok().map(|(_, i)| Rate::new(i.journal, i)),
                    acknowledgement_ms: latency.filter(|l| !l.is_zero()).map(millis),
                    behind_bytes: peer.and_then(|peer| peer.behind_bytes),
                }
            });
        Self {
            primary: primary.map(|(report, _)| report.node.clone()),
            volumes: volumes.collect(),
            nodes: nodes.collect(),
            waits_for: primary
                .and_then(|(report, interval)| wait(config, report, interval, measured)),
        }
    }
}

fn wait(
    config: &Config,
    primary: &Status,
    interval: &Counters,
    measured: &[Measured<'_>],
) -> Option<Wait> {
    let stores_lag = |report: &Status, interval: &Counters| {
        let is_slowed = interval.slowed_nanos / 1_000_000 > interval.time_ms / 4;
        is_slowed || report.codes(config).contains(&Code::JournalFull)
    };
    let at_primary = |part| {
        Some(Wait {
            part,
            node: primary.node.clone(),
            latency_ms: None,
        })
    };
    // The lease outlasts the last connection for a moment, and so does a standby's membership.
    let lacks_copies = primary.seq.admitted > primary.seq.committed
        && !plain_quorum_of(primary).copies().is_majority();
    let (node, latency) = match (primary.suspended, interval.awaited(config, primary)) {
        (Suspended::User, _) => return at_primary(Part::Hold),
        // Heartbeats queue behind the writes, so a slow link can also cost the lease. And it keeps
        // the journal full of records that are not committed.
        (_, Some(awaited)) if primary.has(Code::SlowLink) => awaited,
        _ if lacks_copies => return at_primary(Part::Quorum),
        (Suspended::No, _) if stores_lag(primary, interval) => return at_primary(Part::Stores),
        (Suspended::No, awaited) => awaited?,
        _ => return at_primary(Part::Quorum),
    };
    let part = match measured
        .iter()
        .flatten()
        .find(|(report, _)| report.node == node)
    {
        _ if node == primary.node => Part::Disk,
        None => Part::Peer,
        Some((report, own)) if stores_lag(report, own) => Part::Stores,
        Some((report, own)) if is_disk_bound(report, own, latency) => Part::Disk,
        Some(_) => Part::Link,
    };
    Some(Wait {
        part,
        node: node.to_owned(),
        latency_ms: Some(millis(latency)),
    })
}

/// Whether a peer's journal explains the `latency` of its acknowledgements.
fn is_disk_bound(report: &Status, interval: &Counters, latency: Duration) -> bool {
    let is_busy = interval.journal.nanos / 1_000_000 >= interval.time_ms * 3 / 4;
    let is_stuck = interval.journal.count == 0 && report.seq.admitted > report.seq.durable;
    is_busy || is_stuck || interval.disk_latency() >= latency / 2
}
