//! Assembles the snapshots that the driver publishes.

use super::Replica;
use crate::memory::Memory;
use crate::replica::common::condition::Action;
use crate::replica::common::configs::Configs;
use crate::replica::common::local::{is_fenced, journal_floor};
use crate::replica::common::peer::Peer;
use crate::replica::consensus::ballots::{can_return, missing_data_advice};
use crate::replica::status::{HealthFacts, Verdict, count_progress};
use crate::types::*;
use crate::view::contact::MajorityContact;
use crate::view::*;

impl<M: Memory> Replica<M> {
    /// A snapshot of the node's state.
    #[must_use]
    pub fn view(&self) -> View {
        self.view_with_verdict().0
    }

    /// Also returns the verdict, and whether the resource lacks a Primary.
    fn view_with_verdict(&self) -> (View, Verdict, bool) {
        let (status, role, now, me) = (self.status(), self.role(), self.env.now(), self.env.me());
        let (configs, repairs) = (Configs::of(&self.disk), self.read_repair.counts());
        // A Primary that moves to a higher epoch is still shown as Primary, because its clients
        // stay attached.
        let is_primary = role.may_have_clients();
        let lease_wait_ns = self.lease_wait_ns(me);
        let mut view = View {
            role: if self.env.is_witness() {
                Role::Witness
            } else if is_primary {
                Role::Primary
            } else {
                Role::Secondary
            },
            epoch: self.tracker.primary_epoch(),
            primary: is_primary
                .then_some(me)
                .or(role.live_upstream().map(|u| u.node)),
            quorum: status.has_quorum(),
            suspended: if is_primary && self.hold.holds_writes() {
                Suspended::User
            } else if is_primary && !status.has_lease {
                Suspended::Quorum
            } else {
                Suspended::No
            },
            health: Health::Ok,
            health_reason: Sentence::default(),
            serving: self.is_serving(),
            disk_state: if self.lifecycle.has_conflict && !self.env.is_witness() {
                DiskState::Consistent
            } else {
                status.disk_state()
            },
            failed: self.lifecycle.failure.is_some(),
            disks_hang: self.lifecycle.disks_hang,
            strange_stores: self.disk.foreign_stores().any(),
            membership: status.membership(),
            fenced: is_fenced(&self.disk, me),
            level: configs.level(),
            changing: role.is_established() && configs.settled().is_none(),
            journal_bytes: self.disk.log().ring_bytes(),
            lease_until: if is_primary {
                self.lease_expiry()
            } else {
                Time(0)
            },
            heard_lease_until: if lease_wait_ns > 0 && !is_primary {
                now.after(lease_wait_ns)
            } else {
                Time(0)
            },
            heartbeat_at: self.tracker.heartbeat_at(),
            requests_max: self.env.config().requests_max,
            integrity: Integrity {
                bad_blocks: repairs.found,
                repaired_blocks: repairs.repaired,
                lost_blocks: repairs.lost,
                sums_pages_lost: self.lifecycle.sums_pages_lost,
            },
            verify: self.verifier.view(&self.env),
            peers: self
                .peers
                .iter()
                .map(|peer| status.peer_view(peer))
                .collect(),
            ..View::default()
        };
        self.count_log(&mut view);
        let facts = HealthFacts {
            failure: self.lifecycle.failure,
            has_conflict: self.lifecycle.has_conflict,
            lacking_volumes: self.volume_changes.lacking(),
            has_worn_blocks: self.read_repair.has_worn_blocks(now),
            expects_primary: self.ballots.is_candidate() || lease_wait_ns > 0,
            missing_data: missing_data_advice(configs, &self.peers, role),
        };
        let verdict = status.verdict(&view, &facts);
        (view.health, view.health_reason) = (verdict.health, verdict.reason);
        let lacks_primary = status.lacks_primary(&view, &facts);
        (view, verdict, lacks_primary)
    }

