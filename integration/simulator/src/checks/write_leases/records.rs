//! Checks each new record with a table of write leases against the previous table: every lease
//! comes from a request, no lease returns, and none ends without a cause.

use replicator::journal::batch::{self, Header};
use replicator::meta::superblock::Superblock;
use replicator::meta::write_leases::{LeaseState, WriteLease};
use replicator::types::VolumeId;

use super::checker::{WriteLeaseChecker, live_key};
use crate::checks::batches::Batches;
use crate::checks::fences::durable_mark;
use crate::checks::log::LogChecker;
use crate::model::node::Node;

impl WriteLeaseChecker {
    /// Checks a complete batch that a node passes to its journal or to a peer. `batches` must have
    /// indexed it.
    pub(crate) fn on_batch(
        &mut self,
        node: &Node,
        (bytes, header): (&[u8], &Header),
        nodes: &[Node],
        batches: &Batches,
        log: &LogChecker,
    ) {
        if log.is_unrecoverable() {
            return;
        }
        self.check_logged_writes(node.index, batches, log);
        let (epoch, seq) = (header.epoch.0, header.first.0);
        let Some(table) = batch::write_leases_of(bytes, header) else {
            return;
        };
        if !self.records.insert((epoch, seq)) || !log.is_creator(node.index, epoch) {
            return;
        }
        let before = log.write_leases_in_log(node.index, seq - 1);
        let highest = before.iter().map(|(_, lease)| lease.number).max();
        for (volume, new) in table.iter() {
            let old = before.get(volume);
            if new == old {
                continue;
            }
            let ends_freely = self.may_end(node, volume, old, nodes);
            let at = format!("record {epoch}.{seq} of node {}", node.index);
            if new.number == old.number {
                let ends = new.state == LeaseState::Ended;
                assert!(
                    !ends || ends_freely,
                    "W1: {at} ends lease {} without a cause",
                    old.number
                );
                assert!(
                    ends || live_key(new) == live_key(old),
                    "W1: {at} brings back lease {}",
                    old.number
                );
            } else {
                assert!(
                    Some(new.number) > highest,
                    "W1: {at} has the new lease {}, and {highest:?} was granted before",
                    new.number
                );
                self.on_new_lease(node, (volume, (epoch, seq)), (old, new), ends_freely);
            }
        }
        // A lease that ends in the turn of its grant is never active in a record.
        let highest = table.iter().map(|(_, lease)| lease.number.0).max();
        for (&(number, _), grant) in &mut self.grants {
            if grant.owner == node.index && Some(number) <= highest {
                grant.record.get_or_insert((epoch, seq));
            }
        }
    }

    /// Checks that a lease in a record was requested at this node, and may replace `old`.
    fn on_new_lease(
        &mut self,
        node: &Node,
        (volume, record): (VolumeId, (u64, u64)),
        (old, new): (WriteLease, WriteLease),
        old_may_end: bool,
    ) {
        let Some(key) = live_key(new) else { return };
        let (index, name) = (node.index, &node.config.nodes[node.index]);
        let grant = self.grants.get_mut(&key);
        let Some(grant) = grant.filter(|g| (g.owner, g.volume) == (index, usize::from(volume.0)))
        else {
            panic!("W2: node {index} logs {new:?} for volume {volume}, which no client took there");
        };
        assert!(
            new.is_owned_by(name),
            "W2: node {index} logs {new:?} for another owner"
        );
        assert!(
            grant.may_replace || old_may_end || old.is_owned_by(name),
            "W2: node {index} replaces lease {} of another node without a takeover, and without a wait of three leases",
            old.number
        );
        assert!(
            grant.is_rewind == (new.state == LeaseState::Rewinding)
                && (grant.is_rewind || old_may_end || old.state != LeaseState::Rewinding),
            "U10: node {index} replaces {old:?} with {new:?}"
        );
        grant.record = Some(record);
    }

    /// Returns whether anything has happened that ends a lease at the Primary `node`.
    fn may_end(&self, node: &Node, volume: VolumeId, lease: WriteLease, nodes: &[Node]) -> bool {
        if lease.state == LeaseState::Rewinding {
            // The lease of the next rewind may be released before it has a record (U10).
            let mut grants = self.grants.range((lease.number.0, 0)..).map(|(_, g)| g);
            return grants
                .any(|g| g.volume == usize::from(volume.0) && g.is_rewind && g.is_released);
        }
        let Some(grant) = live_key(lease).and_then(|key| self.grants.get(&key)) else {
            return true; // The lease has ended, or is from before a fork.
        };
        let server = &self.servers[node.index];
        let export = server.exports.get(&grant.volume);
        // A mark on a lost disk may live on in the memory of other nodes.
        let has_mark = |n: &Node| {
            durable_mark(n, grant.owner) > grant.mark
                || (n.damage.severe || n.damage.wiped) && self.has_fenced_any()
        };
        let volumes = node.volumes();
        let shrinks = volumes.get(volume).is_none_or(|v| {
            let mut resizes = self.resizes.values();
            resizes.any(|&(name, bytes)| name == v.name && bytes <= v.bytes)
        });
        grant.is_given_up
            || export.is_some_and(|e| e.is_exposed)
            || server.fenced.contains(&Some(grant.owner))
            || server.fenced.contains(&None)
            || nodes.iter().any(has_mark)
            || shrinks
    }

    fn has_fenced_any(&self) -> bool {
        self.servers.iter().any(|s| !s.fenced.is_empty())
    }
}

/// Checks that a superblock has the write leases that the log has at its applied record.
pub(crate) fn check_superblock(node: &Node, superblock: &Superblock, log: &LogChecker) {
    let applied = superblock.applied.id;
    if node.is_witness() || log.excuses(node) {
        return;
    }
    assert!(
        superblock.write_leases == log.write_leases_at(applied.seq.0),
        "W1: the write leases of node {} at record {applied} differ from those in the log: {:?}",
        node.index,
        superblock.write_leases
    );
}
