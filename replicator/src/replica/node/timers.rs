//! The table of timers. Each deadline is derived from a mechanism's state, so no timer has to be
//! set or cancelled. Every whole turn serves all of them.

use super::Replica;
use crate::memory::Memory;
use crate::types::{Time, earliest};

impl<M: Memory> Replica<M> {
    /// When the next turn is due, even without an event.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        if self.lifecycle.failure.is_some() {
            return None;
        }
        let others = self.routine.until().or_else(|| self.earliest_timer());
        // A routine turn can end the hold of a batch, so that timer does not end the routine.
        earliest([others, self.clients.batch_deadline()])
    }

    pub(super) fn earliest_timer(&self) -> Option<Time> {
        let now = self.env.now();
        let mut earliest = Time(u64::MAX);
        let mut timer = |deadline: Option<Time>| {
            if let Some(at) = deadline {
                earliest = earliest.min(at);
            }
        };
        // A ping, or the timeout of a silent connection.
        timer(self.peers.keepalive_deadline(self.env.config()));
        // The Primary is overdue, so the peers are asked for their reports.
        timer(if self.should_probe() {
            Some(self.tracker.next_probe_at(&self.env))
        } else {
            Some(self.primary_overdue_at()).filter(|at| *at > now)
        });
        // A heartbeat, the end of the lease, or the timeout of a demotion.
        timer(
            self.role
                .leader()
                .map(|leader| leader.deadline(self.exemption.expiry())),
        );
        // A ballot's next attempt, or its timeout.
        timer(self.ballots.deadline(&self.env, self.role().is_demoting()));
        // The timeout of a membership request.
        timer(self.membership.deadline());
        // The Primary has not dropped this stopping node in time.
        timer(self.departure.deadline());
        // The timeout of a volume change.
        timer(self.volume_changes.deadline());
        // A hold polls the peers or times out.
        timer(self.hold.deadline());
        // The timeout of a change of the write leases.
        timer(self.clients.leases().deadline());
        // The timeout of a bookmark.
        timer(self.bookmarks.deadline());
        timer(self.zeroer.deadline());
        // The end of a reservation, or the timeout of a request for one.
        timer(self.reservations.deadline());
        // A resync repeats a request or looks for space again.
        timer(self.resync.deadline(now, self.invalidation.is_discarding()));
        // The throttle releases the next answer, or memory may be free again.
        timer(self.block_server.deadline());
        // A repair asks its peers again, or has a result for its readers.
        timer(self.read_repair.deadline());
        // A verification asks for the next page, or stops waiting.
        timer(self.verifier.deadline());
        // The Primary has not answered an invalidation in time.
        timer(self.invalidation.deadline());
        // The write-back or the upkeep of the undo file is due, a failed disk job is retried, or the
        // pause after a write ends.
        timer(self.disk.timeout(now));
        (earliest.0 < u64::MAX).then_some(earliest)
    }
}
