//! The record of the paths to one peer, and the choice among them. A path is the way to one of the
//! peer's addresses. This file has no I/O and reads no clock.

mod comparison;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

pub(super) use self::comparison::Doubt;
use repl_cluster::admin::paths::PathState;

use super::quality::{Harm, Quality, Sign};

/// How long a path must work before the connection returns to it. The time doubles with each
/// further failure, so that a flapping link is left alone.
const STABLE_AFTER: Duration = Duration::from_secs(15);
const DOUBLINGS_MAX: u32 = 4;
/// The failures of a path are forgotten after it has worked for this long.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// After this many failures, a path is reported until it is stable. A flapping link so causes one
/// lasting alert.
const UNSTABLE_FAILURES: u32 = 4;

/// The way that a connection takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) address: SocketAddr,
    /// Whether the connection sends only small packets.
    pub(super) is_small: bool,
}

/// The result of one test of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Works,
    /// Small packets arrive, but not those of this size.
    LosesLarge {
        packet_bytes: u32,
    },
    /// No probe was answered. A silent path has no error.
    Fails(Option<String>),
}

#[derive(Debug)]
struct Path {
    address: SocketAddr,
    /// The latest result. A bad one gets here only when it repeats, because packets get lost by
    /// chance.
    outcome: Option<Outcome>,
    /// Whether the latest test was bad.
    is_suspect: bool,
    works_since: Option<Instant>,
    failures: u32,
    /// The round-trip time of the latest probe.
    round_trip: Option<Duration>,
    quality: Quality,
}

impl Path {
    fn new(address: SocketAddr) -> Self {
        Self {
            address,
            outcome: None,
            is_suspect: false,
            works_since: None,
            failures: 0,
            round_trip: None,
            quality: Quality::default(),
        }
    }

    fn works(&self) -> bool {
        self.works_since.is_some() && !self.is_suspect
    }

    fn is_stable(&self, now: Instant) -> bool {
        let needed = STABLE_AFTER * (1 << self.failures.saturating_sub(1).min(DOUBLINGS_MAX));
        self.works_since.is_some_and(|since| now >= since + needed)
    }

    fn note_failure(&mut self, now: Instant) {
        if let Some(since) = self.works_since.take() {
            let is_forgotten = now >= since + FORGET_AFTER;
            self.failures = if is_forgotten { 1 } else { self.failures + 1 };
        }
    }

    /// Returns whether the result needs a second test.
    fn record(&mut self, outcome: &Outcome, now: Instant) -> bool {
        let is_bad = *outcome != Outcome::Works;
        let is_new = is_bad && !self.is_suspect;
        self.is_suspect = is_bad;
        if !is_bad {
            self.works_since.get_or_insert(now);
        } else if is_new {
            return true;
        } else {
            self.note_failure(now);
        }
        self.outcome = Some(outcome.clone());
        false
    }
}

/// The paths to one peer, in order of preference.
#[derive(Debug, Default)]
pub(super) struct Paths {
    all: Vec<Path>,
    /// Whether the latest test got no answer at all. That says nothing against any one path.
    is_peer_silent: bool,
    /// Whether the peer is expected to answer bursts.
    has_bursts: bool,
    /// The strongest doubt since the start of the latest bursts.
    doubt: Option<Doubt>,
    /// The end of the latest bursts.
    compared_at: Option<Instant>,
}

impl Paths {
    /// Takes the addresses of a new config. Known paths keep their record.
    pub(super) fn follow(&mut self, addresses: impl Iterator<Item = SocketAddr>) {
        let mut old = std::mem::take(&mut self.all);
        let path = |address| match old.iter().position(|path| path.address == address) {
            Some(at) => old.swap_remove(at),
            None => Path::new(address),
        };
        self.all = addresses.map(path).collect();
    }

    fn get(&self, address: SocketAddr) -> Option<&Path> {
        self.all.iter().find(|path| path.address == address)
    }

    /// Records one test of all paths. Returns whether a second one must confirm it.
    pub(super) fn record(&mut self, round: &[(SocketAddr, Outcome)], now: Instant) -> bool {
        let fails = |(_, outcome): &(_, Outcome)| matches!(outcome, Outcome::Fails(_));
        self.is_peer_silent = round.iter().all(fails);
        let mut is_unconfirmed = false;
        for path in &mut self.all {
            if self.is_peer_silent {
                path.is_suspect &= path.works_since.is_none();
            } else if let Some((_, outcome)) = round.iter().find(|(at, _)| *at == path.address) {
                is_unconfirmed |= path.record(outcome, now);
            }
        }
        is_unconfirmed
    }

