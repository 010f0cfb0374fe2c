//! A node's undo points, as the admin protocol and `replctl undo --json` describe them. All times
//! are in milliseconds since 1970.

use std::time::Duration;

use replicator::undo::catalogue::Catalogue;
use replicator::undo::driver::RingView;
use replicator::undo::geometry::RingId;
use serde::{Deserialize, Serialize};

/// How long `repld` waits for its undo file before it answers with an error.
pub const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The most marks and gaps in a [`Listing`]. With the longest names, these still fit into a line.
const MARKS_MAX: usize = 100;
const GAPS_MAX: usize = 50;

/// The points of a node, or the reason why none are known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum Offer {
    /// The node runs, and makes new points.
    Saving(Listing),
    /// `repld` is stopped, and the listing comes from its files.
    Stopped(Listing),
    /// The node has no undo file.
    Off,
    /// The undo file has no points yet.
    Starting,
    /// The node has given up its undo file.
    Failed {
        /// The file's error.
        reason: String,
    },
    /// The node stores no data.
    Witness,
    /// The node or its undo file does not answer.
    Unknown {
        /// The cause and the remedy.
        reason: String,
    },
}

impl Offer {
    /// Returns the listing.
    ///
    /// # Errors
    /// The reason why there is none, as a text for people.
    pub fn listing(&self) -> Result<&Listing, String> {
        Err(match self {
            Self::Saving(listing) | Self::Stopped(listing) => return Ok(listing),
            Self::Off => "undo is off".into(),
            Self::Starting => "no points yet".into(),
            Self::Failed { reason } => {
                format!("no points, because the undo file has failed: {reason}; see replctl status")
            }
            Self::Witness => "a witness has no points".into(),
            Self::Unknown { reason } => reason.clone(),
        })
    }
}

/// A summary of a node's points, of bounded size.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// The ring with a point for each write-back.
    pub recent: Ring,
    /// The ring with a point for each hour and each mark.
    pub hourly: Ring,
    /// The newest gaps, oldest first. Each lasts from the point before an outage to the next one.
    pub gaps: Vec<Period>,
    /// The number of older gaps.
    pub omitted_gaps: usize,
    /// The newest marks, oldest first.
    pub marks: Vec<Mark>,
    /// The number of older marks.
    pub omitted_marks: usize,
}

/// The points and the room of one ring.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// The number of points.
    pub points: u64,
    /// The times of the oldest and the newest point.
    pub range: Option<Period>,
    /// The room, which only a running node reports.
    pub room: Option<Room>,
}

/// The space of one ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// The ring's size in bytes.
    pub size: u64,
    /// The bytes that the points need.
    pub used: u64,
}

impl From<RingView> for Ring {
    fn from(view: RingView) -> Self {
        Self {
            points: view.points,
            range: view.range.map(|(from, to)| Period {
                from_ms: from.0,
                to_ms: to.0,
            }),
            room: Some(Room {
                size: view.bytes,
                used: view.used_bytes,
            }),
        }
    }
}

/// The times of two points. The second can be earlier if a clock was set back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The time of the older point.
    pub from_ms: u64,
    /// The time of the newer point.
    pub to_ms: u64,
}

/// A named point.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// The point's time.
    pub time_ms: u64,
    /// The point's record, as `--at` accepts it.
    pub record: String,
    /// The user's text.
    pub name: String,
}

/// One point in the full list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The point's time.
    pub time_ms: u64,
    /// The point's record, as `--at` accepts it.
    pub record: String,
    /// The sequence number of that record.
    pub seq: u64,
    /// `recent` or `hourly`. A point of both rings is `hourly`.
    pub ring: &'static str,
    /// Whether the node has missed points since the previous one.
    pub follows_gap: bool,
    /// The name, if the point is a mark.
    pub mark: Option<String>,
}

/// Returns all points of a catalogue, in the order of their records.
#[must_use]
pub fn entries(catalogue: &Catalogue) -> Vec<Entry> {
    Vec::from_iter(catalogue.points.iter().map(|point| Entry {
        time_ms: point.time.0,
        record: point.record.to_string(),
        seq: point.record.seq.0,
        ring: ring_name(point.ring),
        follows_gap: point.ends_gap(),
        mark: point.bookmark.map(|name| name.to_string()),
    }))
}

fn ring_name(ring: RingId) -> &'static str {
    match ring {
        RingId::Recent => "recent",
        RingId::Hourly => "hourly",
    }
}

impl Listing {
    /// Summarises a catalogue. A point of both rings counts as hourly.
    #[must_use]
    pub fn of(catalogue: &Catalogue) -> Self {
        Self::new(&entries(catalogue))
    }

