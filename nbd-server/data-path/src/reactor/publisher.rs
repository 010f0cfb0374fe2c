//! Publishes the data thread's snapshot, and notifies the control thread of significant changes.
//!
//! A snapshot costs as much as several turns. So a routine turn only updates the counters and the
//! lease in the last one, whose fill levels are then as old as the heartbeat.

use std::mem::discriminant;
use std::sync::{Arc, Mutex};

use replicator::meta::volumes::Volumes;
use replicator::reservation::ReservationView;
use replicator::types::{Time, VOLUMES_MAX};
use replicator::undo::driver::UndoView;
use replicator::view::contact::MajorityContact;
use replicator::view::{Diagnosis, View};
use replicator::write_lease::LeaseView;
use tokio::sync::mpsc::UnboundedSender;

use super::pool::Pool;
use crate::channel::{IoEngine, PlainClients, Queues, Snapshot, ToControl, Trouble};

/// The age at which the snapshot is renewed, to show that the data thread is running.
pub const HEARTBEAT_NANOS: u64 = 250_000_000;

/// How long that renewal waits for a turn. The Primary's heartbeats have the same period, and would
/// otherwise arrive just after a wake-up for the snapshot alone.
const JITTER_NANOS: u64 = 5_000_000;

/// The minimum interval between two views of the core, unless a command waits for its answer.
/// Building a view in every turn would be a fifth of the work of most turns.
const VIEW_NANOS: u64 = 1_000_000;

/// How often the snapshot's lock is tried after a significant change.
const TRIES: u32 = 1000;

/// The parts of a [`Snapshot`] whose change makes a new one due.
pub struct State<'a> {
    pub view: View,
    pub diagnosis: Diagnosis,
    pub write_leases: [Option<LeaseView>; VOLUMES_MAX],
    pub plain_clients: [PlainClients; VOLUMES_MAX],
    pub reservation: Option<ReservationView>,
    pub contact: MajorityContact,
    pub undo: UndoView,
    pub nbd_clients: [u32; VOLUMES_MAX],
    pub volumes: &'a Arc<Volumes>,
    pub trouble: &'a Trouble,
}

/// Keeps the snapshot up to date.
#[derive(Debug)]
pub struct Publisher {
    slot: Arc<Mutex<Snapshot>>,
    control: UnboundedSender<ToControl>,
    last: Snapshot,
    pool: Pool,
    published: bool,
    viewed_at: Option<Time>,
    /// Whether the snapshot lacks the effects of a turn.
    is_behind: bool,
    /// Whether the snapshot lacks a significant change, because a reader held its lock.
    is_stale: bool,
}

impl Publisher {
    /// Creates a publisher that reports the memory usage of `pool`.
    pub fn new(
        pool: Pool,
        slot: Arc<Mutex<Snapshot>>,
        control: UnboundedSender<ToControl>,
    ) -> Self {
        let last = Snapshot {
            memory_locked: pool.locked(),
            buffers_registered: false,
            memory_bytes: pool.total_bytes(),
            ..Snapshot::default()
        };
        Self {
            slot,
            control,
            last,
            pool,
            published: false,
            viewed_at: None,
            is_behind: false,
            is_stale: false,
        }
    }

    /// Names `engine` in all snapshots.
    pub(super) fn with_engine(mut self, engine: IoEngine) -> Self {
        self.last.io_engine = Some(engine);
        self
    }

    /// Returns the view of the last whole snapshot, with the current lease.
    pub(super) fn view(&self) -> &View {
        &self.last.view
    }

    /// Returns whether a significant change is still unpublished. Answers to commands must wait for it,
    /// or a client that connects right after `promote` would be refused.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Returns the time at which the next snapshot is due, even if nothing happens.
    pub fn due(&self) -> Time {
        match self.viewed_at {
            Some(at) if self.is_behind || self.is_stale => at.after(VIEW_NANOS),
            _ => self.last.at.after(HEARTBEAT_NANOS + JITTER_NANOS),
        }
    }

