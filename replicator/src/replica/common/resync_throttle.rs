//! Limits the rate at which a Primary sends blocks to a resync, so that clients do not slow down.
//!
//! The throttle times one client request at a time, and compares the smoothed latency with the best
//! recent value. The best value rises slowly, so a lasting change of load becomes the new baseline.
//!
//! The rate is adjusted ten times a second. It falls by a quarter if the latency has doubled or a
//! link is congested, and otherwise rises by an eighth plus 1 MiB/s. It never falls below
//! [`RATE_MIN`], so every resync finishes. Without client requests there is no limit.
//!
//! DRBD's `c-min-rate` controller has the same purpose, but measures the data in flight to the peer
//! instead of client latency.

use crate::types::*;

/// The lowest rate, in bytes per second.
const RATE_MIN: u64 = 4 << 20;
/// The highest rate while clients are active, in bytes per second.
const RATE_MAX: u64 = 4 << 30;
const RATE_INITIAL: u64 = 64 << 20;
const ADJUST_INTERVAL_NS: u64 = 100_000_000;
/// A rise in latency below this amount is ignored.
const LATENCY_SLACK_NS: u64 = 200_000;
/// A link with more unsent batches than this is congested.
const QUEUED_BATCHES_MAX: u32 = 16;
/// A timed request is abandoned after this long, because its client may be gone.
const SAMPLE_TIMEOUT_NS: u64 = 30_000_000_000;

/// The clients feed this type with request times, and the block server asks it when to send.
#[derive(Debug)]
pub(crate) struct ResyncThrottle {
    /// The request that is being timed, and its arrival.
    sample: Option<(ReqId, Time)>,
    smoothed_ns: u64,
    /// The lowest recent value of `smoothed_ns`.
    baseline_ns: u64,
    bytes_per_second: u64,
    adjusted_at: Time,
    /// Whether any request was answered since `adjusted_at`.
    has_answered: bool,
    next_send_at: Time,
}

impl ResyncThrottle {
    pub(crate) fn new() -> Self {
        Self {
            sample: None,
            smoothed_ns: 0,
            baseline_ns: 0,
            bytes_per_second: RATE_INITIAL,
            adjusted_at: Time(0),
            has_answered: false,
            next_send_at: Time(0),
        }
    }

    pub(crate) fn on_request(&mut self, req: ReqId, now: Time) {
        if self
            .sample
            .is_none_or(|(_, at)| now.since(at) > SAMPLE_TIMEOUT_NS)
        {
            self.sample = Some((req, now));
        }
    }

    pub(crate) fn on_reply(&mut self, req: ReqId, now: Time) {
        self.has_answered = true;
        if let Some((_, at)) = self.sample.take_if(|(timed, _)| *timed == req) {
            self.record_latency(now.since(at));
        }
    }

    fn record_latency(&mut self, ns: u64) {
        self.smoothed_ns = if self.smoothed_ns == 0 {
            ns
        } else {
            (7 * self.smoothed_ns + ns) / 8
        };
        if self.baseline_ns == 0 || self.smoothed_ns < self.baseline_ns {
            self.baseline_ns = self.smoothed_ns;
        }
    }

    /// Returns the time until which the resync must wait, or `None` if blocks may be sent now.
    /// `requests` is the number of unanswered client requests, and `queued` the number of unsent
    /// batches on the busiest link.
    pub(crate) fn delay(&mut self, requests: u32, queued: u32, now: Time) -> Option<Time> {
        if now.since(self.adjusted_at) >= ADJUST_INTERVAL_NS {
            self.adjusted_at = now;
            let has_clients = std::mem::take(&mut self.has_answered) || requests > 0;
            // An unanswered sample counts with the time that it has taken so far.
            let pending_ns = self.sample.map_or(0, |(_, at)| now.since(at));
            let is_slow =
                self.smoothed_ns.max(pending_ns) > 2 * self.baseline_ns + LATENCY_SLACK_NS;
            let rate = self.bytes_per_second;
            self.bytes_per_second = if !has_clients {
                self.next_send_at = now;
                RATE_INITIAL
            } else if is_slow || queued > QUEUED_BATCHES_MAX {
                (rate - rate / 4).max(RATE_MIN)
            } else {
                (rate + rate / 8 + (1 << 20)).min(RATE_MAX)
            };
            self.baseline_ns += self.baseline_ns / 64;
        }
        (requests > 0 && now < self.next_send_at).then_some(self.next_send_at)
    }

