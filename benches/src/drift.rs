//! Detects drift in a value that should be stable, by comparing the last quarter of a run with the
//! first.

use crate::results::median;

/// The limit for the last quarter's median, relative to the first quarter's.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Bound {
    /// At least this factor times the first.
    AtLeast(f64),
    /// At most the first times a factor, plus a constant.
    AtMost(f64, f64),
}

/// A value that is sampled repeatedly.
#[derive(Clone, PartialEq, Debug)]
pub struct Series {
    /// The value's name and unit.
    pub name: String,
    /// The allowed drift.
    pub bound: Bound,
    /// The samples, oldest first.
    pub samples: Vec<f64>,
}

/// The comparison of the first and the last quarter.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Drift {
    /// The median of the first quarter.
    pub first: f64,
    /// The median of the last quarter.
    pub last: f64,
    /// The minimum or maximum that is allowed for `last`.
    pub limit: f64,
    /// Whether `last` is beyond the limit.
    pub exceeds_limit: bool,
}

impl Series {
    /// Creates a series without samples.
    #[must_use]
    pub fn new(name: impl Into<String>, bound: Bound) -> Self {
        Self {
            name: name.into(),
            bound,
            samples: Vec::new(),
        }
    }

    /// Compares the quarters. Returns `None` if there are fewer than four samples.
    #[must_use]
    pub fn drift(&self) -> Option<Drift> {
        let quarter = self.samples.len() / 4;
        let first = median(self.samples[..quarter].to_vec())?;
        let last = median(self.samples[self.samples.len() - quarter..].to_vec())?;
        let (limit, exceeds_limit) = match self.bound {
            Bound::AtLeast(times) => (first * times, last < first * times),
            Bound::AtMost(times, more) => (first * times + more, last > first * times + more),
        };
        Some(Drift {
            first,
            last,
            limit,
            exceeds_limit,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exceeds_limit(bound: Bound, samples: &[f64]) -> Option<bool> {
        let mut series = Series::new("it", bound);
        series.samples = samples.to_vec();
        Some(series.drift()?.exceeds_limit)
    }

    #[test]
    fn steady_growth_is_drift_and_a_single_peak_is_not() {
        let bound = Bound::AtMost(1.1, 5.0);
        let leak: Vec<f64> = (0..60).map(|minute| 100.0 + f64::from(minute)).collect();
        assert_eq!(exceeds_limit(bound, &leak), Some(true));
        let mut steady = vec![100.0; 60];
        steady[59] = 1000.0;
        assert_eq!(exceeds_limit(bound, &steady), Some(false));
    }

    #[test]
    fn a_slowdown_is_drift_and_a_speedup_is_not() {
        let slower = [100.0, 100.0, 90.0, 80.0, 80.0, 70.0, 70.0, 70.0];
        assert_eq!(exceeds_limit(Bound::AtLeast(0.8), &slower), Some(true));
        let faster: Vec<f64> = slower.into_iter().rev().collect();
        assert_eq!(exceeds_limit(Bound::AtLeast(0.8), &faster), Some(false));
    }

    #[test]
    fn fewer_than_four_samples_give_no_result() {
        assert_eq!(exceeds_limit(Bound::AtLeast(0.8), &[1.0, 2.0, 3.0]), None);
    }
}
