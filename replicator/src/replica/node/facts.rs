//! Facts that are computed from the state of several mechanisms.

use super::Replica;
use super::role::Role;
use crate::journal::batch::{BATCH_BLOCKS_MAX, DESCRIPTORS_MAX};
use crate::memory::Memory;
use crate::replica::common::condition::{Condition, Conditions};
use crate::replica::common::configs::Configs;
use crate::replica::common::lease;
use crate::replica::common::local::{durable_config, is_blank, is_damaged, journal_floor};
use crate::replica::common::peer::Peer;
use crate::replica::common::role::RoleView;
use crate::types::*;
use crate::wire::frame::{Disks, Report};

impl<M: Memory> Replica<M> {
    /// The conditions that this node is in. `common/condition.rs` has the actions that each
    /// forbids. It is inlined, so that a caller computes only the conditions that it tests.
    #[inline(always)]
    pub(super) fn conditions(&self) -> Conditions {
        Conditions::from_fn(
            #[inline(always)]
            |condition| match condition {
                Condition::Failed => self.lifecycle.failure.is_some(),
                Condition::Witness => self.env.is_witness(),
                Condition::Withholding => {
                    // The condition begins at once, and ends only when its end is durable.
                    let (wanted, durable) = (self.disk.superblock(), self.disk.durable_state());
                    self.env.is_witness()
                        && (wanted.cautions.superseding_fork())
                            .or(durable.cautions.superseding_fork())
                            .is_some()
                        && !planted!(WithheldVoteGiven)
                }
                Condition::Departing => self.departure.is_waiting(),
                Condition::Stopping => self.lifecycle.stop_request.is_some(),
                Condition::Invalidating => self.invalidation.is_discarding(),
                Condition::Forking => {
                    self.ballots.is_forking()
                        || !self.disk.is_version_durable(self.lifecycle.isolated_until)
                }
                Condition::Blank => is_blank(&self.disk),
                Condition::ForeignStores => self.disk.foreign_stores().any(),
                Condition::Inconsistent => self.resync.is_in_place(),
                Condition::Merging => self.resync.is_merging(),
                Condition::Damaged => is_damaged(&self.disk),
                Condition::Resyncing => self.resync.is_active(),
                Condition::Outdated => self.tracker.is_outdated(),
            },
        )
    }

    pub(super) fn role(&self) -> RoleView {
        match &self.role {
            Role::Idle => RoleView::Idle,
            Role::Follower(follower) => {
                RoleView::Follower(follower.view(self.tracker.is_term_over()))
            }
            Role::Leader(leader) => RoleView::Leader(leader.view()),
        }
    }

    /// Until when this node may answer clients as Primary (L1, O1).
    pub(super) fn lease_expiry(&self) -> Time {
        self.voters_lease_expiry().max(self.exemption.expiry())
    }

    /// Until when a majority of the voters supports this Primary (L1).
    pub(super) fn voters_lease_expiry(&self) -> Time {
        match self.role {
            Role::Leader(_) => lease::expiry(Configs::of(&self.disk), &self.peers),
            _ => Time(0),
        }
    }

    pub(super) fn has_lease(&self) -> bool {
        self.env.now() < self.lease_expiry()
    }

    /// How long this node must still refuse to promise a newer epoch to `asker` (L2, R3).
    pub(super) fn lease_wait_ns(&self, asker: NodeId) -> u64 {
        let (now, wait_ns) = (self.env.now(), lease::voter_wait_ns(&self.disk));
        // A Primary need not wait for its own lease, and no node waits for one that is confirmed to
        // be off.
        let has_vote = || self.confirmation.stopped_incarnation().is_some();
        let is_exempt = |primary| {
            primary == asker
                || self.confirmation.covers(primary)
                || planted!(HandedVoteEndsLease) && has_vote()
        };
        let left_ns = match self.role.leader() {
            _ if planted!(NoLeaseWait) => 0,
            Some(_) if asker == self.env.me() => 0,
            Some(leader) => leader.lease_valid_at().after(wait_ns).since(now),
            None if self.tracker.primary().is_some_and(is_exempt) => 0,
            None => self.tracker.lease_left_ns(now, wait_ns),
        };
        left_ns.max(self.reservation_wait_ns(asker))
    }

