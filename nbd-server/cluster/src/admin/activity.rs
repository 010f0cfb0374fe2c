//! A node's I/O in numbers: the counters behind `replctl top`, and the last hour for the charts.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::quorums::quorum_of_status;
use super::{Role, Status};
use crate::config::{Ack, Config};

/// The number of minutes that `repld` remembers.
pub const MINUTES: usize = 60;
/// A batch that is pending for less is ordinary jitter, and says less than the mean.
const JITTER: Duration = Duration::from_millis(250);

/// The completed operations of one kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    /// The number of operations.
    pub count: u64,
    /// The sum of their sizes.
    pub bytes: u64,
    /// The sum of their durations.
    pub nanos: u64,
}

impl Tally {
    /// Returns the mean duration, or `None` without operations.
    #[must_use]
    pub fn mean(self) -> Option<Duration> {
        self.nanos.checked_div(self.count).map(Duration::from_nanos)
    }

    /// Returns the operations of both tallies.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    fn since(self, before: Self) -> Self {
        self.combine(before, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            count: operation(self.count, other.count),
            bytes: operation(self.bytes, other.bytes),
            nanos: operation(self.nanos, other.nanos),
        }
    }
}

/// The answered requests of clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// The reads.
    pub reads: Tally,
    /// The writes. A trim or write-zeroes request counts as a write of no bytes.
    pub writes: Tally,
}

impl Requests {
    /// Returns the requests of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            reads: self.reads.plus(other.reads),
            writes: self.writes.plus(other.writes),
        }
    }
}

/// The Primary's replication to one peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Acknowledgements {
    /// The timed batches that the peer has acknowledged. Their bytes are not counted.
    pub done: Tally,
    /// The age of the oldest batch that the peer has not acknowledged.
    pub pending_nanos: u64,
}

impl Acknowledgements {
    /// Returns how long a batch takes. A pending one counts, because it may outlast the interval.
    #[must_use]
    pub fn latency(self) -> Duration {
        let pending = Duration::from_nanos(self.pending_nanos);
        match self.done.mean() {
            Some(mean) if pending < JITTER => mean,
            mean => mean.unwrap_or_default().max(pending),
        }
    }
}

/// The counters of one `repld`, since its start or [for an interval](Counters::since).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    /// The time since the host booted, or the length of the interval.
    pub time_ms: u64,
    /// The requests, by volume.
    pub volumes: BTreeMap<String, Requests>,
    /// The writes to this node's journal.
    pub journal: Tally,
    /// The age of the oldest pending disk operation, once it counts as hung.
    pub disk_silent_nanos: u64,
    /// The time for which some writes had to wait, so that the stores could follow the journal.
    pub slowed_nanos: u64,
    /// The acknowledgements, by peer.
    pub peers: BTreeMap<String, Acknowledgements>,
}

impl Counters {
    /// Returns the counters for the interval since `before`, which the same process has reported.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let mut interval = self.clone();
        interval.time_ms = self.time_ms.saturating_sub(before.time_ms);
        interval.journal = self.journal.since(before.journal);
        interval.slowed_nanos = self.slowed_nanos.saturating_sub(before.slowed_nanos);
        for (name, now) in &mut interval.volumes {
            // A new volume may have inherited the meters of a removed one.
            let before = *before.volumes.get(name).unwrap_or(now);
            now.reads = now.reads.since(before.reads);
            now.writes = now.writes.since(before.writes);
        }
        for (name, now) in &mut interval.peers {
            now.done = now.done.since(before.peers.get(name).unwrap_or(now).done);
        }
        interval
    }

    /// Returns the requests to all volumes.
    #[must_use]
    pub fn requests(&self) -> Requests {
        let volumes = self.volumes.values().copied();
        volumes.fold(Requests::default(), Requests::plus)
    }

    /// Returns how long a journal write takes, or how long a disk has hung.
    #[must_use]
    pub fn disk_latency(&self) -> Duration {
        let silent = Duration::from_nanos(self.disk_silent_nanos);
        self.journal.mean().unwrap_or_default().max(silent)
    }

    /// Returns the node whose copy completes a commit, and how long that copy takes. A slower copy
    /// that no commit needs is passed over. Returns `None` unless `status` is a Primary's, and
    /// writes were in progress in this interval.
    #[must_use]
    pub fn awaited<'a>(&self, config: &Config, status: &'a Status) -> Option<(&'a str, Duration)> {
        let quorum = quorum_of_status(status);
        let mut copies = vec![(status.node.as_str(), self.disk_latency())];
        for peer in &status.peers {
            if quorum.has_copy(&peer.name) && peer.sync_left_bytes.is_none() {
                copies.push((&peer.name, self.peers.get(&peer.name)?.latency()));
            }
        }
        copies.sort_by_key(|(_, latency)| *latency);
        let last = match config.policy.ack {
            Ack::Majority => copies.get(quorum.copies().needed() - 1),
            Ack::All => copies.last(),
        };
        last.copied()
            .filter(|(_, latency)| status.role == Role::Primary && !latency.is_zero())
    }
}

/// One minute of a node's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Minute {
    /// The time for which the node was Primary. Version 0.7.0 counts the time in any role.
    pub time_ms: u64,
    /// The requests to all volumes.
    pub requests: Requests,
    /// The highest use of a mounted volume; `None` if none was mounted.
    pub used_percent: Option<u8>,
}

/// Converts an amount in `time_ms` to an amount per second.
#[must_use]
pub fn per_second(amount: u64, time_ms: u64) -> f64 {
    amount as f64 * 1000.0 / time_ms.max(1) as f64
}
