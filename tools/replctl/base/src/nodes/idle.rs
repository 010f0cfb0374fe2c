//! The wait for a moment without calls, before a planned stop.
//!
//! It only watches. A new call may be an emergency, so nothing refuses one.

use std::time::{Duration, Instant};

use repl_cluster::manager::admin::service::{CallCount, Phase, ServiceReport};

use crate::ui::output::calls;

/// The default limit of the wait, in seconds.
pub const LIMIT_SECS: u64 = 300;

/// Returns the count in a host's report. `None` if the service may run there, but is not counted.
pub fn count_in(report: &ServiceReport) -> Option<CallCount> {
    match report.phase {
        Phase::Stopped | Phase::Stopping => Some(CallCount::now(Ok(0))),
        _ => report.calls.clone(),
    }
}

pub struct IdleWait {
    began: Instant,
    limit: Duration,
    /// The state that was printed last.
    shown: String,
    /// What follows a wait that has reached its limit.
    pub remedy: &'static str,
    /// Whether the service stops at the limit, even with calls.
    ends_calls: bool,
}

impl IdleWait {
    pub fn new(limit: Duration) -> Self {
        Self {
            began: Instant::now(),
            limit,
            shown: String::new(),
            remedy: "try again later, or with a longer --timeout",
            ends_calls: false,
        }
    }

    /// Returns the wait before a stop that the operator has already accepted.
    pub fn before_certain_stop(limit: Duration) -> Self {
        Self {
            ends_calls: true,
            ..Self::new(limit)
        }
    }

    /// Returns the wait of `auto-failover`, which ends with the first fresh count.
    pub fn for_one_count() -> Self {
        Self {
            remedy: "the move waits for the next such moment",
            ..Self::new(Duration::ZERO)
        }
    }

    /// Returns whether the service may stop now, and prints each change. After the limit, fails with
    /// a clause that names the obstacle.
    pub fn is_over(&mut self, count: &CallCount) -> Result<bool, String> {
        let state = match &count.result {
            Ok(_) if !count.is_fresh => return Ok(false),
            Ok(0) => return Ok(true),
            Ok(count) => format!("the service has {}", calls(*count)),
            Err(why) => why.clone(),
        };
        let Some(left) = self
            .limit
            .checked_sub(self.began.elapsed())
            .filter(|left| !left.is_zero())
        else {
            return Err(format!(
                "there was no moment without calls in {} s: {state}",
                self.limit.as_secs()
            ));
        };
        if state != self.shown {
            let left = left.as_secs_f64().ceil();
            let then = if self.ends_calls {
                "; after that time, the calls are ended"
            } else {
                ""
            };
            eprintln!(
                "replctl: waiting for up to {left} s for a moment without calls: {state}{then}"
            );
            self.shown = state;
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fresh_zero_ends_the_wait_before_its_limit() {
        let old = CallCount {
            is_fresh: false,
            ..CallCount::now(Ok(0))
        };
        let counts = [
            old,
            CallCount::now(Ok(1)),
            CallCount::now(Err("hangs".into())),
            CallCount::now(Ok(0)),
        ];
        let results = |limit| {
            counts
                .each_ref()
                .map(|count| IdleWait::new(limit).is_over(count).ok())
        };
        assert_eq!(
            results(Duration::MAX),
            [false, false, false, true].map(Some)
        );
        assert_eq!(
            results(Duration::ZERO),
            [Some(false), None, None, Some(true)]
        );
    }
}