    /// Whether this node is Primary and its exports are open.
    pub(super) fn is_serving(&self) -> bool {
        let role = self.role();
        role.is_established()
            && !role.is_demoting()
            && !self.exports_wait()
            && self.has_opening_records()
    }

    /// Whether the log has the records that precede a term's first request (W6, M9).
    pub(super) fn has_opening_records(&self) -> bool {
        self.clients.leases().has_opened()
            && Configs::of(&self.disk).level() >= self.env.config().level_min
    }

    /// This node's report for `node`. It asserts only facts that are durable (S2).
    pub(super) fn report_for(&self, node: NodeId, token: u64, granted: Epoch) -> Report {
        let (superblock, known, conditions) = (
            self.disk.superblock(),
            self.disk.durable_state(),
            self.conditions(),
        );
        let tail = self.disk.log().durable_id();
        let promised_to = self.env.node_named(&superblock.promised_to);
        Report {
            token,
            granted,
            uuid: superblock.uuid,
            history: superblock.history,
            incarnation: superblock.incarnation,
            promised: known.promised,
            promised_to: promised_to.filter(|_| known.promised == superblock.promised),
            tail,
            committed: self.disk.committed().min(tail.seq),
            journal_floor: journal_floor(&self.disk),
            you_acked: self
                .peers
                .get(node)
                .map_or(RecordId::NONE, Peer::high_water),
            lease_wait_ms: u32::try_from(self.lease_wait_ns(node).div_ceil(1_000_000))
                .unwrap_or(u32::MAX),
            fresh: conditions.has(Condition::Blank),
            serving: self.role().is_established() && self.has_lease(),
            primary: self.role().is_leader(),
            candidate: self.ballots.is_candidate(),
            // The vote of a merging node (T2) or a withholding witness (D6) does not count either.
            damaged: [
                Condition::Damaged,
                Condition::Merging,
                Condition::Withholding,
            ]
            .into_iter()
            .any(|condition| conditions.has(condition)),
            inconsistent: conditions.await_in_place_resync(),
            demoted: self.tracker.demoted_epoch(),
            config: durable_config(&self.env, &self.disk).cloned(),
            epochs: self.disk.log().epochs_until(tail.seq),
            fences: known.fences,
            volumes: self.disk.volumes().digest(),
        }
    }

    /// The record through which the stores are an image of the log; 0 if they match no record.
    pub(super) fn applied_in_stores(&self) -> Seq {
        if self.resync.is_in_place() || self.resync.is_merging() {
            Seq(0)
        } else {
            self.disk.log().applied_id().seq
        }
    }

    /// The state of the disks for a heartbeat answer. The Primary does not wait for a node that
    /// reports trouble.
    pub(super) fn disks_state(&self) -> Disks {
        let is_journal_full = !self
            .disk
            .log()
            .has_room(BATCH_BLOCKS_MAX, DESCRIPTORS_MAX, 0);
        let cannot_apply = self.resync.is_merging() || self.volume_changes.lacks_room();
        if self.lifecycle.disks_hang {
            Disks::Hang
        } else if self.disk.merge_lacks_room() || is_journal_full && cannot_apply {
            Disks::Full
        } else {
            Disks::Well
        }
    }

    /// When the newest Primary counts as overdue. The peers then exchange reports, so that its
    /// successor is known by the end of the lease.
    pub(super) fn primary_overdue_at(&self) -> Time {
        self.tracker
            .heartbeat_at()
            .after(lease::longest_ns(&self.disk) / 2)
    }

    /// Whether this node has lost contact with the Primary, and should ask its peers for their
    /// reports.
    #[inline]
    pub(super) fn should_probe(&self) -> bool {
        let role = self.role();
        !role.is_leader()
            && (role.live_upstream().is_none() || self.env.now() >= self.primary_overdue_at())
            && !self.ballots.is_candidate()
            && self.lifecycle.stop_request.is_none()
            && !is_blank(&self.disk)
            && self.peers.iter().any(Peer::is_connected)
    }
}
