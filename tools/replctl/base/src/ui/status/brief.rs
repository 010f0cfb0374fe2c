//! Formats the status for a terminal: the verdict, the faults with their steps, and a few facts.
//! A table appears only if something in it is wrong. The least urgent parts give way, so that the
//! whole fits a screen.

use repl_cluster::admin::file_system::FileSystem;
use repl_cluster::admin::paths::PathState;
use repl_cluster::admin::undo::UndoState;
use repl_cluster::admin::{Code, DiskState, Health, Judgement, Problem, Role, Severity, Status};
use repl_cluster::config::{Config, Node};

use super::all::{self, Asked};
use super::{
    backup, bytes, contested_writers, headline, mounts, paths, process_faults, served, steps,
    title, undo,
};
use crate::ui::explain::hint_for;

const LINES_MAX: usize = 24;
const COLUMNS: usize = 100;
const MORE: &str = "  more: replctl status --all --verbose";
const LAST_RESORT: &str = ", also for a last resort that can lose data";
/// The causes that end only when the operator gives up the data or the files of one side.
const CHOICES: [Code; 6] = [
    Code::SplitBrain,
    Code::Conflict,
    Code::Standalone,
    Code::NotAdmitted,
    Code::OtherSettings,
    Code::StaleConfig,
];

/// The screen, as far as it is filled.
#[derive(Default)]
struct Page {
    text: String,
    lines: usize,
    /// Whether `--verbose` has a part that this screen lacks.
    is_partial: bool,
}

impl Page {
    /// Adds `part` if it leaves room for the last two lines, and returns whether it does.
    fn add(&mut self, part: &str) -> bool {
        let height = |line| console::measure_text_width(line).div_ceil(COLUMNS).max(1);
        let lines = self.lines + part.lines().map(height).sum::<usize>();
        let fits = lines + 2 <= LINES_MAX || self.text.is_empty();
        if fits {
            self.lines = lines;
            self.text += part;
        }
        self.is_partial |= !fits;
        fits
    }
}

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
    let (mut page, shown) = verdict_and_causes(&config.resource, verdict, colour);
    page.add(&faulty_tables(answers, &reports, colour));
    if page.add("\n") {
        facts
            .split_inclusive('\n')
            .for_each(|line| _ = page.add(line));
    }
    let losses = |causes: &[Problem]| {
        causes
            .iter()
            .flat_map(|c| &c.advice)
            .filter(|s| s.loses.is_some())
            .count()
    };
    if losses(&shown) < losses(&verdict.causes) {
        page.text += &format!("{MORE}{LAST_RESORT}\n");
    } else if page.is_partial || shown.len() < verdict.causes.len() {
        page.text += &format!("{MORE}\n");
    }
    page.text + &hint_for(&shown[..shown.len().min(3)], [])
}

/// Begins the page with the effect on the service, the most urgent cause and its steps. Also
/// returns the causes that are on the page.
fn verdict_and_causes(resource: &str, verdict: &Judgement, colour: bool) -> (Page, Vec<Problem>) {
    let (mut page, mut shown) = (Page::default(), Vec::<Problem>::new());
    let mut causes = verdict.causes.clone();
    // A fault without steps waits for the repair of another one. A last resort keeps its place.
    let repair = verdict.faults().position(|cause| !cause.advice.is_empty());
    if let Some(at) = repair.filter(|at| causes[*at].advice[0].loses.is_none()) {
        causes[..=at].rotate_right(1);
    }
    // The verdict counts on a standby that can start the service, even without some of its files.
    let limit = verdict.faults().find_map(|cause| match cause.code {
        Code::OtherSettings => Some(", apart from the difference below"),
        Code::NotReplicated => Some(", apart from the fault below"),
        _ => None,
    });
    let limit = limit.filter(|_| verdict.has_successor);
    let head = headline(resource, verdict, colour);
    page.add(&format!(
        "{}{}\n",
        head.trim_end(),
        limit.unwrap_or_default()
    ));
    for mut cause in causes {
        let is_first = shown.is_empty();
        let is_repeated = !cause.is(Code::NodeDown) && shown.iter().any(|old| old.is(cause.code));
        let has_harmless = cause.advice.iter().any(|step| step.loses.is_none());
        if !is_first && cause.severity != Severity::Notice && (cause.is_effect() || !has_harmless)
            || is_repeated
        {
            continue;
        }
        if !is_first || has_harmless && !CHOICES.contains(&cause.code) {
            cause.advice.retain(|step| step.loses.is_none());
        }
        let gap = if is_first && verdict.health != Health::Ok {
            ""
        } else {
            "\n"
        };
        let first_step = steps(cause.advice.first(), colour);
        let is_in_headline = is_first && cause.text == verdict.outlook;
        let title = if is_in_headline {
            String::new()
        } else {
            title(&cause)
        };
        if page.add(&format!("{gap}{title}{first_step}")) {
            let later = cause.advice.iter().skip(1);
            let count = later
                .take_while(|step| page.add(&steps([*step], colour)))
                .count();
            cause.advice.truncate(1 + count);
            shown.push(cause);
        }
    }
    (page, shown)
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
                used.place(),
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
