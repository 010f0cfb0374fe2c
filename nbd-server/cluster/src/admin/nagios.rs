//! The verdict as the result of a Nagios plugin, which Icinga and Zabbix read too.
//!
//! Accounts other than root get this result. So it has only the verdict's summary, codes and
//! numbers, and never the text of a cause, which can quote a file or a program's output.

use serde::{Deserialize, Serialize};

use super::file_system::FileSystem;
use super::{Health, Judgement, Status};

/// The most causes that the line names.
const CAUSES_MAX: usize = 4;

/// The state of a check, with its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub state: State,
    /// The output, without a newline.
    pub line: String,
}

impl Outcome {
    /// Returns a result without performance data.
    pub fn new(state: State, text: &str) -> Self {
        let word = match state {
            State::Ok => "OK",
            State::Warning => "WARNING",
            State::Critical => "CRITICAL",
            State::Unknown => "UNKNOWN",
        };
        // A bar would begin the performance data.
        let text = text.replace(['|', '\n'], " ");
        let line = format!("REPLICATOR {word} - {text}");
        Self { state, line }
    }

    /// Words a verdict. `reports` has one entry for each node, which is `None` if the node is silent.
    pub fn of(resource: &str, verdict: &Judgement, reports: &[Option<&Status>]) -> Self {
        let state = match verdict.health {
            Health::Ok => State::Ok,
            Health::Degraded => State::Warning,
            Health::Down => State::Critical,
        };
        let text = format!("{resource}{}: {}", codes(verdict), verdict.summary);
        let mut outcome = Self::new(state, &text);
        outcome.line += " | ";
        outcome.line += &performance(verdict, reports).join(" ");
        outcome
    }
}

/// Returns the codes of the most urgent faults, in brackets.
fn codes(verdict: &Judgement) -> String {
    let mut all = Vec::new();
    for cause in verdict.faults() {
        let place = cause.node.as_ref().map(|node| format!(" on {node}"));
        let entry = format!("{}{}", cause.code_name(), place.unwrap_or_default());
        if !all.contains(&entry) {
            all.push(entry);
        }
    }
    match all.len() {
        0 => String::new(),
        1..=CAUSES_MAX => format!(" [{}]", all.join(", ")),
        count => format!(
            " [{}, and {} more]",
            all[..CAUSES_MAX].join(", "),
            count - CAUSES_MAX
        ),
    }
}

/// Returns each known value as `LABEL=VALUE;WARNING;CRITICAL;MIN;MAX`.
fn performance(verdict: &Judgement, reports: &[Option<&Status>]) -> Vec<String> {
    let answers = || reports.iter().flatten();
    let mut all = vec![
        format!("nodes={};;;0;{}", answers().count(), reports.len()),
        format!("faults={};;;0", verdict.faults().count()),
    ];
    all.extend(
        verdict
            .may_fail
            .map(|count| format!("may_fail={count};;;0")),
    );
    let Some(primary) = answers().find(|report| verdict.serves.as_ref() == Some(&report.node))
    else {
        return all;
    };
    let behind = primary.peers.iter().filter_map(|peer| peer.behind_bytes);
    all.extend(behind.max().map(|bytes| format!("behind={bytes}B;;;0")));
    let calls = primary.service.as_ref().and_then(|service| service.calls);
    all.extend(calls.map(|count| format!("calls={count};;;0")));
    let mut volumes = Vec::new();
    for own in primary.file_systems.iter().flatten() {
        // A volume can have several file systems, and a label must be unique.
        if !volumes.contains(&&own.volume) {
            volumes.push(&own.volume);
            let same = primary
                .file_systems
                .iter()
                .flatten()
                .filter(|other| other.volume == own.volume);
            let (used, full) = (
                same.map(FileSystem::percent).fold(0, u8::max),
                FileSystem::FULL_PERCENT,
            );
            all.push(format!("used_{}={used}%;{full};;0;100", own.volume));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::scene::Scene;

    fn outcome(scene: &Scene) -> Outcome {
        let reports = Vec::from_iter(scene.replies.iter().map(|reply| reply.as_ref().ok()));
        Outcome::of("pbx", &scene.verdict(), &reports)
    }

    #[test]
    fn the_state_follows_the_health_and_the_line_names_the_faults() {
        let mut scene = Scene::new("abc");
        for (lost, state, start, data) in [
            (
                "",
                State::Ok,
                "OK - pbx: a serves",
                "nodes=3;;;0;3 faults=0;;;0 may_fail=1;;;0",
            ),
            (
                "c",
                State::Warning,
                "WARNING - pbx [node-down on c]: a serves",
                "nodes=2;;;0;3 faults=1;;;0 may_fail=0;;;0",
            ),
            ("a", State::Critical, "CRITICAL - pbx [", "nodes=1;;;0;3"),
        ] {
            if !lost.is_empty() {
                scene.kill(lost);
            }
            let Outcome { state: found, line } = outcome(&scene);
            assert_eq!(found, state, "{line}");
            assert!(line.starts_with(&format!("REPLICATOR {start}")), "{line}");
            assert!(line.contains(&format!(" | {data}")), "{line}");
        }
    }

    #[test]
    fn a_volume_has_one_value_which_is_that_of_its_fullest_file_system() {
        let mut scene = Scene::new("abc");
        let used = |used_bytes| FileSystem {
            volume: "db".to_owned(),
            used_bytes,
            available_bytes: 100 - used_bytes,
            ..FileSystem::default()
        };
        scene.report("a").file_systems = Some(vec![used(10), used(40)]);
        let line = outcome(&scene).line;
        assert!(line.ends_with(" used_db=40%;90;;0;100"), "{line}");
        assert_eq!(line.matches("used_db").count(), 1);
    }

    #[test]
    fn a_text_begins_neither_performance_data_nor_a_second_line() {
        let line = Outcome::new(State::Unknown, "a|b\nc").line;
        assert_eq!(line, "REPLICATOR UNKNOWN - a b c");
    }
}
