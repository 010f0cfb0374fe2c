//! Checks the writes to leased volumes, when they enter the log and when they are acknowledged.

use replicator::write_lease::Claim;

use super::checker::{Write, WriteLeaseChecker, key_of, live_key};
use crate::checks::batches::Batches;
use crate::checks::log::LogChecker;
use crate::model::client::{Kind, Request};
use crate::model::ids::volume_id;
use crate::model::node::Node;

impl WriteLeaseChecker {
    /// Records a write that a core has received. `claim` is that of its connection.
    pub(crate) fn on_write(&mut self, request: &Request, claim: Option<Claim>) {
        let (node, volume, step) = (request.node, request.volume, self.next_step());
        let connected = self.export(node, volume).connected;
        let newest = connected.map(|(id, _)| id);
        let has_local_owner = connected.is_some_and(|(_, key)| self.grants[&key].owner == node);
        self.export(node, volume).is_exposed |= claim.is_none() && !has_local_owner;
        let is_late = request.connection.is_some() && request.connection != newest;
        let write = Write {
            node,
            volume,
            step,
            writer: request.connection.zip(claim.map(key_of)),
            barred: is_late.then_some("its connection was superseded before it arrived"),
        };
        self.unanswered.insert(request.stamp, write);
        if matches!(request.kind, Kind::Write { .. }) {
            self.unlogged.insert(request.stamp, write);
        }
    }

    /// Records that the core has dropped a write for lack of a place in the log.
    pub(crate) fn on_dropped(&mut self, request: &Request, batches: &Batches) {
        assert!(
            batches.position(request.stamp).is_none(),
            "W4: node {} drops write {}, which has a record",
            request.node,
            request.stamp
        );
        self.unanswered.remove(&request.stamp);
        if let Some(write) = self.unlogged.get_mut(&request.stamp) {
            write.barred = Some("the core has reported it as dropped");
        }
    }

    /// Records that the core has failed a write. It may still have a record.
    pub(crate) fn on_failed(&mut self, request: &Request) {
        self.unanswered.remove(&request.stamp);
    }

    /// Checks the writes at `node` that have got their records since the last call.
    pub(super) fn check_logged_writes(&mut self, node: usize, batches: &Batches, log: &LogChecker) {
        let of_node = self.unlogged.iter().filter(|(_, w)| w.node == node);
        let mut logged: Vec<_> = of_node
            .filter_map(|(&stamp, &write)| Some((batches.position(stamp)?, stamp, write)))
            .collect();
        logged.sort_unstable_by_key(|(at, ..)| at.seq);
        for (at, stamp, write) in logged {
            self.unlogged.remove(&stamp);
            let (epoch, seq) = (at.epoch, at.seq);
            let Some((connection, key)) = write.writer else {
                self.check_plain_write(stamp, write, seq, log);
                continue;
            };
            let lease = log
                .write_leases_in_log(node, seq)
                .get(volume_id(write.volume));
            assert!(
                live_key(lease) == Some(key),
                "W3: record {epoch}.{seq} has a write under lease {}, but the log has {lease:?} there",
                key.0
            );
            let accepted = self.accepted[&connection];
            let newest = self.newest_logged.entry((epoch, write.volume)).or_default();
            let overtaken = (accepted < *newest).then_some("a later connection has written since");
            if let Some(why) = write.barred.or(overtaken) {
                panic!("W4: write {stamp} lands late in record {epoch}.{seq}: {why}");
            }
            *newest = accepted;
        }
    }

    /// Checks that no lease is in force at record `seq` that a plain write must end. That is the
    /// lease of another node, or one that has been connected before, but at no time since the write
    /// arrived.
    fn check_plain_write(&self, stamp: u64, write: Write, seq: u64, log: &LogChecker) {
        if self.grants.is_empty() {
            return;
        }
        let table = log.write_leases_in_log(write.node, seq);
        let Some(key) = live_key(table.get(volume_id(write.volume))) else {
            return;
        };
        assert!(
            self.grants.get(&key).is_none_or(|g| g.owner == write.node),
            "W5: node {} takes the plain write {stamp}, and keeps lease {} of another node",
            write.node,
            key.0
        );
        assert!(
            !self.grants.get(&key).is_some_and(|g| g.is_rewind),
            "U10: node {} takes the plain write {stamp} during a rewind",
            write.node
        );
        let accepted_at = self.grants.get(&key).and_then(|g| g.accepted_at);
        let export = &self.servers[write.node].exports[&write.volume];
        assert!(
            accepted_at.is_none_or(|step| step > write.step)
                || export.connected.is_some_and(|(_, k)| k == key)
                || export.left.is_some_and(|(_, step, _)| step > write.step),
            "W5: node {} takes the plain write {stamp} while the owner of lease {} is away, and keeps that lease",
            write.node,
            key.0
        );
    }

    /// Checks a write that a Primary has acknowledged. No later writer of the volume may have
    /// received an acknowledgement before.
    ///
    /// `is_ordered` is false if the reply reaches no client, or if clocks are too loose for leases.
    pub(crate) fn on_acknowledged(
        &mut self,
        node: &Node,
        request: &Request,
        is_ordered: bool,
        log: &LogChecker,
    ) {
        let (stamp, volume) = (request.stamp, request.volume);
        let write = self.unanswered.remove(&stamp);
        let Some(write) = write.filter(|_| !log.is_unrecoverable()) else {
            return;
        };
        let writer = if let Some((connection, key)) = write.writer {
            if let Some(why) = write.barred {
                panic!("W4: write {stamp} is acknowledged, although {why}");
            }
            (key.0, self.accepted[&connection])
        } else {
            self.check_plain_write(stamp, write, node.committed, log);
            // A plain write comes after an ended lease, and goes along with a live one.
            let table = log.write_leases_in_log(node.index, node.committed);
            let lease = table.get(volume_id(volume));
            if live_key(lease).is_some() {
                return;
            }
            (lease.number.0, u64::MAX)
        };
        if is_ordered {
            let newest = self.newest_acknowledged.entry(volume).or_default();
            assert!(
                writer >= *newest || write.writer.is_none(),
                "W4: node {} acknowledges write {stamp} under lease {} after a write of a later writer, with or after lease {}",
                node.index,
                writer.0,
                newest.0
            );
            *newest = writer.max(*newest);
        }
    }
}
