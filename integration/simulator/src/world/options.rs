//! The parameters of a cluster.

use replicator::meta::config::Name;
use replicator::meta::label::JOURNAL_BYTES_MIN;
use replicator::meta::superblock::VolumeRecord;
use replicator::meta::volumes::Volumes;
use replicator::types::BLOCK_BYTES_U64;
use replicator::{AckPolicy, OnNoQuorum, ReplicaConfig, WithoutRoom};

use crate::model::clock::US;
use crate::model::ids::{name, node_id};
use crate::model::undo::UndoConfig;

/// The size, policies and speeds of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The number of data nodes.
    pub(crate) nodes: usize,
    /// The number of witnesses. Their indices follow those of the data nodes.
    pub(crate) witnesses: usize,
    pub(crate) lease_ms: u32,
    pub(crate) ack: AckPolicy,
    pub(crate) on_no_quorum: OnNoQuorum,
    pub(crate) requests_max: u32,
    /// The time after which an absent node is dropped automatically, or 0 for never.
    pub(crate) drop_after_ms: u32,
    pub(crate) without_room: WithoutRoom,
    /// Whether the faults include a lost Primary, with a promotion at the end of its lease.
    pub(crate) loses_primary: bool,
    /// Whether the only member continues without votes.
    pub(crate) continues_alone: bool,
    /// Whether one of two data nodes hands over its vote when it stops, as under Pacemaker.
    pub(crate) hands_over_vote: bool,
    /// The memory shares for clients, core, peers and applies, in blocks.
    pub(crate) shares: [u32; 4],
    /// The size of each volume, in blocks.
    pub(crate) volumes: Vec<u64>,
    /// The mean duration of a disk operation, in nanoseconds.
    pub(crate) disk_ns: u64,
    /// The mean network delay, in nanoseconds.
    pub(crate) net_ns: u64,
    /// The largest clock drift in either direction, in parts per million.
    pub(crate) drift_ppm: u64,
    /// Whether clocks drift beyond the bound that leases rely on. Reads may then be stale, but all
    /// other promises must hold.
    pub(crate) loose_clocks: bool,
    pub(crate) journal_bytes: u64,
    /// A bit for each node whose journal has twice that size.
    pub(crate) larger_journals: u64,
    /// The number of checksum pages that stay in memory.
    pub(crate) sums_pages: usize,
    /// Whether the config of each node lists the nodes in its own random order.
    pub(crate) shuffled_numbers: bool,
    /// Whether a random run has owners of write leases.
    pub(crate) owners: bool,
    /// The undo settings of each data node. The list is empty in a cluster without undo.
    pub(crate) undo: Vec<Option<UndoConfig>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 3,
            witnesses: 0,
            lease_ms: 1000,
            ack: AckPolicy::Majority,
            on_no_quorum: OnNoQuorum::SuspendIo,
            requests_max: 32,
            drop_after_ms: 0,
            without_room: WithoutRoom::Wait,
            loses_primary: false,
            continues_alone: false,
            hands_over_vote: false,
            shares: [2048, 2048, 2048, 1024],
            volumes: vec![600, 64],
            disk_ns: 300 * US,
            net_ns: 200 * US,
            drift_ppm: 0,
            loose_clocks: false,
            journal_bytes: JOURNAL_BYTES_MIN,
            larger_journals: 0,
            sums_pages: usize::MAX,
            shuffled_numbers: true,
            owners: false,
            undo: Vec::new(),
        }
    }
}

impl Options {
    /// Returns the config of node `me`.
    pub(crate) fn config(&self, me: usize) -> ReplicaConfig {
        let data = &["ann", "bob", "cat", "dan", "eve"][..self.nodes];
        let witnesses = &["wes", "win", "wyn"][..self.witnesses];
        let names: Vec<Name> = data.iter().chain(witnesses).map(|n| name(n)).collect();
        ReplicaConfig {
            resource: name("r0"),
            witnesses: (self.nodes..names.len()).map(node_id).collect(),
            me: node_id(me),
            lease_ms: self.lease_ms,
            on_no_quorum: self.on_no_quorum,
            ack: self.ack,
            requests_max: self.requests_max,
            drop_after_ms: self.drop_after_ms,
            without_room: self.without_room,
            level_min: replicator::wire::hello::LEVEL_MIN,
            nodes: names,
        }
    }

    /// Returns the volumes that all nodes are created with.
    pub(super) fn first_volumes(&self) -> Volumes {
        let blocks = self.volumes.iter().enumerate();
        blocks
            .map(|(v, blocks)| VolumeRecord {
                name: name(&format!("v{v}")),
                bytes: blocks * BLOCK_BYTES_U64,
            })
            .collect()
    }

    pub(crate) fn has_undo(&self) -> bool {
        !self.undo.is_empty()
    }

    /// Returns whether drivers keep checksum summaries. They do if not all pages stay in memory.
    pub(super) fn has_summaries(&self) -> bool {
        self.sums_pages < usize::MAX
    }
}
