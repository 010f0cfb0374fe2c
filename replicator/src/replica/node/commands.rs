//! Dispatches each operator command to its mechanism.

use super::Replica;
use crate::io::*;
use crate::memory::Memory;
use crate::meta::volumes::{Volumes, VolumesError};
use crate::replica::common::condition::Condition;
use crate::replica::common::configs::Configs;
use crate::replica::consensus::ballots::{self, Aim};
use crate::replica::consensus::membership::Command;
use crate::replica::copies::invalidate::Next;
use crate::types::*;

impl<M: Memory> Replica<M> {
    pub(super) fn on_command(&mut self, id: AdminId, command: AdminCommand) {
        use AdminCommand as C;
        let works_after_failure =
            matches!(command, C::Drain | C::ShutDown | C::ReleaseLease { .. });
        let result = match self.lifecycle.failure {
            Some(reason) if !works_after_failure => Some(Err(AdminError::Failed(message!(
                "this node has failed: {reason}; fix the cause and restart repld"
            )))),
            _ => self.execute(id, command),
        };
        if let Some(result) = result {
            self.env.answer(id, result);
        }
    }

    /// Returns the answer, or `None` if a mechanism will answer later. The same holds for the
    /// handlers below.
    fn execute(&mut self, id: AdminId, command: AdminCommand) -> Option<AdminResult> {
        use AdminCommand as C;
        match command {
            C::Promote { deadline } => self.promote(id, deadline),
            C::Resume { after, deadline } => {
                let is_new = !self.ballots.is_candidate();
                let result = self.promote(id, deadline);
                if is_new && result.is_none() {
                    self.ballots.limit_promotion(after);
                }
                result
            }
            C::Force { deadline } => self.force(id, deadline),
            C::Demote | C::ForcedDemote => {
                self.demote_on_request(Some(id));
                None
            }
            C::Drain => {
                self.drain(id);
                None
            }
            C::ShutDown => {
                self.shut_down(id);
                None
            }
            C::ReleaseLease { claim, deadline } => {
                self.release_lease(id, claim, deadline);
                None
            }
            C::Reserve {
                duration_ms,
                deadline,
            } => {
                self.request_reservation(id, duration_ms, deadline);
                None
            }
            C::RestoreVote => {
                self.restore_vote(id);
                None
            }
            C::OverruleWitness => {
                self.overrule_witness(id);
                None
            }
            C::Fence { peer, deadline } => self.fence(id, Aim::Fence, Some(peer), deadline),
            C::Unfence { peer, deadline } => self.fence(id, Aim::Unfence, Some(peer), deadline),
            C::Failover { deadline } => self.fence(id, Aim::Failover, None, deadline),
            C::ConfirmStopped { peer } => {
                let configs = Configs::of(&self.disk);
                let result = self
                    .confirmation
                    .confirm(&mut self.env, configs, &self.peers, peer);
                Some(result.inspect(|()| self.ballots.retry_now(self.env.now())))
            }
            C::TermEnded { peer, epoch } => {
                if self.tracker.on_term_ended(peer, epoch) {
                    self.env.info(format!(
                        "repld on {}, Primary of epoch {epoch}, has exited: not waiting for its \
                         lease",
                        self.env.name(peer)
                    ));
                    self.ballots.retry_now(self.env.now());
                }
                Some(Ok(()))
            }

            C::Connect { peer } => Some(self.set_peer_enabled(peer, true)),
            C::Disconnect { peer } => Some(self.set_peer_enabled(peer, false)),
            C::Drop { peer, deadline } => self.request_change(id, Command::Drop(peer), deadline),
            C::Return { peer, deadline } => {
                self.request_change(id, Command::Return(peer), deadline)
            }
            C::Replace { peer, deadline } => {
                self.request_change(id, Command::Replace(peer), deadline)
            }
            C::RaiseLevel { deadline } => self.request_change(id, Command::RaiseLevel, deadline),

            C::Resize {
                volume,
                bytes,
                deadline,
            } => {
                let text = format!("resize {volume} to {bytes} bytes");
                self.edit_volumes(id, deadline, text, |v| v.resized(&volume, bytes))
            }
            C::AddVolume {
                volume,
                bytes,
                deadline,
            } => {
                let text = format!("add {volume} with {bytes} bytes");
                self.edit_volumes(id, deadline, text, |v| v.with(volume, bytes))
            }
            C::RemoveVolume { volume, deadline } => {
                self.edit_volumes(id, deadline, format!("remove {volume}"), |v| {
                    v.without(&volume)
                })
            }

            C::SuspendIo { deadline } => {
                let is_changing = self.volume_changes.is_changing();
                match self
                    .hold
                    .check_start(&self.env, self.role(), self.conditions(), is_changing)
                {
                    Ok(true) => self.hold.start(&mut self.env, &mut self.disk, id, deadline),
                    result => return Some(result.map(drop)),
                }
                None
            }
            C::ResumeIo => {
                let (role, conditions) = (self.role(), self.conditions());
                Some(self.hold.resume(&mut self.env, role, conditions))
            }

            C::Bookmark { name, deadline } => {
                self.request_bookmark(id, name, deadline);
                None
            }
            C::RepairBlock { volume, block } => {
                self.repair_block(id, volume, block);
                None
            }
            C::ZeroLostBlock {
                volume,
                block,
                deadline,
            } => {
                self.request_zeroing(id, (volume, block), deadline);
                None
            }
            C::Verify {
                repair,
                bytes_per_second,
            } => {
                let (verifier, mut cx) = self.lend_verifier();
                Some(verifier.start(&mut cx, repair, bytes_per_second))
            }
            C::StopVerify => {
                let (verifier, mut cx) = self.lend_verifier();
                Some(verifier.stop(&mut cx))
            }
            C::Invalidate { deadline, insists } => {
                let (invalidation, mut cx) = self.lend_invalidation();
                let next = invalidation.start(&mut cx, id, deadline, insists);
                self.continue_invalidation(next)
            }
        }
    }

