//! `status --json`, exactly as the contract has it, and what we add to it.

use serde::{Deserialize, Serialize};

use super::{
    Connection, DiskState, Health, Membership, Replication, Role, Suspended, VerifyStatus,
};

/// A node's view of the resource. Every key is always there, null where unknown.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The resource's name.
    pub resource: String,
    /// The node that answers.
    pub node: String,
    /// Its role.
    pub role: Role,
    /// Whether it counts; null where unknown.
    pub membership: Option<Membership>,
    /// Whether it is fenced: not promoted before it is unfenced; null where unknown.
    #[serde(default)]
    pub fenced: Option<bool>,
    /// 0 before the first promotion.
    pub epoch: u64,
    /// Who is Primary, as far as this node knows.
    pub primary: Option<String>,
    /// Whether a majority of voters is reached.
    pub quorum: Option<bool>,
    /// Why I/O is held.
    pub suspended: Suspended,
    /// One verdict over everything.
    pub health: Health,
    /// Why it is not ok; empty if it is.
    pub health_reason: String,
    /// What an operator has to know that costs no health, and what to do; empty if there is nothing.
    #[serde(default)]
    pub notice: String,
    /// How far the records are.
    pub seq: SeqStatus,
    /// The volumes, by name.
    pub volumes: Vec<VolumeStatus>,
    /// The other nodes, by name.
    pub peers: Vec<PeerStatus>,
    /// The version of `repld`.
    pub version: String,
    /// The feature level of the resource: what all its nodes know, once an operator has said so; null where unknown.
    #[serde(default)]
    pub feature_level: Option<u16>,
    /// Whether the data path's memory is locked.
    pub memory_locked: Option<bool>,
    /// How long the data thread has not moved, in milliseconds.
    pub last_progress_ms: Option<u64>,
    /// For how long a Primary may still answer, or for how long another node keeps to the lease of one that it has heard of, in
    /// milliseconds; null where unknown.
    #[serde(default)]
    pub lease_left_ms: Option<u64>,
    /// Whether a store is not the one that this node wrote, so that nothing is written to any; null where unknown.
    #[serde(default)]
    pub strange_stores: Option<bool>,
    /// Whether a resync of this node waits for room; null where unknown.
    #[serde(default)]
    pub resync_lacks_room: Option<bool>,
    /// When the certificates end that this node was given, in seconds since 1970; null where it makes its own.
    #[serde(default)]
    pub certificate_ends: Option<u64>,
    /// Clients that use the volumes before this node is Primary, or did; null if there may be none.
    #[serde(default)]
    pub early: Option<EarlyStatus>,
    /// What is bounded, and how much of it is used.
    pub limits: Limits,
    /// What was found of the blocks at rest since the start.
    #[serde(default)]
    pub integrity: IntegrityStatus,
    /// Verifications: the one that is under way, and what the last one came to.
    #[serde(default)]
    pub verify: VerifyStatus,
}

impl Status {
    /// Whether the node runs version 0.1, which has no findings, no `move`, and no check of the
    /// clients that it serves early.
    #[must_use]
    pub fn is_version_0_1(&self) -> bool {
        self.version.starts_with("0.1.")
    }
}

/// Clients of this host that are served while the lease of a lost Primary runs out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyStatus {
    /// Since when, in milliseconds since the host's boot. With another time those of before were dropped.
    pub since_ms: u64,
    /// This node is Primary, and all that they wrote is committed.
    pub committed: bool,
}

/// What was found of the blocks at rest in the stores since the start; null where unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct IntegrityStatus {
    /// Blocks that were not what was recorded of them.
    pub bad_blocks: Option<u64>,
    /// Those that were written anew from a good copy.
    pub repaired_blocks: Option<u64>,
    /// Those that no node has a good copy of.
    pub lost_blocks: Option<u64>,
    /// Pages of the table of checksums that could not be read.
    pub sums_pages_lost: Option<u32>,
}

/// How far the records are, as sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SeqStatus {
    /// The newest that was admitted here.
    pub admitted: Option<u64>,
    /// The newest that is durable here.
    pub durable: Option<u64>,
    /// The newest that is known to be committed.
    pub committed: Option<u64>,
    /// The newest that is in the stores.
    pub applied: Option<u64>,
    /// For how long the oldest committed one has waited to go there, in milliseconds; 0 if none waits.
    pub unapplied_ms: Option<u64>,
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    /// Its place among the volumes, for who counts by that.
    #[serde(skip)]
    pub id: usize,
    /// Its name.
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
    /// The state of its data here.
    pub disk_state: DiskState,
    /// NBD connections in transmission.
    pub nbd_clients: Option<u32>,
    /// Whether clients can only read it; null where unknown.
    #[serde(default)]
    pub read_only: Option<bool>,
    /// How a client on this host reaches it.
    pub uri: String,
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// The connection to it.
    pub connection: Connection,
    /// What happens on the connection.
    pub replication: Replication,
    /// The state of its data.
    pub disk_state: DiskState,
    /// Whether it counts; null where unknown.
    pub membership: Option<Membership>,
    /// Whether it is fenced, as this node knows; null where unknown.
    #[serde(default)]
    pub fenced: Option<bool>,
    /// Its feature level; null where unknown.
    #[serde(default)]
    pub feature_level: Option<u16>,
    /// How far its journal is known to be durable.
    pub durable_seq: Option<u64>,
    /// How far its stores are known to have all; known to a Primary.
    pub applied_seq: Option<u64>,
    /// Journal bytes that it lacks.
    pub behind_bytes: Option<u64>,
    /// How much of what it lacked when it fell behind it has now.
    pub sync_percent: Option<f64>,
    /// Bytes that a resync between it and this node has still to look at or to bring.
    #[serde(default)]
    pub sync_left_bytes: Option<u64>,
    /// How many of them go per second.
    #[serde(default)]
    pub sync_bytes_per_second: Option<u64>,
    /// In how many seconds it is complete at that speed.
    #[serde(default)]
    pub sync_seconds_left: Option<u64>,
    /// Why it is not connected, as far as known.
    pub connection_reason: Option<String>,
    /// Whether the connection is encrypted; null where there is none.
    #[serde(default)]
    pub encrypted: Option<bool>,
}

/// What is bounded, and how much of it is used.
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
    /// NBD connections, those on their way out included.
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
    /// Connections over the replication address that look at this status.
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
    /// Its size in bytes.
    pub size: Option<u64>,
    /// Bytes of it that hold records not yet applied durably.
    pub used: Option<u64>,
}

/// The data path's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MemoryStatus {
    /// Bytes set aside.
    pub size: Option<u64>,
    /// Bytes in use.
    pub used: Option<u64>,
    /// Whether the buffers are registered with the ring.
    pub registered: Option<bool>,
}
