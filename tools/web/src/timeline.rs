//! Condenses a node's events into a short timeline for operators, with one line per notable change.
//! States that lasted only briefly are omitted. The page and `replctl events --since` both show it.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use repl_cluster::admin::{
    DiskState, Event, EventKind, EventObject, Health, Replication, Role, Suspended,
};
use repl_cluster::manager::admin::impairment::is_planned_outage;
use serde_json::Value;

use super::command::shortened;
use super::facts::{Line, Weight};

/// States that last less than this are omitted. Many states change and change back while nodes
/// connect.
const BRIEF: Duration = Duration::from_secs(2);
/// The maximum number of lines in a timeline.
pub(super) const LINES_MAX: usize = 200;
const TEXT_CHARS_MAX: usize = 400;
/// The tracked subject whose bad state is an outage.
const PRIMARY: &str = "primary";

/// The state accumulated from the events processed so far.
#[derive(Default)]
struct Past {
    is_primary: bool,
    /// Whether the resource has never been promoted. A new resource without a Primary is not an
    /// outage.
    is_new: bool,
    /// The latest Primary that this node has seen.
    last_primary: Option<String>,
    /// Whether this node reaches no Primary now.
    lacks_primary: bool,
    /// Whether the latest Primary has stopped answering, without a demotion.
    has_lost_primary: bool,
    lacks_quorum: bool,
    /// The latest state of each tracked subject, such as the health or a volume. A subject that has
    /// always been healthy produces no line.
    troubles: BTreeMap<String, Trouble>,
}

/// The latest state of one tracked subject.
struct Trouble {
    weight: Weight,
    since: Option<SystemTime>,
    /// The index of the line that reports this state, if any. If the state turns out to be brief,
    /// the line is removed and `before` counts as the previous state.
    line: Option<usize>,
    before: Weight,
    /// Whether the line stays even if the state was brief.
    is_notable: bool,
}

/// Builds the timeline from the timestamp `since` on, newest line first. A line depends on the state
/// before it, so `events` must include the older ones.
pub(super) fn timeline(events: &[Event], since: &str) -> Vec<Line> {
    let short = |line: Line| Line {
        text: shortened(&line.text, TEXT_CHARS_MAX),
        ..line
    };
    let recent = lines(events).rev().filter(|line| *line.time >= *since);
    recent.take(LINES_MAX).map(short).collect()
}

/// Returns the time and the text of every line for `events`, oldest first, for a terminal.
pub fn sentences(events: &[Event]) -> impl Iterator<Item = (String, String)> {
    lines(events).map(|line| (line.time, line.text.replace(char::is_control, " ")))
}

fn lines(events: &[Event]) -> impl DoubleEndedIterator<Item = Line> + use<> {
    let (mut past, mut lines) = (Past::default(), Vec::new());
    // The events of one change of the status have the same time.
    for together in events.chunk_by(|one, other| one.time == other.time) {
        for event in together {
            past.tell(event, together, &mut lines);
        }
    }
    lines.into_iter().flatten()
}

fn outage_weight(event: &Event) -> Weight {
    match is_planned_outage(event) {
        true => Weight::Move,
        false => Weight::Warn,
    }
}

