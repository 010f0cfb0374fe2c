//! Formats the status for a terminal: the verdict, the faults with their steps, and a few facts.
//! A table appears only if something in it is wrong.

use repl_cluster::admin::file_system::FileSystem;
use repl_cluster::admin::paths::PathState;
use repl_cluster::admin::undo::UndoState;
use repl_cluster::admin::{Code, DiskState, Health, Judgement, Role, Status};
use repl_cluster::config::{Config, Node};

use super::all::{self, Asked};
use super::{
    backup, bytes, contested_writers, headline, health, mounts, paint, paragraphs, paths,
    process_faults, served, steps, title, undo,
};
use crate::ui::explain::hint_for;

/// Formats the short screen on the host of `me`.
pub fn brief(
    config: &Config,
    me: &Node,
    verdict: &Judgement,
    answers: &[Asked<'_>],
    colour: bool,
) -> String {
    let reports = Vec::from_iter(answers.iter().filter_map(|answer| answer.said.ok()));
    let is_unexplained = |answer: &Asked<'_>| {
        answer.said.is_ok()
            || verdict
                .faults()
                .all(|c| c.node.as_deref() != Some(answer.node))
    };
    let mut facts = hosts(&me.name, answers) + &space(answers, &reports);
    facts += &contested_writers(reports.iter().copied());
    facts += &served::calls(reports.iter().copied());
    facts += &match backup::line(reports.iter().copied()) {
        line if line.is_empty()
            && config.service.is_some()
            && config.nodes.iter().all(|node| node.backup().is_none()) =>
        {
            "  last backup: none is set up\n".to_owned()
        }
        line => line,
    };
    facts += &served::drill(reports.iter().copied());
    facts += &all::progress(answers);
    facts += &all::remark_lines(verdict, answers, is_unexplained);
    facts.extend(reports.iter().map(|report| oddities(report)));
    let codes = reports.iter().flat_map(|report| report.codes(config));
    format!(
        "{}{}\n{facts}{}",
        verdict_and_causes(&config.resource, verdict, colour),
        faulty_tables(answers, &reports, colour),
        hint_for(&verdict.causes, codes)
    )
}

/// The first three lines have the verdict, the most urgent fault, and its first step. The summary
/// comes first if it states the fault itself: an outage, a split or a lost node.
fn verdict_and_causes(resource: &str, verdict: &Judgement, colour: bool) -> String {
    let mut causes = verdict.causes.clone();
    if verdict.faults().next().is_none() {
        return headline(resource, verdict, colour) + &paragraphs(&causes, colour);
    }
    // A fault without steps waits for the repair of another one. A last resort keeps its place.
    let repair = verdict.faults().position(|cause| !cause.advice.is_empty());
    let repair = repair.filter(|at| causes[*at].advice[0].loses.is_none());
    let first = causes.remove(repair.unwrap_or(0));
    let fault = format!("{}\n{}", title(&first), steps(&first, colour));
    let top = if verdict.health == Health::Down || verdict.is_split() || first.is(Code::NodeDown) {
        headline(resource, verdict, colour) + &fault
    } else {
        let state = paint(&health(verdict.health), colour);
        // The summary counts on a standby whose difference does not prevent a start.
        let limit = if first.is(Code::OtherSettings) && verdict.has_successor {
            "apart from this difference: "
        } else {
            ""
        };
        format!("{resource} is {state}: {fault}{limit}{}\n", verdict.summary)
    };
    top + &paragraphs(&causes, colour)
}

fn is_sound(answer: &Asked<'_>) -> bool {
    answer.said.is_ok_and(|report| {
        report.peers.iter().all(all::is_connected)
            && report
                .volumes
                .iter()
                .all(|v| v.disk_state == DiskState::UpToDate)
    })
}

/// Returns a line for each node, unless the table of the nodes is shown.
fn hosts(me: &str, answers: &[Asked<'_>]) -> String {
    if !answers.iter().all(is_sound) {
        return String::new();
    }
    let line = |report: &Status| {
        let disk = if report.role == Role::Witness {
            ""
        } else {
            ", UpToDate"
        };
        let here = if report.node == me {
            " (this host)"
        } else {
            ""
        };
        format!("  {}: {}{disk}{here}\n", report.node, report.role)
    };
    answers
        .iter()
        .filter_map(|answer| answer.said.ok())
        .map(line)
        .collect()
}

fn is_filling(report: &Status) -> bool {
    let mut all = report.file_systems.iter().flatten();
    all.any(|used| used.percent() >= FileSystem::FILLING_PERCENT)
}

/// Returns a line for each file system that no table has, and for each volume without one.
fn space(answers: &[Asked<'_>], reports: &[&Status]) -> String {
    let mut out = String::new();
    for report in reports.iter().filter(|report| !is_filling(report)) {
        out.extend(report.file_systems.iter().flatten().map(|used| {
            format!(
                "  volume {}: {}% full, {} free, at {} on {}\n",
                used.volume,
                used.bytes_percent(),
                bytes(used.available_bytes),
                used.mount_point,
                report.node
            )
        }));
    }
    let mounted = || {
        reports
            .iter()
            .flat_map(|report| report.file_systems.iter().flatten())
    };
    for row in all::volumes(answers).iter().skip(1) {
        if let [name, size, clients] = row.as_slice()
            && mounted().all(|used| used.volume != name.text)
        {
            out += &format!(
                "  volume {}: {}; clients: {}\n",
                name.text, size.text, clients.text
            );
        }
    }
    out
}

fn faulty_tables(answers: &[Asked<'_>], reports: &[&Status], colour: bool) -> String {
    let with =
        |has_fault: fn(&Status) -> bool| reports.iter().copied().filter(move |r| has_fault(r));
    let has_bad_undo = |report: &Status| {
        report
            .undo
            .as_ref()
            .is_some_and(|undo| undo.state == UndoState::Failed || undo.lacks_room)
    };
    // The table of the nodes explains the paths to a peer without any connection.
    let has_bad_path = |report: &Status| {
        report.paths.iter().any(|path| {
            path.state.is_fault()
                && !path.is_needless(report.role)
                && report
                    .peers
                    .iter()
                    .any(|peer| peer.name == path.peer && all::is_connected(peer))
        })
    };
    let mut out = mounts::table(with(is_filling), colour);
    out += &undo::table(with(has_bad_undo), colour);
    out += &paths::table(with(has_bad_path), colour);
    if !answers.iter().all(is_sound) {
        out += &all::nodes(answers, colour);
    }
    out
}

/// Returns the lines about a node's unusual states that need not lower its health.
fn oddities(report: &Status) -> String {
    let untested = report
        .paths
        .iter()
        .filter(|path| path.state == PathState::Untested);
    let untested =
        untested.map(|path| format!("the path to {} is {}", path.address, path.state.words()));
    process_faults(report)
        .chain(untested)
        .map(|text| format!("  {}: {text}\n", report.node))
        .collect()
}

#[cfg(test)]
mod tests;