    /// Keeps the next view out of the way of a request that has just arrived. A view that is
    /// already owed keeps its time.
    pub(super) fn postpone(&mut self, now: Time) {
        if !std::mem::replace(&mut self.is_behind, true) {
            self.viewed_at = Some(now);
        }
    }

    /// Registers the end of a turn, and returns whether [`Publisher::publish`] should be called
    /// now. Set `has_answers` if a command's answer is ready, so that its caller sees the new
    /// state.
    pub fn turn_ended(&mut self, now: Time, has_answers: bool) -> bool {
        let is_soon = self.viewed_at.is_some_and(|at| now < at.after(VIEW_NANOS));
        self.is_behind = is_soon && !has_answers;
        if !self.is_behind {
            self.viewed_at = Some(now);
        }
        !self.is_behind
    }

    /// Lets `change` update the counters in place. Returns `false` if a whole snapshot is due, or a
    /// reader holds the lock.
    pub(super) fn update(
        &mut self,
        now: Time,
        trouble: &Trouble,
        change: impl FnOnce(&mut Snapshot),
    ) -> bool {
        if self.is_behind || self.is_stale || now >= self.due() || self.last.trouble != *trouble {
            return false;
        }
        let Ok(mut slot) = self.slot.try_lock() else {
            return false;
        };
        change(&mut slot);
        self.last.view.lease_until = slot.view.lease_until;
        true
    }

    /// Replaces the snapshot.
    pub fn publish(&mut self, now: Time, state: State<'_>, queues: impl FnOnce() -> Queues) {
        let changed = !self.published || self.has_changed(&state);
        (self.is_stale, self.is_behind) = (changed, true);
        let next = Snapshot {
            view: state.view,
            diagnosis: state.diagnosis,
            write_leases: state.write_leases,
            plain_clients: state.plain_clients,
            reservation: state.reservation,
            contact: state.contact,
            undo: state.undo,
            at: now,
            volumes: Arc::clone(state.volumes),
            nbd_clients: state.nbd_clients,
            memory_used_bytes: self.pool.used_bytes(),
            queues: queues(),
            trouble: state.trouble.clone(),
            ..self.last
        };
        let tries = if changed { TRIES } else { 1 };
        // After a failure `last` stays, so the next turn detects the change again and retries.
        if (0..tries).any(|_| self.try_once(&next)) {
            (self.last, self.published, self.is_stale) = (next, true, false);
            self.is_behind = false;
            if changed {
                // The control thread may have exited.
                let _ = self.control.send(ToControl::Changed);
            }
        }
    }

    fn try_once(&self, next: &Snapshot) -> bool {
        let Ok(mut slot) = self.slot.try_lock() else {
            std::hint::spin_loop();
            return false;
        };
        slot.clone_from(next);
        true
    }

