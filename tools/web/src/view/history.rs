//! Renders the merged history of all hosts, newest first. A move or a failover is one entry, which
//! opens to show its steps.

use std::time::{Duration, SystemTime};

use maud::{Markup, html};
use repl_base::ui::output::counted;
use repl_base::ui::status::number;
use repl_cluster::admin::timestamp;

use super::text::sentence;
use super::{name, time};
use crate::board::{Board, NodeInfo};
use crate::facts::{Line, Weight};

/// The number of lines that are visible at first. Older lines are in a collapsed list.
const LINES_SHOWN: usize = 8;
const LINES_MAX: usize = 300;
/// Identical lines from different nodes within this interval are merged into one entry.
const TOGETHER: Duration = Duration::from_secs(5);
/// The steps of an outage may lie this far outside its measured time.
const MARGIN: Duration = Duration::from_secs(2);
/// The period that the summary of recent events covers.
const NEWS: Duration = Duration::from_secs(86_400);

/// A history entry, with the nodes that reported it.
struct Told<'a> {
    line: &'a Line,
    at: Option<SystemTime>,
    nodes: Vec<&'a str>,
    /// How long the state lasted, if any of the nodes has seen its end.
    lasted_ms: Option<u64>,
    /// The entries during the outage that this entry reports.
    steps: Vec<Self>,
}

impl Told<'_> {
    /// Whether `other` is a step of this outage. A problem that outlasts the outage is not.
    fn includes(&self, other: &Self) -> bool {
        let is_within = || {
            let length = Duration::from_millis(self.line.outage_ms?);
            let (from, to) = (self.at?.checked_sub(length + MARGIN)?, self.at? + MARGIN);
            let lasted = match other.line.weight {
                Weight::Warn | Weight::Bad => Duration::from_millis(other.lasted_ms?),
                Weight::Note | Weight::Good | Weight::Move => Duration::ZERO,
            };
            Some(from <= other.at? && other.at?.checked_add(lasted)? <= to)
        };
        is_within().unwrap_or(false)
    }
}

/// Moves the steps of each outage into its entry.
fn fold(all: Vec<Told<'_>>) -> Vec<Told<'_>> {
    let (mut entries, others): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|told| told.line.outage_ms.is_some());
    let outages = entries.len();
    for other in others {
        match entries[..outages]
            .iter_mut()
            .find(|outage| outage.includes(&other))
        {
            Some(outage) => outage.steps.push(other),
            None => entries.push(other),
        }
    }
    entries.sort_by_key(|told| std::cmp::Reverse(told.at));
    entries
}

/// Merges the histories of all hosts, newest first.
fn told<'a>(board: &'a Board, infos: &'a [NodeInfo]) -> Vec<Told<'a>> {
    let nodes = std::iter::zip(&board.config.nodes, infos);
    let lines = nodes.filter_map(|(node, info)| {
        let facts = info.host.as_ref()?.as_ref().ok()?;
        Some(facts.history.iter().map(|line| (node.name.as_str(), line)))
    });
    let mut lines: Vec<_> = lines.flatten().collect();
    lines.sort_by(|(_, a), (_, b)| b.time.cmp(&a.time));
    let mut all: Vec<Told<'_>> = Vec::new();
    for (node, line) in lines {
        let at = humantime::parse_rfc3339(&line.time).ok();
        let is_near = |later: &&mut Told<'_>| {
            let between = later
                .at
                .zip(at)
                .and_then(|(later, at)| later.duration_since(at).ok());
            between.is_some_and(|between| between < TOGETHER)
        };
        let mut near = all.iter_mut().rev().take_while(is_near);
        let same = near.find(|other| other.line.text == line.text && !other.nodes.contains(&node));
        if let Some(same) = same {
            same.nodes.push(node);
            same.lasted_ms = same.lasted_ms.or(line.lasted_ms);
            continue;
        }
        if all.len() == LINES_MAX {
            break;
        }
        all.push(Told {
            line,
            at,
            nodes: vec![node],
            lasted_ms: line.lasted_ms,
            steps: Vec::new(),
        });
    }
    all.iter_mut().for_each(|told| told.nodes.sort_unstable());
    fold(all)
}

