//! Judges whether the cost of a job grows with the age or the size of a cluster.

use std::time::Duration;

use crate::cloud_disk::Traffic;

/// The bytes that any cluster may add, for the tables of undo points and the checksums' summary.
const SLACK_BYTES: u64 = 16 << 20;
/// The time that any cluster may add.
const SLACK: Duration = Duration::from_secs(1);

/// The cost of one job on one cluster.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// The time until the job is done.
    pub time: Duration,
    /// The traffic of all disks, until they are quiet again.
    pub traffic: Traffic,
}

impl Cost {
    /// Returns the median time and the largest traffic of at least one round.
    #[must_use]
    pub fn of_rounds(mut rounds: Vec<Self>) -> Self {
        rounds.sort_by_key(|round| round.time);
        let most = |bytes: fn(&Self) -> u64| rounds.iter().map(bytes).fold(0, u64::max);
        Self {
            time: rounds[(rounds.len() - 1) / 2].time,
            traffic: Traffic {
                read_bytes: most(|round| round.traffic.read_bytes),
                written_bytes: most(|round| round.traffic.written_bytes),
            },
        }
    }

    /// Names each part that has grown since `base`, the same job on the smallest new cluster.
    #[must_use]
    pub fn growth(&self, base: &Self) -> Vec<&'static str> {
        let has_grown = |bytes: fn(&Traffic) -> u64| {
            bytes(&self.traffic) > bytes(&base.traffic) * 3 / 2 + SLACK_BYTES
        };
        let parts = [
            // The speed of a virtual machine varies by a factor of two.
            ("time", self.time > 2 * base.time + SLACK),
            ("reads", has_grown(|traffic| traffic.read_bytes)),
            ("writes", has_grown(|traffic| traffic.written_bytes)),
        ];
        let grown = parts.into_iter().filter(|(_, has_grown)| *has_grown);
        grown.map(|(name, _)| name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(ms: u64, read_mib: u64, written_mib: u64) -> Cost {
        Cost {
            time: Duration::from_millis(ms),
            traffic: Traffic {
                read_bytes: read_mib << 20,
                written_bytes: written_mib << 20,
            },
        }
    }

    #[test]
    fn each_part_is_judged_by_itself() {
        let base = cost(500, 2, 100);
        assert!(cost(2000, 19, 166).growth(&base).is_empty());
        assert_eq!(cost(2001, 19, 166).growth(&base), ["time"]);
        assert_eq!(cost(2000, 20, 166).growth(&base), ["reads"]);
        assert_eq!(cost(2000, 19, 167).growth(&base), ["writes"]);
    }

    #[test]
    fn one_slow_round_is_noise_but_its_bytes_count() {
        let all = Cost::of_rounds(vec![cost(9000, 300, 1), cost(400, 2, 5), cost(500, 2, 1)]);
        let wanted = cost(500, 300, 5);
        assert_eq!((all.time, all.traffic), (wanted.time, wanted.traffic));
    }
}
