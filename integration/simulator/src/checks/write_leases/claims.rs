//! Checks which claims a node accepts, and which it refuses for good.

use replicator::write_lease::{Claim, ClaimRefusal};

use super::checker::{Grant, WriteLeaseChecker, key_of, live_key};
use crate::checks::fences::durable_mark;
use crate::checks::log::LogChecker;
use crate::model::ids::volume_id;
use crate::model::node::Node;
use crate::model::writers::Connection;

fn is_of_history(node: &Node, claim: Claim) -> bool {
    node.superblock().is_none_or(|s| s.history == claim.history)
}

impl WriteLeaseChecker {
    /// Checks a connection whose claim a node has accepted. It supersedes the earlier ones.
    pub(crate) fn on_accept(
        &mut self,
        node: &Node,
        (id, connection): (u64, &Connection),
        log: &LogChecker,
    ) {
        if log.is_unrecoverable() {
            return;
        }
        let (index, claim, key) = (node.index, connection.claim, key_of(connection.claim));
        let grant = self.grants.get(&key).filter(|_| is_of_history(node, claim));
        let Some(grant) = grant else {
            panic!("W3: node {index} accepts the claim {claim}, which is of another history");
        };
        if let Some(fault) = self.find_fault(node, connection, grant, log) {
            panic!("W3: node {index} accepts the claim {claim}, although {fault}");
        }
        let is_exposed = grant.owner != index && self.has_plain_write(index, connection.volume);
        let step = self.next_step();
        self.accepted.insert(id, step);
        self.grants
            .entry(key)
            .and_modify(|grant| grant.accepted_at = Some(step));
        let export = self.export(index, connection.volume);
        (export.connected, export.is_exposed) = (Some((id, key)), is_exposed);
    }

    /// Returns the reason why a node must not accept a connection, if there is one.
    fn find_fault(
        &self,
        node: &Node,
        connection: &Connection,
        grant: &Grant,
        log: &LogChecker,
    ) -> Option<&'static str> {
        let (volume, key) = (connection.volume, key_of(connection.claim));
        let lease = log
            .write_leases_in_log(node.index, u64::MAX)
            .get(volume_id(volume));
        let granted_at = grant.record.unwrap_or_default();
        if grant.volume != volume {
            Some("it is of another volume")
        } else if grant.refused_by.is_some() {
            Some("it was refused for good before")
        } else if live_key(lease) != Some(key) {
            Some("it is not the active lease in the node's log")
        } else if !log.may_be_committed(node.index, granted_at) {
            Some("its record is not committed")
        } else if durable_mark(node, grant.owner) > grant.mark && !grant.is_rewind {
            Some("its owner was fenced since the grant")
        } else if log.is_cut_between(volume, granted_at.1, node.committed) {
            Some("its volume has shrunk since the grant")
        } else {
            None
        }
    }

    /// Records a refusal that a holder takes as final. [`Self::on_turn_end`] checks it, because the
    /// node may rely on a commit of this turn.
    pub(crate) fn on_refusal(&mut self, node: &Node, connection: &Connection, why: ClaimRefusal) {
        let (claim, key) = (connection.claim, key_of(connection.claim));
        let grant = self.grants.get_mut(&key);
        if let Some(grant) = grant.filter(|g| g.volume == connection.volume)
            && why.is_final()
            && is_of_history(node, claim)
            // A node that is about to fork refuses for its new history.
            && (!node.forced || node.forked)
        {
            grant.refused_by = Some(node.index);
            self.refused.push(key);
        }
    }

    /// Checks that no claim was refused for good in this turn while its lease is active.
    pub(crate) fn on_turn_end(&mut self, node: &Node, now: u64, log: &LogChecker) {
        self.note_role(node, now);
        for key in std::mem::take(&mut self.refused) {
            let (grant, end) = (&self.grants[&key], log.committed_end());
            let lease = log.write_leases_at(end).get(volume_id(grant.volume));
            assert!(
                live_key(lease) != Some(key) || log.is_unrecoverable(),
                "W3: node {} refuses lease {} for good, but it is active at the committed record {end}",
                node.index,
                key.0
            );
        }
    }

    /// Checks the reply to a command that took a lease, and records replies to other commands.
    pub(crate) fn on_reply(
        &mut self,
        node: &Node,
        (id, succeeded): (u64, bool),
        nodes: &[Node],
        log: &LogChecker,
    ) {
        if succeeded {
            self.resizes.remove(&id);
            if let Some(fence) = self.fences.get_mut(&id).filter(|_| !node.forced) {
                let promised = nodes.iter().filter_map(|n| n.superblock());
                fence.promised = promised.map(|s| s.promised.0).max();
            }
        }
        let Some((key, grant)) = self.grants.iter_mut().find(|(_, g)| g.command == id) else {
            return;
        };
        grant.is_given_up |= !succeeded;
        assert!(
            !succeeded
                || grant.record.is_some_and(|(_, seq)| seq <= node.committed)
                || log.is_unrecoverable(),
            "W2: node {} reports lease {} as taken before its record is committed",
            node.index,
            key.0
        );
    }

    /// Checks that a new Primary has ended the leases of the nodes that were fenced before it was
    /// promised its epoch.
    pub(crate) fn check_new_primary(
        &self,
        node: &Node,
        epoch: u64,
        nodes: &[Node],
        log: &LogChecker,
    ) {
        // Lost disks may have held the fence marks.
        if nodes.iter().any(|n| log.excuses(n) || n.damage.wiped) {
            return;
        }
        let table = log.write_leases_in_log(node.index, node.committed);
        for key in table.iter().filter_map(|(_, lease)| live_key(lease)) {
            let Some(grant) = self.grants.get(&key).filter(|g| !g.is_rewind) else {
                continue;
            };
            let mut later = self.fences.iter().filter(|(id, _)| **id > grant.last_id);
            assert!(
                !later
                    .any(|(_, f)| f.target == grant.owner && f.promised.is_some_and(|e| e < epoch)),
                "W6: node {} serves epoch {epoch} with lease {} of node {}, which was fenced",
                node.index,
                key.0,
                grant.owner
            );
        }
    }
}
