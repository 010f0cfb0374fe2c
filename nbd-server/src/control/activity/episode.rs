//! Tells lasting slowness from a hiccup and from a bulk copy.
//!
//! A bulk copy also makes writes wait, because it fills every queue. So a wait counts only while
//! little data moves.

use std::time::Duration;

/// 10 Mbit/s. Nothing that carries more counts as slow.
const SLOW_BYTES_PER_MS: u64 = 1250;
/// An episode that is not reported yet ends after this long without a slow sample.
const GAP_MS: u64 = 5000;
/// A reported episode ends after this long without one. An operator looks after the slow write.
const MEMORY_MS: u64 = 60_000;
/// This much data within [`PROMPT`] ends an episode at once.
const PROOF_BYTES: u64 = 1 << 20;
const PROMPT: Duration = Duration::from_millis(250);

/// The work of a link or a copy in one interval.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) time_ms: u64,
    pub(super) bytes: u64,
    pub(super) latency: Duration,
}

impl Sample {
    pub(super) fn is_bulk(self) -> bool {
        self.bytes >= self.time_ms * SLOW_BYTES_PER_MS
    }
}

/// The time since a first slow sample.
#[derive(Debug, Default)]
pub(super) struct Episode {
    pub(super) slow_samples: u32,
    pub(super) is_reported: bool,
    time_ms: u64,
    bytes: u64,
    calm_ms: u64,
    was_bulk: bool,
}

impl Episode {
    /// Adds a sample. The episode is reported after `patience` samples in which writes `waited`.
    pub(super) fn add(&mut self, sample: Sample, waited: bool, patience: u32) {
        let is_slow = waited && !sample.is_bulk();
        self.slow_samples = self.slow_samples.saturating_add(is_slow.into());
        self.calm_ms = if is_slow {
            0
        } else {
            self.calm_ms + sample.time_ms
        };
        self.time_ms += sample.time_ms;
        self.bytes += sample.bytes;
        // One large batch can end in any interval, however slowly it travelled.
        let is_fast = self.was_bulk && sample.is_bulk()
            || sample.bytes >= PROOF_BYTES && sample.latency < PROMPT;
        self.was_bulk = sample.is_bulk();
        let is_over = match self.is_reported {
            true => self.calm_ms >= MEMORY_MS,
            false => self.calm_ms >= GAP_MS || self.bytes >= self.time_ms * SLOW_BYTES_PER_MS,
        };
        if self.slow_samples == 0 || is_fast || is_over {
            *self = Self::default();
        }
        self.is_reported = self.slow_samples >= patience;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a second: `s` is slow, `b` ends a large late batch, `f` is fast, `.` is idle.
    fn is_reported(seconds: &str) -> bool {
        let mut episode = Episode::default();
        for second in seconds.chars() {
            let (bytes, latency_ms) = match second {
                's' => (250_000, 2000),
                'b' => (4 << 20, 2000),
                'f' => (1 << 20, 10),
                _ => (0, 0),
            };
            let latency = Duration::from_millis(latency_ms);
            episode.add(
                Sample {
                    time_ms: 1000,
                    bytes,
                    latency,
                },
                latency_ms > 1000,
                3,
            );
        }
        episode.is_reported
    }

    #[test]
    fn hiccups_and_bulk_copies_are_not_reported() {
        for seconds in ["ss", "ss.....ss", "bbbbbbbb", "sbsbsbsbs", "ssfss"] {
            assert!(!is_reported(seconds), "{seconds}");
        }
    }

    #[test]
    fn a_report_lasts_for_a_minute_or_until_data_moves_fast() {
        let idle = |seconds| format!("s.ss{}", ".".repeat(seconds));
        assert!(is_reported(&idle(59)) && is_reported("sssbsb"));
        assert!(!is_reported(&idle(60)) && !is_reported("sssf") && !is_reported("sssbb"));
    }
}
