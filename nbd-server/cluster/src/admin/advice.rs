//! Advice: the steps that repair a fault, in a form that a program can follow.
//!
//! Nothing here is an interface of this crate. The JSON is one: see `docs/reference/contract.md`.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::line::bounded_line;
use crate::config::{Config, DEFAULT_FILE};
use crate::host::shell::quoted;

/// The longest command, in bytes.
const COMMAND_BYTES_MAX: usize = 1024;

/// One step of a repair.
///
/// A list of steps is in the order in which to run them. An alternative that can lose data comes
/// last, has [`Advice::loses`] set, and its text names the condition under which to use it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advice {
    /// The name of the node on whose host the step is done.
    pub host: String,
    /// What the step does, such as `start repld`. It names neither the host nor the command.
    pub text: String,
    /// One complete shell line, confirmation included; null for work that no command does.
    pub command: Option<String>,
    /// What the step can lose; null if it loses nothing.
    pub loses: Option<String>,
    /// The command's effect, as far as the plan depends on it.
    #[serde(default, skip_serializing_if = "Action::is_other")]
    pub(crate) action: Action,
}

/// The effect of a step's command. Decisions read this, and never the command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    /// Makes the node Primary with the consent of a quorum.
    Promote,
    /// Makes the node Primary without one.
    Force,
    /// Stops, restarts or demotes the node.
    StopNode,
    /// Has Pacemaker do the work.
    AskPacemaker,
    /// Any other effect, or one of a later version.
    #[default]
    #[serde(other)]
    Other,
}

impl Action {
    #[allow(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    fn is_other(&self) -> bool {
        *self == Self::Other
    }
}

impl Advice {
    /// Work that no command does, such as freeing space.
    #[must_use]
    pub fn manual(host: &str, text: impl AsRef<str>) -> Self {
        Self {
            host: bounded_line(host),
            text: bounded_line(text.as_ref()),
            command: None,
            loses: None,
            action: Action::Other,
        }
    }

    /// A shell line. The caller quotes paths in it with [`quoted`].
    ///
    /// A command is never cut, because a part of it may do something else. One that is too long,
    /// or is not one line, is left out.
    #[must_use]
    pub fn run(host: &str, text: impl AsRef<str>, command: impl Into<String>) -> Self {
        let is_usable = |c: &String| c.len() <= COMMAND_BYTES_MAX && !c.contains(char::is_control);
        Self {
            command: Some(command.into()).filter(is_usable),
            ..Self::manual(host, text)
        }
    }

    /// `replctl` with these arguments, and with `--config` unless the file is the default one.
    #[must_use]
    pub fn replctl(config: &Config, host: &str, text: impl AsRef<str>, arguments: &str) -> Self {
        let command = format!("replctl {arguments}{}", config_option(config));
        Self::run(host, text, command)
    }

    pub(crate) fn doing(self, action: Action) -> Self {
        Self { action, ..self }
    }

    /// Gives the command the line that it asks for as a confirmation.
    #[must_use]
    pub fn confirmed(self, answer: &str) -> Self {
        self.confirmed_with(&[answer])
    }

    /// Gives the command one line for each of its questions.
    pub(super) fn confirmed_with(mut self, answers: &[&str]) -> Self {
        let program = if answers.len() == 1 {
            "echo"
        } else {
            r"printf '%s\n'"
        };
        let words = Vec::from_iter(answers.iter().map(|answer| quoted(answer))).join(" ");
        self.command = self.command.map(|c| format!("{program} {words} | {c}"));
        self
    }

    /// Marks the step as one that can lose data, such as `the writes that only pbx-a has`.
    #[must_use]
    pub fn losing(mut self, what: impl AsRef<str>) -> Self {
        self.loses = Some(bounded_line(what.as_ref()));
        self
    }

    /// Applies the limits of the constructors to advice that came over a socket.
    pub(super) fn bounded(&self) -> Self {
        let step = match &self.command {
            Some(command) => Self::run(&self.host, &self.text, command),
            None => Self::manual(&self.host, &self.text),
        };
        Self {
            loses: self.loses.as_deref().map(bounded_line),
            action: self.action,
            ..step
        }
    }
}

/// Returns ` --config FILE`, or nothing for the default file.
pub(super) fn config_option(config: &Config) -> String {
    if config.file == Path::new(DEFAULT_FILE) {
        return String::new();
    }
    let file = std::path::absolute(&config.file).unwrap_or_else(|_| config.file.clone());
    format!(" --config {}", quoted(&file.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_complete_or_absent() {
        let step = Advice::run("a", "admit b", "replctl replace b").confirmed("b");
        assert_eq!(step.command.unwrap(), "echo b | replctl replace b");
        for broken in ["rm -r /x/".repeat(200), "true\nreboot".to_owned()] {
            assert_eq!(Advice::run("a", "tidy up", broken).command, None);
        }
    }
}