    fn new(entries: &[Entry]) -> Self {
        let [recent, hourly] = RingId::ALL.map(|id| {
            let own = Vec::from_iter(entries.iter().filter(|entry| entry.ring == ring_name(id)));
            let ends = own.first().zip(own.last());
            Ring {
                points: own.len() as u64,
                range: ends.map(|(oldest, newest)| Period {
                    from_ms: oldest.time_ms,
                    to_ms: newest.time_ms,
                }),
                room: None,
            }
        });
        let gaps = entries.windows(2).filter(|pair| pair[1].follows_gap);
        let gaps = gaps.map(|pair| Period {
            from_ms: pair[0].time_ms,
            to_ms: pair[1].time_ms,
        });
        let marks = entries.iter().filter_map(|entry| {
            Some(Mark {
                name: entry.mark.clone()?,
                time_ms: entry.time_ms,
                record: entry.record.clone(),
            })
        });
        let (omitted_gaps, gaps) = newest(gaps.collect(), GAPS_MAX);
        let (omitted_marks, marks) = newest(marks.collect(), MARKS_MAX);
        Self {
            recent,
            hourly,
            gaps,
            omitted_gaps,
            marks,
            omitted_marks,
        }
    }
}

/// Returns the number of items before the last `max`, and those last items.
fn newest<T>(mut items: Vec<T>, max: usize) -> (usize, Vec<T>) {
    let omitted = items.len().saturating_sub(max);
    (omitted, items.split_off(omitted))
}

/// A node's last point before some time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closest {
    /// The sequence number of the point's record.
    pub seq: u64,
    /// The point's time.
    pub time_ms: u64,
}

/// A point that another node is asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Wanted {
    /// A point before this time, which must not lie in a gap.
    Time(u64),
    /// A mark with this name. As in `--at`, the text can also be a record.
    Mark(String),
    /// The record with this sequence number.
    Record(u64),
}

impl Wanted {
    pub fn is_among(&self, entries: &[Entry]) -> bool {
        entries.iter().enumerate().any(|(at, entry)| match self {
            Self::Time(ms) => {
                // A point's own label asks for the millisecond after it, which is in no gap.
                let is_label = entry.time_ms + 1 == *ms;
                let covers = |next: &Entry| next.time_ms >= *ms && (is_label || !next.follows_gap);
                entry.time_ms < *ms && entries.get(at + 1).is_none_or(covers)
            }
            Self::Mark(text) => entry.mark.as_ref() == Some(text) || entry.record == *text,
            Self::Record(seq) => entry.seq == *seq,
        })
    }
}

#[cfg(test)]
mod tests {
    use replicator::meta::bookmark::BOOKMARK_BYTES_MAX;

    use super::*;
    use crate::admin::protocol::Response;
    use crate::admin::to_line;

    fn entry(time_ms: u64, follows_gap: bool, mark: Option<&str>) -> Entry {
        Entry {
            time_ms,
            record: format!("{time_ms}.{time_ms}"),
            seq: time_ms,
            ring: "hourly",
            follows_gap,
            mark: mark.map(str::to_owned),
        }
    }

    #[test]
    fn a_node_has_no_point_for_a_time_before_its_range_or_in_a_gap() {
        let entries = [
            entry(10, true, None),
            entry(20, false, Some("x")),
            entry(30, true, None),
        ];
        let has = |wanted: Wanted| wanted.is_among(&entries);
        let missing = (9..40).filter(|ms| !has(Wanted::Time(*ms)));
        assert!(missing.eq((9..=10).chain(22..=30)));
        let texts = ["x", "30.30", "y"].map(|text| has(Wanted::Mark(text.into())));
        assert_eq!(texts, [true, true, false]);
        assert_eq!([20, 21].map(Wanted::Record).map(has), [true, false]);
        let (from_ms, to_ms) = (20, 30);
        assert_eq!(Listing::new(&entries).gaps, [Period { from_ms, to_ms }]);
    }

    #[test]
    fn the_largest_listing_keeps_the_newest_marks_and_fits_into_a_line() {
        let name = "\"".repeat(BOOKMARK_BYTES_MAX);
        let times = u64::MAX - 999..=u64::MAX;
        let entries = Vec::from_iter(times.map(|ms| entry(ms, true, Some(&name))));
        let listing = Listing::new(&entries);
        assert_eq!((listing.omitted_marks, listing.omitted_gaps), (900, 949));
        assert_eq!(listing.marks.last().unwrap().time_ms, u64::MAX);
        let answer = Response::Points(Offer::Saving(listing));
        let line = to_line(&answer).unwrap();
        assert_eq!(serde_json::from_slice::<Response>(&line).unwrap(), answer);
    }
}
