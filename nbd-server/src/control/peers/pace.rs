//! The pauses between attempts to dial a peer.
//!
//! The pauses double, with jitter so that nodes do not retry in step. For one lease after the loss
//! of a connection they stay short, because the Primary's lease may depend on that peer.

use std::time::{Duration, Instant};

/// The first pause between two attempts.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest pause.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The longest pause while a service may be waiting for the connection.
pub(super) const URGENT_PAUSE: Duration = Duration::from_millis(200);
/// The least number of attempts in the lease after a loss.
const ATTEMPTS_PER_LEASE: u32 = 10;
/// A connection that ends sooner counts as a failed attempt: the peer may close each one at once.
const LASTED_MIN: Duration = Duration::from_millis(100);

pub(super) struct Pace {
    next: Duration,
    /// When the last connection that had lasted was lost.
    lost_at: Option<Instant>,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self {
            next: BACKOFF_MIN,
            lost_at: None,
        }
    }

    pub(super) fn reset(&mut self) {
        self.next = BACKOFF_MIN;
    }

    /// Notes the end of a connection that was open for the time `lasted`.
    pub(super) fn on_lost(&mut self, now: Instant, lasted: Duration) {
        if lasted >= LASTED_MIN {
            self.reset();
            self.lost_at = Some(now);
        }
    }

    pub(super) fn longest_pause(&self, now: Instant, lease: Duration) -> Duration {
        match self.lost_at {
            Some(at) if now < at + lease => BACKOFF_MAX.min(lease / ATTEMPTS_PER_LEASE),
            _ => BACKOFF_MAX,
        }
    }

    pub(super) fn next_pause(&mut self, now: Instant, lease: Duration) -> Duration {
        let pause = self.next.min(self.longest_pause(now, lease));
        self.next = 2 * pause;
        pause * fastrand::u32(75..=125) / 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_are_short_for_one_lease_after_a_loss_and_grow_afterwards() {
        let (mut pace, lost_at) = (Pace::new(), Instant::now());
        pace.on_lost(lost_at, LEASE / 2);
        let mut now = lost_at;
        while now < lost_at + LEASE {
            let pause = pace.next_pause(now, LEASE);
            assert!(pause <= LEASE / 8, "{pause:?}");
            now += pause;
        }
        let pauses = [(); 5].map(|()| pace.next_pause(now, LEASE));
        assert!(pauses[4] > BACKOFF_MAX / 2, "{pauses:?}");
    }

    #[test]
    fn a_peer_that_closes_each_connection_at_once_is_dialled_slowly() {
        let (mut pace, now) = (Pace::new(), Instant::now());
        let pauses = [(); 6].map(|()| {
            pace.on_lost(now, Duration::from_millis(2));
            pace.next_pause(now, LEASE)
        });
        assert!(pauses[5] > BACKOFF_MAX / 2, "{pauses:?}");
    }

    #[test]
    fn pauses_double_within_their_jitter_and_no_lease_makes_them_longer_than_the_limit() {
        let (mut pace, now) = (Pace::new(), Instant::now());
        for _ in 0..20 {
            pace.on_lost(now, LASTED_MIN);
            for ms in [50, 100, 200, 400, 800, 1000, 1000] {
                let (pause, usual) = (pace.next_pause(now, 60 * LEASE), Duration::from_millis(ms));
                assert!(
                    (usual * 3 / 4..=usual * 5 / 4).contains(&pause),
                    "{pause:?}"
                );
            }
        }
    }
}