impl Past {
    fn tell(&mut self, event: &Event, together: &[Event], lines: &mut Vec<Option<Line>>) {
        let text = |key: &str| event.changes.get(key).and_then(Value::as_str);
        let number = |key: &str| event.changes.get(key).and_then(Value::as_u64);
        let mut say = |weight, words: String| {
            lines.push(Some(Line::new(event.time.clone(), weight, words)));
        };
        match event.what {
            EventObject::Resource => {
                let was_primary = self.is_primary;
                if event.kind == EventKind::Exists {
                    self.is_primary = false;
                    say(Weight::Note, "repld started".to_owned());
                }
                if let Some(command) = text("command") {
                    let outcome = text("outcome").unwrap_or("done");
                    let result = text("result").map(|result| format!(" ({result})"));
                    let outcome = outcome.to_owned() + &result.unwrap_or_default();
                    say(
                        Weight::Note,
                        match text("by") {
                            Some(by) => format!("{by}: {command}: {outcome}"),
                            None => format!("command {command}: {outcome}"),
                        },
                    );
                }
                if let Some(role) = text("role") {
                    let is_primary = role == Role::Primary.as_str();
                    if is_primary && !self.is_primary {
                        let epoch = event
                            .changes
                            .get("epoch")
                            .map(|epoch| format!(", epoch {epoch}"));
                        say(
                            Weight::Move,
                            format!("is Primary now{}", epoch.unwrap_or_default()),
                        );
                    } else if self.is_primary && !is_primary {
                        say(
                            Weight::Note,
                            format!("is {role} now and has stopped serving"),
                        );
                    }
                    self.is_primary = is_primary;
                }
                for (key, weight, what) in [
                    (
                        "bad_blocks",
                        Weight::Warn,
                        "damaged blocks found since repld started",
                    ),
                    (
                        "lost_blocks",
                        Weight::Bad,
                        "blocks are lost: no node has a good copy",
                    ),
                ] {
                    if let Some(count) = number(key).filter(|n| *n > 0) {
                        say(weight, format!("{count} {what}"));
                    }
                }
                if let Some(result) = text("verified") {
                    say(Weight::Note, format!("verification finished: {result}"));
                }
                if let Some(outage) = text("outage") {
                    lines.push(Some(Line {
                        outage_ms: number("outage_ms"),
                        ..Line::new(event.time.clone(), outage_weight(event), outage.to_owned())
                    }));
                }
                if let Some(epoch) = number("epoch") {
                    self.is_new = epoch == 0;
                }
                if let Some(has_quorum) = event.changes.get("quorum").and_then(Value::as_bool) {
                    self.lacks_quorum = !has_quorum;
                }
                if self.is_new {
                    return;
                }
                match event.changes.get("primary").map(Value::as_str) {
                    Some(Some(name)) => self.primary_found(event, name, lines),
                    Some(None) => self.primary_lost(event, together, was_primary, lines),
                    None => {}
                }
                if let Some(health) = text("health") {
                    let reason = text("health_reason").filter(|reason| !reason.is_empty());
                    let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
                    let weight = match Health::from_word(health) {
                        Some(Health::Ok) => Weight::Good,
                        Some(Health::Degraded) => Weight::Warn,
                        _ => Weight::Bad,
                    };
                    let words = match weight == Weight::Good && self.lacks_primary {
                        true => "has recovered, but reaches no Primary".to_owned(),
                        false => format!("{health}{reason}"),
                    };
                    self.trouble(event, "health", weight, words, lines);
                }
                if let Some(held) = text("suspended") {
                    let (weight, words) = match Suspended::from_word(held) {
                        Some(Suspended::No) => (Weight::Good, "I/O resumed".to_owned()),
                        _ => (Weight::Warn, format!("I/O is suspended ({held})")),
                    };
                    self.trouble(event, "suspended", weight, words, lines);
                }
            }
            EventObject::Volume => {
                let Some(state) = text("disk_state") else {
                    return;
                };
                // Other states are skipped. The node's health already reports an outdated copy,
                // once for all volumes.
                let weight = match DiskState::from_word(state) {
                    Some(DiskState::UpToDate) => Weight::Good,
                    Some(DiskState::Failed | DiskState::Diskless) => Weight::Bad,
                    _ => return,
                };
                let (name, words) = (&event.name, format!("volume {} is {state}", event.name));
                self.trouble(event, &format!("volume {name}"), weight, words, lines);
            }
            EventObject::Peer => {
                let (name, replication) = (&event.name, text("replication"));
                let (weight, words) = match replication.and_then(Replication::from_word) {
                    Some(Replication::SyncSource) => {
                        (Weight::Note, format!("the resync of {name} has started"))
                    }
                    Some(Replication::Established) => {
                        (Weight::Good, format!("the resync of {name} is complete"))
                    }
                    _ => return,
                };
                self.trouble(event, &format!("resync {name}"), weight, words, lines);
            }
        }
    }

