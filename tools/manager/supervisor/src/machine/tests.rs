//! The rules, one at a time. The simulator tests them together.

mod checks;
mod deadline;
mod lease;
mod networks;
mod outages;
mod placement;
mod report;
mod retreat;
mod role;
mod routing;
mod silence;
mod start;
mod update;

use crate::testing::*;
use crate::*;

type Change = fn(&mut Bench);

/// Asserts that `outcome` returns the expected value for each change.
#[track_caller]
fn assert_cases<T: PartialEq + std::fmt::Debug>(
    cases: &[(Change, T)],
    outcome: impl Fn(Change) -> T,
) {
    for (number, (change, expected)) in cases.iter().enumerate() {
        assert_eq!(outcome(*change), *expected, "case {number}");
    }
}

/// Returns the reason of the stop among these actions.
fn stop_reason(actions: &[Action]) -> Option<Reason> {
    actions.iter().find_map(|action| match action {
        Action::Stop { reason, .. } => Some(*reason),
        _ => None,
    })
}
