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

/// The state accumulated from the events processed so far.
#[derive(Default)]
struct Past {
    is_primary: bool,
    /// Whether the resource has never been promoted. A new resource without a Primary is not an
    /// outage.
    is_new: bool,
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
}

/// Builds the timeline for `events`, newest line first.
pub(super) fn timeline(events: &[Event]) -> Vec<Line> {
    let short = |line: Line| Line {
        text: shortened(&line.text, TEXT_CHARS_MAX),
        ..line
    };
    lines(events).rev().take(LINES_MAX).map(short).collect()
}

/// Returns the time and the text of every line for `events`, oldest first, for a terminal.
pub fn sentences(events: &[Event]) -> impl Iterator<Item = (String, String)> {
    lines(events).map(|line| (line.time, line.text.replace(char::is_control, " ")))
}

fn lines(events: &[Event]) -> impl DoubleEndedIterator<Item = Line> + use<> {
    let (mut past, mut lines) = (Past::default(), Vec::new());
    for event in events {
        past.tell(event, &mut lines);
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
    fn tell(&mut self, event: &Event, lines: &mut Vec<Option<Line>>) {
        let text = |key: &str| event.changes.get(key).and_then(Value::as_str);
        let number = |key: &str| event.changes.get(key).and_then(Value::as_u64);
        let mut say = |weight, words: String| {
            lines.push(Some(Line::new(event.time.clone(), weight, words)));
        };
        match event.what {
            EventObject::Resource => {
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
                if self.is_new {
                    return;
                }
                if let Some(health) = text("health") {
                    let reason = text("health_reason").filter(|reason| !reason.is_empty());
                    let reason = reason.map_or_else(String::new, |reason| format!(": {reason}"));
                    let weight = match Health::from_word(health) {
                        Some(Health::Ok) => Weight::Good,
                        Some(Health::Degraded) => Weight::Warn,
                        _ => Weight::Bad,
                    };
                    self.trouble(event, "health", weight, format!("{health}{reason}"), lines);
                }
                if let Some(primary) = event.changes.get("primary") {
                    let (weight, words) = match primary.as_str() {
                        // No line is needed, because the new Primary reports its own promotion.
                        Some(_) => (Weight::Good, String::new()),
                        None => (Weight::Bad, "no node is Primary".to_owned()),
                    };
                    self.trouble(event, "primary", weight, words, lines);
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
        });
        let lasted = now
            .zip(last.since)
            .and_then(|(now, since)| now.duration_since(since).ok());
        if let Some(line) = last.line.and_then(|index| lines[index].as_mut()) {
            line.lasted_ms = lasted.and_then(|time| time.as_millis().try_into().ok());
        }
        let before = match (lasted, last.line) {
            (Some(lasted), Some(line)) if lasted < BRIEF => {
                lines[line] = None;
                last.before
            }
            _ => last.weight,
        };
        // A repeated problem gets a line, because its reason may differ. A repeated healthy state
        // does not.
        let is_news = (weight != before || weight != Weight::Good) && !words.is_empty();
        let line = is_news.then(|| {
            lines.push(Some(Line::new(event.time.clone(), weight, words)));
            lines.len() - 1
        });
        let trouble = Trouble {
            weight,
            since: now,
            line,
            before,
        };
        self.troubles.insert(thing.to_owned(), trouble);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(second: u32, what: EventObject, name: &str, changes: &[(&str, &str)]) -> Event {
        Event {
            time: format!("2026-01-31T02:00:{second:02}.000Z"),
            kind: EventKind::Change,
            what,
            name: name.into(),
            changes: changes
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).into()))
                .collect(),
        }
    }

    fn told(events: &[Event]) -> Vec<(Weight, String)> {
        let lines = timeline(events).into_iter().rev();
        lines.map(|line| (line.weight, line.text)).collect()
    }

    #[test]
    fn a_night_with_a_failover_is_a_few_lines() {
        use EventObject::{Peer, Resource, Volume};
        let reason = "pbx-a can not be reached";
        let started = Event {
            kind: EventKind::Exists,
            ..event(
                0,
                Resource,
                "pbx",
                &[("role", "Secondary"), ("health", "down")],
            )
        };
        let events = [
            started,
            event(1, Resource, "pbx", &[("health", "ok")]),
            event(1, Peer, "pbx-a", &[("replication", "Established")]),
            event(
                10,
                Resource,
                "pbx",
                &[("health", "down"), ("health_reason", "no Primary")],
            ),
            event(
                11,
                Resource,
                "pbx",
                &[
                    ("role", "Primary"),
                    ("health", "degraded"),
                    ("health_reason", reason),
                ],
            ),
            event(20, Peer, "pbx-a", &[("replication", "SyncSource")]),
            event(30, Peer, "pbx-a", &[("replication", "Established")]),
            event(
                30,
                Resource,
                "pbx",
                &[("health", "ok"), ("health_reason", "")],
            ),
            event(40, Volume, "db", &[("disk_state", "Failed")]),
            event(
                50,
                Resource,
                "pbx",
                &[
                    ("by", "anna"),
                    ("command", "restart asterisk"),
                    ("outcome", "done"),
                ],
            ),
            event(
                51,
                Resource,
                "pbx",
                &[("command", "demote"), ("outcome", "in use")],
            ),
            event(52, Resource, "pbx", &[("role", "Secondary")]),
        ];
        let expected = [
            (Weight::Note, "repld started"),
            (Weight::Move, "is Primary now"),
            (Weight::Warn, "degraded: pbx-a can not be reached"),
            (Weight::Note, "the resync of pbx-a has started"),
            (Weight::Good, "the resync of pbx-a is complete"),
            (Weight::Good, "ok"),
            (Weight::Bad, "volume db is Failed"),
            (Weight::Note, "anna: restart asterisk: done"),
            (Weight::Note, "command demote: in use"),
            (Weight::Note, "is Secondary now and has stopped serving"),
        ];
        assert_eq!(
            told(&events),
            expected.map(|(weight, text)| (weight, text.to_owned()))
        );
    }

    #[test]
    fn an_outage_is_told_and_a_new_resource_has_none() {
        let primary = |second, primary: Option<&str>, epoch: u64| {
            let changes = [("primary", primary.into()), ("epoch", epoch.into())];
            Event {
                changes: changes.map(|(k, v)| (k.to_owned(), v)).into(),
                ..event(second, EventObject::Resource, "pbx", &[])
            }
        };
        let events = [
            primary(1, None, 0),
            primary(10, Some("a"), 1),
            primary(20, None, 1),
            primary(21, Some("b"), 2),
            primary(30, None, 2),
            primary(40, Some("a"), 3),
        ];
        let lines = timeline(&events);
        let told: Vec<_> = lines.iter().map(|l| (&l.time[17..19], &*l.text)).collect();
        assert_eq!(told, [("30", "no node is Primary")]);
    }

    fn texts(events: &[Event]) -> Vec<String> {
        sentences(events).map(|(_, text)| text).collect()
    }

    fn change(second: u32, key: &str, value: &str) -> Event {
        event(second, EventObject::Resource, "pbx", &[(key, value)])
    }

    #[test]
    fn a_state_is_told_once_it_has_lasted_two_seconds() {
        let pause = |end| {
            texts(&[
                change(0, "suspended", "quorum"),
                change(end, "suspended", "no"),
            ])
        };
        assert!(pause(1).is_empty());
        assert_eq!(pause(2), ["I/O is suspended (quorum)", "I/O resumed"]);
    }

    #[test]
    fn outages_and_ended_states_have_their_length() {
        let outage = |second, text| {
            let mut event = change(second, "outage", text);
            event.changes.insert("outage_ms".into(), 900.into());
            event
        };
        let lines = timeline(&[
            change(0, "health", "degraded"),
            change(3, "health", "down"),
            outage(4, "moved: a planned move"),
            outage(9, "moved: pbx-a stopped answering"),
        ]);
        assert_eq!(
            Vec::from_iter(lines.iter().map(|l| (l.weight, l.outage_ms, l.lasted_ms))),
            [
                (Weight::Warn, Some(900), None),
                (Weight::Move, Some(900), None),
                (Weight::Bad, None, None),
                (Weight::Warn, None, Some(3000))
            ]
        );
    }

    #[test]
    fn the_text_of_an_outage_counts_only_in_an_event_without_its_kind() {
        for (text, is_planned, weight) in [
            ("cut", true, Weight::Move),
            ("x: a planned move", false, Weight::Warn),
        ] {
            let mut event = change(0, "outage", text);
            event
                .changes
                .insert("outage_planned".into(), is_planned.into());
            assert_eq!(outage_weight(&event), weight);
        }
    }

    #[test]
    fn a_repeated_problem_is_told_again_and_repeated_health_is_not() {
        let events = [(0, "degraded"), (10, "degraded"), (20, "ok"), (30, "ok")];
        assert_eq!(
            texts(&events.map(|(second, health)| change(second, "health", health))),
            ["degraded", "degraded", "ok"]
        );
    }

    #[test]
    fn a_restart_ends_the_primary_role_without_a_demotion() {
        let primary = change(0, "role", "Primary");
        let restarted = Event {
            kind: EventKind::Exists,
            ..change(9, "role", "Secondary")
        };
        assert_eq!(
            texts(&[primary.clone(), primary, restarted]),
            ["is Primary now", "repld started"]
        );
    }

    #[test]
    fn each_volume_and_each_resync_has_a_state_of_its_own() {
        let volume = |name, state| event(0, EventObject::Volume, name, &[("disk_state", state)]);
        let peer = |name, state| event(0, EventObject::Peer, name, &[("replication", state)]);
        let events = [
            volume("db", "Diskless"),
            volume("rec", "UpToDate"),
            volume("rec", "Outdated"),
            peer("b", "SyncSource"),
            peer("c", "Established"),
        ];
        assert_eq!(
            texts(&events),
            ["volume db is Diskless", "the resync of b has started"]
        );
    }

    #[test]
    fn blocks_are_reported_from_the_first_one() {
        let counted = |key: &str, count: u64| Event {
            changes: [(key.to_owned(), count.into())].into(),
            ..change(0, "", "")
        };
        let lines = told(&[
            counted("bad_blocks", 0),
            counted("bad_blocks", 1),
            counted("lost_blocks", 1),
        ]);
        assert_eq!(
            Vec::from_iter(lines.iter().map(|line| line.0)),
            [Weight::Warn, Weight::Bad]
        );
    }

    #[test]
    fn the_page_gets_the_newest_lines_and_a_terminal_gets_all_without_control_characters() {
        let events =
            Vec::from_iter((0..=LINES_MAX).map(|n| change(0, "command", &format!("\n{n}"))));
        let (page, terminal) = (timeline(&events), texts(&events));
        assert_eq!((page.len(), terminal.len()), (LINES_MAX, LINES_MAX + 1));
        assert_eq!(page[LINES_MAX - 1].text, "command \n1: done");
        assert_eq!(terminal[0], "command  0: done");
    }
}
