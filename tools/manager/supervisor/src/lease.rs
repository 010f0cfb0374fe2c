//! Tracks the time until which no other node can be promoted: by the lease, or by the reservation
//! of a restart in place.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Moment, NodeView, Reservation};

/// The service is stopped or silenced when less than `1 / STOP_SHARE` of the lease is left.
const STOP_SHARE: u32 = 4;
/// That step is enforced when less than `1 / KILL_SHARE` of the lease is left.
const KILL_SHARE: u32 = 8;
/// The shortest time for which a status is valid.
pub(crate) const FRESH: Duration = Duration::from_secs(1);

/// A lease is renewed before only this much of it is left, because heartbeats are a fifth apart.
const OVERDUE_PERCENT: u32 = 76;
/// The pause between two statuses while a renewal is overdue.
const OVERDUE_PAUSE: Duration = Duration::from_millis(50);

impl NodeView {
    /// Returns the end of the status's validity. A Primary's status lasts until its service has to
    /// stop, so that a long lease also covers a pause of `repld` or of its host.
    pub(crate) fn stale_at(&self) -> Moment {
        let left = self.lease_left.filter(|_| self.is_primary);
        let validity = left
            .unwrap_or_default()
            .saturating_sub(self.lease / STOP_SHARE);
        self.at.after(validity.max(FRESH))
    }

    /// Returns the time at which the next status is needed, unless a change brings it earlier. That
    /// is just after the next renewal, or at the end of a lease for which this node waits.
    #[must_use]
    pub fn refresh_at(&self) -> Moment {
        let left = self.lease_left.unwrap_or_default().min(self.lease);
        let until_overdue = left.saturating_sub(self.lease * OVERDUE_PERCENT / 100);
        self.at.after(if self.is_primary {
            until_overdue.clamp(OVERDUE_PAUSE, FRESH)
        } else if left.is_zero() {
            OVERDUE_PAUSE
        } else if self.primary.is_none() {
            OVERDUE_PAUSE.min(left)
        } else {
            until_overdue.clamp(OVERDUE_PAUSE, FRESH / 2).min(left)
        })
    }
}

/// The serialized names are part of [`crate::Memory`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// The length of the current lease.
    #[serde(rename = "lease")]
    length: Duration,
    /// The configured length of future leases.
    #[serde(rename = "next_lease")]
    next_length: Duration,
    /// The end of the lease that was running when the length last changed.
    given_until: Option<Moment>,
    /// The last known end of this node's lease.
    #[serde(rename = "lease_until")]
    until: Option<Moment>,
    /// Since when each status has shown the Primary's role.
    #[serde(skip)]
    primary_since: Option<Moment>,
    /// The latest reading of the reservation. The voters keep it for a lease after its release.
    #[serde(skip)]
    reservation: Option<Reservation>,
    /// The epoch of a reservation that a fence or another term has overridden.
    #[serde(skip)]
    overridden: Option<u64>,
}

impl Lease {
    pub(crate) fn new(length: Duration) -> Self {
        Self {
            length,
            ..Self::default()
        }
    }

    pub(crate) fn follow(&mut self, node: Option<&NodeView>, now: Moment) {
        let Some(node) = node else {
            // Without a status, the last known lease keeps its end.
            self.primary_since = None;
            return;
        };
        // A lease from before `replctl adjust` stays valid, because every node remembers the
        // longest one. `repld` restarts its own count, and may briefly report none.
        if node.lease != self.next_length {
            (self.next_length, self.given_until) = (node.lease, self.until);
        }
        let left = node.lease_left.unwrap_or_default();
        // A longer length applies only once such a lease is granted. Otherwise the rest of the
        // short one would look like a missed renewal.
        if node.lease < self.length || left > self.length {
            self.length = node.lease;
        }
        if node.is_primary {
            // Counting from the time of the request is safe: the real lease can only end later.
            self.until = self.given_until.max(Some(node.at.after(left)));
            self.primary_since.get_or_insert(now);
        } else {
            (self.until, self.given_until, self.primary_since) = (None, None, None);
        }
    }

    /// Records a reading of the reservation. Returns whether a new restart has begun.
    pub(crate) fn follow_reservation(
        &mut self,
        read: Option<Reservation>,
        is_superseded: impl Fn(u64) -> bool,
        now: Moment,
    ) -> bool {
        let known = self.reservation;
        self.reservation = read.or(known.filter(|known| now < known.until));
        self.overridden = self
            .reservation
            .map(|r| r.epoch)
            .filter(|epoch| self.overridden == Some(*epoch) || is_superseded(*epoch));
        read.is_some_and(|read| known.is_none_or(|known| known.epoch != read.epoch))
    }

    pub(crate) fn timers(&self) -> [Option<Moment>; 3] {
        let reserved_until = self.reservation.map(|reservation| reservation.until);
        let stop_at = reserved_until.map(|until| until.before(self.length / STOP_SHARE));
        [self.stop_at(), stop_at, reserved_until]
    }

    pub(crate) fn length(&self) -> Duration {
        self.length
    }

    pub(crate) fn primary_since(&self) -> Option<Moment> {
        self.primary_since
    }

    /// The time between the decision to stop or silence the service, and its enforcement.
    pub(crate) fn margin(&self) -> Duration {
        self.length / KILL_SHARE
    }

    /// The time at which the last known lease no longer permits the service.
    pub(crate) fn stop_at(&self) -> Option<Moment> {
        Some(self.until?.before(self.length / STOP_SHARE))
    }

    /// Whether this node is Primary with enough of its lease left.
    pub(crate) fn is_valid(&self, now: Moment) -> bool {
        self.primary_since.is_some() && self.stop_at().is_some_and(|at| now < at)
    }

    /// Whether a restart is in progress or has just ended, even if its reservation is overridden.
    pub(crate) fn restarts(&self) -> bool {
        self.reservation.is_some()
    }

    fn reservation_in_force(&self) -> Option<Reservation> {
        self.reservation.filter(|_| self.overridden.is_none())
    }

    /// Returns the epoch of a reservation of which enough is left.
    pub(crate) fn reserved_epoch(&self, now: Moment) -> Option<u64> {
        let reservation = self.reservation_in_force()?;
        (now < reservation.until.before(self.length / STOP_SHARE)).then_some(reservation.epoch)
    }

    /// Whether the lease or a reservation permits the service.
    pub(crate) fn holds(&self, now: Moment) -> bool {
        self.is_valid(now) || self.reserved_epoch(now).is_some()
    }

    /// Returns a time shortly before another node can be promoted.
    pub(crate) fn deadline(&self, now: Moment) -> Moment {
        let until = self.until.max(self.reservation_in_force().map(|r| r.until));
        until.map_or(now, |until| until.before(self.margin()))
    }

    /// Returns the deadline for the silencer. A fence can override a reservation, so the silencer never
    /// gets more than one lease.
    pub(crate) fn silencer_deadline(&self, now: Moment) -> Moment {
        if planted!(SilencerIsLate) {
            return self.deadline(now).after(self.length);
        }
        self.deadline(now)
            .min(now.after(self.length - self.margin()))
    }
}
