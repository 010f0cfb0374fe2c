//! Grades the bursts on a path, and keeps the result. This file has no I/O and reads no clock.
//!
//! A path gets a [`Sign`] after several bad bursts, and loses it after several good ones. The wide
//! gap between the two grades keeps paths of similar quality from taking turns.

use std::time::{Duration, Instant};

use repl_cluster::admin::paths::PathState;

/// The size of a burst in each direction. It fits into the first receive window, so the peer's
/// kernel acknowledges it without the peer's process. It is below the limit for a network with calls.
pub(super) const BURST_BYTES: usize = 60 << 10;
/// The time for a burst, with its handshake.
pub(super) const BURST_TIMEOUT: Duration = Duration::from_secs(3);
/// A good burst takes at most this long, apart from its round trips. That allows for one delayed
/// acknowledgement.
const GOOD_TIME: Duration = Duration::from_millis(75);
/// A slow burst takes longer than this, which equals 0.4 MB/s.
const SLOW_TIME: Duration = Duration::from_millis(150);
/// The round trips that TCP needs for a burst, and the longest one that counts as distance.
const ROUND_TRIPS: u32 = 4;
const DISTANCE_MAX: Duration = Duration::from_millis(50);
/// A usual round trip of this length shows a queue. Packet loss is then an effect of slowness.
const QUEUE_TIME: Duration = Duration::from_millis(25);
/// A lossy path loses this many of a burst's packets, of which there are about 100.
const LOST_PACKETS: u32 = 4;
/// A delayed path has at least this round trip, and this multiple of another path's.
const DELAY_MIN: Duration = Duration::from_millis(10);
const DELAY_FACTOR: u32 = 10;
/// Replication of this speed beside a burst explains the burst's delay and losses.
const CROWDED_BYTES_PER_MS: u128 = 500;

/// The bad bursts after which a path gets a sign.
const BAD_BURSTS: usize = 3;
/// The good bursts that end a sign. The number doubles with each relapse.
const GOOD_BURSTS: u32 = 4;
const DOUBLINGS_MAX: u32 = 3;
/// The good bursts after which a path replaces a bad one. A lossy path has two by chance.
const ENTRY_BURSTS: u32 = 3;
/// The bursts in a row that a preferred path must pass before the connection returns to it.
const RETURN_BURSTS: u32 = 2;
/// How long a burst says something about the present.
const FRESH_FOR: Duration = Duration::from_secs(15);
/// Rare damage does not show in a burst, so its sign lasts at least this long. The time doubles
/// with each relapse.
const DAMAGE_MEMORY: Duration = Duration::from_secs(30);
/// Damage and relapses are forgotten after this time.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// The pause between bursts that confirm a result.
pub(super) const CONFIRM_PAUSE: Duration = Duration::from_secs(2);
/// The range of the pause between bursts on a bad path. It grows with the age of the fault.
pub(super) const RECHECK_MIN: Duration = Duration::from_secs(4);
const RECHECK_MAX: Duration = Duration::from_secs(60);

/// The way in which a path is bad.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sign {
    Slow,
    Delays,
    Loses,
    Damages,
    /// Connections open, but then fail, as with damage in each handshake.
    Breaks,
}

impl Sign {
    pub(super) fn state(self) -> PathState {
        match self {
            Self::Slow => PathState::Slow,
            Self::Delays => PathState::Delayed,
            Self::Loses => PathState::Lossy,
            Self::Damages => PathState::Damaging,
            Self::Breaks => PathState::Unstable,
        }
    }
}

/// What a sign does to replication, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    None,
    SlowsWrites,
    EndsConnections,
}

/// The kernels' figures of one burst. None of them includes a wait for a process or a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Figures {
    /// How long the slower direction had data on its way.
    pub(super) time: Duration,
    pub(super) lost_packets: u32,
    pub(super) shortest_round_trip: Duration,
    pub(super) usual_round_trip: Duration,
    /// The replication traffic of the busier host on that network, during the burst.
    pub(super) other_bytes: u64,
}

impl Figures {
    fn is_crowded(&self) -> bool {
        u128::from(self.other_bytes) >= self.time.max(SLOW_TIME).as_millis() * CROWDED_BYTES_PER_MS
    }