    /// Notes that the connection was stuck on this path, and takes another one.
    pub(super) fn note_left(&mut self, address: SocketAddr, now: Instant) {
        let left = self.all.iter_mut().find(|path| path.address == address);
        left.into_iter().for_each(|path| path.note_failure(now));
    }

    pub(super) fn note_connected(&mut self) {
        self.is_peer_silent = false;
    }

    /// Returns the addresses in the order in which a new connection takes them: by preference, but
    /// a path that has failed lately comes later, and a bad one last.
    pub(super) fn order(&self, now: Instant) -> Vec<SocketAddr> {
        let mut all = Vec::from_iter(&self.all);
        all.sort_by_key(|path| {
            (
                path.quality.harm(),
                path.failures > 0 && !path.is_stable(now),
            )
        });
        all.iter().map(|path| path.address).collect()
    }

    /// Returns the route that should replace a working connection. Call this right after a test.
    pub(super) fn better_than(&self, current: Route, now: Instant) -> Option<Route> {
        if self.is_peer_silent {
            return None;
        }
        let route = |address, is_small| Route { address, is_small };
        let own = self.get(current.address);
        let harm = own.map_or(Harm::None, |path| path.quality.harm());
        let best = match own.map(|path| &path.outcome) {
            // A bad path is left only for one that is far better.
            _ if harm != Harm::None => {
                let is_better = |path: &&Path| match harm {
                    Harm::EndsConnections => path.quality.harm() < harm,
                    _ => path.quality.is_good(now),
                };
                let all = self.order(now).into_iter().filter_map(|at| self.get(at));
                route(
                    all.filter(|path| path.works()).find(is_better)?.address,
                    false,
                )
            }
            Some(None | Some(Outcome::Works)) => {
                let earlier = self.all.iter().take_while(|p| p.address != current.address);
                let is_sound = |path: &&Path| match self.has_bursts {
                    true => path.quality.has_passed(now),
                    false => path.quality.sign().is_none(),
                };
                let mut choices = earlier.filter(is_sound).chain(own);
                let stable = choices.find(|path| path.works() && path.is_stable(now));
                route(stable?.address, false)
            }
            // The path is faulty, or the config no longer has it.
            _ => {
                let works = |address: &SocketAddr| self.get(*address).is_some_and(Path::works);
                match self.order(now).into_iter().find(works) {
                    Some(address) => route(address, false),
                    None => route(self.lost_packets(current.address).and(own)?.address, true),
                }
            }
        };
        (best != current).then_some(best)
    }

    /// Returns the size of the packets that this path is known to lose.
    pub(super) fn lost_packets(&self, address: SocketAddr) -> Option<u32> {
        match self.get(address)?.outcome {
            Some(Outcome::LosesLarge { packet_bytes }) => Some(packet_bytes),
            _ => None,
        }
    }

    /// Returns the state of a path, and the error of one that does not work.
    pub(super) fn state(&self, address: SocketAddr, now: Instant) -> (PathState, Option<String>) {
        let Some(path) = self.get(address) else {
            return (PathState::Untested, None);
        };
        let is_unstable = path.failures >= UNSTABLE_FAILURES && !path.is_stable(now);
        // A single path is not tested periodically, so its silence may be out of date.
        let is_silent = self.is_peer_silent && self.all.len() > 1
            || matches!(path.outcome, Some(Outcome::Fails(_)));
        // A path without large packets gets no bursts, so nothing renews or ends its sign.
        let is_stale = self.is_out(address) && path.quality.is_overdue(now);
        if let Some(sign) = path.quality.sign().filter(|_| !is_silent && !is_stale) {
            return (sign.state(), None);
        }
        match &path.outcome {
            _ if self.is_peer_silent => (PathState::NoAnswer, None),
            None => (PathState::Untested, None),
            Some(Outcome::Works) if is_unstable => (PathState::Unstable, None),
            Some(Outcome::Works) => (PathState::Works, None),
            Some(Outcome::LosesLarge { packet_bytes }) => {
                let why = format!("packets of {packet_bytes} bytes do not arrive");
                (PathState::SmallPackets, Some(why))
            }
            Some(Outcome::Fails(why)) => (PathState::NoAnswer, why.clone()),
        }
    }
}

#[cfg(test)]
mod tests;
