//! Runs the choice of a path against seeded models of two networks.

use super::*;
use crate::control::peers::quality::Figures;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Network {
    Sound,
    Slow,
    Far,
    /// Loses this percentage of the packets.
    Lossy(u64),
    /// Damages the connection's data every few seconds, but no burst.
    Damaging,
    Breaking,
    /// Is sound, but a copy that starts and stops fills it.
    Filled,
    StalledPeer,
    OldPeer,
}
use Network::*;

const FAULTS: [(Network, Sign); 5] = [
    (Slow, Sign::Slow),
    (Far, Sign::Delays),
    (Lossy(20), Sign::Loses),
    (Damaging, Sign::Damages),
    (Breaking, Sign::Breaks),
];

struct Model {
    seed: u64,
    random: u64,
    paths: Paths,
    now: Instant,
    current: SocketAddr,
    rounds: u32,
}

fn address(path: u8) -> SocketAddr {
    ([10, 0, path, 2], 7789).into()
}

fn models(path_count: u8) -> impl Iterator<Item = Model> {
    (1..=30_u64).map(move |seed| {
        let mut paths = Paths::default();
        paths.follow((0..path_count).map(address));
        paths.expect_bursts(true);
        let mut model = Model {
            seed,
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            paths,
            now: Instant::now(),
            current: address(0),
            rounds: 0,
        };
        model.run(20 + seed, &[Sound; 2][..path_count.into()]);
        assert_eq!(model.rounds, 0, "bursts without a doubt");
        model
    })
}

impl Model {
    fn below(&mut self, limit: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % limit
    }

    fn round_trip(network: Network) -> Duration {
        Duration::from_micros(if network == Far { 30_000 } else { 200 })
    }

    fn burst(&mut self, network: Network, is_in_use: bool) -> Burst {
        let (ms, round_trip) = (Duration::from_millis, Self::round_trip(network));
        let mut figures = Figures {
            time: 3 * round_trip + ms(self.below(45)),
            shortest_round_trip: round_trip,
            usual_round_trip: round_trip,
            ..Figures::default()
        };
        match network {
            Sound | Far | Damaging => {}
            // The writes make the path in use look far slower than an equal one.
            Slow => figures.time += ms(if is_in_use { 3000 } else { 450 }),
            Lossy(percent) => {
                figures.lost_packets = (0..100).map(|_| u32::from(self.below(100) < percent)).sum();
                figures.time += ms(self.below(100)) * figures.lost_packets;
            }
            Filled if self.below(3) == 0 => return Burst::Needless,
            Filled => {
                let time_ms = 100 + self.below(2000);
                (figures.time, figures.other_bytes) = (ms(time_ms), time_ms * 1500);
                figures.lost_packets = self.below(20).try_into().unwrap();
            }
            Breaking => return Burst::Broken,
            StalledPeer if self.below(4) == 0 => return Burst::Broken,
            StalledPeer => return Burst::Late(figures),
            OldPeer => return Burst::Unsupported,
        }
        Burst::Complete(figures)
    }

    /// Returns how often the connection has changed its path.
    fn run(&mut self, seconds: u64, networks: &[Network]) -> u32 {
        let (all, mut changes) = (|| (0..).map(address).zip(networks.iter().copied()), 0);
        for second in 0..seconds {
            self.now += Duration::from_secs(1);
            let (now, current) = (self.now, self.current);
            let tests = Vec::from_iter(all().map(|(at, _)| (at, Outcome::Works)));
            self.paths.record(&tests, now);
            for (at, network) in all() {
                self.paths.note_round_trip(at, Self::round_trip(network));
                match network {
                    _ if at != current => {}
                    Sound | Far => self.paths.check_delay(at),
                    Damaging if second % 5 == 0 => self.paths.note_damage(at, now),
                    _ => self.paths.doubt(Doubt::Weak),
                }
            }
            self.paths.expire_signs(now);
            if self.paths.begin_bursts(Some(current), true, now) {
                let round = Vec::from_iter(all().map(|(at, n)| (at, self.burst(n, at == current))));
                self.paths.record_bursts(&round, Some(current), now);
                self.rounds += 1;
            }
            let (address, is_small) = (current, false);
            if let Some(route) = self.paths.better_than(Route { address, is_small }, now) {
                self.current = route.address;
                changes += 1;
            }
        }
        changes
    }

    #[track_caller]
    fn changes(&mut self, expected: u32, seconds: u64, networks: &[Network]) {
        let changes = self.run(seconds, networks);
        assert_eq!(changes, expected, "seed {}: {networks:?}", self.seed);
    }
}