    /// Demotes this node, and cancels a promotion that would undo that.
    pub(super) fn demote_on_request(&mut self, operator: Option<AdminId>) {
        let error = AdminError::Failed("cancelled by a demotion".into());
        self.ballots.cancel_promotion(&mut self.env, error);
        self.demote(operator);
    }

    /// Whether this node is a working Primary, so that a promotion has nothing to do.
    fn is_working_primary(&self) -> bool {
        let role = self.role();
        role.is_established()
            && !role.is_demoting()
            && self.has_lease()
            && Configs::of(&self.disk).reaches_newest_voters(&self.peers)
    }

    pub(super) fn promote(&mut self, id: AdminId, deadline: Time) -> Option<AdminResult> {
        let conditions = self.conditions();
        // `force` makes no such exception: it is the only way to remove voters that are lost.
        let is_exempt = self.exemption.is_renewing() && !self.role().is_demoting();
        // A second operator must wait for the exports to open, like the first one.
        if (self.is_working_primary() || is_exempt) && !self.ballots.is_opening_term() {
            Some(Ok(()))
        } else if let error @ Err(_) = ballots::check_campaign(conditions) {
            Some(error)
        } else if conditions.has(Condition::Inconsistent) {
            Some(Err(ballots::inconsistent_error(conditions, &self.disk)))
        } else {
            self.ballots.promote(Some(id), self.env.now(), deadline);
            None
        }
    }

    fn force(&mut self, id: AdminId, deadline: Time) -> Option<AdminResult> {
        if self.is_working_primary() {
            return Some(Ok(()));
        }
        if let error @ Err(_) = ballots::check_force(&self.lend_ballots().1) {
            return Some(error);
        }
        self.ballots.force(id, self.env.now(), deadline);
        None
    }

    /// Leaves the history, after a forced promotion has found no sign of a Primary.
    pub(super) fn begin_fork(&mut self, operators: Vec<AdminId>, deadline: Time) {
        self.ballots
            .cancel_all(&mut self.env, "cancelled by a forced promotion");
        let witnesses = ballots::witnesses_to_tell(&self.lend_ballots().1);
        self.step_down();
        self.disconnect_all(DropReason::Forked);
        self.ballots
            .fork(operators, witnesses, self.env.now(), deadline);
    }

    fn fence(
        &mut self,
        id: AdminId,
        aim: Aim,
        target: Option<NodeId>,
        deadline: Time,
    ) -> Option<AdminResult> {
        let (ballots, cx) = self.lend_ballots();
        ballots.fence(&cx, id, aim, target, deadline).err().map(Err)
    }

    fn request_change(
        &mut self,
        id: AdminId,
        command: Command,
        deadline: Time,
    ) -> Option<AdminResult> {
        let (membership, mut cx) = self.lend_membership();
        membership.on_command(&mut cx, id, command, deadline);
        None
    }

    fn edit_volumes(
        &mut self,
        id: AdminId,
        deadline: Time,
        text: String,
        edit: impl FnOnce(&Volumes) -> Result<Volumes, VolumesError>,
    ) -> Option<AdminResult> {
        let is_held = self.hold.holds_writes();
        let (changes, mut cx) = self.lend_volumes();
        changes.start(&mut cx, id, deadline, text, is_held, edit)
    }

    pub(super) fn continue_invalidation(&mut self, next: Next) -> Option<AdminResult> {
        match next {
            Next::Nothing => None,
            Next::Answer(result) => Some(result),
            Next::RefillStores => {
                self.with_resync(|resync, cx| resync.refill_foreign_stores(cx));
                self.start_demanded_resync();
                Some(Ok(()))
            }
            Next::Disconnect => {
                self.disconnect_all(DropReason::Renewed);
                None
            }
        }
    }
}
