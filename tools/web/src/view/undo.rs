//! Renders the undo points as one time line for each data node, and lists the marks.

use std::time::{Duration, UNIX_EPOCH};

use maud::{Markup, html};
use repl_cluster::admin::points::{Listing, Mark, Offer, Period};
use repl_cluster::admin::timestamp;
use repl_cluster::admin::undo::UndoState;
use repl_cluster::config::{Config, NodeRole, size};
use repl_volume::undo::list::{Row, attach_command, marks, omissions};

use super::name;
use super::text::command;
use crate::board::NodeInfo;

/// The width of a time line in its own coordinates.
const WIDTH: f64 = 1000.0;
/// The least width of a bar, so that a mark or a gap of seconds is visible among days.
const BAR_MIN: f64 = 5.0;
/// The number of marks that are visible without a click.
const MARKS_SHOWN: usize = 5;
/// The end of the year 9999. A wrong clock can give later times, which have no timestamp.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

pub(super) fn part(config: &Config, infos: &[NodeInfo]) -> Markup {
    if infos.iter().all(|info| info.points.is_none()) {
        return html! {};
    }
    let nodes = config.nodes.iter().zip(infos);
    let nodes = nodes.filter(|(node, _)| node.role == NodeRole::Data);
    let rows = Vec::from_iter(nodes.map(|(node, info)| Row {
        node: node.name.clone(),
        offer: offer(info),
    }));
    let axis = axis(&rows);
    let marks = Vec::from_iter(marks(&rows).into_iter().rev());
    let (newest, older) = marks.split_at(marks.len().min(MARKS_SHOWN));
    html! {
        h2 { "Undo points" }
        @for row in &rows {
            div.points {
                p {
                    strong { (name(&row.node)) }
                    @match row.offer.listing() {
                        Ok(listing) => (facts(listing)),
                        Err(reason) => span.quiet { (name(&reason)) },
                    }
                }
                @if let (Ok(listing), Some(axis)) = (row.offer.listing(), axis) { (line(listing, axis)) }
            }
        }
        @if let Some(axis) = axis {
            p.axis.quiet { (time(axis.from_ms)) (time(axis.to_ms)) }
            @for (mark, nodes) in newest { (mark_row(config, mark, nodes)) }
            @if !older.is_empty() {
                details #older-marks {
                    summary.quiet { "Older marks (" (older.len()) ")" }
                    @for (mark, nodes) in older { (mark_row(config, mark, nodes)) }
                }
            }
            p.quiet { "To look at a point, run this on a node that has it:" }
            (command(&attach_command(config, "10m ago")))
        }
    }
}

/// Returns a node's answer, or the reason why it was not asked.
fn offer(info: &NodeInfo) -> Offer {
    let unknown = |reason: &str| Offer::Unknown {
        reason: reason.to_owned(),
    };
    info.points.clone().unwrap_or_else(|| match &info.disk {
        Some(Err(_)) => unknown("does not answer"),
        Some(Ok(report)) => match &report.undo {
            Some(undo) if undo.state == UndoState::Off => Offer::Off,
            _ => unknown("connecting"),
        },
        None => unknown("connecting"),
    })
}

/// Returns the bars of a time line with their classes and titles. Later bars cover earlier ones.
fn bars(listing: &Listing) -> impl Iterator<Item = (&str, &str, Period)> {
    // A time between the last hourly point and the recent ring selects that hourly point.
    let hourly = listing.hourly.range.map(|range| {
        let to_ms = listing
            .recent
            .range
            .map_or(0, |recent| recent.from_ms)
            .max(range.to_ms);
        ("hourly", "A point every hour", Period { to_ms, ..range })
    });
    let recent = listing
        .recent
        .range
        .map(|range| ("recent", "A point every few seconds", range));
    let gaps = listing.gaps.iter().map(|gap| ("gap", "No points", *gap));
    let marks = listing.marks.iter().map(|mark| {
        let (from_ms, to_ms) = (mark.time_ms, mark.time_ms);
        ("pin", mark.name.as_str(), Period { from_ms, to_ms })
    });
    hourly.into_iter().chain(recent).chain(gaps).chain(marks)
}

/// Returns the period that all time lines share.
fn axis(rows: &[Row]) -> Option<Period> {
    let bars = rows
        .iter()
        .filter_map(|row| row.offer.listing().ok())
        .flat_map(bars);
    let times = Vec::from_iter(bars.flat_map(|(_, _, period)| [period.from_ms, period.to_ms]));
    Some(Period {
        from_ms: *times.iter().min()?,
        to_ms: *times.iter().max()?,
    })
}

