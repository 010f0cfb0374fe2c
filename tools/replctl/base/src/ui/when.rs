//! The argument of `--at` and `--to`: selects a point by a time, a mark or a record, and prints
//! times in a form that selects the same point again.

mod printed;

use std::fmt;
use std::str::FromStr;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use repl_cluster::host::shell::quoted;
use repl_cluster::node::rewind::trail;
use replicator::meta::bookmark::UnixMs;
use replicator::undo::catalogue::Catalogue;
use replicator::undo::point::Point;

use crate::Failure;

/// The Primary's clock labels the points, and may be this far ahead of this host's.
const SKEW_MS: u64 = 60_000;

/// A refusal lists at most this many choices, the newest ones.
const CHOICES_MAX: usize = 10;

/// Examples of a time, for a refusal.
pub const TIME_FORMS: &str = "10:15, '2026-03-01 10:15:30' or '10m ago'";

/// The user's words for a point. Any text can be a mark's name, so its meaning depends on the
/// catalogue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct When(String);

impl FromStr for When {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A pasted time may bring its line end or a tab along.
        let text = text.trim_matches(['\r', '\n', '\t']).replace('\t', " ");
        if text.is_empty() || text.contains(char::is_control) {
            return Err("give a time such as 10:15, or the name of a mark");
        }
        Ok(Self(text))
    }
}

/// Prints one shell word.
impl fmt::Display for When {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(&self.0))
    }
}

/// A selected point.
#[derive(Clone, Debug)]
pub struct Chosen {
    pub point: Point,
    /// The time that has selected the point, unless a name or a record has.
    pub before: Option<UnixMs>,
    /// A warning, if the time lies in a gap.
    pub gap: Option<String>,
    /// Whether the time is after this node's newest point. If the node is behind, another node has
    /// a closer point.
    pub is_past_newest: bool,
}

/// Why no point was selected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NoPoint {
    /// This node lacks the point. Another node may have it.
    #[error("{0}")]
    Missing(String),
    /// The words are ambiguous, or name a time that has not occurred.
    #[error("{0}")]
    Unclear(String),
}

impl From<NoPoint> for Failure {
    fn from(error: NoPoint) -> Self {
        Self::Failed(error.to_string())
    }
}

impl When {
    /// Returns the words as they were typed.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Selects the point.
    pub fn choose(&self, catalogue: &Catalogue, clock: &Clock) -> Result<Chosen, NoPoint> {
        let points = &catalogue.points;
        let Some(newest) = points.last() else {
            return Err(NoPoint::Missing("this node has no points yet".to_owned()));
        };
        let exactly = |point: &Point| Chosen {
            point: *point,
            before: None,
            gap: None,
            is_past_newest: false,
        };
        // A record always wins, because it is the way out of every ambiguity.
        if let Some(point) = points.iter().find(|p| p.record.to_string() == self.0) {
            return Ok(exactly(point));
        }
        let mut found: Vec<_> = marks(catalogue, &self.0).map(exactly).collect();
        if self.is_latest() {
            found.push(Chosen {
                is_past_newest: true,
                ..exactly(newest)
            });
        }
        // A mark may have any other spelling of a time as its name, and then wins.
        let time = if found.is_empty() {
            self.time(clock)
        } else {
            self.plain_time(&self.0, clock)
        };
        let last_label = points.iter().map(|p| p.time).fold(clock.now(), UnixMs::max);
        let has_occurred = |time: UnixMs| time.0 <= last_label.0 + SKEW_MS;
        if let Ok(Some(time)) = time
            && has_occurred(time)
        {
            let before = catalogue.last_before(time).into_iter();
            found.extend(before.map(|point| Chosen {
                point: *point,
                before: Some(time),
                gap: gap_after(catalogue, point, time, clock),
                is_past_newest: point.record == newest.record && time > just_after(point.time),
            }));
        }
        found.sort_by_key(|chosen| chosen.point.record.seq);
        found.dedup_by_key(|chosen| chosen.point.record);
        match found.len() {
            0 => Err(match time? {
                Some(time) if has_occurred(time) => NoPoint::Missing(format!(
                    "this node has no point before {}; its oldest point is {}",
                    clock.time(time),
                    quoted(&clock.label(catalogue, &points[0]))
                )),
                Some(_) => NoPoint::Unclear(format!(
                    "{self} is in the future: it is now {}. For the newest point, use latest",
                    clock.time(clock.now())
                )),
                None if matches!(Self(format!("{} 0:00", self.0)).time(clock), Ok(Some(_))) => {
                    NoPoint::Missing(format!(
                        "{self} is a whole day, and this node has no such mark; add a time, as in {}",
                        quoted(&format!("{} 10:15", self.0))
                    ))
                }
                None if self.0.starts_with(['“', '„', '‘']) => NoPoint::Unclear(format!(
                    "{self} has curly quotes, which the shell does not remove: type straight ones"
                )),
                None => NoPoint::Missing(format!(
                    "{self} is not a time in a known form, and this node has no such mark or record. \
                     Times look like {TIME_FORMS}; replctl points lists the marks"
                )),
            }),
            1 => Ok(found.remove(0)),
            _ => Err(self.ambiguous(&found, clock)),
        }
    }

