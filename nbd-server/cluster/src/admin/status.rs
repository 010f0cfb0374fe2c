//! The JSON of `status --json`: the keys of the contract, and some additional ones.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Problem;
use super::backup::BackupStatus;
use super::facts::{Facts, Topic};
use super::file_system::FileSystem;
use super::finding::{ServiceState, UnlistedNode};
use super::paths::PathStatus;
use super::undo::UndoStatus;
use super::votes::Votes;
use super::{Code, Diagnosis};
use super::{
    Connection, DiskState, Health, Membership, Replication, Role, Suspended, VerifyStatus,
};
use crate::manager::admin::service::Phase;

/// A node's view of the resource. Every key is always present, and null if its value is unknown.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Status {
    /// The resource's name.
    pub resource: String,
    /// The node that answers.
    pub node: String,
    /// The node's role.
    pub role: Role,
    /// Whether the node counts towards the majority; null if unknown.
    pub membership: Option<Membership>,
    /// Whether the node is fenced, which bars it from promotion; null if unknown.
    #[serde(default)]
    pub fenced: Option<bool>,
    /// The newest epoch known to have had a Primary; 0 before the first promotion.
    pub epoch: u64,
    /// The name of the Primary, if this node is in contact with one.
    pub primary: Option<String>,
    /// Whether a majority of voters is reached.
    pub quorum: Option<bool>,
    /// Why I/O is held.
    pub suspended: Suspended,
    /// The node's overall health.
    pub health: Health,
    /// The reason why the health is not `ok`; otherwise empty.
    pub health_reason: String,
    /// Advice for the operator that does not lower the health; empty if there is none.
    #[serde(default)]
    pub notice: String,
    /// The positions in the log.
    pub seq: SeqStatus,
    /// The volumes, sorted by name.
    pub volumes: Vec<VolumeStatus>,
    /// The other nodes, sorted by name.
    pub peers: Vec<PeerStatus>,
    /// The version of `repld`.
    pub version: String,
    /// The resource's feature level, which `replctl upgrade` raises; null if unknown.
    #[serde(default)]
    pub feature_level: Option<u16>,
    /// Whether the data path's memory is locked.
    pub memory_locked: Option<bool>,
    /// The time since the data thread last published a snapshot, in milliseconds.
    pub last_progress_ms: Option<u64>,
    /// The remaining lease time in milliseconds; null if unknown. On a Primary this is its own
    /// lease. On another node it is the lease that the node has granted to a Primary.
    #[serde(default)]
    pub lease_left_ms: Option<u64>,
    /// Whether a store is foreign, that is, not the one that this node wrote; null if unknown. The
    /// node then writes to none of its stores.
    #[serde(default)]
    pub strange_stores: Option<bool>,
    /// Whether a resync is waiting for disk space; null if unknown.
    #[serde(default)]
    pub resync_lacks_room: Option<bool>,
    /// When the configured certificates expire, in Unix seconds; null if the node generates its
    /// own.
    #[serde(default)]
    pub certificate_ends: Option<u64>,
    /// Always null. Scripts for 0.7.0 read this key.
    #[serde(skip_deserializing)]
    pub early: (),
    /// The bounded resources and their usage.
    pub limits: Limits,
    /// The counts of damaged blocks since the start.
    #[serde(default)]
    pub integrity: IntegrityStatus,
    /// The running verification and the result of the last one.
    #[serde(default)]
    pub verify: VerifyStatus,
    /// The findings, the worst first. A node of version 0.1 reports none.
    #[serde(default)]
    pub findings: Vec<Problem>,
    /// Nodes that were removed from the config file without `replctl drop`.
    #[serde(default)]
    pub unlisted_nodes: Vec<UnlistedNode>,
    /// The write leases that are in force, sorted by volume.
    #[serde(default)]
    pub write_leases: Vec<WriteLeaseStatus>,
    /// The writers of the volumes that this node serves, sorted by volume.
    #[serde(default)]
    pub writers: Vec<WriterStatus>,
    /// The file systems that are mounted from the volumes on this host. Null from `repl-witness`,
    /// and from a version that has neither them nor the requests `counters` and `last-hour`.
    #[serde(default)]
    pub file_systems: Option<Vec<FileSystem>>,
    /// The undo file. Null from `repl-witness`, and from a version without undo.
    #[serde(default)]
    pub undo: Option<UndoStatus>,
    /// The reservation for a restart of this node or another one; null if there is none.
    #[serde(default)]
    pub restart: Option<RestartStatus>,
    /// When this program started, in milliseconds since the host booted. A restart in place changes
    /// it. Null from a version without write leases.
    #[serde(default)]
    pub started_ms: Option<u64>,
    /// The state of the service. Null from a witness, and from a version without maintenance.
    #[serde(default)]
    pub service: Option<ServiceState>,
    /// The results of backups. Null without `[backup]`, and from a witness.
    #[serde(default)]
    pub backup: Option<BackupStatus>,
    /// The reasons why votes do not count.
    #[serde(default)]
    pub votes: Votes,
    /// The codes behind the health reason. Null from a version that has only the text.
    #[serde(default)]
    pub diagnosis: Option<Diagnosis>,
    /// For how long frames from a majority have arrived without a gap, in milliseconds; 0 during a
    /// gap. Null from a version that does not measure this.
    #[serde(default)]
    pub majority_contact_ms: Option<u64>,
    /// The paths to the peers that have several addresses.
    #[serde(default)]
    pub paths: Vec<PathStatus>,
    /// The name of the data thread's engine. Null from `repl-witness`, and from a version that has
    /// only io_uring.
    #[serde(default)]
    pub io_engine: Option<String>,
    /// The facts of the node's host, if they were asked for. They travel in a message of their own.
    #[serde(skip)]
    pub facts: Option<Facts>,
}

