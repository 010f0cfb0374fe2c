//! Peers whose votes must not count: the frames about them, and the operator's two decisions (D6,
//! X1 to X3).

use super::Replica;
use crate::disk::Version;
use crate::io::AdminError;
use crate::memory::Memory;
use crate::replica::common::lease;
use crate::replica::common::peer::{Exclusion, Peer};
use crate::replica::consensus::{distrust, forks, voter};
use crate::types::*;
use crate::view::votes::Votes;
use crate::wire::frame::{Presence, Stance, VoteNote};

impl<M: Memory> Replica<M> {
    pub(super) fn restore_vote(&mut self, id: AdminId) {
        let result = forks::restore_vote(&mut self.env, &mut self.disk, &self.peers);
        self.answer_when_durable(id, result);
    }

    pub(super) fn overrule_witness(&mut self, id: AdminId) {
        let doubted = self.disk.superblock().damaged_until;
        let result = self.lend_distrust().overrule();
        self.after_distrust(doubted);
        self.answer_when_durable(id, result);
    }

    fn answer_when_durable(&mut self, id: AdminId, result: Result<Version, AdminError>) {
        match (self.lifecycle.failure, result) {
            (Some(reason), _) => self.env.answer(id, Err(AdminError::Failed(reason.into()))),
            (None, Ok(version)) => self.lifecycle.decisions.push((version, id)),
            (None, Err(error)) => self.env.answer(id, Err(error)),
        }
    }

    /// Applies a new distrust to the connections. `doubted` is the end of this node's damage before.
    ///
    /// A node that has given up records promises an epoch above theirs. The Primary then moves to a
    /// higher one (T5), so no two records get the same id (N1), and the witness's memory is old.
    fn after_distrust(&mut self, doubted: RecordId) {
        let has_given_up = doubted != self.disk.superblock().damaged_until;
        if has_given_up && doubted.epoch >= self.disk.superblock().promised {
            let (epoch, me) = (Epoch(doubted.epoch.0 + 1), self.env.me());
            voter::promise(&self.env, &mut self.disk, &mut self.tracker, epoch, me);
            self.role.stop_following();
        }
        self.review_exclusions();
        if has_given_up {
            self.broadcast_report();
        }
    }

    /// Handles a note, from a peer that is excluded or not.
    pub(super) fn on_vote_note(&mut self, node: NodeId, note: VoteNote) {
        let (now, is_witness) = (self.env.now(), self.env.is_witness());
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        let is_from_data_node = peer.is_connected() && !self.env.config().is_witness(node);
        match note {
            VoteNote::Stance {
                stance,
                lease_left_ms,
            } => {
                let left_ns = u64::from(lease_left_ms) * 1_000_000;
                peer.on_stance(stance, now.after(lease::lengthened_ns(left_ns)));
                self.review_exclusions();
            }
            VoteNote::Challenge(outlived) if is_witness => {
                let session = self.lifecycle.session;
                let note = VoteNote::Present(Presence { session, outlived });
                voter::send_note(&mut self.env, &self.disk, peer, note);
            }
            _ if is_witness => {}
            VoteNote::Present(presence) if self.env.config().is_witness(node) => {
                self.lend_distrust().on_present(node, presence);
            }
            VoteNote::Sighting(witness, presence) if is_from_data_node => {
                self.lend_distrust().on_sighting(witness, presence);
                self.review_exclusions();
            }
            VoteNote::Distrust(distrust) if is_from_data_node => {
                let doubted = self.disk.superblock().damaged_until;
                self.lend_distrust().on_distrust(distrust);
                self.after_distrust(doubted);
            }
            VoteNote::ContinueAlone(is_wanted) if is_from_data_node => {
                self.exemption
                    .on_setting(&mut self.env, &self.disk, peer, is_wanted);
            }
            _ => {}
        }
    }

    /// Announces this node's stance, and finishes the decisions that have become durable.
    pub(super) fn advance_votes(&mut self) {
        if self.peers.iter().any(Peer::has_copy) {
            self.lend_distrust().distrust_known_copy();
        }
        if self.disk.superblock().cautions.distrust.is_some() {
            self.advance_distrust();
        }
        if self.env.is_witness() || self.peers.iter().any(|p| p.exclusion().is_some()) {
            let cautions = &self.disk.durable_state().cautions;
            let withheld_for = forks::forced_node(&self.env, &self.disk, cautions);
            let stance = Stance {
                withheld_for: withheld_for.filter(|_| self.env.is_witness()),
                is_serving: self.role().is_established() && self.has_lease(),
            };
            let (now, wait_ns) = (self.env.now(), lease::voter_wait_ns(&self.disk));
            let left_ms = self.tracker.lease_left_ns(now, wait_ns).div_ceil(1_000_000);
            let left_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
            forks::announce(&mut self.env, &self.disk, &mut self.peers, stance, left_ms);
        }
        while let Some(&(version, id)) = self.lifecycle.decisions.first()
            && self.disk.is_version_durable(version)
        {
            self.lifecycle.decisions.remove(0);
            self.broadcast_report();
            self.env.answer(id, Ok(()));
        }
    }

    fn advance_distrust(&mut self) {
        self.lend_distrust().expire();
        self.review_exclusions();
        let Some(promised) = distrust::overruled_epoch(&self.peers) else {
            return;
        };
        self.tracker.on_epoch(promised);
        let role = self.role();
        if role.term().is_some_and(|term| term.epoch <= promised)
            && !role.is_demoting()
            && !self.ballots.is_candidate()
        {
            let now = self.env.now();
            let deadline = now.after(10 * self.env.config().lease_ns());
            self.ballots.promote(None, now, deadline);
        }
    }

    /// The facts about votes, for the status.
    pub(super) fn votes_view(&self) -> Votes {
        let (env, disk, peers) = (&self.env, &self.disk, &self.peers);
        let withheld = |p: &Peer| Some((p.node(), p.stance()?.0.withheld_for?));
        let copied = |p: &&Peer| p.has_copy();
        let distrusted = |p: &&Peer| matches!(p.exclusion(), Some(Exclusion::Distrusted(_)));
        Votes {
            superseded_by: forks::forced_node(env, disk, &disk.superblock().cautions),
            withheld: peers.iter().filter_map(withheld).collect(),
            copied: peers.iter().find(copied).map(Peer::node),
            ahead: distrust::witness_ahead(env, disk, peers, self.role()),
            distrusted: peers.iter().find(distrusted).map(Peer::node),
        }
    }
}
