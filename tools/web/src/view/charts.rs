//! Renders the last hour as small bar charts, with one bar for each minute. After a start, the
//! charts cover only the measured time.
//!
//! A node measures only while it is Primary, and a bar is the mean over the measured time of all
//! nodes. So a move of the service does not change a bar, and the nodes need no common clock.

use maud::{Markup, html};
use repl_base::ui::status::{latency, number};
use repl_base::ui::top::millis;
use repl_cluster::admin::activity::{Minute, Requests, Tally, per_second};
use repl_cluster::admin::file_system::FileSystem;
use repl_cluster::config::size;

use super::{primary, report, reports};
use crate::board::NodeInfo;
use crate::load::NOW_MS;

/// The height of a chart in its own coordinates. A minute is one unit wide.
const HEIGHT: f64 = 100.0;
/// The height of a bar for zero.
const BAR_MIN: f64 = 2.0;
/// The shortest period of a chart, which limits the width of a bar.
const MINUTES_MIN: usize = 5;

struct Chart {
    title: &'static str,
    value: fn(&Minute) -> Option<f64>,
    text: fn(f64) -> String,
    /// Returns the top of the scale for the highest bar.
    top: fn(f64) -> f64,
}

const CHARTS: [Chart; 4] = [
    Chart {
        title: "Requests",
        value: |minute| rate(minute, |tally| tally.count),
        text: |value| format!("{}/s", number(value)),
        top: |peak| rounded_up(peak.max(1.0)),
    },
    Chart {
        title: "Throughput",
        value: |minute| rate(minute, |tally| tally.bytes),
        text: |value| format!("{}/s", size::text(value as u64)),
        top: |peak| peak.max(1024.0).log2().ceil().exp2(),
    },
    Chart {
        title: "Write latency",
        value: |minute| minute.requests.writes.mean().map(millis),
        text: latency,
        top: |peak| rounded_up(peak.max(0.1)),
    },
    Chart {
        title: "Fullest volume",
        value: |minute| minute.used_percent.map(f64::from),
        text: |value| format!("{value}%"),
        top: |_| 100.0,
    },
];

impl Chart {
    /// Formats the value of a period. A dash means that there was nothing to measure.
    fn shown(&self, period: &Minute) -> String {
        match (self.value)(period) {
            Some(value) => (self.text)(value),
            None if period.time_ms == 0 => "unknown".to_owned(),
            None => "–".to_owned(),
        }
    }
}

fn rate(minute: &Minute, amount: fn(Tally) -> u64) -> Option<f64> {
    let all = minute.requests.reads.plus(minute.requests.writes);
    (minute.time_ms > 0).then(|| per_second(amount(all), minute.time_ms))
}

/// Returns the next round number whose half is round too.
fn rounded_up(value: f64) -> f64 {
    let unit = 10_f64.powf(value.log10().floor());
    let steps = [1.0, 2.0, 4.0, 6.0, 8.0].map(|step| step * unit);
    let found = steps.into_iter().find(|top| *top >= value);
    found.unwrap_or(10.0 * unit)
}

/// Combines the nodes' measurements of one minute.
fn combined(nodes: &[Minute]) -> Minute {
    let is_idle = |minute: &Minute| minute.requests == Requests::default();
    // A Secondary of 0.7.0 reports measured time too, which would lower the mean.
    let all_are_idle = nodes.iter().all(is_idle);
    let counted = nodes.iter().filter(|m| all_are_idle || !is_idle(m));
    let requests = nodes.iter().map(|minute| minute.requests);
    Minute {
        time_ms: counted.map(|m| m.time_ms).fold(0, u64::saturating_add),
        requests: requests.fold(Requests::default(), Requests::plus),
        used_percent: nodes.iter().filter_map(|m| m.used_percent).max(),
    }
}

/// Returns the Primary's last seconds, with the present use of the volumes.
fn now(infos: &[NodeInfo]) -> Minute {
    let serving = primary(infos).map(|status| &status.node);
    let is_primary = |info: &&NodeInfo| report(info).is_some_and(|r| Some(&r.node) == serving);
    let load = infos.iter().find(is_primary).and_then(|info| info.now);
    let mounted = reports(infos).flat_map(|report| report.file_systems.iter().flatten());
    Minute {
        used_percent: mounted.map(FileSystem::percent).max(),
        ..load.unwrap_or_default()
    }
}

fn age_text(age: usize) -> String {
    match age {
        0 => "this minute".to_owned(),
        _ => format!("{age} min ago"),
    }
}

