//! A problem: what an observer or a rule has concluded from facts, with the steps that end it.
//!
//! Every screen, alert, refusal and plan reads this type. [`super::finding`] has its JSON.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::finding::Finding;
use super::line::bounded_line;
use super::remount::Remount;
use super::verdict::Urgency;
use super::verdict::harm::Harm;
use super::{Advice, Code, Health};

/// How a problem affects the node's `health`. No severity stops, moves or blocks a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The health is unchanged, and the problem appears in `notice`.
    Notice,
    /// The node is `down`. On the Primary, `status --all` then says that nobody serves.
    Down,
    /// The node is `degraded` at best. A severity from a later version is read as this one.
    #[default]
    #[serde(other)]
    Degraded,
}

impl Severity {
    /// The best health of a node that has such a problem.
    #[must_use]
    pub const fn health(self) -> Health {
        match self {
            Self::Notice => Health::Ok,
            Self::Degraded => Health::Degraded,
            Self::Down => Health::Down,
        }
    }

    /// The word in JSON and in metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Degraded | Self::Down => self.health().as_str(),
        }
    }
}

/// Something that is wrong, or that could not be looked at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Finding", into = "Finding")]
pub struct Problem {
    /// The entry in the catalogue.
    pub code: Code,
    /// The effect on the health. `check` fails at [`Severity::Down`], and otherwise warns.
    pub severity: Severity,
    /// The node that has the problem. `None` for the whole cluster, or the host that has looked.
    pub node: Option<String>,
    /// What was seen, as a clause. It has no running counter, because each change is an event.
    pub text: String,
    /// The steps, in order. Empty if the repair of another problem has to come first.
    pub advice: Vec<Advice>,
    /// Whether the node can take over the service, or vote, despite this problem.
    pub spares_service: bool,
    /// The name of a code that only a later version has. `code` is then [`Code::NodeFault`].
    pub(crate) later_code: Option<Box<str>>,
    /// For a dead mount, the parts from which the verdict makes its own steps.
    pub(crate) remount: Option<Box<Remount>>,
    /// The place in the verdict.
    pub(crate) urgency: Urgency,
    /// The verdict's rating.
    pub(crate) harm: Harm,
    /// The node whose query has failed with an error that the text quotes.
    pub quoted_silence: Option<Box<str>>,
    /// The config keys whose difference this problem explains.
    pub(crate) keys: &'static [&'static str],
}

impl Problem {
    /// A problem that has no node and no step yet.
    #[must_use]
    pub fn new(code: Code, severity: Severity, text: impl Into<String>) -> Self {
        Self {
            code,
            severity,
            node: None,
            text: text.into(),
            advice: Vec::new(),
            spares_service: false,
            later_code: None,
            remount: None,
            urgency: match severity {
                Severity::Notice => Urgency::Notice,
                _ => Urgency::Fault,
            },
            harm: Harm::HostFault,
            quoted_silence: None,
            keys: &[],
        }
    }

    /// A problem that does not lower the health.
    #[must_use]
    pub fn notice(code: Code, text: impl Into<String>) -> Self {
        Self::new(code, Severity::Notice, text)
    }

    /// A problem beside which the node can run.
    #[must_use]
    pub fn warning(code: Code, text: impl Into<String>) -> Self {
        Self::new(code, Severity::Degraded, text)
    }

    /// A problem with which the node cannot work.
    #[must_use]
    pub fn failure(code: Code, text: impl Into<String>) -> Self {
        Self::new(code, Severity::Down, text)
    }

    /// The warning of an observer that could not look at `subject`.
    #[must_use]
    pub fn unchecked(subject: &str, why: impl fmt::Display) -> Self {
        Self::warning(Code::Unreadable, format!("cannot check {subject}: {why}"))
    }

    /// Whether `check` fails because of this problem.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        self.severity == Severity::Down
    }

    /// Whether the problem has this code.
    #[must_use]
    pub fn is(&self, code: Code) -> bool {
        self.code == code
    }

    /// Returns the code as its sender has named it.
    #[must_use]
    pub fn code_name(&self) -> &str {
        self.later_code.as_deref().unwrap_or(self.code.name())
    }

    /// Names the node that has the problem. It becomes the host of each step that has none.
    #[must_use]
    pub fn on(mut self, node: &str) -> Self {
        for step in self.advice.iter_mut().filter(|step| step.host.is_empty()) {
            node.clone_into(&mut step.host);
        }
        self.node = Some(node.to_owned());
        self
    }

    /// Adds steps, in the order in which to run them.
    #[must_use]
    pub fn with(mut self, advice: impl IntoIterator<Item = Advice>) -> Self {
        self.advice.extend(advice);
        self
    }

    /// Adds a shell line for the problem's own host.
    #[must_use]
    pub fn run(self, text: &str, command: impl Into<String>) -> Self {
        let step = Advice::run(self.node.as_deref().unwrap_or_default(), text, command);
        self.with([step])
    }

    /// Adds a step for the problem's own host that no single command does, unless `text` is empty.
    #[must_use]
    pub fn fix(self, text: impl AsRef<str>) -> Self {
        let step = Advice::manual(self.node.as_deref().unwrap_or_default(), text);
        self.with((!step.text.is_empty()).then_some(step))
    }

    /// Marks a problem despite which the node can take over the service, or vote.
    #[must_use]
    pub fn sparing(mut self) -> Self {
        self.spares_service = true;
        self
    }

    /// Makes each text one line, and cuts it if it is too long for a report.
    #[must_use]
    pub fn bounded(&self) -> Self {
        Self {
            node: self.node.as_deref().map(bounded_line),
            text: bounded_line(&self.text),
            advice: self.advice.iter().map(Advice::bounded).collect(),
            ..self.clone()
        }
    }

    /// Returns the shell lines of the steps.
    pub fn commands(&self) -> impl Iterator<Item = &str> {
        (self.advice.iter()).filter_map(|step| step.command.as_deref())
    }

    /// Returns a clause for each step that loses nothing. Only a screen shows the other steps.
    /// A command names its host, unless the reader `knows_node` and the step is for that node.
    pub(super) fn clauses(&self, knows_node: bool) -> impl Iterator<Item = String> {
        let harmless = self.advice.iter().filter(|step| step.loses.is_none());
        harmless.map(move |step| {
            let is_own = self.is_of(&step.host) && (knows_node || step.command.is_none());
            let is_here = step.host.is_empty() || is_own;
            let host = (!is_here).then(|| format!("on {}, ", step.host));
            let command = step.command.as_ref().map(|line| format!(": run {line}"));
            String::from_iter(
                [host, Some(step.text.clone()), command]
                    .into_iter()
                    .flatten(),
            )
        })
    }

    /// Returns the steps that lose nothing as one text.
    #[must_use]
    pub fn remedy(&self) -> String {
        Vec::from_iter(self.clauses(false)).join("; ")
    }
}

/// One sentence, with the [remedy](Problem::remedy).
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (text, remedy) = (&self.text, self.remedy());
        match text.contains([':', ';']) || remedy.contains(": ") {
            _ if remedy.is_empty() => f.write_str(text),
            true => write!(f, "{text}; {remedy}"),
            false => write!(f, "{text}: {remedy}"),
        }
    }
}

/// Returns a warning for each sentence. These have their remedy in them, if there is one.
pub fn warnings(code: Code, texts: impl IntoIterator<Item = String>) -> Vec<Problem> {
    Vec::from_iter(texts.into_iter().map(|text| Problem::warning(code, text)))
}