#[test]
fn a_bad_path_is_left_soon_and_taken_again_only_after_its_repair() {
    for (fault, sign) in FAULTS {
        for mut model in models(2) {
            model.changes(1, 12, &[fault, Sound]);
            assert_eq!(model.paths.sign(address(0)), Some(sign));
            assert_eq!(model.paths.order(model.now), [1, 0].map(address));
            if fault != Damaging {
                model.changes(0, 1800, &[fault, Sound]);
                assert!(model.rounds < 60, "{} rounds", model.rounds);
                model.changes(0, 300, &[fault, Filled]);
            }
            model.changes(1, 90, &[Sound, Sound]);
            model.rounds = 0;
            model.changes(0, 100, &[Sound, Sound]);
            assert_eq!((model.rounds, model.paths.sign(address(0))), (0, None));
        }
    }
}

#[test]
fn damage_that_no_burst_shows_keeps_the_path_out_for_longer_each_time() {
    for mut model in models(2) {
        model.paths.note_damage(address(0), model.now);
        model.changes(0, 60, &[Sound, Sound]);
        for hold in [30, 60, 120, 240, 240] {
            model.changes(1, 1, &[Damaging, Sound]);
            model.changes(0, hold - 1, &[Sound, Sound]);
            model.changes(1, 10, &[Sound, Sound]);
        }
    }
}

#[test]
fn two_bad_paths_do_not_take_turns() {
    let faults = [Slow, Lossy(3), Lossy(5), Lossy(20), Far];
    for pair in faults.iter().flat_map(|&a| faults.map(|b| [a, b])) {
        for mut model in models(2).take(8) {
            assert!(model.run(1800, &pair) <= 1, "seed {}: {pair:?}", model.seed);
        }
    }
    for mut model in models(2) {
        model.changes(0, 300, &[Slow, Slow]);
        model.changes(1, 90, &[Slow, Sound]);
        model.changes(0, 300, &[Slow, Slow]);
    }
}

#[test]
fn a_slow_path_is_better_than_one_that_ends_each_connection() {
    models(2).for_each(|mut model| model.changes(1, 300, &[Breaking, Slow]));
}

#[test]
fn a_copy_and_a_stalled_peer_count_against_no_path() {
    for mut model in models(2) {
        for _ in 0..100 {
            for networks in [[Filled, Sound], [StalledPeer; 2]] {
                let seconds = model.below(36);
                model.changes(0, seconds, &networks);
                assert_eq!([0, 1].map(|at| model.paths.sign(address(at))), [None; 2]);
            }
        }
    }
}

#[test]
fn a_return_after_an_outage_needs_bursts_unless_the_peer_has_none() {
    for (networks, changes) in [([Slow, Sound], 0), ([Sound; 2], 1), ([OldPeer; 2], 1)] {
        for mut model in models(2) {
            model.paths.note_left(address(0), model.now);
            model.current = address(1);
            model.changes(changes, 16, &networks);
            model.changes(0, 100, &networks);
            assert!(networks[0] != OldPeer || model.rounds == 1);
        }
    }
}

#[test]
fn a_single_path_gets_each_sign_that_needs_no_comparison() {
    for (fault, sign) in FAULTS {
        for mut model in models(1) {
            model.changes(0, 12, &[fault]);
            let expected = Some(sign).filter(|_| ![Far, Breaking].contains(&fault));
            assert_eq!(model.paths.sign(address(0)), expected);
            model.changes(0, 40, &[Sound]);
            assert_eq!(model.paths.sign(address(0)), None);
        }
    }
}

/// The figures are from real bursts, at 0.1 MB/s and with one packet in five lost.
#[test]
fn the_queue_tells_a_slow_path_from_a_lossy_one() {
    for (time_ms, lost_packets, round_trip_ms, sign) in [
        (1124, 12, 263, Sign::Slow),
        (804, 3, 255, Sign::Slow),
        (1100, 24, 61, Sign::Loses),
        (2392, 12, 86, Sign::Loses),
    ] {
        let burst = Burst::Complete(Figures {
            time: Duration::from_millis(time_ms),
            lost_packets,
            usual_round_trip: Duration::from_millis(round_trip_ms),
            ..Figures::default()
        });
        assert_eq!(quality::grade(burst, &[burst], None), Grade::Bad(sign));
    }
}

#[test]
fn an_old_sign_does_not_hide_the_loss_of_large_packets() {
    for mut model in models(2) {
        model.run(30, &[Slow, Sound]);
        assert_eq!(model.paths.state(address(0), model.now).0, PathState::Slow);
        let tests = [
            (address(0), Outcome::LosesLarge { packet_bytes: 1500 }),
            (address(1), Outcome::Works),
        ];
        for _ in 0..40 {
            model.now += Duration::from_secs(1);
            model.paths.record(&tests, model.now);
        }
        assert_eq!(
            model.paths.state(address(0), model.now).0,
            PathState::SmallPackets
        );
    }
}
