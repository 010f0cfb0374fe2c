//! Virtual time, in nanoseconds, and the drifting clock of a node.

use replicator::types::Time;

use crate::rng::Rng;

pub(crate) const US: u64 = 1_000;
pub(crate) const MS: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1_000_000_000;

/// The monotonic clock of one node.
#[derive(Clone, Copy, Default)]
pub(crate) struct Clock {
    /// The virtual time at which the clock read zero.
    origin: u64,
    /// The drift, in parts per million.
    ppm: i64,
}

impl Clock {
    /// Returns a clock that started within the last second and drifts by up to `drift_ppm`.
    pub(crate) fn random(now: u64, drift_ppm: u64, rng: &mut Rng) -> Self {
        let signed = |ppm| i64::try_from(ppm).expect("a small drift");
        let ppm = signed(rng.between(0, 2 * drift_ppm)) - signed(drift_ppm);
        let origin = now - rng.below(SECOND);
        Self { origin, ppm }
    }

    /// Returns the clock's reading at virtual time `at`.
    pub(crate) fn local(self, at: u64) -> Time {
        let passed = i128::from(at - self.origin);
        let local = passed + passed * i128::from(self.ppm) / 1_000_000;
        Time(u64::try_from(local).expect("time is not negative"))
    }

    /// Returns a virtual time at which the clock reads at least `local`.
    pub(crate) fn global(self, local: Time) -> u64 {
        let passed =
            i128::from(local.0.min(u64::MAX / 4)) * 1_000_000 / i128::from(1_000_000 + self.ppm);
        self.origin + u64::try_from(passed).expect("time is not negative") + 2
    }
}
