//! The table of timers. Each deadline is derived from a mechanism's state, so no timer has to be
//! set or cancelled. Every turn serves all of them.

use super::Replica;
use crate::memory::Memory;
use crate::types::Time;

/// A reason for a turn without events.
#[derive(Clone, Copy, Debug)]
enum Timer {
    /// A ping, or the timeout of a silent connection.
    Keepalive,
    /// The Primary is overdue, so the peers are asked for their reports.
    Probe,
    /// A heartbeat, the end of the lease, or the timeout of a demotion.
    Leader,
    /// A ballot's next attempt, or its timeout.
    Ballot,
    /// The timeout of a membership request.
    Membership,
    /// The Primary has not dropped this stopping node in time.
    Departure,
    /// The timeout of a volume change.
    VolumeChange,
    /// A hold polls the peers or times out.
    Hold,
    /// The timeout of a change of the write leases.
    WriteLeases,
    /// The end of a reservation, or the timeout of a request for one.
    Reservation,
    /// An early phase may start, or must end.
    EarlyStart,
    /// A resync repeats a request or looks for space again.
    Resync,
    /// The throttle releases the next answer, or memory may be free again.
    BlockServer,
    /// A repair asks its peers again, or has a result for its readers.
    ReadRepair,
    /// A verification asks for the next page, or stops waiting.
    Verification,
    /// The Primary has not answered an invalidation in time.
    Invalidation,
    /// The write-back is due, or a failed disk job is retried.
    Disk,
}

impl Timer {
    const ALL: [Self; 17] = [
        Self::Keepalive,
        Self::Probe,
        Self::Leader,
        Self::Ballot,
        Self::Membership,
        Self::Departure,
        Self::VolumeChange,
        Self::Hold,
        Self::WriteLeases,
        Self::Reservation,
        Self::EarlyStart,
        Self::Resync,
        Self::BlockServer,
        Self::ReadRepair,
        Self::Verification,
        Self::Invalidation,
        Self::Disk,
    ];
}

impl<M: Memory> Replica<M> {
    /// When the next turn is due, even without an event.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        if self.lifecycle.failure.is_some() {
            return None;
        }
        Timer::ALL
            .into_iter()
            .filter_map(|timer| self.deadline(timer))
            .min()
    }

    // Inlining lets the compiler turn the loop over the table into straight code.
    #[inline(always)]
    fn deadline(&self, timer: Timer) -> Option<Time> {
        let now = self.env.now();
        match timer {
            Timer::Keepalive => self.peers.keepalive_deadline(self.env.config()),
            Timer::Probe if self.should_probe() => Some(self.tracker.next_probe_at(&self.env)),
            Timer::Probe => Some(self.primary_overdue_at()).filter(|at| *at > now),
            Timer::Leader => Some(self.role.leader()?.deadline(self.lease_expiry())),
            Timer::Ballot => self.ballots.deadline(&self.env, self.role().is_demoting()),
            Timer::Membership => self.membership.deadline(),
            Timer::Departure => self.departure.deadline(),
            Timer::VolumeChange => self.volume_changes.deadline(),
            Timer::Hold => self.hold.deadline(),
            Timer::WriteLeases => self.clients.leases().deadline(),
            Timer::Reservation => self.reservations.deadline(),
            Timer::EarlyStart => self.early_window()?.next_edge(now),
            Timer::Resync => self.resync.deadline(now, self.invalidation.is_discarding()),
            Timer::BlockServer => self.block_server.deadline(),
            Timer::ReadRepair => self.read_repair.deadline(),
            Timer::Verification => self.verifier.deadline(),
            Timer::Invalidation => self.invalidation.deadline(),
            Timer::Disk => self.disk.timeout(now),
        }
    }
}
