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
    #[serde(default)]
    progress: Progress,
}

/// How far the change of a [`Line`] has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Progress {
    Changed,
    NeedsRestart,
    Left,
    /// The line describes no change, or comes from another version.
    #[default]
    #[serde(other)]
    Unstated,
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
            progress: Progress::Unstated,
        }
    }

    fn with(progress: Progress, text: String) -> Self {
        Self {
            progress,
            ..Self::new(text)
        }
    }

    /// A change that was applied, or that a dry run has found.
    #[must_use]
    pub fn change(what: &str, dry_run: bool) -> Self {
        let announced = Self::with(Progress::Changed, format!("would change: {what}"));
        match what {
            _ if !dry_run => Self::with(Progress::Changed, format!("changed: {what}")),
            "[service]" => announced.means(Meaning::ChangesService),
            _ => announced.means(Meaning::Changes { what: what.into() }),
        }
    }

    /// A step that is left to the operator.
    pub fn left(step: impl Display) -> Self {
        Self::with(Progress::Left, format!("left to do: {step}"))
    }

    /// A change that only a restart of `repld` applies.
    pub fn deferred(what: impl Display) -> Self {
        Self::with(
            Progress::NeedsRestart,
            format!("by a restart of repld: {what}"),
        )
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

/// The output of `adjust --json`.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary<'a> {
    changed: Vec<&'a str>,
    needs_restart: Vec<&'a str>,
    left_to_do: Vec<&'a str>,
}

impl<'a> Summary<'a> {
    /// Sorts the lines by their progress.
    #[must_use]
    pub fn of(lines: &'a [Line]) -> Self {
        let mut summary = Self::default();
        for line in lines {
            let (label, what) = line.text.split_once(": ").unwrap_or(("", &line.text));
            // The `repld` of 0.7.0 states the progress only in the label.
            match (line.progress, label) {
                (Progress::Changed, _) | (Progress::Unstated, "changed" | "would change") => {
                    summary.changed.push(what);
                }
                (Progress::NeedsRestart, _) | (Progress::Unstated, "by a restart of repld") => {
                    summary.needs_restart.push(what);
                }
                (Progress::Left, _) | (Progress::Unstated, "left to do") => {
                    summary.left_to_do.push(what);
                }
                (Progress::Unstated, _) => {}
            }
        }
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_sorts_the_lines_also_if_they_have_only_their_texts() {
        let lines = [
            Line::change("[tls]", false),
            Line::change("[undo]", true),
            Line::deferred("memory"),
            Line::left("undo: no room"),
            Line::new("nothing has changed"),
        ];
        let expected = Summary {
            changed: vec!["[tls]", "[undo]"],
            needs_restart: vec!["memory"],
            left_to_do: vec!["undo: no room"],
        };
        assert_eq!(Summary::of(&lines), expected);
        assert_eq!(
            Summary::of(&lines.map(|line| Line::new(line.text))),
            expected
        );
    }

    #[test]
    fn a_kind_of_a_later_version_keeps_its_text() {
        let later = r#"{"text": "new", "meaning": {"kind": "later", "detail": 1}}"#;
        assert_eq!(
            serde_json::from_str::<Line>(later).unwrap(),
            Line::new("new")
        );
    }
}
