//! Interprets the kernel's counters of a replication connection. This file has no I/O.

use std::time::Duration;

use data_path::reactor::tcp_info::TcpCounters;

/// A connection that is faster than this, 10 Mbit/s, carries a copy.
const COPY_BYTES_PER_MS: u128 = 1250;
/// Fewer bytes than this are only heartbeats, whose acknowledgements TCP delays.
const WRITES_BYTES: u64 = 16 << 10;

/// The growth of the counters during `span`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Traffic {
    pub(super) grown: TcpCounters,
    pub(super) span: Duration,
}

impl Traffic {
    /// Returns the bytes that may have filled a link. A sender that rarely waits fills none.
    pub(super) fn crowding_bytes(&self) -> u64 {
        let has_waited = 4 * self.grown.in_transit >= self.span;
        let sent_bytes = u64::from(has_waited) * self.grown.acknowledged_bytes;
        sent_bytes.max(self.grown.received_bytes)
    }

    pub(super) fn is_copy(&self) -> bool {
        let bytes = self.grown.acknowledged_bytes.max(self.grown.received_bytes);
        u128::from(bytes) > self.span.as_millis() * COPY_BYTES_PER_MS
    }

    /// Whether the connection loses packets, or mostly waits for the network, without a copy.
    pub(super) fn raises_doubt(&self) -> bool {
        let grown = self.grown;
        let loses = grown.lost_packets() >= (grown.sent_packets / 50).max(2);
        let waits = 2 * grown.in_transit >= self.span && grown.acknowledged_bytes >= WRITES_BYTES;
        (loses || waits) && !self.is_copy()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(kib: u32, in_transit_ms: u64, repeated_packets: u32) -> Traffic {
        let grown = TcpCounters {
            acknowledged_bytes: u64::from(kib) << 10,
            sent_packets: kib,
            repeated_packets,
            in_transit: Duration::from_millis(in_transit_ms),
            ..TcpCounters::default()
        };
        let span = Duration::from_secs(1);
        Traffic { grown, span }
    }

    #[test]
    fn losses_and_waits_raise_a_doubt_unless_they_are_rare_or_come_from_a_copy() {
        assert!(second(100, 900, 0).raises_doubt() && second(5, 0, 2).raises_doubt());
        for calm in [(500, 100, 5), (5, 900, 1), (2000, 1000, 200)] {
            assert!(!second(calm.0, calm.1, calm.2).raises_doubt(), "{calm:?}");
        }
    }

    #[test]
    fn writes_that_another_peer_takes_at_once_excuse_no_slow_burst() {
        assert_eq!(second(2048, 50, 0).crowding_bytes(), 0);
        assert_eq!(second(2048, 900, 0).crowding_bytes(), 2 << 20);
    }
}