    /// Returns whether the words would be ambiguous as the name of a mark.
    pub fn has_meaning(&self, clock: &Clock) -> bool {
        let is_number = |text: &str| text.parse::<u64>().is_ok();
        let record = self.0.split_once('.');
        self.is_latest()
            || self.plain_time(&self.0, clock) != Ok(None)
            || record.is_some_and(|(epoch, seq)| is_number(epoch) && is_number(seq))
    }

    /// Returns whether the words ask for the newest point.
    pub fn is_latest(&self) -> bool {
        matches!(self.0.trim().to_lowercase().as_str(), "now" | "latest")
    }

    /// Returns the instant that the point must precede, or `None` if the words are not a time.
    pub fn time(&self, clock: &Clock) -> Result<Option<UnixMs>, NoPoint> {
        if let Some(time) = self.plain_time(&self.0, clock)? {
            return Ok(Some(time));
        }
        match printed::translate(&self.0, clock) {
            Ok(plain) => self.plain_time(&plain, clock),
            Err(problem) => Err(NoPoint::Unclear(format!("{self} {problem}"))),
        }
    }

    /// Like [`Self::time`], for the notations `[DAY] TIME [OFFSET]`, `AGE ago` and `-AGE`.
    fn plain_time(&self, words: &str, clock: &Clock) -> Result<Option<UnixMs>, NoPoint> {
        let text = words.trim().to_lowercase();
        if let Some(age) = text.strip_suffix("ago").or(text.strip_prefix('-')) {
            // `1M` could be a minute or a month.
            let is_clear = !words.contains('M');
            let age = humantime::parse_duration(age.trim())
                .ok()
                .filter(|_| is_clear);
            let age_ms = age.and_then(|age| u64::try_from(age.as_millis()).ok());
            return Ok(age_ms.map(|ms| UnixMs(clock.now().0.saturating_sub(ms))));
        }
        let Some((civil, zone)) = clock.parse(&text) else {
            return Ok(None);
        };
        let readings = zone.to_ambiguous_timestamp(civil);
        let (Ok(early), Ok(late)) = (readings.earlier(), readings.later()) else {
            return Ok(None);
        };
        let is_skipped = zone.to_datetime(early) != civil;
        if is_skipped || (early != late && late <= clock.now) {
            let [early, late] = [early, late].map(|time| quoted(&clock.time(unix_ms(time))));
            let problem = if is_skipped {
                "was skipped"
            } else {
                "occurred twice"
            };
            return Err(NoPoint::Unclear(format!(
                "{self} {problem}, because daylight saving time changed; use {early} or {late}"
            )));
        }
        // A time with a fraction is a point's own label, so it includes its millisecond.
        let time = unix_ms(early);
        Ok(Some(if text.contains('.') {
            just_after(time)
        } else {
            time
        }))
    }

    fn ambiguous(&self, found: &[Chosen], clock: &Clock) -> NoPoint {
        let newest = &found[found.len().saturating_sub(CHOICES_MAX)..];
        let choice = |c: &Chosen| format!("{} (at {})", c.point.record, clock.time(c.point.time));
        let choices: Vec<_> = newest.iter().map(choice).collect();
        let named = found.iter().filter(|c| has_name(&c.point, &self.0));
        let reason = match named.count() {
            0 => "a clock was set back".to_owned(),
            1 => "it is both a time and the name of a mark".to_owned(),
            count => format!("{count} marks have this name"),
        };
        NoPoint::Unclear(format!(
            "{self} is ambiguous, because {reason}; use one of these records instead: {}",
            choices.join(", ")
        ))
    }
}

fn has_name(point: &Point, name: &str) -> bool {
    point.bookmark.is_some_and(|mark| mark.as_str() == name)
}

fn marks<'a>(catalogue: &'a Catalogue, name: &str) -> impl Iterator<Item = &'a Point> {
    catalogue.points.iter().filter(move |p| has_name(p, name))
}

/// Describes the gap after `point`, if `time` lies in it.
fn gap_after(catalogue: &Catalogue, point: &Point, time: UnixMs, clock: &Clock) -> Option<String> {
    let next = (catalogue.points.iter()).find(|p| p.record.seq > point.record.seq)?;
    (next.ends_gap() && time > just_after(point.time)).then(|| {
        format!(
            "{} lies in a gap: this node missed the changes between {} and {}",
            clock.time(time),
            clock.time(point.time),
            clock.time(next.time)
        )
    })
}

fn just_after(time: UnixMs) -> UnixMs {
    UnixMs(time.0 + 1)
}

fn unix_ms(time: Timestamp) -> UnixMs {
    UnixMs(u64::try_from(time.as_millisecond()).unwrap_or(0))
}

/// The moment at which a command started, and this host's time zone.
#[derive(Clone, Debug)]
pub struct Clock {
    now: Timestamp,
    zone: TimeZone,
}

