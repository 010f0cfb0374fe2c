//! Follows another node as Primary, and routes its stream to the log or to a resync.

use super::Replica;
use super::role::Role;
use crate::memory::Memory;
use crate::replica::common::condition::Action;
use crate::replica::common::fault::Fault;
use crate::replica::common::peer::Peer;
use crate::replica::common::role::{StreamItem, Upstream};
use crate::replica::consensus::{forks, identity, voter};
use crate::replica::replication::follower::{Follower, Offered};
use crate::types::*;

impl<M: Memory> Replica<M> {
    /// Follows the sender of a Primary's frame (N2). Returns `false` if this node has promised a
    /// newer epoch or withholds its vote, so that the frame must be ignored.
    pub(super) fn follow(&mut self, upstream: Upstream) -> bool {
        let Upstream { conn, node, epoch } = upstream;
        let promised = self.disk.superblock().promised;
        if self.role.upstream() != Some(upstream) && !self.conditions().allow(Action::Follow) {
            return false;
        }
        if epoch < promised && !planted!(StaleEpochHeard) {
            if let Some(frame) = voter::refusal(&self.env, &self.disk, epoch) {
                self.peers.send(&mut self.env, conn, frame);
            }
            return false;
        }
        if self
            .role
            .leader()
            .is_some_and(|leader| leader.view().epoch < epoch)
        {
            let name = self.env.name(node);
            self.env
                .warn(format!("{name} is a newer Primary, of epoch {epoch}"));
            self.step_down();
        }
        self.ballots.on_other_primary();
        self.reservations
            .on_primary(&self.env, &mut self.disk, node);
        // The loser of a tied ballot must not take the epoch for its own after a restart (L3).
        let has_lost_tie = self.role.upstream() != Some(upstream)
            && epoch == promised
            && self.disk.superblock().promised_to == self.env.name(self.env.me());
        if epoch > promised || has_lost_tie {
            voter::promise(&self.env, &mut self.disk, &mut self.tracker, epoch, node);
        }
        if epoch > self.tracker.primary_epoch() {
            self.resync.on_new_term(conn);
        }
        if self.role.upstream() != Some(upstream) {
            self.role = Role::Follower(Follower::new(upstream));
            forks::forget(&self.env, &mut self.disk);
            self.tracker.set_outdated(false);
            self.lend_volumes().1.forget_spare_room();
            self.start_demanded_resync();
        }
        self.tracker.on_primary(node, epoch);
        true
    }

    /// Processes the queued items from the Primary in order, until one has to wait.
    pub(super) fn process_stream(&mut self) {
        while let Some(follower) = self.role.follower()
            && follower.queued() > 0
            && self.accepts_records(follower.upstream().epoch)
        {
            let conn = follower.upstream().conn;
            let Some(item) = self.role.follower_mut().and_then(Follower::dequeue) else {
                return;
            };
            if !self.process_item(conn, &item) {
                // The follower is gone if the item has closed the connection.
                if let Some(follower) = self.role.follower_mut() {
                    follower.requeue(item);
                }
                return;
            }
        }
    }

    /// Whether the promise of `epoch` is durable, and the log is not being truncated or restarted.
    fn accepts_records(&self, epoch: Epoch) -> bool {
        self.disk.durable_state().promised >= epoch
            && self.conditions().allow(Action::TakeRecords)
            && self.gate.is_open(&self.disk)
            && !self.disk.has_switch_job()
    }

    /// Returns `false` if the item must wait.
    fn process_item(&mut self, conn: ConnId, item: &StreamItem<M::Buffer>) -> bool {
        if let StreamItem::Batch(buffer) = item
            && self.resync.is_made_unnecessary_by(&self.disk, conn, buffer)
        {
            self.on_fed_from_journal();
        }
        if self.resync.receives_from(conn) {
            return self.with_resync(|resync, cx| resync.offer(cx, conn, item));
        }
        if self.conditions().await_in_place_resync() {
            self.correct_primary(conn);
            return true;
        }
        let (StreamItem::Batch(buffer), Some(follower)) = (item, self.role.follower_mut()) else {
            return true;
        };
        let offered = follower.offer(&mut self.env, &mut self.disk, &mut self.gate, buffer);
        match self.or_fault(offered) {
            Some(Offered::Accepted) => self.on_fed_from_journal(),
            Some(Offered::Disconnected) => self.correct_primary(conn),
            Some(Offered::Wait) => return false,
            Some(Offered::NeedsIdentity(uuid, history)) => {
                self.adopt_identity(uuid, history);
                return false;
            }
            None => {}
        }
        true
    }

    /// The Primary has acted on a stale report: discards its queued items, and sends a new report.
    fn correct_primary(&mut self, conn: ConnId) {
        if let Some(follower) = self.role.follower_on(conn) {
            follower.discard_queued();
        }
        self.send_report(conn);
    }

    /// The Primary's journal has the missing records, whatever it reported earlier.
    fn on_fed_from_journal(&mut self) {
        self.abandon_resync();
        self.tracker.set_outdated(false);
    }

    pub(super) fn abandon_resync(&mut self) {
        if self.resync.is_active() {
            self.with_resync(|resync, cx| resync.abandon(cx));
        }
    }

    pub(super) fn acknowledge_stream(&mut self) {
        if self.role.follower().is_some() {
            self.start_demanded_resync();
        }
        if let Some(follower) = self.role.follower_mut() {
            follower.acknowledge(&mut self.env, &mut self.disk, &mut self.peers);
            identity::clear_repaired_damage(&mut self.env, &mut self.disk);
        }
    }

    /// Starts a resync if the followed Primary has demanded one. A demand is sent only once, so it
    /// is kept until this node follows the sender and has joined its resource (C2).
    pub(super) fn start_demanded_resync(&mut self) {
        let Some(follower) = self.role.follower_mut() else {
            return;
        };
        let conn = follower.upstream().conn;
        let is_due =
            |p: &&mut Peer| p.demands_resync() && identity::has_joined(&self.disk, p.report());
        let Some(primary) = self.peers.on_mut(conn).filter(is_due) else {
            return;
        };
        // An Inconsistent node has given up its records already.
        let conflicts = |report| identity::has_conflict(&self.disk, report);
        if !self.resync.is_in_place() && primary.report().is_some_and(conflicts) {
            return self.on_fault(Fault::Conflict(
                "the Primary's resync would overwrite committed records",
            ));
        }
        if !self.tracker.is_outdated() {
            let text = "this node is too far behind the Primary's journal: it is Outdated and \
                        needs a resync";
            self.env.warn(text);
        }
        self.tracker.set_outdated(true);
        // The stores must stop advancing, because the resync compares its blocks with them.
        follower.cap_match(self.disk.committed());
        // With foreign stores, the demand waits for the operator's decision (C6).
        if !self.disk.foreign_stores().any() {
            primary.set_demands_resync(false);
            self.with_resync(|resync, cx| resync.start(cx, conn));
        }
    }
}
