//! A clean stop: the node first has the Primary drop it (M7) or hands over its vote (F4), and then
//! drains its journal.

use super::Replica;
use crate::io::AdminError;
use crate::memory::Memory;
use crate::replica::common::condition::Condition;
use crate::replica::common::configs::Configs;
use crate::replica::common::text;
use crate::replica::consensus::departure;
use crate::types::*;

impl<M: Memory> Replica<M> {
    /// Begins a clean stop. A node that the Primary needs for every commit first asks to be dropped.
    pub(super) fn shut_down(&mut self, id: AdminId) {
        let conditions = self.conditions();
        let may_wait = [Condition::Failed, Condition::Departing, Condition::Stopping]
            .into_iter()
            .all(|condition| !conditions.has(condition));
        let Some(peer) = self.peer_to_ask().filter(|_| may_wait) else {
            return self.drain(id);
        };
        self.ballots
            .cancel_all(&mut self.env, Condition::Departing.reason());
        self.demote(None);
        let own = self.disk.superblock().incarnation;
        self.departure
            .start(&mut self.env, &mut self.peers, peer, own, id);
    }

    /// The peer that can continue without this node only if it learns of the stop.
    fn peer_to_ask(&self) -> Option<NodeId> {
        let configs = Configs::of(&self.disk);
        self.env.config().drop_after_ns()?;
        match configs.partner() {
            Some(partner) if self.lifecycle.hands_over_vote => self.env.node_named(&partner.name),
            Some(_) => None,
            None => self
                .present_or_next_primary()
                .filter(|_| departure::may_be_needed(&self.env, configs)),
        }
    }

    /// Lets the announced stop of `node` stand in for its vote, if it is the other of two (F4).
    pub(super) fn take_vote_of(&mut self, node: NodeId) {
        let configs = Configs::of(&self.disk);
        if let Some(peer) = self.peers.get(node)
            && self.confirmation.take_vote(&mut self.env, configs, peer)
        {
            self.ballots.retry_now(self.env.now());
        }
    }

    /// The Primary that this node follows, or the candidate that has its promise and may rely on it
    /// to commit the epoch record.
    fn present_or_next_primary(&self) -> Option<NodeId> {
        let superblock = self.disk.superblock();
        let candidate = self.env.node_named(&superblock.promised_to);
        let candidate = candidate.filter(|_| superblock.promised > self.tracker.primary_epoch());
        let primary = self.role().live_upstream().map(|upstream| upstream.node);
        primary.or(candidate).filter(|node| *node != self.env.me())
    }

    /// Starts the drain once the Primary has answered, or is no longer waited for.
    pub(super) fn advance_departure(&mut self) {
        if self.departure.is_waiting()
            && let Some(id) = self.departure.poll(&mut self.env, &self.peers)
        {
            self.drain(id);
        }
    }

    /// Tells stopping peers that they need not wait any longer.
    pub(super) fn answer_departures(&mut self) {
        if self.membership.has_departures() {
            let is_candidate = self.ballots.is_candidate();
            let (membership, mut cx) = self.lend_membership();
            membership.answer_departures(&mut cx, is_candidate);
        }
    }

    pub(super) fn drain(&mut self, id: AdminId) {
        self.ballots
            .cancel_all(&mut self.env, Condition::Stopping.reason());
        self.demote(None);
        self.lifecycle.stop_request = Some(id);
        self.disk.set_urgent(!planted!(DrainBeforeApplied));
    }

    /// Answers a request to stop, once the stores equal the images or cannot be completed.
    pub(super) fn answer_stop_request(&mut self) {
        let Some(id) = self.lifecycle.stop_request else {
            return;
        };
        let is_applied = self.disk.all_applied()
            || self.disk.foreign_stores().any()
            || planted!(DrainBeforeApplied);
        let result = match self.lifecycle.failure {
            Some(reason) => Err(AdminError::Failed(reason.into())),
            None if self.role.leader().is_some() || !is_applied => return,
            None if self.disk.is_settled() => Ok(()),
            // The stop must not wait for space. The merge continues after the next start.
            None if self.disk.merge_lacks_room() => {
                let warning = "stopping with a resync only partly applied: do not copy the \
                               stores; free some space and start repld to complete it";
                self.env.warn(warning);
                Err(text::merge_lacks_room())
            }
            None => return,
        };
        self.lifecycle.stop_request = None;
        self.env.answer(id, result);
    }
}
