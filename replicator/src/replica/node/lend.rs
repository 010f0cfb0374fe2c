//! Lends each mechanism the parts of the node that it may use. This file shows every such
//! dependency.
//!
//! A context contains copies of state, such as the role, so it is built anew for each call.

use super::Replica;
use crate::memory::Memory;
use crate::replica::clients::{self, Clients};
use crate::replica::consensus::ballots::{self, Ballots, Exports};
use crate::replica::consensus::distrust;
use crate::replica::consensus::membership::{self, Membership};
use crate::replica::consensus::reservation::{self, Reservations};
use crate::replica::copies::block_server::{self, BlockServer};
use crate::replica::copies::invalidate::{self, Invalidation};
use crate::replica::copies::read_repair::{self, ReadRepair};
use crate::replica::copies::resync::{self, Event, Resync};
use crate::replica::copies::verify::{self, Verifier};
use crate::replica::replication::feed::Feeder;
use crate::replica::status::Status;
use crate::replica::volumes::{self, VolumeChanges};
use crate::types::Epoch;

impl<M: Memory> Replica<M> {
    pub(super) fn lend_clients(&mut self) -> (&mut Clients<M::Buffer>, clients::Context<'_, M>) {
        let cx = clients::Context {
            role: self.role(),
            has_lease: self.has_lease(),
            is_held: self.hold.holds_writes(),
            env: &mut self.env,
            disk: &mut self.disk,
            reads: &mut self.reads,
            repairs: &mut self.read_repair,
            peers: &mut self.peers,
            throttle: &mut self.throttle,
        };
        (&mut self.clients, cx)
    }

    pub(super) fn lend_ballots(&mut self) -> (&mut Ballots, ballots::Context<'_, M>) {
        let exports = if self.exports_wait() {
            Exports::AwaitVolumes {
                lacks_room: self.volume_changes.lacks_room(),
            }
        } else if !self.has_opening_records() {
            Exports::AwaitRecords
        } else {
            Exports::Ready
        };
        let cx = ballots::Context {
            role: self.role(),
            conditions: self.conditions(),
            own: self.report_for(self.env.me(), 0, Epoch(0)),
            exports,
            reserved_by: (self.reservations.holder(&self.env))
                .filter(|_| self.reservation_wait_ns(self.env.me()) > 0),
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
            voter: &mut self.voter,
            tracker: &mut self.tracker,
            gate: &mut self.gate,
            confirmation: &self.confirmation,
        };
        (&mut self.ballots, cx)
    }

    pub(super) fn lend_membership(&mut self) -> (&mut Membership, membership::Context<'_, M>) {
        let cx = membership::Context {
            role: self.role(),
            conditions: self.conditions(),
            has_lease: self.env.now() < self.voters_lease_expiry(),
            may_continue_alone: self
                .exemption
                .is_available(&self.env, &self.disk, &self.peers),
            env: &mut self.env,
            disk: &self.disk,
            peers: &mut self.peers,
            confirmation: &self.confirmation,
        };
        (&mut self.membership, cx)
    }

    pub(super) fn lend_distrust(&mut self) -> distrust::Context<'_, M> {
        distrust::Context {
            role: self.role(),
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
        }
    }

    pub(super) fn lend_reservations(&mut self) -> (&mut Reservations, reservation::Context<'_, M>) {
        let cx = reservation::Context {
            role: self.role(),
            conditions: self.conditions(),
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
        };
        (&mut self.reservations, cx)
    }

    pub(super) fn lend_volumes(&mut self) -> (&mut VolumeChanges, volumes::Context<'_, M>) {
        let cx = volumes::Context {
            role: self.role(),
            conditions: self.conditions(),
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
        };
        (&mut self.volume_changes, cx)
    }

    pub(super) fn lend_block_server(
        &mut self,
    ) -> (&mut BlockServer<M::Buffer>, block_server::Context<'_, M>) {
        let cx = block_server::Context {
            role: self.role(),
            conditions: self.conditions(),
            client_requests: self.clients.in_progress(),
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
            reads: &mut self.reads,
            repairs: &mut self.read_repair,
            throttle: &mut self.throttle,
        };
        (&mut self.block_server, cx)
    }

    pub(super) fn lend_read_repair(
        &mut self,
    ) -> (&mut ReadRepair<M::Buffer>, read_repair::Context<'_, M>) {
        let cx = read_repair::Context {
            role: self.role(),
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
        };
        (&mut self.read_repair, cx)
    }

    pub(super) fn lend_verifier(&mut self) -> (&mut Verifier, verify::Context<'_, M>) {
        let cx = verify::Context {
            has_lost_sums: self.lifecycle.sums_pages_lost > 0,
            role: self.role(),
            conditions: self.conditions(),
            is_held: self.hold.holds_writes(),
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
            reads: &mut self.reads,
            repairs: &mut self.read_repair,
        };
        (&mut self.verifier, cx)
    }

    pub(super) fn lend_invalidation(&mut self) -> (&mut Invalidation, invalidate::Context<'_, M>) {
        let cx = invalidate::Context {
            role: self.role(),
            conditions: self.conditions(),
            is_candidate: self.ballots.is_candidate(),
            is_fencing: self.ballots.is_fencing(),
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
        };
        (&mut self.invalidation, cx)
    }

    /// Calls the resync, and then carries out its events.
    pub(super) fn with_resync<T>(
        &mut self,
        call: impl FnOnce(&mut Resync, &mut resync::Context<'_, M>) -> T,
    ) -> T {
        let mut cx = resync::Context {
            role: self.role(),
            conditions: self.conditions(),
            is_candidate: self.ballots.is_candidate(),
            env: &mut self.env,
            disk: &mut self.disk,
            events: Vec::new(),
        };
        let result = call(&mut self.resync, &mut cx);
        for event in cx.events {
            self.on_resync_event(event);
        }
        result
    }

    fn on_resync_event(&mut self, event: Event) {
        match event {
            Event::Send(conn, frame) => self.peers.send(&mut self.env, conn, frame),
            Event::DiscardQueued(conn) => {
                if let Some(follower) = self.role.follower_on(conn) {
                    follower.discard_queued();
                }
            }
            Event::Report => self.broadcast_report(),
            Event::NoRoom(volumes, error) => {
                self.volume_changes
                    .report_shortage(&mut self.env, &self.disk, &volumes, error);
            }
            Event::Abandoned => self.volume_changes.clear_shortage(),
            Event::Fault(fault) => self.on_fault(fault),
        }
    }

    pub(super) fn feeder(&mut self) -> Feeder<'_, M> {
        Feeder {
            env: &mut self.env,
            disk: &mut self.disk,
            peers: &mut self.peers,
        }
    }

    pub(super) fn status(&self) -> Status<'_, M> {
        Status {
            role: self.role(),
            conditions: self.conditions(),
            has_lease: self.has_lease(),
            has_confirmed_vote: (self.disk.log().config())
                .is_some_and(|own| self.confirmation.replaces_vote(&self.disk, &own.config)),
            disks_hang: self.lifecycle.disks_hang,
            resync: self.resync.view(&self.disk),
            env: &self.env,
            disk: &self.disk,
            peers: &self.peers,
        }
    }
}
