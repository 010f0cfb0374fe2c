//! Forced promotion (protocol D2): for the day on which the others are gone for good, or too long. This node goes on alone, with the
//! log that it has, in a history of its own; it never meets the old one again but to say so.

use super::Replica;
use super::ballots::{Aim, Ballot, Next, Phase};
use super::promises::Held;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::superblock::Fork;
use crate::types::*;

impl<M: Memory> Replica<M> {
    /// Whether this node's history is about to fork: it says nothing until that is durable.
    pub(super) fn forking(&self) -> bool {
        let waits = self.ballots.to_lead().map(|b| b.phase) == Some(Phase::Forking);
        waits
            || !self
                .disk
                .is_version_durable(self.promises.until(Held::Speech))
    }

    /// An operator says that the others are stopped, and that this node is to go on alone.
    pub(super) fn force(&mut self, id: AdminId, deadline: Time) {
        if self.leads() {
            return self.env.answer(id, Ok(()));
        }
        if let Err(error) = self.may_force() {
            return self.env.answer(id, Err(error));
        }
        if self.forking() && self.ballots.join(Some(id), deadline) {
            return;
        }
        let text = "cancelled by a forced promotion";
        self.end_ballots(|_| true, &Err(AdminError::Failed(text.into())));
        if self.role.is_primary() {
            self.step_down();
        }
        self.give_up_all(DropReason::Forked);
        self.role.follow_nobody();
        self.promises.forget();
        let now = self.env.now();
        let mut ballot = Ballot::new(Aim::Lead, Some(id), now, deadline);
        ballot.last = AdminError::Failed("this node's disks did not respond".into());
        ballot.enter(Phase::Forking, now);
        self.ballots.add(ballot);
    }

    fn may_force(&self) -> AdminResult {
        self.may_begin(Aim::Lead, None)?;
        if self.disk.log().tail().id == RecordId::NONE {
            let text = "this node is new or was wiped and has no data: force a node that has data";
            return Err(AdminError::NoData(text.into()));
        }
        if self.inconsistent() {
            return Err(self.why_inconsistent());
        }
        if self.disk.merge_lacks_room() {
            return Err(self.why_merge_waits());
        }
        if self.merging() {
            let text = "this node is applying a resync to its stores, which needs no peer: try \
                 again when that is done";
            return Err(AdminError::Failed(text.into()));
        }
        match self.role.following() {
            Some(primary) if self.lease_wait_ns(self.env.me()) > 0 => {
                Err(AdminError::OtherPrimary(format!(
                    "{} is Primary and alive: {DEMOTE_ADVICE}",
                    self.env.name(primary.node)
                )))
            }
            _ => Ok(()),
        }
    }

    /// Forks the history, in one write of the superblock, once nothing of the old one is on its way to the disk.
    pub(super) fn fork(&mut self, ballot: &mut Ballot) -> Next {
        let tail = self.disk.log().tail().id;
        if !self.disk.journal_is_durable() {
            return Next::Wait;
        }
        // Of what a restart reads, all must be of one history before, or of two.
        let parent = match self.disk.superblock().fork {
            Some(earlier) if tail.seq <= earlier.at.seq => earlier.parent,
            Some(earlier) if self.disk.log().applied_id().seq < earlier.at.seq => {
                self.disk.apply_now();
                return Next::Wait;
            }
            _ => self.disk.superblock().history,
        };
        self.report_fork(tail);
        self.resync_abandon();
        let history = HistoryId(self.env.random_wide());
        self.take_epoch(ballot);
        self.forget_fences();
        let version = self.disk.update_superblock(|sb| {
            if !planted!(ForkKeepsHistory) {
                sb.fork = Some(Fork { parent, at: tail });
                sb.history = history;
            }
            sb.damaged_until = RecordId::NONE;
            sb.uncut_since = ballot.epoch;
        });
        let config = self.disk.superblock();
        let config = config.alone_after(self.disk.log().config());
        self.disk.fork(config);
        self.promises.hold(Held::Speech, version);
        (ballot.after, ballot.config) = (version, tail);
        Next::Go(Phase::Beginning)
    }

    fn report_fork(&mut self, tail: RecordId) {
        let damaged = self.disk.superblock().damaged_until;
        if damaged != RecordId::NONE {
            self.env.error(format!(
                "forced promotion: this node's journal was damaged, so records after {tail} up \
                 to {damaged} are lost"
            ));
        }
        let committed = self.disk.committed();
        if committed < tail.seq {
            self.env.warn(format!(
                "forced promotion: records after {committed} up to {tail} may not have been \
                 committed, and are kept"
            ));
        }
        self.env.warn(format!(
            "forced promotion: this node continues alone from record {tail}; later writes on \
             other nodes are not in its data"
        ));
    }
}