    /// Brings the view of the previous turn up to date after a [routine](Self::was_turn_routine) one.
    ///
    pub fn update_counters(&self, view: &mut View) {
        self.count_log(view);
        if let Some(leader) = self.role.leader() {
            view.lease_until = leader.supported_until().max(self.exemption.expiry());
            for (peer, view) in self.peers.iter().zip(&mut view.peers) {
                if view.role == Role::Secondary {
                    count_progress(&self.disk, peer, view);
                }
            }
        }
    }

    fn count_log(&self, view: &mut View) {
        let (log, now) = (self.disk.log(), self.env.now());
        let queued = self.role.follower().map_or(0, |follower| follower.queued());
        view.admitted = self.clients.last_admitted(&self.disk);
        view.durable = log.durable_id().seq;
        view.committed = self.disk.committed();
        view.applied = self.applied_in_stores();
        view.unapplied_ns = self.disk.unapplied_since().map_or(0, |at| now.since(at));
        view.journal_floor = journal_floor(&self.disk);
        view.journal_used_bytes = log.used_bytes();
        view.incoming = u32::try_from(queued).expect("at most INCOMING_MAX");
        view.requests = self.clients.in_progress();
    }

    /// The latest unbroken contact with a majority of the voters.
    #[must_use]
    pub fn majority_contact(&self) -> MajorityContact {
        self.contact.contact()
    }

    /// How far each follower has acknowledged the log. `None` unless this node is Primary.
    #[must_use]
    pub fn acknowledged(&self) -> Option<Acknowledged> {
        self.role().is_established().then(|| {
            let mut by = [None; NODES_MAX];
            for peer in self
                .peers
                .iter()
                .filter(|peer| peer.is_fed() && !peer.is_staging())
            {
                by[usize::from(peer.node().0)] = Some(peer.acked());
            }
            let admitted = self.clients.last_admitted(&self.disk);
            Acknowledged {
                epoch: self.tracker.primary_epoch(),
                admitted,
                by,
            }
        })
    }

    /// The facts for the node's health that [`View`] does not have.
    #[must_use]
    pub fn diagnosis(&self) -> Diagnosis {
        self.view_and_diagnosis().1
    }

    /// Both snapshots, for the cost of [`Self::diagnosis`].
    #[must_use]
    pub fn view_and_diagnosis(&self) -> (View, Diagnosis) {
        let (view, verdict, lacks_primary) = self.view_with_verdict();
        let entries = self
            .disk
            .log()
            .config()
            .into_iter()
            .flat_map(|c| &c.config.nodes);
        let unlisted = entries.filter(|n| n.counts() && self.env.node_named(&n.name).is_none());
        let (verifications_ended, damaged) = self.verifier.damage();
        let status = self.status();
        let outsider = |peer: &Peer| Some((peer.node(), status.why_outside(peer)?));
        let lacking = self.volume_changes.lacking().unwrap_or_default();
        let diagnosis = Diagnosis {
            ailment: verdict.ailment,
            steps: verdict.steps,
            lacks_primary,
            outsiders: self.peers.iter().filter_map(outsider).collect(),
            lacking_volumes: lacking.iter().copied().collect(),
            can_succeed_alone: if self.role().may_have_clients() {
                // A confirmation replaces a vote only while no config in force has a third voter.
                let mut in_force = Configs::of(&self.disk).in_force().iter();
                in_force.all(|c| c.config.voters() <= 2)
            } else {
                self.confirmation.could_replace_vote(&self.disk)
            },
            can_return: !self.role().has_primary()
                && can_return(&self.disk, &self.peers)
                && self.conditions().allow(Action::Lead),
            shares: status.shares().collect(),
            unlisted: unlisted.copied().collect(),
            verifications_ended,
            damaged_nodes: damaged.bits(),
            votes: self.votes_view(),
            last_host: self.exemption.view(&self.env, &self.disk, &self.peers),
        };
        (view, diagnosis)
    }
}
