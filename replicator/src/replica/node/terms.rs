//! The start and the end of this node's terms as Primary, and the ballots that lead to them.

use super::Replica;
use super::role::Role;
use crate::memory::Memory;
use crate::meta::config::ClusterConfig;
use crate::replica::common::append::{Control, append_control};
use crate::replica::common::configs::Configs;
use crate::replica::common::peer::Peer;
use crate::replica::consensus::ballots::{BallotId, Step};
use crate::replica::consensus::exemption::TermLease;
use crate::replica::consensus::forks;
use crate::replica::replication::feed::Feeder;
use crate::replica::replication::leader::{Leader, TermEnd};
use crate::types::*;
use crate::wire::frame::Frame;

impl<M: Memory> Replica<M> {
    /// Takes one step of a ballot. Returns whether the next step is due at once.
    pub(super) fn advance_ballot(&mut self, id: BallotId) -> bool {
        let (ballots, mut cx) = self.lend_ballots();
        match ballots.advance(&mut cx, id) {
            Step::Idle => return false,
            Step::Again => {}
            Step::StopFollowing => self.role.stop_following(),
            Step::Resign => self.step_down(),
            Step::Abort(error) => {
                self.step_down();
                self.ballots.end(&mut self.env, id, &Err(error));
            }
            Step::Force {
                operators,
                deadline,
            } => self.begin_fork(operators, deadline),
            Step::Forked(version) => {
                self.abandon_resync();
                self.reservations.forget(&mut self.disk);
                self.lifecycle.isolated_until = version;
            }
            Step::BeginTerm(epoch, config) => return self.begin_term(epoch, &config),
            Step::Promote {
                operators,
                deadline,
            } => {
                for operator in operators {
                    if let Some(result) = self.promote(operator, deadline) {
                        self.env.answer(operator, result);
                    }
                }
            }
            Step::Fault(fault) => self.on_fault(fault),
        }
        true
    }

    /// Appends a control record in the current term. If the journal is full, starts to free space
    /// and returns `None`.
    pub(super) fn append_control(&mut self, record: Control<'_>) -> Option<RecordId> {
        let term = self.role().term().expect("only a Primary makes records");
        self.append_control_in(term.epoch, record)
    }

    fn append_control_in(&mut self, epoch: Epoch, record: Control<'_>) -> Option<RecordId> {
        self.clients.close_batch(&mut self.disk);
        let at = append_control(&mut self.env, &mut self.disk, epoch, record);
        if at.is_none() {
            self.disk.apply_now();
        }
        at
    }

    /// Appends the epoch record, starts the feeds and sends the first heartbeat. Returns `false` if
    /// it must be retried.
    fn begin_term(&mut self, epoch: Epoch, config: &ClusterConfig) -> bool {
        self.clients.close_batch(&mut self.disk);
        let (before, now) = (self.role(), self.env.now());
        if self
            .append_control_in(epoch, Control::Epoch(config))
            .is_none()
        {
            return false;
        }
        self.role = Role::Leader(Leader::new(epoch, before.may_have_clients(), now));
        self.ballots.on_term_began(now);
        if !before.is_established() {
            self.disk.rebuild_overlay();
        }
        let epoch_record = self.disk.log().tail().id;
        self.clients
            .on_term_began(epoch_record, before.may_have_clients());
        self.reservations
            .on_primary(&self.env, &mut self.disk, self.env.me());
        self.volume_changes.on_term_began();
        // Staged data would be older than the records of this term.
        self.abandon_resync();
        self.tracker.set_outdated(false);
        self.tracker.on_primary(self.env.me(), epoch);
        forks::forget(&self.env, &mut self.disk);
        self.peers.iter_mut().for_each(Peer::reset_progress);
        for conn in self.peers.conns() {
            // A grant contains the peer's final tail. Any other report may be stale.
            let has_granted = |p: &&Peer| p.report().is_some_and(|r| r.granted == epoch);
            if let Some(node) = self.peers.on(conn).filter(has_granted).map(Peer::node) {
                self.feeder().start(node);
            } else {
                let token = self.env.next_token();
                self.peers.send(&mut self.env, conn, Frame::Ask { token });
            }
        }
        self.announce_lease();
        true
    }

    /// On a Primary, sends a heartbeat with the configured lease length. Earlier support keeps the
    /// length that it was given for (L1).
    pub(super) fn announce_lease(&mut self) {
        if let Some(leader) = self.role.leader_mut() {
            self.voter
                .learn_lease(&mut self.disk, self.env.config().lease_ms);
            leader.send_heartbeat(&mut self.env, &self.disk, &mut self.peers);
        }
    }