/// Renders the number of notable entries of each kind in the last 24 hours.
pub(super) fn news(board: &Board, infos: &[NodeInfo]) -> Markup {
    let since = timestamp(
        SystemTime::now()
            .checked_sub(NEWS)
            .unwrap_or(SystemTime::UNIX_EPOCH),
    );
    let told = told(board, infos);
    let lately = told.iter().filter(|told| told.line.time >= since);
    let kinds = [
        (Weight::Warn, true, "outage"),
        (Weight::Bad, false, "fault"),
        (Weight::Warn, false, "warning"),
        (Weight::Move, true, "planned move"),
        (Weight::Move, false, "promotion"),
    ];
    let all = Vec::from_iter(kinds.into_iter().filter_map(|(weight, is_outage, noun)| {
        let count = lately
            .clone()
            .filter(|told| told.line.weight == weight && told.line.outage_ms.is_some() == is_outage)
            .count();
        (count > 0).then(|| counted(count as u64, noun))
    }));
    html! {
        p.news {
            a href="#history" {
                "Last 24 hours: "
                @if all.is_empty() { "no faults" }
                @for (index, text) in all.iter().enumerate() { @if index > 0 { ", " } span.word { (text) } }
            }
        }
    }
}

pub(super) fn part(board: &Board, infos: &[NodeInfo]) -> Markup {
    let told = told(board, infos);
    let (shown, older) = told.split_at(told.len().min(LINES_SHOWN));
    let silent = std::iter::zip(&board.config.nodes, infos).filter_map(|(node, info)| {
        match info.host.as_ref()? {
            Ok(facts) => Some((&node.name, facts.no_history.as_deref()?)),
            // The node's card shows the detailed reason.
            Err(_) => Some((&node.name, "its web server is not reachable")),
        }
    });
    html! {
        h2 { "History" }
        @if told.is_empty() { p.quiet { "No events in the last seven days." } }
        ol.lines {
            @if !told.is_empty() { li.head { span {} span { "Time" } span { "Reported by" } span { "Event" } } }
            @for told in shown { (row(told)) }
        }
        @if !older.is_empty() {
            details #older {
                summary.quiet { "Older events" }
                ol.lines { @for told in older { (row(told)) } }
            }
        }
        @for (node, why) in silent { p.quiet { "No history from " (name(node)) ": " (name(why)) } }
    }
}

/// Formats how long a state lasted.
fn length(ms: u64) -> String {
    match ms / 1000 {
        ..120 => format!("{} s", number(ms as f64 / 1000.0)),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

fn row(told: &Told<'_>) -> Markup {
    let class = match told.line.weight {
        Weight::Note => "note",
        Weight::Good => "good",
        Weight::Move => "move",
        Weight::Warn => "warn",
        Weight::Bad => "bad",
    };
    let is_problem = told.line.weight >= Weight::Warn;
    html! {
        li class=(class) {
            span class={ "dot " (class) } {}
            (time(&told.line.time))
            span.name {
                @for (index, node) in told.nodes.iter().enumerate() {
                    @if index > 0 { ", " }
                    (name(node))
                }
            }
            @if told.steps.is_empty() {
                span.text {
                    (sentence(&told.line.text))
                    @if let Some(ms) = told.lasted_ms.filter(|_| is_problem) { " " span.quiet.word { "lasted " (length(ms)) } }
                }
            } @else {
                details.text id={ "outage-" (told.line.time) } {
                    summary { (name(&told.line.text)) " " span.quiet.word { (counted(told.steps.len() as u64, "step")) } }
                    ol.lines { @for step in &told.steps { (row(step)) } }
                }
            }
        }
    }
}