    /// Charges `bytes` against the rate. Unused time does not build up credit.
    pub(crate) fn on_sent(&mut self, bytes: u64, now: Time) {
        let ns = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let ns = u64::try_from(ns).unwrap_or(u64::MAX);
        self.next_send_at = Time(self.next_send_at.0.max(now.0).saturating_add(ns));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Simulates `seconds` of sending as fast as allowed, while `latency` maps the rate to a
    /// request's latency. Returns the bytes sent per second.
    fn run(
        throttle: &mut ResyncThrottle,
        clock: &mut u64,
        seconds: u64,
        latency: impl Fn(u64) -> u64,
    ) -> u64 {
        let mut sent = 0;
        for _ in 0..seconds * 1000 {
            *clock += MS;
            let now = Time(*clock);
            throttle.has_answered = true;
            throttle.record_latency(latency(throttle.bytes_per_second));
            while throttle.delay(1, 0, now).is_none() {
                throttle.on_sent(1 << 20, now);
                sent += 1 << 20;
            }
        }
        sent / seconds
    }

    #[test]
    fn the_rate_falls_while_clients_are_slow_and_recovers_afterwards() {
        let (mut throttle, mut clock) = (ResyncThrottle::new(), 0);
        let free = run(&mut throttle, &mut clock, 5, |_| MS);
        assert!(free > 100 << 20, "{free}");

        let slow_above_50_mib = |rate: u64| if rate > 50 << 20 { 3 * MS } else { MS };
        run(&mut throttle, &mut clock, 5, slow_above_50_mib);
        let limited = run(&mut throttle, &mut clock, 5, slow_above_50_mib);
        assert!((20 << 20..80 << 20).contains(&limited), "{limited}");

        let free = run(&mut throttle, &mut clock, 5, |_| MS);
        assert!(free > 100 << 20, "{free}");
    }

    #[test]
    fn the_rate_has_a_minimum_however_slow_requests_are() {
        let (mut throttle, mut clock) = (ResyncThrottle::new(), 0);
        run(&mut throttle, &mut clock, 2, |_| MS);
        // The latency keeps rising, so the baseline never catches up.
        let latency = std::cell::Cell::new(2 * MS);
        let sent = run(&mut throttle, &mut clock, 5, |_| {
            latency.set(latency.get() + MS);
            latency.get()
        });
        assert!(sent >= RATE_MIN / 2, "{sent}");
        let sent = run(&mut throttle, &mut clock, 5, |_| 900 * MS);
        assert!(sent >= RATE_MIN / 2, "{sent}");
    }

    #[test]
    fn a_lasting_rise_in_latency_becomes_the_baseline() {
        let (mut throttle, mut clock) = (ResyncThrottle::new(), 0);
        run(&mut throttle, &mut clock, 2, |_| MS);
        run(&mut throttle, &mut clock, 30, |_| 10 * MS);
        assert!(throttle.bytes_per_second > 100 << 20);
    }

    #[test]
    fn without_clients_there_is_no_limit() {
        let (mut throttle, now) = (ResyncThrottle::new(), Time(5 * MS));
        for _ in 0..1000 {
            assert_eq!(throttle.delay(0, 0, now), None);
            throttle.on_sent(1 << 20, now);
        }
        assert!(throttle.delay(1, 0, now).is_some());
        assert_eq!(throttle.delay(0, 0, now), None);
    }
}