    /// Tells the leader until when the voters support it, and returns that time.
    pub(super) fn note_support(&mut self) -> Time {
        let until = self.voters_lease_expiry();
        if let Some(leader) = self.role.leader_mut() {
            leader.note_support(until);
        }
        until
    }

    /// Runs the leader's timers, and ends the term if it cannot continue.
    pub(super) fn maintain_term(&mut self) {
        let supported_until = self.note_support();
        let has_lease = self.env.now() < supported_until.max(self.exemption.expiry());
        let Some(leader) = self.role.leader_mut() else {
            return;
        };
        let (env, epoch) = (&mut self.env, leader.view().epoch);
        leader.tick(env, &self.disk, &mut self.peers, has_lease);
        let keeps_lease = self.lifecycle.is_service_set_up;
        let end = leader.poll_demotion(env, &mut self.disk, &mut self.peers, keeps_lease);
        match end.or_else(|| leader.check_refusals(env, Configs::of(&self.disk), &self.peers)) {
            Some(TermEnd::Lost) => self.step_down(),
            Some(TermEnd::LeaseKept) => self.end_term_with_lease(),
            Some(TermEnd::Demoted) => {
                self.step_down();
                self.tracker.on_demoted(self.env.me(), epoch);
                self.env.info(format!("demoted: epoch {epoch} has ended"));
            }
            Some(TermEnd::NeedsHigherEpoch) if !self.ballots.is_opening_term() => {
                if !self.ballots.is_candidate() {
                    let text = "a peer holds a newer epoch from a failed promotion: moving to a \
                                higher epoch";
                    env.info(text);
                }
                // Each turn extends the deadline, because a slow voter may need more than one.
                let deadline = env.now().after(10 * env.config().lease_ns());
                self.ballots.promote(None, env.now(), deadline);
            }
            Some(TermEnd::NeedsHigherEpoch) | None => {}
        }
    }

    /// Lets the only member renew its own lease with the newest heartbeat (O1).
    pub(super) fn advance_exemption(&mut self) {
        let Some(leader) = self.role.leader().filter(|_| !self.exemption.is_idle()) else {
            return;
        };
        let lease = leader.view().is_established.then(|| TermLease {
            asked_until: leader.asked_until(),
            supported_until: self.voters_lease_expiry(),
        });
        self.exemption
            .advance(&mut self.env, &self.disk, &self.peers, lease);
    }

    pub(super) fn feed_peers(&mut self) {
        let Some(leader) = self.role.leader_mut() else {
            return;
        };
        let mut feeder = Feeder {
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
        };
        if feeder.send_all(leader.view().epoch, |conn| {
            self.block_server.is_answering(conn)
        }) {
            leader.on_commit_announced(self.disk.committed());
        }
    }

    /// Starts a clean demotion (D1). The operator is answered when this node is Secondary.
    pub(super) fn demote(&mut self, operator: Option<AdminId>) {
        let Some(leader) = self.role.leader_mut() else {
            if let Some(operator) = operator {
                self.env.answer(operator, Ok(()));
            }
            return;
        };
        if leader.demote(&self.env, operator) {
            self.clients.close_batch(&mut self.disk);
            self.clients.disconnect_all(&mut self.env);
            if !self.role().is_established() {
                self.step_down();
            }
        }
    }

    /// Ends the term at once, if this node is Primary. Clients are dropped without answers.
    /// Uncommitted records stay in the log until a newer Primary decides about them.
    pub(super) fn step_down(&mut self) {
        let Some(leader) = self.role.take_leader() else {
            return;
        };
        self.env.info(format!(
            "this node is Secondary: it is no longer Primary of epoch {}",
            leader.view().epoch
        ));
        if leader.view().is_established {
            let settled = Configs::of(&self.disk).settled_record();
            self.confirmation.on_announcement(settled);
        }
        self.clients.on_term_ended(&mut self.env);
        self.exemption.on_term_ended();
        self.hold.on_term_ended(&mut self.env);
        self.bookmarks.on_term_ended(&mut self.env);
        self.zeroer.on_term_ended(&mut self.env);
        let (membership, mut cx) = self.lend_membership();
        membership.on_term_ended(&mut cx);
        let (volumes, mut cx) = self.lend_volumes();
        volumes.on_term_ended(&mut cx);
        self.disk.clear_overlay();
        // As a voter, this node must now wait out its own lease (L2).
        self.tracker.on_heartbeat(leader.lease_valid_at());
        for peer in self.peers.iter_mut() {
            peer.reset_progress();
            peer.end_support();
        }
        for operator in leader.into_operators() {
            self.env.answer(operator, Ok(()));
        }
    }
}
