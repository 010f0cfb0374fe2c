//! Tests of the lines that a sequence of events gives.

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
    let lines = timeline(events, "").into_iter().rev();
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
    let lines = timeline(
        &[
            change(0, "health", "degraded"),
            change(3, "health", "down"),
            outage(4, "moved: a planned move"),
            outage(9, "moved: pbx-a stopped answering"),
        ],
        "",
    );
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
    let events = Vec::from_iter((0..=LINES_MAX).map(|n| change(0, "command", &format!("\n{n}"))));
    let (page, terminal) = (timeline(&events, ""), texts(&events));
    assert_eq!((page.len(), terminal.len()), (LINES_MAX, LINES_MAX + 1));
    assert_eq!(page[LINES_MAX - 1].text, "command \n1: done");
    assert_eq!(terminal[0], "command  0: done");
}

/// Parses lines such as `7 pbx-a role:Unknown`: the second, the resource or a peer, and the changes.
fn recorded(text: &str) -> Vec<Event> {
    let parsed = |line: &str| {
        let mut words = line.split_whitespace();
        let second = words.next().unwrap().parse().unwrap();
        let mut found = match words.next().unwrap() {
            "pbx" => event(second, EventObject::Resource, "pbx", &[]),
            peer => event(second, EventObject::Peer, peer, &[]),
        };
        for (key, value) in words.map(|word| word.split_once(':').unwrap()) {
            let value = serde_json::from_str(value).unwrap_or_else(|_| value.into());
            found.changes.insert(key.to_owned(), value);
        }
        found
    };
    text.lines().map(parsed).collect()
}

const LOST: &str = "lost the Primary: pbx-a stopped answering";

/// Returns the events of a Secondary whose Primary stops answering in second 10, and then `later`.
fn after_a_loss(later: &str) -> Vec<Event> {
    let loss = "0 pbx epoch:1 primary:pbx-a\n10 pbx primary:null\n10 pbx-a role:Unknown";
    recorded(&format!("{loss}\n{later}"))
}

#[test]
fn an_outage_names_its_host_and_has_an_end() {
    for (later, expected) in [
        ("20 pbx primary:pbx-a", &[LOST, "pbx-a serves again"][..]),
        ("20 pbx primary:pbx-b", &[LOST, "pbx-b serves now"]),
        ("11 pbx primary:pbx-b", &[LOST, "pbx-b serves now"]),
        (
            "11 pbx primary:pbx-c role:Primary",
            &[LOST, "is Primary now"],
        ),
        ("11 pbx primary:pbx-a", &[]),
    ] {
        assert_eq!(texts(&after_a_loss(later)), expected, "{later}");
    }
}

#[test]
fn a_demotion_is_no_loss_and_a_new_resource_has_no_outage() {
    let events = recorded(
        "1 pbx primary:null epoch:0
         10 pbx primary:pbx-a epoch:1
         20 pbx primary:null
         20 pbx-a role:Secondary
         21 pbx primary:pbx-b epoch:2
         30 pbx primary:null
         30 pbx-b role:Secondary
         40 pbx primary:pbx-a epoch:3",
    );
    assert_eq!(
        texts(&events),
        ["no node is Primary: pbx-b was demoted", "pbx-a serves now"]
    );
}

#[test]
fn a_primary_that_is_cut_off_does_not_claim_that_no_node_is_primary() {
    let events = recorded(
        "0 pbx primary:pbx-a role:Primary
         10 pbx quorum:false
         20 pbx primary:null role:Secondary",
    );
    assert_eq!(texts(&events).last().unwrap(), "reaches no Primary");
}

#[test]
fn no_line_is_green_while_nobody_serves() {
    let events = after_a_loss("15 pbx health:down\n20 pbx health:ok\n30 pbx primary:pbx-b");
    let expected = [
        (Weight::Bad, LOST),
        (Weight::Bad, "down"),
        (Weight::Note, "has recovered, but reaches no Primary"),
        (Weight::Good, "pbx-b serves now"),
    ];
    assert_eq!(
        told(&events),
        expected.map(|(w, text)| (w, text.to_owned()))
    );
}

#[test]
fn a_recovery_just_before_the_primary_answers_is_ok() {
    let events = after_a_loss("15 pbx health:down\n20 pbx health:ok\n21 pbx primary:pbx-a");
    assert_eq!(texts(&events), [LOST, "down", "pbx-a serves again", "ok"]);
}

#[test]
fn a_primary_from_before_the_period_is_named() {
    let events = after_a_loss("");
    assert_eq!(timeline(&events, "2026-01-31T02:00:05.000Z")[0].text, LOST);
    assert!(timeline(&events, "2026-01-31T02:00:11.000Z").is_empty());
}

#[test]
fn an_outage_that_outlasts_repld_has_no_length() {
    let mut events = after_a_loss("50 pbx primary:null");
    events[3].kind = EventKind::Exists;
    let lines = timeline(&events, "");
    assert_eq!(
        Vec::from_iter(lines.iter().map(|line| (&*line.text, line.lasted_ms))),
        [
            ("reaches no Primary", None),
            ("repld started", None),
            (LOST, None)
        ]
    );
}
