use replicator::types::{Epoch, RecordId, Seq};

use super::*;

/// Central Europe. On 2026-03-29 it skips 02:00 to 03:00, and on 2026-10-25 it repeats that hour.
fn clock(now: &str) -> Clock {
    Clock {
        now: now.parse().unwrap(),
        zone: TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap(),
    }
}

fn noon() -> Clock {
    clock("2026-01-10T12:00+01:00")
}

fn ms(time: &str) -> UnixMs {
    unix_ms(time.parse().unwrap())
}

fn when(text: &str) -> When {
    text.parse().unwrap()
}

/// Returns the points 1.1, 1.2 and so on, from their local times on the day of [`noon`]. A mark's
/// name may follow the time.
fn catalogue(lines: &[&str]) -> Catalogue {
    let point = |(seq, line): (u64, &&str)| {
        let (time, name) = line.split_once(' ').unwrap_or((line, ""));
        let record = RecordId {
            epoch: Epoch(1),
            seq: Seq(seq),
        };
        let mut point = Point::labelled(record, ms(&format!("2026-01-10T{time}+01:00")));
        point.bookmark = name.parse().ok();
        point
    };
    Catalogue {
        points: (1..).zip(lines).map(point).collect(),
        ..Catalogue::default()
    }
}

fn choose(catalogue: &Catalogue, text: &str) -> Result<u64, NoPoint> {
    Ok(when(text).choose(catalogue, &noon())?.point.record.seq.0)
}

#[test]
fn each_notation_names_its_instant() {
    for (text, expected) in [
        ("10:15", "10T09:15"),
        (" 9:05:30 ", "10T08:05:30"),
        ("13:00", "09T12:00"),
        ("12:00:30", "10T11:00:30"),
        ("Yesterday 10:15", "09T09:15"),
        ("today 10:15", "10T09:15"),
        ("10:15 UTC", "10T10:15"),
        ("2026-01-03 10:15", "03T09:15"),
        ("2026-01-03T10:15:30Z", "03T10:15:30"),
        ("2026-01-03 10:15:30 -0530", "03T15:45:30"),
        ("2026-01-03 10:15:30.204987+02", "03T08:15:30.205"),
        ("10s ago", "10T10:59:50"),
        ("2 hours ago", "10T09:00"),
        ("-1h30m", "10T09:30"),
    ] {
        let expected = ms(&format!("2026-01-{expected}Z"));
        assert_eq!(when(text).time(&noon()), Ok(Some(expected)), "{text}");
    }
    for text in [
        "25:00",
        "13:15pm",
        "backup 2026-01-03 10:15:30",
        "10:15 upgrade",
        "10:15 11:15",
        "3 10:15",
        "1.5",
        "1ä2ä3",
        "@",
        "2026-02-30 10:15",
        "2026-01-03",
        ":",
        "ä:1",
        "-",
        "chicago",
        "1M ago",
    ] {
        assert_eq!(when(text).time(&noon()), Ok(None), "{text}");
    }
}

#[test]
fn a_time_in_a_daylight_saving_change_is_refused_with_choices_that_work() {
    for (now, words) in [
        ("2026-10-25T09:00Z", "twice"),
        ("2026-03-29T09:00Z", "skipped"),
    ] {
        let clock = clock(now);
        let text = when("02:30").time(&clock).unwrap_err().to_string();
        assert!(text.contains(words), "{text}");
        let choices = text.split('\'').skip(1).step_by(2);
        let times = Vec::from_iter(choices.map(|c| when(c).time(&clock).unwrap().unwrap()));
        assert_eq!(
            times,
            ["00:30", "01:30"].map(|t| ms(&format!("{}{t}Z", &now[..11])))
        );
    }
    let between = clock("2026-10-25T02:10+01:00");
    assert_eq!(
        when("02:30").time(&between),
        Ok(Some(ms("2026-10-25T00:30Z")))
    );
}

#[test]
fn words_select_the_last_point_before_their_time() {
    let points = catalogue(&["10:00", "10:14:58 upgrade", "10:15", "11:00"]);
    for (text, seq) in [
        ("10:15", 2),
        ("10:15:01", 3),
        ("upgrade", 2),
        ("1.3", 3),
        ("now", 4),
    ] {
        assert_eq!(choose(&points, text), Ok(seq), "{text}");
    }
    for text in ["10:00", "1.5", "2.3", "Upgrade", "-999years"] {
        assert!(
            matches!(choose(&points, text), Err(NoPoint::Missing(_))),
            "{text}"
        );
    }
    assert!(matches!(
        choose(&points, "today 13:00"),
        Err(NoPoint::Unclear(_))
    ));
}

#[test]
fn ambiguous_words_are_refused_with_the_records() {
    let points = catalogue(&["10:00 twice", "10:20 latest", "10:10 twice", "10:30"]);
    for (text, expected) in [
        ("10:15", ["set back", "1.1 (", "1.3 ("]),
        ("twice", ["2 marks", "1.1 (", "1.3 ("]),
        ("latest", ["both", "1.2 (", "1.4 ("]),
    ] {
        let refusal = choose(&points, text).unwrap_err().to_string();
        assert!(
            expected.iter().all(|part| refusal.contains(part)),
            "{refusal}"
        );
    }
}

