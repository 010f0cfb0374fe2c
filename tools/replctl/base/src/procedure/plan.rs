//! The work of a command, as data.

use repl_cluster::admin::Problem;

use crate::Failure;

/// One change of a host. A step has all values that the operator accepts with it.
pub trait Step: PartialEq {
    /// Returns the step's line in the list and in the progress. A step without a line is a further
    /// part of the one before it.
    fn line(&self) -> Option<String>;

    /// Whether the step can leave this host's service or its supervisor stopped, now or at a boot.
    fn needs_rescue(&self) -> bool {
        false
    }
}

/// The result of a planner. `--dry-run`, the question and the run all use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan<S> {
    /// The text above the list of steps.
    pub summary: String,
    pub warnings: Vec<Problem>,
    /// Each risk ends the sentence "If you continue, ...". A plan without risks needs no question.
    /// `--yes` accepts them all, so a planner refuses work that was not asked for.
    pub risks: Vec<String>,
    pub steps: Vec<S>,
    /// The text after the last step.
    pub outcome: String,
}

impl<S: Step> Plan<S> {
    /// Returns a plan without a summary, warnings or risks.
    pub fn new(steps: Vec<S>, outcome: impl Into<String>) -> Self {
        Self {
            summary: String::new(),
            warnings: Vec::new(),
            risks: Vec::new(),
            steps,
            outcome: outcome.into(),
        }
    }

    pub fn lines(&self) -> Vec<String> {
        self.steps.iter().filter_map(Step::line).collect()
    }

    /// Returns the steps as a numbered list. Each line begins with a line break.
    pub(super) fn list(&self) -> String {
        let lines = (1..).zip(self.lines());
        lines
            .map(|(number, line)| format!("\n  {number}. {line}"))
            .collect()
    }
}

/// Returns a refusal that comes before the first change.
pub fn unchanged(why: impl std::fmt::Display) -> Failure {
    failed!("nothing was changed: {why}")
}

/// Adds "nothing was changed" to the failure of a check, and keeps the exit code of a usage error.
pub fn refused(failure: Failure) -> Failure {
    match failure {
        Failure::Usage(_) | Failure::Config(_) => failure,
        _ => unchanged(failure),
    }
}