impl Status {
    /// The leases that lock volumes for an unfinished rewind.
    pub fn rewinds(&self) -> impl Iterator<Item = &WriteLeaseStatus> {
        self.write_leases.iter().filter(|lease| lease.rewinding)
    }

    /// Whether the node pushes its facts and the state of its service. `repl-witness` does not.
    #[must_use]
    pub fn can_push(&self) -> bool {
        self.diagnosis.as_ref().is_some_and(|codes| codes.can_push)
    }

    /// Returns a fact of the node's host, unless it is unknown or was not asked for.
    pub fn fact<T: DeserializeOwned>(&self, topic: &Topic<T>) -> Option<T> {
        self.facts.as_ref()?.get(topic).ok()
    }

    /// Whether the facts show that the node's host is not set up for a `[service]`.
    #[must_use]
    pub fn is_unprotected(&self) -> bool {
        let file = self.fact(&super::facts::topics::CONFIG_FILE);
        file.is_some_and(|file| file.storage_digest.is_none())
    }

    /// The state of the service on the node's host. `None` if no `auto-failover` reports there.
    pub fn phase(&self) -> Option<Phase> {
        self.service.as_ref()?.phase
    }

    /// Whether there is a finding with this code.
    #[must_use]
    pub fn has(&self, code: Code) -> bool {
        self.findings.iter().any(|own| own.is(code))
    }

    /// Returns the volume of an export. The empty name refers to the only volume.
    pub(crate) fn export(&self, name: &str) -> Option<&VolumeStatus> {
        (self.volumes.iter()).find(|volume| name.is_empty() || volume.name == name)
    }

    /// Whether the node has a connection to the peer `name`.
    pub fn reaches(&self, name: &str) -> bool {
        let mut peers = self.peers.iter();
        peers.any(|peer| peer.name == name && peer.connection == Connection::Connected)
    }
}

/// A volume's write lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteLeaseStatus {
    /// The volume's name.
    pub volume: String,
    /// The lease's number.
    pub number: u32,
    /// The node whose host took the lease; null if that node is not in the config file.
    pub owner: Option<String>,
    /// Whether the owner is connected; null on a node that serves no clients.
    pub connected: Option<bool>,
    /// The committed record for the owner's next claim; null unless this node is Primary and has
    /// served the owner in its term.
    #[serde(default)]
    pub known_record: Option<super::lease::KnownRecord>,
    /// Whether the lease belongs to an unfinished rewind, so that other clients are refused.
    #[serde(default)]
    pub rewinding: bool,
    /// Whether this node has the data to finish that rewind; null until it has looked.
    #[serde(default)]
    pub can_finish: Option<bool>,
}

/// The one client that may write to a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterStatus {
    /// The volume's name.
    pub volume: String,
    /// The writer, in words.
    pub writer: String,
    /// A client that is read-only because of the writer, or was so in the last ten minutes.
    pub read_only_client: Option<String>,
}

/// A reservation for a restart, which keeps this node from voting for any other node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartStatus {
    /// The node that restarts.
    pub node: String,
    /// The time until the reservation runs out, in milliseconds.
    pub left_ms: u64,
}

