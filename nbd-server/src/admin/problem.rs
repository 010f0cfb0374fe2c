//! A problem: what a rule has concluded from facts, with the steps that end it.
//!
//! Rules return problems, and every screen, alert and guard reads them. [`Finding`] is the released
//! form in which one travels between hosts.

use super::{Advice, Code, Finding, Severity};

/// Something that is wrong, or that could not be looked at.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The entry in the catalogue.
    pub code: Code,
    /// The effect on the health. `check` fails at [`Severity::Down`], and otherwise warns.
    pub severity: Severity,
    /// The node that has the problem. `None` for the whole cluster, or the host that has looked.
    pub host: Option<String>,
    /// What was seen, as a clause without a remedy. No decision may read it.
    pub seen: String,
    /// The steps that end the problem, in their order.
    pub remedies: Vec<Advice>,
}

impl Problem {
    /// A problem that has no host and no remedy yet.
    #[must_use]
    pub fn new(code: Code, severity: Severity, seen: impl Into<String>) -> Self {
        Self {
            code,
            severity,
            host: None,
            seen: seen.into(),
            remedies: Vec::new(),
        }
    }

    /// A problem beside which the node can run.
    #[must_use]
    pub fn warning(code: Code, seen: impl Into<String>) -> Self {
        Self::new(code, Severity::Degraded, seen)
    }

    /// Names the node that has the problem.
    #[must_use]
    pub fn on(mut self, host: &str) -> Self {
        self.host = Some(host.to_owned());
        self
    }

    /// Adds steps.
    #[must_use]
    pub fn with(mut self, remedies: impl IntoIterator<Item = Advice>) -> Self {
        self.remedies.extend(remedies);
        self
    }

    /// Adds a shell line for the problem's own host.
    #[must_use]
    pub fn run(self, text: &str, command: impl Into<String>) -> Self {
        let step = Advice::run(self.host.as_deref().unwrap_or_default(), text, command);
        self.with([step])
    }
}

impl From<&Problem> for Finding {
    fn from(problem: &Problem) -> Self {
        let step = |step: &Advice| match &step.command {
            Some(command) => format!("{}: {command}", step.text),
            None => step.text.clone(),
        };
        let remedy = Vec::from_iter(problem.remedies.iter().map(step)).join("; ");
        Self::new(problem.code, problem.severity, &problem.seen, remedy)
            .with_advice(problem.remedies.iter().cloned())
    }
}
