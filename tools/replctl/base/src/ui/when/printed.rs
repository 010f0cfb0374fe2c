//! Translates a time that one of the host's programs has printed into `[DAY] TIME [OFFSET]`, and an
//! age in words into `AGE ago`.
//!
//! Nothing is guessed, because a wrong time could cost days of data.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::fmt::strtime::{self, BrokenDownTime};
use jiff::tz::TimeZone;

use super::Clock;

/// The formats, without their commas and zones.
const FORMATS: [&str; 10] = [
    // journalctl, syslog and Asterisk's log
    "%b %e %T%.f",
    // ls -l
    "%b %e %R",
    // systemctl, and journalctl -o short-full
    "%a %F %T%.f",
    // git, and date in the English locales
    "%a %b %e %T %Y",
    "%a %b %e %I:%M:%S %p %Y",
    "%a %e %b %T %Y",
    "%a %e %b %Y %I:%M:%S %p",
    // date -R
    "%a %e %b %Y %T",
    // the logs of web servers
    "%d/%b/%Y:%T",
    "%Y/%m/%d %T",
];

/// Returns the translation, which need not be a time, or the reason why a time has none.
pub(super) fn translate(text: &str, clock: &Clock) -> Result<String, String> {
    let is_wrapping = |c: char| c.is_whitespace() || "[]\"'“”„‘’,\u{feff}".contains(c);
    // `date -Ins` has a comma before the fraction.
    let text = text.trim_matches(is_wrapping).replace(", ", " ");
    let text = text.replace(',', ".");
    if let Some(plain) = unix_time(&text).or_else(|| age(&text)) {
        return Ok(plain);
    }
    let mut words = Vec::from_iter(text.split_whitespace());
    let has_order = |order| strtime::parse(order, words.first().unwrap_or(&"")).is_ok();
    if has_order("%d/%m/%Y") || has_order("%m/%d/%Y") {
        return Err("can have its day or its month first; write a date like 2026-03-01".into());
    }
    // jiff parses no abbreviation of a zone, so the zone is taken out first.
    let zone = zone_position(&words).map(|at| words.remove(at));
    let text = words.join(" ");
    let fields = FORMATS.iter().find_map(|f| strtime::parse(f, &text).ok());
    let local = match fields {
        Some(fields) => day_and_time(&fields, clock)?,
        None => text,
    };
    let zone = zone.map_or(Ok(String::new()), |zone| offset(zone, &local, clock))?;
    Ok(format!("{local} {zone}"))
}

/// Reads seconds since 1970, as `date +%s` and `journalctl -o short-unix` print them, or the
/// milliseconds and microseconds of JSON.
fn unix_time(text: &str) -> Option<String> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = match number.len() {
        13 | 16 if number.parse::<u64>().is_ok() => number.split_at(10),
        _ => number.split_once('.').unwrap_or((number, "")),
    };
    let dot = if fraction.is_empty() { "" } else { "." };
    // A shorter number may be a record, and ten digits that begin with 20 a date with an hour.
    let is_time = text.starts_with('@') || (whole.len() == 10 && whole.starts_with('1'));
    let time = Timestamp::strptime("%s", whole).ok().filter(|_| is_time)?;
    Some(format!(
        "{}{dot}{fraction} utc",
        TimeZone::UTC.to_datetime(time)
    ))
}

/// Reads `an hour ago` and `5 Minutes ago`.
fn age(text: &str) -> Option<String> {
    // `1M` could be a minute or a month.
    let mut units = text.split(|c: char| !c.is_alphabetic());
    let text = units.all(|unit| unit != "M").then(|| text.to_lowercase())?;
    let words = text.strip_suffix("ago")?.split_whitespace();
    let words = words.map(|word| match word {
        "a" | "an" => "1",
        word => word,
    });
    Some(words.chain([" ago"]).collect())
}

/// Finds the zone: the first word after the time of day that is no year, `AM` or `PM`.
fn zone_position(words: &[&str]) -> Option<usize> {
    let time = words.iter().position(|word| word.contains(':'))?;
    (time + 1..words.len()).find(|at| {
        let word = words[*at].to_lowercase();
        !word.starts_with(|c: char| c.is_ascii_digit()) && word != "am" && word != "pm"
    })
}

/// Prints the fields as `DAY TIME`. Without a year, the day is its last occurrence.
fn day_and_time(fields: &BrokenDownTime, clock: &Clock) -> Result<String, String> {
    let date = match (fields.year(), fields.month().zip(fields.day())) {
        (Some(year), Some((month, day))) => Date::new(year, month, day).ok(),
        (_, wanted) => {
            // A time that is a little ahead must not select last year.
            let tomorrow = clock.zone.to_datetime(clock.now).date().tomorrow().ok();
            let days = std::iter::successors(tomorrow, |day| day.yesterday().ok());
            days.take(366)
                .find(|date| Some((date.month(), date.day())) == wanted)
        }
    };
    let (date, time) = (date.zip(fields.to_time().ok())).ok_or("is not in the calendar")?;
    if fields.weekday().is_some_and(|day| day != date.weekday()) {
        let weekday = date.strftime("%A");
        return Err(format!("has the wrong weekday: {date} is a {weekday}"));
    }
    let pattern = fields.subsec_nanosecond().map_or("%T", |_| "%T%.9f");
    Ok(format!("{date} {}", time.strftime(pattern)))
}

/// Replaces an abbreviation by its offset. Many abbreviations have several meanings, so only the
/// one that this host's zone has at the time `local` counts.
fn offset(zone: &str, local: &str, clock: &Clock) -> Result<String, String> {
    let is_plain = clock
        .parse(&format!("0:00 {zone}").to_lowercase())
        .is_some();
    let Some((civil, _)) = clock.parse(&local.to_lowercase()).filter(|_| !is_plain) else {
        return Ok(zone.to_owned());
    };
    let readings = clock.zone.to_ambiguous_timestamp(civil);
    let readings = [readings.earlier(), readings.later()].into_iter().flatten();
    let mut readings = readings.map(|time| time.to_zoned_datetime(clock.zone.clone()));
    match readings.find(|time| time.strftime("%Z").to_string().eq_ignore_ascii_case(zone)) {
        Some(time) => Ok(time.strftime("%:z").to_string()),
        None if zone.len() <= 5 || zone.contains('/') => Err(
            "has a zone that this host does not use at that time; write its offset, such as +01:00"
                .into(),
        ),
        None => Ok(zone.to_owned()),
    }
}
