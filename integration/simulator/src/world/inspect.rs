//! Read-only queries for faults, scenarios and the final check.

use replicator::meta::volumes::Volumes;
use replicator::recover::read_superblock;
use replicator::types::RecordId;
use replicator::view::{DiskState, Membership, ReplicationState};
#[cfg(test)]
use replicator::{
    types::{Incarnation, VolumeId},
    view::FindingKind,
};

use super::cluster::Cluster;
use super::tally::Tally;
use crate::checks::history::History;
#[cfg(test)]
use crate::checks::{blocks, oracle::Oracle};
use crate::model::disk::Reading;

impl Cluster {
    /// Returns whether a node is running.
    pub(crate) fn up(&self, node: usize) -> bool {
        self.nodes[node].is_up()
    }

    /// Returns whether a forced promotion has forked a node's history.
    pub(crate) fn is_forked(&self, node: usize) -> bool {
        self.nodes[node].forked
    }

    /// Returns whether the cluster has lost more than any algorithm could survive. From then on,
    /// no promise of replication is checked.
    pub(crate) fn is_unrecoverable(&self) -> bool {
        self.history.log.is_unrecoverable()
    }

    /// Returns the node that serves the newest epoch of the main history, if any.
    pub(crate) fn primary(&self) -> Option<usize> {
        (0..self.nodes.len())
            .filter(|&n| self.up(n) && self.nodes[n].view.serving && !self.is_forked(n))
            .max_by_key(|&n| self.nodes[n].view.epoch)
    }

    /// Returns whether the Primary shows every peer that can catch up as up to date.
    pub(crate) fn fed(&self, primary: usize) -> bool {
        self.nodes[primary].view.peers.iter().all(|p| {
            let node = usize::from(p.node.0);
            let is_current_witness = p.disk_state == DiskState::Diskless
                && p.replication == ReplicationState::Established;
            p.disk_state == DiskState::UpToDate
                || is_current_witness
                || self.nodes[node].damage.fatal
                || p.membership == Membership::Out
                || self.is_forked(node)
                || self.nodes[node].withholds_vote()
                || self.nodes[node].damage.severe && self.nodes[node].view.failed
        })
    }

    /// Returns whether the Primary shows a peer as up to date.
    pub(crate) fn is_fed(&self, primary: usize, peer: usize) -> bool {
        self.nodes[primary].sees_up_to_date(peer)
    }

    /// Returns the volumes that a node's stores have.
    pub(crate) fn volumes_at(&self, node: usize) -> Volumes {
        self.nodes[node].volumes()
    }

    /// Returns the size of a volume in a node's stores, in blocks.
    pub(crate) fn blocks_at(&self, node: usize, volume: usize) -> u64 {
        self.nodes[node].blocks(volume)
    }

    /// Returns whether all copies of a node's superblock are equal and none is being written.
    pub(crate) fn superblock_is_settled(&self, node: usize) -> bool {
        self.nodes[node].superblock_is_settled()
    }

    /// Returns the record of the config on a witness's disk.
    pub(crate) fn witness_config(&self, node: usize) -> Option<RecordId> {
        let meta = &mut Reading(&self.nodes[node].disks.meta);
        let chosen = read_superblock(meta).expect("two copies are always intact");
        chosen.superblock.config.map(|c| c.at)
    }

    /// Returns the statistics of the run so far, over all histories.
    pub(crate) fn tally(&self) -> Tally {
        let histories = || {
            self.forks
                .values()
                .map(|f| &f.history)
                .chain([&self.history])
        };
        let sum = |count: fn(&History) -> u64| histories().map(count).sum();
        Tally {
            operations: self.operations,
            writes: sum(|h| h.oracle.acknowledged),
            reads: sum(|h| h.oracle.read),
            promotions: sum(|h| h.log.epochs_served()),
            turns: self.turns,
            unrecoverable: u64::from(self.is_unrecoverable()),
            stuck: u64::from(self.stuck),
            resyncs: self.resyncs,
            in_place: self.resyncs_in_place,
            resync_runs: u64::from(self.resyncs > 0),
            verified: self.checks.verifications.finished,
            clean: self.checks.verifications.clean,
            owner_runs: u64::from(self.options.owners),
            write_leases: self.writers.takes.values().flatten().count() as u64,
            claims_accepted: sum(|h| h.write_leases.accepted_count()),
            claims_refused: self.writers.refused_for_good(),
            reservations: self.restarts.granted,
            exempt_runs: u64::from(self.history.leases.has_served_without_votes),
            undo_runs: u64::from(self.options.has_undo()),
            undo: self.undo_tally,
            time_ns: self.now,
            hash: self.hash.value(),
            ..Tally::default()
        }
    }
}

#[cfg(test)]
impl Cluster {
    /// Returns the client history of the main history.
    pub(crate) fn oracle(&self) -> &Oracle {
        &self.history.oracle
    }

    /// Returns the current incarnation of a node's disks.
    pub(crate) fn incarnation(&self, node: usize) -> Incarnation {
        self.history.log.incarnation(node)
    }

    /// Returns whether a block is corrupt and has not been repaired.
    pub(crate) fn is_bad(&self, node: usize, volume: usize, block: u64) -> bool {
        blocks::is_bad(&self.nodes[node], volume, block, &self.history.log)
    }

    /// Returns whether the Primary shows a peer as too far behind to catch up from the journal.
    pub(crate) fn is_too_far(&self, primary: usize, peer: usize) -> bool {
        self.nodes[primary].view.peers.iter().any(|p| {
            usize::from(p.node.0) == peer
                && p.disk_state == DiskState::Outdated
                && p.replication == ReplicationState::Off
        })
    }

    /// Returns the findings of a node's verification as node, block and kind. All must be in
    /// volume 0.
    pub(crate) fn found(&self, node: usize) -> Vec<(usize, u64, FindingKind)> {
        let findings = &self.nodes[node].view.verify.findings;
        let of = |v: VolumeId| assert_eq!(v, VolumeId(0));
        findings
            .iter()
            .map(|f| {
                of(f.volume);
                (usize::from(f.node.0), f.block, f.kind)
            })
            .collect()
    }
}