    fn grade(&self) -> Grade {
        let distance = ROUND_TRIPS * self.shortest_round_trip.min(DISTANCE_MAX);
        // Lost packets also cost time, and many of them lengthen the usual round trip a little.
        let shows_speed = match self.lost_packets {
            0 => true,
            1..LOST_PACKETS => self.usual_round_trip >= QUEUE_TIME,
            _ => self.usual_round_trip >= QUEUE_TIME.max(self.time / 8),
        };
        if self.time > distance + SLOW_TIME && shows_speed {
            Grade::Bad(Sign::Slow)
        } else if self.lost_packets >= LOST_PACKETS {
            Grade::Bad(Sign::Loses)
        } else if self.time > distance + GOOD_TIME || self.lost_packets > 0 {
            Grade::Fair
        } else {
            Grade::Good
        }
    }
}

/// The result of one burst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Burst {
    Complete(Figures),
    /// The time ran out. The figures are only this host's.
    Late(Figures),
    /// The connection opened, and then failed.
    Broken,
    /// No burst was sent, because the path carries a copy.
    Needless,
    /// The peer was not reached, or has refused.
    Missing,
    /// The peer's version has no bursts.
    Unsupported,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grade {
    Good,
    Fair,
    Bad(Sign),
    /// A copy fills the path.
    Crowded,
    Unknown,
}

/// Whether a round trip is far longer than `other`.
pub(super) fn is_delayed(round_trip: Duration, other: Duration) -> bool {
    round_trip >= DELAY_MIN.max(DELAY_FACTOR * other)
}

/// Grades one of the bursts of `round`, which all ran at the same time. `nearest` is the shortest
/// round trip of another sound path.
pub(super) fn grade(burst: Burst, round: &[Burst], nearest: Option<Duration>) -> Grade {
    // A peer that stalls or ends spoils the bursts on all paths.
    let peer_works = round.iter().any(|b| matches!(b, Burst::Complete(_)));
    let (grade, figures) = match burst {
        Burst::Complete(figures) => {
            let is_far = |factor: u32| {
                nearest.is_some_and(|other| is_delayed(factor * figures.shortest_round_trip, other))
            };
            let grade = match figures.grade() {
                Grade::Good | Grade::Fair if is_far(1) => Grade::Bad(Sign::Delays),
                Grade::Good if is_far(2) => Grade::Fair,
                grade => grade,
            };
            (grade, figures)
        }
        Burst::Late(figures) => {
            let grade = match figures.grade() {
                // A busy peer's kernel adds a little time to each step of the handshake.
                bad @ Grade::Bad(_) if 3 * figures.time >= BURST_TIMEOUT => bad,
                _ if !peer_works => Grade::Unknown,
                _ if figures.lost_packets > 0 => Grade::Bad(Sign::Loses),
                _ => Grade::Bad(Sign::Slow),
            };
            let time = BURST_TIMEOUT;
            (grade, Figures { time, ..figures })
        }
        Burst::Broken if peer_works => return Grade::Bad(Sign::Breaks),
        Burst::Needless => return Grade::Crowded,
        Burst::Broken | Burst::Missing | Burst::Unsupported => return Grade::Unknown,
    };
    if grade != Grade::Good && figures.is_crowded() {
        Grade::Crowded
    } else {
        grade
    }
}

/// The record of one path's quality.
#[derive(Debug, Default)]
pub(super) struct Quality {
    /// The confirmed fault, and its start.
    fault: Option<(Sign, Instant)>,
    /// The signs of the latest bad bursts.
    bad: Vec<Sign>,
    /// The good bursts since the latest bad one, less two for each fair one.
    good_count: u32,
    /// The bursts in a row that were not bad.
    passed_in_row: u32,
    graded_at: Option<Instant>,
    damaged_at: Option<Instant>,
    recovered_at: Option<Instant>,
    doublings: u32,
}

fn is_within(at: Option<Instant>, span: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now < at + span)
}

impl Quality {
    pub(super) fn sign(&self) -> Option<Sign> {
        self.fault.map(|(sign, _)| sign)
    }

    pub(super) fn harm(&self) -> Harm {
        match self.sign() {
            None => Harm::None,
            Some(Sign::Slow | Sign::Delays | Sign::Loses) => Harm::SlowsWrites,
            Some(Sign::Damages | Sign::Breaks) => Harm::EndsConnections,
        }
    }

    fn is_fresh_and_sound(&self, now: Instant) -> bool {
        self.fault.is_none() && is_within(self.graded_at, FRESH_FOR, now)
    }

