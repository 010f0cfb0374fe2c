//! Recognizes *routine* turns, in which a settled cluster only serves requests.
//!
//! Such a turn skips the idle mechanisms, and changes only the counters of the view. A whole turn
//! that leaves all of them idle begins the routine. The next timer ends it, and so does any event
//! that is not listed here. So a mechanism that is missing here waits for one heartbeat at most.

use super::Replica;
use super::role::Role;
use crate::event::Event;
use crate::memory::Memory;
use crate::replica::common::peer::{Feed, Peer};
use crate::replica::replication::leader::ANNOUNCE_COMMIT_NS;
use crate::types::Time;
use crate::wire::frame::Frame;

#[derive(Debug, Default)]
pub(super) struct Routine {
    /// The earliest timer, or `None` outside a routine.
    until: Option<Time>,
    /// Whether the last turn was routine from its first event to its end.
    has_lasted: bool,
}

impl Routine {
    pub(super) fn until(&self) -> Option<Time> {
        self.until
    }

    pub(super) fn is_on(&self) -> bool {
        self.until.is_some()
    }

    pub(super) fn end(&mut self) {
        self.until = None;
    }
}

impl<M: Memory> Replica<M> {
    /// Whether [`Self::update_counters`] covers all that the last turn has changed in the view and
    /// the other snapshots.
    #[must_use]
    pub fn was_turn_routine(&self) -> bool {
        self.routine.has_lasted
    }

    /// The number of admitted records that wait for more writers, and are not in the log yet.
    #[must_use]
    pub fn gathered_records(&self) -> u64 {
        self.clients.last_admitted(&self.disk).0 - self.disk.log().tail().id.seq.0
    }

    #[inline]
    pub(super) fn is_routine_event(&self, event: &Event<'_, M::Buffer>) -> bool {
        match event {
            Event::TimeOfDay(_) | Event::Client { .. } | Event::BatchSent { .. } => true,
            // `on_disk_done` knows the operation's purpose, and judges that.
            Event::DiskDone { result, .. } => result.is_ok(),
            Event::Frame { conn, frame, .. } => match frame {
                Frame::Ping | Frame::Ack { .. } | Frame::HeartbeatAck { .. } => true,
                Frame::Append { epoch, .. } => {
                    let upstream = self.role.upstream();
                    upstream.is_some_and(|u| u.conn == *conn && u.epoch == *epoch)
                }
                _ => false,
            },
            _ => false,
        }
    }

    /// Ends the routine if a timer is due.
    pub(super) fn expire_routine(&mut self) {
        self.routine.until.take_if(|at| *at <= self.env.now());
    }

    /// Ends the routine if one of its own events has had a rare effect.
    pub(super) fn review_routine(&mut self) {
        if self.routine.is_on() && !self.has_only_requests() {
            self.routine.end();
        }
    }

    /// Continues or begins the routine, at the end of a turn.
    pub(super) fn renew_routine(&mut self) {
        self.review_routine();
        self.routine.has_lasted = self.routine.is_on();
        let now = self.env.now();
        self.routine.until = match self.routine.until {
            Some(until) => Some((self.disk.work_timeout(now)).map_or(until, |at| at.min(until))),
            None if self.has_only_requests() && self.is_settled() => {
                // A commit starts one other timer, which must not come before the routine's end.
                let limit = now.after(ANNOUNCE_COMMIT_NS);
                let until = self.earliest_timer().map_or(limit, |at| at.min(limit));
                (self.role.leader().is_none() || self.is_membership_idle(until)).then_some(until)
            }
            None => None,
        };
    }

    /// The conditions of the routine that its own events can change.
    fn has_only_requests(&self) -> bool {
        let log = self.disk.log();
        let keeps_up = |peer: &Peer| match peer.feed() {
            Feed::Witness(_) => log.config().is_some_and(|c| peer.acked() >= c.at.seq),
            _ => peer.keeps_up() && !peer.is_staging(),
        };
        log.last_control() <= self.disk.committed().min(log.durable_id().seq)
            && !self.read_repair.has_work()
            && (self.role.leader().is_none()
                || self.peers.iter().all(keeps_up) && !self.clients.leases().has_change())
    }

    /// The conditions of the routine that only other events and timers can change.
    fn is_settled(&self) -> bool {
        let role = self.role();
        let is_role_settled = match &self.role {
            Role::Idle => false,
            Role::Follower(_) => {
                role.live_upstream().is_some()
                    && (self.env.is_witness() || role.follower().is_some_and(|f| f.is_caught_up))
            }
            Role::Leader(_) => {
                self.is_serving()
                    && self.env.now() < self.voters_lease_expiry()
                    && self.clients.leases().is_idle(&self.disk)
            }
        };
        let is_disputed =
            |p: &Peer| p.refusal().is_some() || p.exclusion().is_some() || p.has_copy();
        is_role_settled
            && self.conditions().are_normal()
            && !self.peers.iter().any(is_disputed)
            && !self.are_disks_late()
            && !self.should_probe()
            && self.disk.is_superblock_idle()
            && self.disk.superblock().cautions.distrust.is_none()
            && self.confirmation.stopped_incarnation().is_none()
            && self.reservations.is_idle()
            && self.ballots.is_idle()
            && self.bookmarks.deadline().is_none()
            && self.zeroer.deadline().is_none()
            && self.membership.deadline().is_none()
            && !self.membership.has_departures()
            && self.volume_changes.is_idle(&self.disk, role)
            && !self.hold.holds_writes()
            && self.invalidation.deadline().is_none()
            && self.block_server.is_idle()
            && self.verifier.is_idle(&self.disk)
            // No timer ends that part of the view.
            && self.verifier.verifying_peer(self.env.now()).is_none()
    }
}
