//! The outcome of `adjust`, as `repld` and the other hosts send it.

use std::fmt::Display;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// One line of the outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The line for the operator. No decision may read it.
    pub text: String,
    /// The same for a program.
    pub meaning: Meaning,
}

/// The meaning of a [`Line`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Meaning {
    /// `repld` already runs with the file.
    Unchanged,
    /// `[service]` would change.
    ChangesService,
    /// Another setting would change.
    Changes {
        /// The setting, for the operator.
        what: String,
    },
    /// A directory has yet to be copied to the volume.
    NewData,
    /// The new probe fails.
    BadProbe {
        /// The reason and the remedy.
        why: String,
    },
    /// The next start of the service would fail on this host.
    CannotStart,
    /// The running service gets a change only at its next start.
    AwaitsStart,
    /// The Primary applies a change once all nodes have the file.
    AwaitsAllNodes,
    /// The host lacks a program that the config names.
    LacksFile {
        /// The program.
        path: PathBuf,
    },
    /// A line that only the operator needs, or a kind of a later version.
    #[serde(other)]
    Other,
}

impl Line {
    /// A line that has no meaning for a program yet.
    pub fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            meaning: Meaning::Other,
        }
    }

    /// A change that was applied, or that a dry run has found.
    #[must_use]
    pub fn change(what: &str, dry_run: bool) -> Self {
        let announced = Self::new(format!("would change: {what}"));
        match what {
            _ if !dry_run => Self::new(format!("changed: {what}")),
            "[service]" => announced.means(Meaning::ChangesService),
            _ => announced.means(Meaning::Changes { what: what.into() }),
        }
    }

    /// A step that is left to the operator.
    pub fn left(step: impl Display) -> Self {
        Self::new(format!("left to do: {step}"))
    }

    /// Sets the meaning.
    #[must_use]
    pub fn means(self, meaning: Meaning) -> Self {
        Self { meaning, ..self }
    }
}

/// Returns the texts, each with its line end.
#[must_use]
pub fn text(lines: &[Line]) -> String {
    lines.iter().flat_map(|line| [&line.text, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_of_a_later_version_keeps_its_text() {
        let later = r#"{"text": "new", "meaning": {"kind": "later", "detail": 1}}"#;
        assert_eq!(
            serde_json::from_str::<Line>(later).unwrap(),
            Line::new("new")
        );
    }
}