/// The counts of damaged blocks in the stores since the start; null if unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct IntegrityStatus {
    /// Blocks that did not match their checksum.
    pub bad_blocks: Option<u64>,
    /// Bad blocks that were rewritten from an intact copy.
    pub repaired_blocks: Option<u64>,
    /// Bad blocks of which no node had an intact copy, since a verification last found none.
    pub lost_blocks: Option<u64>,
    /// Pages of the checksum table that could not be read.
    pub sums_pages_lost: Option<u32>,
}

/// Positions in the log, as sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SeqStatus {
    /// The newest record that this node has admitted.
    pub admitted: Option<u64>,
    /// The newest record that is durable on this node.
    pub durable: Option<u64>,
    /// The newest record that is known to be committed.
    pub committed: Option<u64>,
    /// The newest record that is in the stores.
    pub applied: Option<u64>,
    /// How long the oldest committed record has waited to be applied, in milliseconds; 0 if none
    /// waits.
    pub unapplied_ms: Option<u64>,
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    /// The volume's slot in the volume table, which indexes the meters.
    #[serde(skip)]
    pub id: usize,
    /// The volume's name.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// The state of this node's copy.
    pub disk_state: DiskState,
    /// NBD connections in transmission.
    pub nbd_clients: Option<u32>,
    /// Whether the export is read-only; null if unknown.
    #[serde(default)]
    pub read_only: Option<bool>,
    /// The NBD URI for clients on this host.
    pub uri: String,
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The peer's name.
    pub name: String,
    /// The peer's role.
    pub role: Role,
    /// The state of the connection.
    pub connection: Connection,
    /// The replication activity on the connection.
    pub replication: Replication,
    /// The state of the peer's copy.
    pub disk_state: DiskState,
    /// Whether the peer counts towards the majority; null if unknown.
    pub membership: Option<Membership>,
    /// Whether this node has the peer recorded as fenced; null if unknown.
    #[serde(default)]
    pub fenced: Option<bool>,
    /// The highest feature level that the peer supports; null if unknown.
    #[serde(default)]
    pub feature_level: Option<u16>,
    /// The newest record that is known to be durable in the peer's journal.
    pub durable_seq: Option<u64>,
    /// The newest record that is known to be in the peer's stores. Only a Primary has this.
    pub applied_seq: Option<u64>,
    /// The journal bytes that the peer lacks.
    pub behind_bytes: Option<u64>,
    /// The progress of the peer's resync or catch-up.
    pub sync_percent: Option<f64>,
    /// The bytes that a resync with this peer still has to compare or transfer.
    #[serde(default)]
    pub sync_left_bytes: Option<u64>,
    /// The rate of that resync.
    #[serde(default)]
    pub sync_bytes_per_second: Option<u64>,
    /// The estimated time until that resync completes.
    #[serde(default)]
    pub sync_seconds_left: Option<u64>,
    /// The reason why the peer is not connected, if known.
    pub connection_reason: Option<String>,
    /// Whether the connection is encrypted; null without a connection.
    #[serde(default)]
    pub encrypted: Option<bool>,
}

/// The bounded resources and their usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Limits {
    /// The journal's ring.
    pub journal: JournalStatus,
    /// The data path's memory.
    pub memory: MemoryStatus,
    /// Client requests being worked on.
    pub requests: Option<u32>,
    /// The bound of `requests`.
    pub requests_max: Option<u32>,
    /// NBD connections, including those that are being closed.
    #[serde(default)]
    pub nbd_connections: Option<u32>,
    /// The bound of `nbd_connections`.
    pub nbd_connections_max: u32,
    /// NBD connections that have not yet chosen an export.
    #[serde(default)]
    pub nbd_negotiating: Option<u32>,
    /// The bound of `nbd_negotiating`.
    pub nbd_negotiating_max: u32,
    /// Admin connections.
    #[serde(default)]
    pub admin_connections: Option<u32>,
    /// The bound of `admin_connections`.
    pub admin_connections_max: u32,
    /// Status connections from other hosts, at the replication address.
    #[serde(default)]
    pub remote_connections: Option<u32>,
    /// The bound of `remote_connections`.
    #[serde(default)]
    pub remote_connections_max: Option<u32>,
    /// The lease, in milliseconds.
    pub lease_ms: u32,
}

/// The journal's ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JournalStatus {
    /// The size in bytes.
    pub size: Option<u64>,
    /// The bytes that hold records not yet durable in the stores.
    pub used: Option<u64>,
}

/// The data path's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MemoryStatus {
    /// The reserved bytes.
    pub size: Option<u64>,
    /// Bytes in use.
    pub used: Option<u64>,
    /// Whether the buffers are registered with the ring.
    pub registered: Option<bool>,
}