/// Returns the left edge and the width of a bar.
fn place(period: Period, axis: Period) -> (f64, f64) {
    let length_ms = (axis.to_ms - axis.from_ms).max(1) as f64;
    let x = |ms: u64| (WIDTH * (1.0 - (axis.to_ms - ms) as f64 / length_ms)).round();
    let (from, to) = (x(period.from_ms), x(period.to_ms));
    let width = (to - from).abs().max(BAR_MIN);
    (from.min(to).min(WIDTH - width), width)
}

/// Renders a time line. Screen readers skip it, because the text around it has the same facts.
fn line(listing: &Listing, axis: Period) -> Markup {
    html! {
        svg viewBox={ "0 0 " (WIDTH) " 1" } preserveAspectRatio="none" aria-hidden="true" {
            @for (class, title, period) in bars(listing) {
                @let (x, width) = place(period, axis);
                rect class=(class) x=(x) width=(width) height="1" { title { (title) } }
            }
        }
    }
}

/// Renders the ranges, the newest gap and the room as text, which is also the legend.
fn facts(listing: &Listing) -> Markup {
    let Listing {
        recent,
        hourly,
        gaps,
        ..
    } = listing;
    // At first the recent points cover all hourly ones.
    let older = hourly
        .range
        .filter(|range| recent.range.is_none_or(|r| range.from_ms < r.from_ms));
    html! {
        @if let Some(range) = older { span.key.hourly { "hourly since " (time(range.from_ms)) } }
        @if let Some(range) = recent.range { span.key.recent { "every few seconds since " (time(range.from_ms)) } }
        @if let Some(gap) = gaps.last() {
            span.key.gap {
                @if gaps.len() > 1 { (gaps.len()) " gaps, the last" } @else { "gap" }
                " from " (time(gap.from_ms)) " to " (time(gap.to_ms))
            }
        }
        @if let Some((recent, hourly)) = recent.room.zip(hourly.room) {
            span.quiet {
                (size::text(recent.used.saturating_add(hourly.used))) " of "
                (size::text(recent.size.saturating_add(hourly.size))) " used"
            }
        }
        @if let Some(note) = omissions(listing) { span.quiet { (note) } }
    }
}

/// Renders a mark. Its command names the record, because several marks can have the same name.
fn mark_row(config: &Config, mark: &Mark, nodes: &[&str]) -> Markup {
    html! {
        details id={ "mark-" (mark.record) } {
            summary { span.key.pin.quiet { (time(mark.time_ms)) } " " (name(&mark.name)) }
            p.quiet { "On " (name(&nodes.join(" or "))) ":" }
            (command(&attach_command(config, &mark.record)))
        }
    }
}

fn time(ms: u64) -> Markup {
    super::time(&timestamp(
        UNIX_EPOCH + Duration::from_millis(ms.min(TIME_MS_MAX)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use repl_testing::Site;

    fn period(from_ms: u64, to_ms: u64) -> Period {
        Period { from_ms, to_ms }
    }

    fn node(oldest_ms: u64, mark: &str) -> NodeInfo {
        let mut listing = Listing::default();
        listing.hourly.range = Some(period(oldest_ms, 1500));
        listing.recent.range = Some(period(1600, 2000));
        listing.gaps.push(period(1200, 1300));
        listing.marks.push(Mark {
            time_ms: 1500,
            record: "1.7".into(),
            name: mark.into(),
        });
        NodeInfo {
            points: Some(Offer::Saving(listing)),
            ..NodeInfo::default()
        }
    }

    #[test]
    fn the_nodes_share_an_axis_and_a_marks_name_stays_text() {
        let (site, nasty) = (Site::new("abw"), "</title><script>");
        let infos = [node(0, nasty), node(1000, nasty), NodeInfo::default()];
        let page = part(&site.config, &infos).into_string();
        for (text, count) in [
            (r#""hourly" x="0" width="800""#, 1),
            (r#""hourly" x="500" width="300""#, 1),
            (r#""recent" x="800" width="200""#, 2),
            (r#""gap" x="600" width="50""#, 2),
            (r#""pin" x="750""#, 2),
            ("<bdi>&lt;/title&gt;&lt;script&gt;</bdi>", 1),
            (r#"pbx-a</span> or <span class="word">pbx-b"#, 1),
            ("--at</span> 1.7", 1),
            ("<script>", 0),
            ("pbx-w", 0),
        ] {
            assert_eq!(page.matches(text).count(), count, "{text}: {page}");
        }
        assert_eq!(part(&site.config, &[NodeInfo::default()]).into_string(), "");
    }

    #[test]
    fn a_single_point_and_a_wrong_clock_stay_on_the_line() {
        assert_eq!(
            place(period(7, 7), period(7, 7)),
            (WIDTH - BAR_MIN, BAR_MIN)
        );
        assert_eq!(place(period(9, 4), period(0, 10)), (400.0, 500.0));
        assert!(time(u64::MAX).into_string().contains("9999-12-31"));
    }
}
