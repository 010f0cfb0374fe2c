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
        "10:15pm",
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
