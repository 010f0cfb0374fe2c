//! Decides when bursts compare the paths, and records their results.
//!
//! Replication leaves a slow or lossy path within about 20 s.

use super::*;
use crate::control::peers::quality::{self, Burst, CONFIRM_PAUSE, Grade, RECHECK_MIN};

/// The pause after a comparison in which the connection's counters start no other one.
const REST: Duration = Duration::from_secs(7);
/// How long before a return its bursts begin, so that they do not delay it.
const RETURN_LEAD: Duration = Duration::from_secs(8);

/// A reason to compare the paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) enum Doubt {
    /// The connection has a symptom that a sound path can have too.
    Weak,
    /// The peer has had a bad burst.
    Strong,
    /// A checksum has failed on a path that had no such sign. The peer must learn that at once.
    Damage,
}

impl Paths {
    fn get_mut(&mut self, address: SocketAddr) -> Option<&mut Path> {
        self.all.iter_mut().find(|path| path.address == address)
    }

    pub(in super::super) fn sign(&self, address: SocketAddr) -> Option<Sign> {
        self.get(address)?.quality.sign()
    }

    pub(in super::super) fn doubt(&mut self, doubt: Doubt) {
        self.doubt = self.doubt.max(Some(doubt));
    }

    /// Sets whether the peer is expected to answer bursts.
    pub(in super::super) fn expect_bursts(&mut self, has_bursts: bool) {
        self.has_bursts = has_bursts;
    }

    pub(in super::super) fn note_round_trip(&mut self, address: SocketAddr, round_trip: Duration) {
        if let Some(path) = self.get_mut(address) {
            path.round_trip = Some(round_trip);
        }
    }

    pub(in super::super) fn note_damage(&mut self, address: SocketAddr, now: Instant) {
        if self.sign(address) != Some(Sign::Damages) {
            self.doubt(Doubt::Damage);
        }
        if let Some(path) = self.get_mut(address) {
            path.quality.note_damage(now);
        }
    }

    pub(in super::super) fn expire_signs(&mut self, now: Instant) {
        for path in &mut self.all {
            path.quality.expire(self.has_bursts, now);
        }
    }

    /// Whether the peer should compare the paths too. It may be the node that chooses.
    pub(in super::super) fn concerns_peer(
        &self,
        current: Option<SocketAddr>,
        now: Instant,
    ) -> bool {
        current.and_then(|address| self.sign(address)).is_some()
            || self.all.iter().any(|path| path.quality.is_suspect(now))
    }

    /// Returns the shortest round trip of the sound paths other than `address`.
    fn nearest_beside(&self, address: SocketAddr) -> Option<Duration> {
        let others = self.all.iter().filter(|path| path.address != address);
        let sound = others.filter(|path| path.works() && path.quality.sign().is_none());
        sound.filter_map(|path| path.round_trip).min()
    }

    /// Raises a doubt if the probes of this path take far longer than those of another one.
    pub(in super::super) fn check_delay(&mut self, address: SocketAddr) {
        let own = self.get(address).and_then(|path| path.round_trip);
        let both = own.zip(self.nearest_beside(address));
        if both.is_some_and(|(own, other)| quality::is_delayed(own, other)) {
            self.doubt(Doubt::Weak);
        }
    }

    /// Returns whether bursts are due, and then drops the doubt that they will settle. `current` is
    /// the path in use, and `chooses` whether this node dials.
    pub(in super::super) fn begin_bursts(
        &mut self,
        current: Option<SocketAddr>,
        chooses: bool,
        now: Instant,
    ) -> bool {
        let is_explained = current.and_then(|address| self.sign(address)).is_some();
        let for_doubt = self.doubt.and_then(|doubt| match doubt {
            Doubt::Damage => Some(Duration::ZERO),
            _ if is_explained => None,
            Doubt::Weak => Some(REST),
            Doubt::Strong => Some(CONFIRM_PAUSE),
        });
        let is_earlier = |path: &&Path| current.is_some_and(|current| current != path.address);
        let may_return = self.all.iter().take_while(is_earlier).any(|path| {
            path.works() && path.is_stable(now + RETURN_LEAD) && path.quality.sign().is_none()
        });
        let for_return = (chooses && may_return).then_some(RECHECK_MIN);
        let for_paths = self.all.iter().filter_map(|path| path.quality.pause(now));
        let pause = for_paths.chain(for_doubt).chain(for_return).min();
        let is_due = self.has_bursts
            && pause.is_some_and(|pause| self.compared_at.is_none_or(|at| now >= at + pause));
        self.doubt.take_if(|_| is_due);
        is_due
    }

    /// Whether the tests have found that the path carries no full packets, which a burst needs.
    pub(in super::super) fn is_out(&self, address: SocketAddr) -> bool {
        let outcome = self.get(address).and_then(|path| path.outcome.as_ref());
        outcome.is_some_and(|outcome| *outcome != Outcome::Works)
    }

    /// Records bursts that ran at the same time, and returns their grades.
    pub(in super::super) fn record_bursts(
        &mut self,
        round: &[(SocketAddr, Burst)],
        current: Option<SocketAddr>,
        now: Instant,
    ) -> Vec<Grade> {
        let bursts = Vec::from_iter(round.iter().map(|(_, burst)| *burst));
        self.compared_at = Some(now);
        self.has_bursts &= !bursts.contains(&Burst::Unsupported);
        let grade = |&(address, burst): &(SocketAddr, Burst)| {
            let nearest = self.nearest_beside(address);
            match quality::grade(burst, &bursts, nearest) {
                // The queue of a copy lengthens the round trip that this path is compared with.
                Grade::Good
                    if self.sign(address) == Some(Sign::Delays)
                        && bursts.contains(&Burst::Needless) =>
                {
                    Grade::Fair
                }
                grade => grade,
            }
        };
        let grades = Vec::from_iter(round.iter().map(grade));
        for (&(address, _), &grade) in round.iter().zip(&grades) {
            if let Some(path) = self.get_mut(address) {
                path.quality.record(grade, current == Some(address), now);
            }
        }
        grades
    }
}

#[cfg(test)]
mod tests;
