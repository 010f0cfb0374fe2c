//! Tracks the newest Primary that this node has had contact with, and the highest epoch.

use crate::env::Env;
use crate::memory::Memory;
use crate::replica::common::peers::Peers;
use crate::types::*;
use crate::wire::frame::Frame;

/// This node's knowledge of Primaries and epochs.
#[derive(Debug)]
pub(crate) struct PrimaryTracker {
    /// The highest epoch that any node is known to have promised.
    highest_epoch: Epoch,
    /// The newest Primary, which may be this node. Unknown after a start.
    primary: Option<NodeId>,
    primary_epoch: Epoch,
    /// The arrival of the last heartbeat. Starts as the start time, because a heartbeat may have
    /// arrived just before a crash (L2).
    heartbeat_at: Time,
    /// Whether the newest Primary has stopped answering clients for certain.
    is_term_over: bool,
    /// The newest epoch whose demote record is known to be committed.
    demoted_epoch: Epoch,
    /// The newest epoch that ended by a demotion or by the exit of its Primary's process.
    ended_epoch: Epoch,
    /// When the peers were last asked for their reports, and the token of that request.
    probed_at: Time,
    probe_token: u64,
    /// Whether the Primary's journal no longer has the records that this node lacks.
    is_outdated: bool,
}

impl PrimaryTracker {
    /// Starts from the facts on disk: the newest Primary's epoch, the promised epoch, and whether
    /// that Primary's term is over.
    pub(crate) fn new(
        now: Time,
        primary_epoch: Epoch,
        promised: Epoch,
        is_term_over: bool,
    ) -> Self {
        Self {
            highest_epoch: promised.max(primary_epoch),
            primary: None,
            primary_epoch,
            heartbeat_at: now,
            is_term_over,
            demoted_epoch: Epoch(0),
            ended_epoch: Epoch(0),
            probed_at: now,
            probe_token: 0,
            is_outdated: false,
        }
    }

    pub(crate) fn primary(&self) -> Option<NodeId> {
        self.primary
    }

    pub(crate) fn primary_epoch(&self) -> Epoch {
        self.primary_epoch
    }

    pub(crate) fn is_term_over(&self) -> bool {
        self.is_term_over
    }

    pub(crate) fn demoted_epoch(&self) -> Epoch {
        self.demoted_epoch
    }

    pub(crate) fn highest_epoch(&self) -> Epoch {
        self.highest_epoch
    }

    /// Notes that some node has promised `epoch`.
    pub(crate) fn on_epoch(&mut self, epoch: Epoch) {
        self.highest_epoch = self.highest_epoch.max(epoch);
    }

    /// Notes that `node` is Primary of `epoch`.
    pub(crate) fn on_primary(&mut self, node: NodeId, epoch: Epoch) {
        // The node is compared too, because another history can have an epoch with the same number.
        self.is_term_over &= self.ended_epoch >= epoch && self.primary == Some(node);
        (self.primary, self.primary_epoch) = (Some(node), epoch);
    }

    /// Notes that a lease from before the start can only be that of this node, `me` (L3).
    pub(crate) fn on_own_lease(&mut self, me: NodeId) {
        assert!(
            self.primary.is_none(),
            "no Primary was seen since the start"
        );
        self.primary = Some(me);
    }

    /// Notes that `node` no longer answers clients in `epoch`. Returns whether that ends the newest
    /// known term.
    pub(crate) fn on_term_ended(&mut self, node: NodeId, epoch: Epoch) -> bool {
        let is_newest = epoch >= self.primary_epoch || planted!(OldWordEndsTerm);
        let ends = epoch > Epoch(0) && self.primary == Some(node) && is_newest;
        if ends {
            (self.ended_epoch, self.is_term_over) = (epoch, true);
        }
        ends
    }

    /// Like [`Self::on_term_ended`], for a term whose demote record is committed.
    pub(crate) fn on_demoted(&mut self, node: NodeId, epoch: Epoch) -> bool {
        let ends = self.on_term_ended(node, epoch);
        if ends {
            self.demoted_epoch = epoch;
        }
        ends
    }

    /// Notes a time at which the newest Primary may have held its lease.
    pub(crate) fn on_heartbeat(&mut self, at: Time) {
        self.heartbeat_at = self.heartbeat_at.max(at);
    }

    pub(crate) fn heartbeat_at(&self) -> Time {
        self.heartbeat_at
    }

    /// How much longer the newest Primary's lease may last, if a lease lasts `lease_ns` (L2).
    pub(crate) fn lease_left_ns(&self, now: Time, lease_ns: u64) -> u64 {
        if self.is_term_over {
            return 0;
        }
        self.heartbeat_at.after(lease_ns).since(now)
    }

    /// When the peers may be asked for their reports again.
    pub(crate) fn next_probe_at<M: Memory>(&self, env: &Env<M>) -> Time {
        self.probed_at.after(env.config().lease_ns() / 2)
    }

    /// Asks all peers for their reports, if that is due. While the Primary is out of reach, only
    /// the peers can show whether this node still has the newest data.
    pub(crate) fn probe<M: Memory>(&mut self, env: &mut Env<M>, peers: &mut Peers) {
        if env.now() >= self.next_probe_at(env) {
            let token = env.next_token();
            (self.probed_at, self.probe_token) = (env.now(), token);
            peers.broadcast(env, &Frame::Ask { token });
        }
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    pub(crate) fn set_outdated(&mut self, is_outdated: bool) {
        self.is_outdated = is_outdated;
    }

    /// Forgets the Primary, because this node has discarded its data.
    pub(crate) fn forget_primary(&mut self) {
        (self.primary, self.primary_epoch) = (None, Epoch(0));
        self.demoted_epoch = Epoch(0);
        self.is_outdated = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demotion_in_another_history_does_not_end_a_term_with_the_same_epoch() {
        let (there, here, epoch) = (NodeId(1), NodeId(0), Epoch(2));
        for discards_data in [true, false] {
            let mut tracker = PrimaryTracker::new(Time(0), Epoch(1), Epoch(1), false);
            tracker.on_primary(there, epoch);
            assert!(tracker.on_demoted(there, epoch));
            tracker.on_primary(there, epoch);
            assert!(tracker.is_term_over(), "a late heartbeat revives no term");
            if discards_data {
                tracker.forget_primary();
            }
            tracker.on_primary(here, epoch);
            assert!(!tracker.is_term_over());
        }
    }
}