    /// Whether the sign has missed its regular burst.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        !is_within(
            self.graded_at.max(self.damaged_at),
            self.pause(now).unwrap_or_default() + FRESH_FOR,
            now,
        )
    }

    /// Whether a bad burst awaits its confirmation.
    pub(super) fn is_suspect(&self, now: Instant) -> bool {
        self.is_fresh_and_sound(now) && !self.bad.is_empty()
    }

    /// Whether the path is far better than any bad one.
    pub(super) fn is_good(&self, now: Instant) -> bool {
        self.is_fresh_and_sound(now) && self.good_count >= ENTRY_BURSTS
    }

    /// Whether the latest bursts allow a return to the path.
    pub(super) fn has_passed(&self, now: Instant) -> bool {
        self.is_fresh_and_sound(now) && self.passed_in_row >= RETURN_BURSTS
    }

    /// Returns the pause after which the path needs another burst, if it needs one.
    pub(super) fn pause(&self, now: Instant) -> Option<Duration> {
        let Some((_, since)) = self.fault else {
            return self.is_suspect(now).then_some(CONFIRM_PAUSE);
        };
        let is_recovering = self.good_count > 0 && is_within(self.graded_at, FRESH_FOR, now);
        Some(match is_recovering {
            true => RECHECK_MIN,
            false => ((now - since) / 4).clamp(RECHECK_MIN, RECHECK_MAX),
        })
    }

    pub(super) fn record(&mut self, grade: Grade, is_in_use: bool, now: Instant) {
        if self.fault.is_none() && !is_within(self.graded_at, FRESH_FOR, now) {
            self.bad.clear();
            self.passed_in_row = 0;
        }
        match grade {
            Grade::Unknown => return,
            // The copy goes to another peer, and does not show that this path is repaired.
            Grade::Crowded if self.fault.is_some() && !is_in_use => return,
            Grade::Good | Grade::Crowded => {
                self.bad.clear();
                self.good_count += 1;
                self.passed_in_row += 1;
            }
            Grade::Fair => {
                self.bad.pop();
                // On a busy host, a sound path has such a burst now and then.
                self.good_count = self.good_count.saturating_sub(2);
                self.passed_in_row += 1;
            }
            Grade::Bad(sign) => self.record_bad(sign, now),
        }
        self.graded_at = Some(now);
        if self.good_count >= GOOD_BURSTS << self.doublings {
            self.recover(now);
        }
    }

    fn record_bad(&mut self, sign: Sign, now: Instant) {
        (self.good_count, self.passed_in_row) = (0, 0);
        self.bad.push(sign);
        let Ok([first, second, last]) = <[Sign; BAD_BURSTS]>::try_from(&self.bad[..]) else {
            return;
        };
        self.bad.remove(0);
        // Each new sign is a new alert, so only equal bursts replace a sign.
        let are_equal = first == second && second == last;
        let is_damage =
            self.sign() == Some(Sign::Damages) && (last == Sign::Breaks || self.holds_damage(now));
        if self.fault.is_none() || are_equal && !is_damage {
            self.set_sign(if first == second { first } else { last }, now);
        }
    }

    /// Notes a failed checksum. A single one can be chance.
    pub(super) fn note_damage(&mut self, now: Instant) {
        (self.good_count, self.passed_in_row) = (0, 0);
        if is_within(self.damaged_at.replace(now), FORGET_AFTER, now) {
            self.set_sign(Sign::Damages, now);
        }
    }

    /// Ends a sign that no burst can end, because the peer has no bursts or has long been away.
    pub(super) fn expire(&mut self, has_bursts: bool, now: Instant) {
        if !has_bursts || !is_within(self.graded_at.max(self.damaged_at), FORGET_AFTER, now) {
            self.recover(now);
        }
    }

    fn holds_damage(&self, now: Instant) -> bool {
        is_within(self.damaged_at, DAMAGE_MEMORY * (1 << self.doublings), now)
    }

    fn set_sign(&mut self, sign: Sign, now: Instant) {
        if self.fault.is_none() {
            self.doublings = match is_within(self.recovered_at, FORGET_AFTER, now) {
                true => DOUBLINGS_MAX.min(self.doublings + 1),
                false => 0,
            };
        }
        self.fault = Some((sign, self.fault.map_or(now, |(_, since)| since)));
    }

    fn recover(&mut self, now: Instant) {
        if !self.holds_damage(now) && self.fault.take().is_some() {
            self.recovered_at = Some(now);
        }
    }
}
