//! What several parts of the control thread need. Nothing here knows a part.

mod caller;
mod changes;
mod check_schedule;
mod context;
pub(crate) mod deadlines;
mod findings;
mod history;
pub(crate) mod limits;
mod link_state;
mod looks;
pub(crate) mod news;
pub(crate) mod next_start;
mod probes;
pub(crate) mod programs;
mod readiness;
pub(crate) mod shared_report;
mod trust;
mod undo;

pub(crate) use self::caller::Caller;
pub(crate) use self::context::{ANSWER_TIMEOUT, Context, await_data_thread, stopping};
pub(crate) use self::history::resource_event;
pub(crate) use self::link_state::LinkState;
pub(crate) use self::probes::{Probes, Subject, on_mounts, or_last};
pub(crate) use self::readiness::{BRIEF, POLL, WORK_MIN};
pub(crate) use self::trust::{Party, Trust};

/// Returns the progress in percent, with one decimal, when `behind` of `most` bytes are left. It is
/// 100 only if nothing is left.
pub(crate) fn percent(behind: u64, most: u64) -> f64 {
    if behind == 0 {
        return 100.0;
    }
    let tenths = u128::from(most.saturating_sub(behind)) * 1000 / u128::from(most.max(1));
    f64::from(u16::try_from(tenths.min(999)).unwrap_or(999)) / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_rounded_down_and_complete_only_if_nothing_is_left() {
        let cases = [(0, 0), (1, 3), (1, u64::MAX), (5, 4), (1, 0)];
        assert_eq!(
            cases.map(|(behind, most)| percent(behind, most)),
            [100.0, 66.6, 99.9, 0.0, 0.0]
        );
    }

    #[test]
    fn a_time_out_is_reduced_to_one_day() {
        let left = deadlines::time_until(deadlines::deadline_in(u64::MAX));
        assert!((82_800..=86_400).contains(&left.as_secs()), "{left:?}");
    }
}