    /// Begins an outage, and names the Primary that has ended.
    fn primary_lost(
        &mut self,
        event: &Event,
        together: &[Event],
        was_primary: bool,
        lines: &mut Vec<Option<Line>>,
    ) {
        let is_demoted = |name: &str| {
            let role = Value::from(Role::Secondary.as_str());
            let mut peers = together.iter().filter(|e| e.what == EventObject::Peer);
            was_primary || peers.any(|e| e.name == name && e.changes.get("role") == Some(&role))
        };
        // After a restart, the node does not know what has happened meanwhile.
        let former = self.last_primary.as_deref();
        let former = former.filter(|_| event.kind == EventKind::Change);
        let words = match former {
            Some(name) if !is_demoted(name) => {
                format!("lost the Primary: {name} stopped answering")
            }
            Some(name) if !self.lacks_quorum => format!("no node is Primary: {name} was demoted"),
            _ => "reaches no Primary".to_owned(),
        };
        self.has_lost_primary = former.is_some_and(|name| !is_demoted(name));
        self.lacks_primary = true;
        self.trouble(event, PRIMARY, Weight::Bad, words, lines);
    }

    /// Ends the outage, if there is one.
    fn primary_found(&mut self, event: &Event, name: &str, lines: &mut Vec<Option<Line>>) {
        let is_same = self.last_primary.replace(name.to_owned()).as_deref() == Some(name);
        let is_failover = std::mem::take(&mut self.has_lost_primary) && !is_same;
        if is_failover && let Some(outage) = self.troubles.get_mut(PRIMARY) {
            outage.is_notable = true;
        }
        let words = match (self.is_primary, is_same) {
            // The promotion has its own line.
            (true, _) => String::new(),
            (false, true) => format!("{name} serves again"),
            (false, false) => format!("{name} serves now"),
        };
        self.lacks_primary = false;
        self.trouble(event, PRIMARY, Weight::Good, words, lines);
        // A recovery just before this moment was complete after all.
        if (self.troubles.get("health")).is_some_and(|health| health.weight == Weight::Good) {
            let ok = Health::Ok.as_str().to_owned();
            self.trouble(event, "health", Weight::Good, ok, lines);
        }
    }

    /// Records a new state of `thing`, and adds a line unless it was healthy and still is. Removes
    /// the previous state's line if that state lasted less than `BRIEF`.
    fn trouble(
        &mut self,
        event: &Event,
        thing: &str,
        weight: Weight,
        words: String,
        lines: &mut Vec<Option<Line>>,
    ) {
        let now = humantime::parse_rfc3339(&event.time).ok();
        let last = self.troubles.remove(thing).unwrap_or(Trouble {
            weight: Weight::Good,
            since: None,
            line: None,
            before: Weight::Good,
            is_notable: false,
        });
        let lasted = now
            .zip(last.since)
            .and_then(|(now, since)| now.duration_since(since).ok());
        // A state from before a restart has ended at an unknown time.
        if event.kind != EventKind::Exists
            && let Some(line) = last.line.and_then(|index| lines[index].as_mut())
        {
            line.lasted_ms = lasted.and_then(|time| time.as_millis().try_into().ok());
        }
        let before = match (lasted, last.line) {
            (Some(lasted), Some(line)) if lasted < BRIEF && !last.is_notable => {
                lines[line] = None;
                last.before
            }
            _ => last.weight,
        };
        // A repeated problem gets a line, because its reason may differ. A repeated healthy state
        // does not.
        let is_news = (weight != before || weight != Weight::Good) && !words.is_empty();
        let line = is_news.then(|| {
            // Green would tell the reader that the outage is over.
            let shown = match weight {
                Weight::Good if self.lacks_primary => Weight::Note,
                _ => weight,
            };
            lines.push(Some(Line::new(event.time.clone(), shown, words)));
            lines.len() - 1
        });
        let trouble = Trouble {
            weight,
            since: now,
            line,
            before,
            is_notable: false,
        };
        self.troubles.insert(thing.to_owned(), trouble);
    }
}

#[cfg(test)]
mod tests;
