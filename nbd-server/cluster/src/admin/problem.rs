//! A problem: what a rule has concluded from facts, with the steps that end it.
//!
//! Rules return problems, and every screen, alert and refusal reads them. [`Finding`] is the released
//! form in which one travels between hosts.

use std::fmt;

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
    /// The punctuation between `seen` and the remedies, where a screen makes one sentence of them.
    pub joint: &'static str,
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
            joint: ": ",
        }
    }

    /// A problem beside which the node can run.
    #[must_use]
    pub fn warning(code: Code, seen: impl Into<String>) -> Self {
        Self::new(code, Severity::Degraded, seen)
    }

    /// A problem with which the node cannot work.
    #[must_use]
    pub fn failure(code: Code, seen: impl Into<String>) -> Self {
        Self::new(code, Severity::Down, seen)
    }

    /// The warning of an observer that could not look at `subject`.
    #[must_use]
    pub fn unchecked(subject: &str, why: impl fmt::Display) -> Self {
        Self::warning(Code::Unreadable, format!("cannot check {subject}: {why}"))
    }

    /// Converts a finding, with its remedy in the words of the node that has sent it.
    #[must_use]
    pub fn of(finding: &Finding, severity: Severity) -> Self {
        let code = finding.code().unwrap_or(Code::NodeFault);
        match (Self::new(code, severity, &finding.text), &finding.remedy) {
            (problem, remedy) if remedy.is_empty() => problem,
            (problem, remedy) => problem.fix_after("; ", remedy),
        }
    }

    /// Whether `check` fails because of this problem.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        self.severity == Severity::Down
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

    /// Adds a step for the problem's own host that no single command does.
    #[must_use]
    pub fn fix(self, text: impl AsRef<str>) -> Self {
        let step = Advice::manual(self.host.as_deref().unwrap_or_default(), text);
        self.with([step])
    }

    /// Like [`Problem::fix`], for a sentence in which no colon fits before the remedy.
    #[must_use]
    pub fn fix_after(self, joint: &'static str, text: impl AsRef<str>) -> Self {
        Self { joint, ..self }.fix(text)
    }

    /// Returns the shell lines of the remedies.
    pub fn commands(&self) -> impl Iterator<Item = &str> {
        (self.remedies.iter()).filter_map(|step| step.command.as_deref())
    }

    /// Returns the sentence without the [commands](Problem::commands).
    #[must_use]
    pub fn words(&self) -> String {
        self.sentence(|step| step.command.is_none().then(|| step.text.clone()))
    }

    fn sentence(&self, word: impl Fn(&Advice) -> Option<String>) -> String {
        match Vec::from_iter(self.remedies.iter().filter_map(word)).as_slice() {
            [] => self.seen.clone(),
            steps => format!("{}{}{}", self.seen, self.joint, steps.join("; ")),
        }
    }
}

/// One sentence, with all remedies.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence(|step| match &step.command {
            Some(command) => Some(format!("run {command}")),
            None => Some(step.text.clone()),
        }))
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