    /// Returns whether the state changed in a way that operators should see as an event.
    fn has_changed(&self, state: &State<'_>) -> bool {
        let (last, view) = (&self.last.view, &state.view);
        last.role != view.role
            || last.epoch != view.epoch
            || last.primary != view.primary
            || last.quorum != view.quorum
            || last.suspended != view.suspended
            || last.health != view.health
            || last.health_reason != view.health_reason
            || last.serving != view.serving
            || last.disk_state != view.disk_state
            || last.verify.by != view.verify.by
            || last.verify.ended != view.verify.ended
            || self.last.nbd_clients != state.nbd_clients
            || self.last.volumes != *state.volumes
            || self.last.trouble != *state.trouble
            || self.last.diagnosis != state.diagnosis
            || self.last.write_leases != state.write_leases
            || self.last.plain_clients != state.plain_clients
            || self.last.reservation != state.reservation
            || discriminant(&self.last.undo) != discriminant(&state.undo)
            || last.peers.len() != view.peers.len()
            || last.peers.iter().zip(&view.peers).any(|(before, now)| {
                before.role != now.role
                    || before.connection != now.connection
                    || before.replication != now.replication
                    || before.disk_state != now.disk_state
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reactor::pool::PoolSizes;

    const IDLE_NANOS: u64 = HEARTBEAT_NANOS + JITTER_NANOS;

    #[test]
    fn a_change_that_meets_a_reader_is_published_a_moment_later() {
        let (control, _) = tokio::sync::mpsc::unbounded_channel();
        let (pool, slot) = (Pool::new(&PoolSizes::ONES).unwrap(), Arc::default());
        let mut publisher = Publisher::new(pool, Arc::clone(&slot), control);
        let mut turn = |now, clients| {
            let empty = Snapshot::default();
            let state = State {
                view: empty.view,
                diagnosis: empty.diagnosis,
                write_leases: empty.write_leases,
                plain_clients: empty.plain_clients,
                reservation: empty.reservation,
                contact: empty.contact,
                undo: empty.undo,
                nbd_clients: [clients; VOLUMES_MAX],
                volumes: &empty.volumes,
                trouble: &empty.trouble,
            };
            assert!(publisher.turn_ended(now, true));
            publisher.publish(now, state, Queues::default);
            (publisher.is_stale(), publisher.due().since(now))
        };
        assert_eq!(turn(Time(1), 0), (false, IDLE_NANOS));
        let reader = slot.lock().unwrap();
        assert_eq!(turn(Time(2), 1), (true, VIEW_NANOS));
        drop(reader);
        assert_eq!(turn(Time(3), 1), (false, IDLE_NANOS));
        assert_eq!(slot.lock().unwrap().nbd_clients[0], 1);
    }

    #[test]
    fn counters_replace_no_snapshot_that_is_due() {
        let (control, _) = tokio::sync::mpsc::unbounded_channel();
        let (pool, slot) = (Pool::new(&PoolSizes::ONES).unwrap(), Arc::default());
        let mut publisher = Publisher::new(pool, Arc::clone(&slot), control);
        let renew = |snapshot: &mut Snapshot| snapshot.view.lease_until = Time(7);
        let (now, well) = (Time(1), Trouble::default());
        assert!(publisher.update(now, &well, renew));
        assert_eq!(publisher.view().lease_until, Time(7));
        assert_eq!(publisher.due(), Time(IDLE_NANOS));

        let reader = slot.lock().unwrap();
        assert_eq!(reader.view.lease_until, Time(7));
        assert!(!publisher.update(now, &well, renew));
        drop(reader);
        let hung = Trouble {
            silence: Some("a write".into()),
            ..Trouble::default()
        };
        assert!(!publisher.update(now, &hung, renew));
        assert!(!publisher.update(Time(IDLE_NANOS), &well, renew));
        publisher.postpone(now);
        assert!(!publisher.update(now, &well, renew));
    }

    #[test]
    fn views_are_rate_limited_and_a_skipped_one_is_made_up_for() {
        let (control, _) = tokio::sync::mpsc::unbounded_channel();
        let mut publisher = Publisher::new(
            Pool::new(&PoolSizes::ONES).unwrap(),
            Arc::default(),
            control,
        );
        let first = Time(5);
        assert!(publisher.turn_ended(first, false));
        let soon = first.after(VIEW_NANOS / 2);
        assert!(!publisher.turn_ended(soon, false));
        assert_eq!(publisher.due(), first.after(VIEW_NANOS));
        assert!(publisher.turn_ended(publisher.due(), false));
        assert_eq!(publisher.due(), Time(IDLE_NANOS));
        // A pending answer to a command bypasses the rate limit.
        assert!(publisher.turn_ended(first.after(VIEW_NANOS + 1), true));
        // Requests postpone a view only once.
        let request = first.after(10 * VIEW_NANOS);
        for (after, is_viewed) in [(0, false), (VIEW_NANOS - 1, false), (VIEW_NANOS, true)] {
            publisher.postpone(request.after(after));
            assert_eq!(publisher.due(), request.after(VIEW_NANOS));
            assert_eq!(publisher.turn_ended(request.after(after), false), is_viewed);
        }
    }
}