impl Clock {
    /// Reads the system's clock, and the zone from `TZ` or `/etc/localtime`.
    pub fn system() -> Self {
        Self {
            now: Timestamp::now(),
            zone: TimeZone::try_system().unwrap_or(TimeZone::UTC),
        }
    }

    pub fn now(&self) -> UnixMs {
        unix_ms(self.now)
    }

    /// Returns a time as seconds since 1970 on this host's wall clock.
    pub fn local_seconds(&self, time: UnixMs) -> i64 {
        let time = Timestamp::from_millisecond(time.0.cast_signed()).unwrap_or(Timestamp::MAX);
        time.as_second() + i64::from(self.zone.to_offset(time).seconds())
    }

    /// Prints a time that is not a point's label, such as `2026-03-01 10:15:30 +01:00`.
    pub fn time(&self, time: UnixMs) -> String {
        self.format(time, "%Y-%m-%d %H:%M:%S %:z")
    }

    /// Prints a point's time, such as `2026-03-01 10:15:30.204 +01:00`. In any zone, the text selects
    /// the last point with that time.
    pub fn exact(&self, time: UnixMs) -> String {
        self.format(time, "%Y-%m-%d %H:%M:%S%.3f %:z")
    }

    /// Prints a time in this host's zone with a `strftime` pattern.
    pub fn format(&self, time: UnixMs, pattern: &str) -> String {
        let ms = i64::try_from(time.0).unwrap_or(i64::MAX);
        let time = Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX);
        let text = time
            .to_zoned_datetime(self.zone.clone())
            .strftime(pattern)
            .to_string();
        text.replace("+00:00", "UTC")
    }

    /// Returns words that select exactly `point`: its time, or its record if the time is not unique.
    pub fn label(&self, catalogue: &Catalogue, point: &Point) -> String {
        let time = self.exact(point.time);
        let selected = catalogue.last_before(just_after(point.time));
        let is_unique = selected.iter().all(|other| other.record == point.record)
            && marks(catalogue, &time).next().is_none();
        if is_unique {
            time
        } else {
            point.record.to_string()
        }
    }

    /// Describes a point for people: its label, its age and its mark.
    pub fn describe(&self, catalogue: &Catalogue, point: &Point) -> String {
        let age_s = self.now().0.saturating_sub(point.time.0) / 1000;
        let age_s = if age_s < 3600 {
            age_s
        } else {
            age_s - age_s % 60
        };
        let age = humantime::format_duration(std::time::Duration::from_secs(age_s));
        let mark = (point.bookmark).map(|name| format!(", mark {}", quoted(name.as_str())));
        let label = self.label(catalogue, point);
        let warning = match trail::is_mid_rewind(&catalogue.points, point) {
            true => ", in the middle of a rewind",
            false => "",
        };
        format!("{label} ({age} ago{}{warning})", mark.unwrap_or_default())
    }

    /// Returns the last day on which `time` has occurred.
    fn last_day_with(&self, time: Time, zone: &TimeZone) -> Option<Date> {
        // A watch that is slightly fast must not select yesterday.
        let soon = self.now + SignedDuration::from_millis(SKEW_MS.cast_signed());
        let day = zone.to_datetime(soon).date();
        let first = zone.to_ambiguous_timestamp(day.to_datetime(time)).earlier();
        if first.ok()? <= soon {
            Some(day)
        } else {
            day.yesterday().ok()
        }
    }

    /// Parses `[DAY] TIME [ZONE]` in lower case. Without a day, the time is its last occurrence.
    fn parse(&self, text: &str) -> Option<(DateTime, TimeZone)> {
        let before_hour = text[..text.find(':')?].trim_end_matches(|c: char| c.is_ascii_digit());
        let rest = &text[before_hour.len()..];
        let zone = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.".contains(c));
        let time = &rest[..rest.len() - zone.len()];
        let padding = if time.find(':') == Some(1) { "0" } else { "" };
        let time: Time = format!("{padding}{time}").parse().ok()?;
        let zone = match zone.trim() {
            "" => self.zone.clone(),
            "z" | "utc" | "gmt" => TimeZone::UTC,
            offset => TimeZone::fixed(parse_offset(offset)?),
        };
        let today = zone.to_datetime(self.now).date();
        let day = match before_hour.strip_suffix('t').unwrap_or(before_hour).trim() {
            "" => self.last_day_with(time, &zone)?,
            "today" => today,
            "yesterday" => today.yesterday().ok()?,
            date => date.parse::<Date>().ok()?,
        };
        Some((day.to_datetime(time), zone))
    }
}

/// Parses `+01`, `+0100` or `+01:00`.
fn parse_offset(text: &str) -> Option<Offset> {
    let noon: Timestamp = "2000-01-01T12:00Z".parse().ok()?;
    text.strip_prefix(['+', '-'])?;
    let there: Timestamp = format!("2000-01-01T12:00{text}").parse().ok()?;
    Offset::from_seconds(i32::try_from(noon.as_second() - there.as_second()).ok()?).ok()
}

#[cfg(test)]
mod tests;