pub(super) fn part(infos: &[NodeInfo]) -> Markup {
    let all = || infos.iter().flat_map(|info| info.last_hour.iter());
    let count = all().map(|(age, _)| age + 1).max().unwrap_or(0);
    let minutes = Vec::from_iter((0..count).map(|age| {
        let nodes = all().filter(|(own, _)| *own == age);
        combined(&Vec::from_iter(nodes.map(|(_, minute)| *minute)))
    }));
    let now = now(infos);
    let charts = Vec::from_iter(CHARTS.iter().filter(|chart| {
        let mut periods = minutes.iter().chain([&now]);
        periods.any(|period| (chart.value)(period).is_some())
    }));
    if charts.is_empty() {
        return html! {};
    }
    html! {
        h2 { "Disk load" }
        div.charts { @for chart in &charts { (figure(chart, &minutes, &now)) } }
        p.quiet.legend {
            "“Now” is the mean of the last " span.word { (NOW_MS / 1000) " s." } " A bar is one minute. "
            @if minutes.iter().any(|minute| minute.time_ms == 0) {
                span.key.unknown { "Unknown: no Primary has reported that minute." }
            }
        }
        details #values {
            summary.quiet { "The values of the bars" }
            div.wide {
                table {
                    thead { tr { th { "Time" } @for chart in &charts { th { (chart.title) } } } }
                    tbody {
                        @for (age, minute) in minutes.iter().enumerate() {
                            tr { th { (age_text(age)) } @for chart in &charts { td { (chart.shown(minute)) } } }
                        }
                    }
                }
            }
        }
    }
}

fn figure(chart: &Chart, minutes: &[Minute], now: &Minute) -> Markup {
    let peak = minutes.iter().filter_map(chart.value).fold(0.0, f64::max);
    let (top, width) = ((chart.top)(peak), minutes.len().max(MINUTES_MIN));
    html! {
        figure {
            figcaption { span { (chart.title) } span { strong { (chart.shown(now)) } span.quiet { " now" } } }
            div.scale aria-hidden="true" { @for value in [top, top / 2.0, 0.0] { span { ((chart.text)(value)) } } }
            svg viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                aria-label={ (chart.title) ", peak " ((chart.text)(peak)) } {
                @for y in [0.0, HEIGHT / 2.0] { line x2=(width) y1=(y) y2=(y) {} }
                @for (age, minute) in minutes.iter().enumerate() {
                    @let bar = (chart.value)(minute).map(|value| (value / top * HEIGHT).round().max(BAR_MIN));
                    @if let Some(height) = bar.or((minute.time_ms == 0).then_some(HEIGHT)) {
                        rect.unknown[bar.is_none()] x=(width - 1 - age) y=(HEIGHT - height) width="0.8" height=(height) {
                            title { (age_text(age)) ": " (chart.shown(minute)) }
                        }
                    }
                }
            }
            div.period aria-hidden="true" { span { (age_text(width)) } span { (age_text(0)) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use repl_testing::assert_contains;

    use super::*;

    /// Returns a node whose minutes have these seconds of measured time and these writes.
    fn node(minutes: &[(u64, u64)]) -> NodeInfo {
        let minute = |&(seconds, writes): &(u64, u64)| {
            let mut minute = Minute {
                time_ms: seconds * 1000,
                ..Minute::default()
            };
            minute.requests.writes.count = writes;
            minute
        };
        NodeInfo {
            last_hour: minutes.iter().map(minute).enumerate().collect(),
            ..NodeInfo::default()
        }
    }

    #[test]
    fn a_switch_keeps_the_rate_although_the_nodes_begin_their_minutes_at_different_times() {
        let former = node(&[(0, 0), (55, 5500), (60, 6000)]);
        let present = node(&[(10, 1000), (59, 5900), (0, 0)]);
        let secondary_of_0_7_0 = node(&[(30, 0), (60, 0), (60, 0)]);
        let page = part(&[former, present, secondary_of_0_7_0]).into_string();
        assert_eq!(page.matches(": 100/s</title>").count(), 3, "{page}");
    }

    #[test]
    fn a_minute_that_no_primary_has_reported_is_unknown_and_an_idle_one_is_zero() {
        let page = part(&[node(&[(5, 0), (0, 0)])]).into_string();
        let expected = [
            "this minute: 0/s",
            "1 min ago: unknown",
            "<strong>unknown",
            "no Primary has reported",
        ];
        assert_contains(&page, &expected);
        assert!(!page.contains("2 min ago") && !page.contains("NaN"));
    }

    #[test]
    fn a_chart_has_a_scale_and_a_period() {
        for (measured, shown) in [(1, 5), (9, 9)] {
            let page = part(&[node(&vec![(60, 3000); measured])]).into_string();
            let expected = [
                "<span>60/s</span><span>30/s</span><span>0/s</span>",
                &format!("<span>{shown} min ago</span><span>this minute"),
                &format!(" x=\"{}\" y=\"17\"", shown - 1),
                "<th>this minute</th><td>50/s</td>",
            ];
            assert_contains(&page, &expected);
        }
        assert_eq!([1.0, 81.0, 191.0].map(rounded_up), [1.0, 100.0, 200.0]);
    }

    #[test]
    fn a_chart_without_a_value_is_left_out() {
        let page = part(&[node(&[(60, 0)])]).into_string();
        assert_eq!(page.matches("<figure>").count(), 2, "{page}");
        assert_eq!(part(&[node(&[(0, 0)])]).into_string(), "");
    }
}