#[test]
fn every_label_selects_its_point_in_another_zone() {
    let times = [
        "09:00",
        "09:00:00.001",
        "09:30",
        "09:30",
        "10:20",
        "10:10",
        "10:30",
        "15:00",
    ];
    let points = catalogue(&times);
    let printer = Clock {
        zone: TimeZone::UTC,
        ..noon()
    };
    for point in &points.points {
        let label = printer.label(&points, point);
        assert_eq!(choose(&points, &label), Ok(point.record.seq.0), "{label}");
    }
    assert_eq!(
        printer.label(&points, &points.points[0]),
        "2026-01-10 08:00:00.000 UTC"
    );
}

#[test]
fn a_time_in_a_gap_or_after_the_newest_point_is_flagged() {
    let mut points = catalogue(&["09:00", "10:00", "11:00"]);
    points.points[2].follows_gap = true;
    for (text, expected) in [
        ("09:30", (false, false)),
        ("10:00:00.000", (false, false)),
        ("10:30", (true, false)),
        ("11:30", (false, true)),
    ] {
        let chosen = when(text).choose(&points, &noon()).unwrap();
        assert_eq!(
            (chosen.gap.is_some(), chosen.is_past_newest),
            expected,
            "{text}"
        );
    }
}

#[test]
fn a_point_between_the_marks_of_a_rewind_is_described_as_such() {
    let found = catalogue(&[
        "10:00",
        "10:01 before rewind 1 to record 1 (volume slots 0)",
        "10:02",
        "10:03 after rewind 1 (volume slots 0)",
        "10:04",
    ]);
    let warns = |point| noon().describe(&found, point).contains("middle");
    assert!(
        found
            .points
            .iter()
            .map(warns)
            .eq([false, false, true, false, false])
    );
}

#[test]
fn times_from_logs_and_commands_name_their_instant() {
    let same = [
        "Sat Jan  3 14:15:30 CET 2026",
        "Sat Jan  3 13:15:30 UTC 2026",
        "Sat Jan  3 10:15:30 -03 2026",
        "Sat Jan  3 02:15:30 PM CET 2026",
        "Sat  3 Jan 14:15:30 CET 2026",
        "Sat 03 Jan 2026 02:15:30 PM CET",
        "Sat, 03 Jan 2026 13:15:30 GMT",
        "Sat, 03 Jan 2026 14:15:30 +0100",
        "Sat Jan 3 14:15:30 2026 +0100",
        "Sat 2026-01-03 14:15:30 CET",
        "Jan  3 14:15:30",
        "jan 03 14:15:29.999123",
        "[Jan  3 14:15:30]",
        "[2026-01-03 14:15:30]",
        "\"2026-01-03 14:15:30\",",
        "[03/Jan/2026:14:15:30 +0100]",
        "2026/01/03 14:15:30",
        "2026-01-03 14:15:29.999 CET",
        "2026-01-03 14:15:29.999123456 +0100",
        "2026-01-03T14:15:30+0100",
        "2026-01-03T14:15:29,999123456+01:00",
        "“2026-01-03 14:15:30”",
        "2026-01-03\t14:15:30\r",
        "@1767446130",
        "1767446130",
        "1767446129.999",
        "1767446129999",
        "1767446129999000",
    ];
    let others = [
        ("Dec 31 23:00", "2025-12-31T22:00Z"),
        ("Jan 03 14:15:30.000000", "2026-01-03T13:15:30.001Z"),
        ("Sat Jan  3 12:05:00 AM CET 2026", "2026-01-02T23:05Z"),
        ("10:15 CET", "2026-01-10T09:15Z"),
        ("2025-10-26 02:30 CEST", "2025-10-26T00:30Z"),
        ("2025-10-26 02:30 CET", "2025-10-26T01:30Z"),
        ("an hour ago", "2026-01-10T10:00Z"),
        ("5 Minutes ago", "2026-01-10T10:55Z"),
    ];
    for (text, expected) in same
        .map(|text| (text, "2026-01-03T13:15:30Z"))
        .into_iter()
        .chain(others)
    {
        assert_eq!(when(text).time(&noon()), Ok(Some(ms(expected))), "{text}");
    }
}

#[test]
fn a_doubtful_spelling_is_refused_with_its_cause_and_a_mark_keeps_its_name() {
    let points = catalogue(&["09:00", "10:00 Jan 10 09:30", "11:00"]);
    for (text, cause) in [
        ("01/03/2026 10:15", "day or its month first"),
        ("2025-07-01 10:15 CET", "write its offset"),
        ("Feb 30 10:15", "not in the calendar"),
        ("3pm", "known form"),
        ("yesterday 3:15 pm", "known form"),
        ("3.1.2026 14:15", "known form"),
        ("20260110-0931", "known form"),
        ("10:15 IST", "write its offset"),
        ("Mon Jan 3 10:15:00 2026", "is a Saturday"),
        ("Jan 10 18:00", "in the future"),
        ("Oct 26 02:30", "occurred twice"),
        ("yesterday", "'yesterday 10:15'"),
    ] {
        let refusal = choose(&points, text).unwrap_err().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
    assert_eq!(
        ["Jan 10 09:30", "Jan 10 09:31"].map(|text| choose(&points, text)),
        [Ok(2), Ok(1)]
    );
    assert!(!when("Jan 10 09:30").has_meaning(&noon()));
}
