//! A database and a copy on a model of a link.

use std::collections::VecDeque;

use super::*;

const US: u64 = 1000;
const MS: u64 = 1_000_000;
const DATABASE: Share = Share {
    volume: VolumeId(0),
    blocks: 2,
};
/// The copy goes to the database's volume, as on the one file system of a protected service.
const COPY: Share = Share {
    volume: VolumeId(0),
    blocks: 32,
};

/// A write commits one round trip after the link has sent it.
struct Link {
    shares: Shares,
    now: Time,
    bytes_per_second: u64,
    round_trip_ns: u64,
    busy_until: Time,
    /// Each uncommitted write, with the times of its admission and of its commit.
    in_flight: VecDeque<(Share, Time, Time)>,
}

impl Link {
    fn new(megabytes_per_second: u64, round_trip_ns: u64) -> Self {
        Self {
            shares: Shares::default(),
            now: Time(1 << 40),
            bytes_per_second: megabytes_per_second * 1_000_000,
            round_trip_ns,
            busy_until: Time(0),
            in_flight: VecDeque::new(),
        }
    }

    fn write(&mut self, share: Share) -> bool {
        self.shares.on_arrival(share, self.now);
        let is_allowed = self.shares.allows(share, self.now);
        if is_allowed {
            let bytes = u64::from(share.blocks) * BLOCK_BYTES_U64;
            let sending_ns = bytes * 1_000_000_000 / self.bytes_per_second;
            self.busy_until = self.busy_until.max(self.now).after(sending_ns);
            let commit = self.busy_until.after(self.round_trip_ns);
            self.in_flight.push_back((share, self.now, commit));
            self.shares.on_admitted(share, self.now);
        }
        is_allowed
    }

    /// Runs for two seconds. Returns the database's longest commit, and the copy's percentage of
    /// the link.
    fn run(&mut self, has_database: bool) -> (u64, u64) {
        let (mut longest_ns, mut copied_bytes) = (0, 0);
        for _ in 0..2000 * MS / (50 * US) {
            let now = self.now.after(50 * US);
            self.now = now;
            while let Some((share, since, _)) = self.in_flight.pop_front_if(|w| w.2 <= now) {
                self.shares.on_committed(share, now);
                if share.stream() == DATABASE.stream() {
                    longest_ns = longest_ns.max(now.since(since));
                } else {
                    copied_bytes += u64::from(share.blocks) * BLOCK_BYTES_U64;
                }
            }
            if has_database && self.shares.uncommitted_blocks[0] == 0 {
                assert!(self.write(DATABASE), "one write is always admitted");
            }
            while self.in_flight.len() < 64 && self.write(COPY) {}
        }
        (longest_ns, copied_bytes * 50 / self.bytes_per_second)
    }

    fn settle_and_run(&mut self) -> (u64, u64) {
        self.run(true);
        self.run(true)
    }
}

#[test]
fn a_copy_keeps_its_rate_and_the_database_waits_milliseconds_on_any_link() {
    for (speed, round_trip_ns, longest_ms) in [
        (12, 500 * US, 24),
        (58, 500 * US, 7),
        (1200, 200 * US, 4),
        // A hard disk without a cache.
        (58, 10 * MS, 40),
    ] {
        let (longest_ns, percent) = Link::new(speed, round_trip_ns).settle_and_run();
        assert!(longest_ns <= longest_ms * MS, "{speed}: {longest_ns} ns");
        assert!(percent >= 85, "{speed}: {percent} %");
    }
}

#[test]
fn the_cap_follows_a_change_of_the_link_or_of_the_disks() {
    let mut link = Link::new(1200, 200 * US);
    link.run(true);
    link.bytes_per_second = 58_000_000;
    assert!(link.settle_and_run().0 <= 7 * MS);
    link.round_trip_ns = 10 * MS;
    link.run(true);
    let (_, percent) = link.settle_and_run();
    assert!(percent >= 85, "{percent} %");
}

#[test]
fn a_copy_is_not_capped_once_the_database_has_been_idle_for_long() {
    let mut link = Link::new(58, 500 * US);
    link.run(true);
    for _ in 0..4 {
        link.run(false);
        assert!(link.in_flight.len() <= 4);
    }
    link.run(false);
    link.run(false);
    assert_eq!(link.in_flight.len(), 64);
}

#[test]
fn small_writes_are_capped_only_beside_another_stream() {
    let elsewhere = Share {
        volume: VolumeId(1),
        ..DATABASE
    };
    for (neighbour, is_capped) in [(DATABASE, false), (elsewhere, true), (COPY, true)] {
        let mut link = Link::new(58, 500 * US);
        assert!(link.write(neighbour));
        let admitted = (0..100).filter(|_| link.write(DATABASE)).count();
        assert_eq!(admitted < 100, is_capped, "{neighbour:?}");
    }
}
