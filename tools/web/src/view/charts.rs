//! Renders the last hour as small bar charts, with one bar for each minute. After a start, the
//! charts cover only the measured time.
//!
//! The nodes' minutes are added up by their age. So a chart continues across a move of the service,
//! and needs no common clock.

use maud::{Markup, html};
use repl_base::ui::status::{latency, number};
use repl_base::ui::top::millis;
use repl_cluster::admin::activity::{MINUTES, Minute, Requests, Tally, per_second};
use repl_cluster::config::size;

use crate::board::NodeInfo;

/// The height of a chart in its own coordinates. A minute is one unit wide.
const HEIGHT: f64 = 100.0;
/// The height of a bar for zero. A minute without a measurement has no bar.
const BAR_MIN: f64 = 2.0;
/// The shortest period of a chart, which limits the width of a bar.
const MINUTES_MIN: usize = 5;

struct Chart {
    title: &'static str,
    /// Combines the nodes' measurements of one minute.
    value: fn(&[Minute]) -> Option<f64>,
    text: fn(f64) -> String,
    /// The value at the top of the chart. Without it, the highest bar sets the scale.
    top: Option<f64>,
}

const CHARTS: [Chart; 4] = [
    Chart {
        title: "Requests",
        value: |nodes| rate(nodes, |tally| tally.count),
        text: |value| format!("{}/s", number(value)),
        top: None,
    },
    Chart {
        title: "Throughput",
        value: |nodes| rate(nodes, |tally| tally.bytes),
        text: |value| format!("{}/s", size::text(value as u64)),
        top: None,
    },
    Chart {
        title: "Write latency",
        value: |nodes| {
            let all = nodes.iter().map(|m| m.requests).reduce(Requests::plus)?;
            all.writes.mean().map(millis)
        },
        text: latency,
        top: None,
    },
    Chart {
        title: "Fullest volume",
        value: |nodes| {
            nodes
                .iter()
                .filter_map(|m| m.used_percent)
                .max()
                .map(f64::from)
        },
        text: |value| format!("{value}%"),
        top: Some(100.0),
    },
];

fn rate(nodes: &[Minute], amount: fn(Tally) -> u64) -> Option<f64> {
    let of = |m: &Minute| per_second(amount(m.requests.reads.plus(m.requests.writes)), m.time_ms);
    nodes.iter().map(of).reduce(|a, b| a + b)
}

pub(super) fn part(infos: &[NodeInfo]) -> Markup {
    let minutes = Vec::from_iter((0..MINUTES).map(|age| {
        let nodes = infos.iter().filter_map(|info| info.last_hour.get(age));
        Vec::from_iter(nodes.filter(|minute| minute.time_ms > 0).copied())
    }));
    let Some(oldest) = minutes.iter().rposition(|nodes| !nodes.is_empty()) else {
        return html! {};
    };
    let minutes = &minutes[..MINUTES_MIN.max(oldest + 1)];
    html! {
        h2 { "Disk load " span.count { "last " (minutes.len()) " minutes" } }
        div.charts { @for chart in &CHARTS { (figure(chart, minutes)) } }
    }
}

fn figure(chart: &Chart, minutes: &[Vec<Minute>]) -> Markup {
    let values = Vec::from_iter(minutes.iter().map(|nodes| (chart.value)(nodes)));
    let peak = values.iter().flatten().copied().reduce(f64::max);
    let top = chart.top.or(peak).filter(|top| *top > 0.0).unwrap_or(1.0);
    let text = |value: Option<f64>| value.map_or_else(|| "–".to_owned(), chart.text);
    html! {
        figure {
            figcaption { span { (chart.title) } strong { (text(values[0])) } }
            svg viewBox={ "0 0 " (values.len()) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                aria-label={ (chart.title) ", peak " (text(peak)) } {
                @for (age, value) in values.iter().enumerate() {
                    @if let Some(value) = *value {
                        @let height = (value / top * HEIGHT).round().max(BAR_MIN);
                        rect x=(values.len() - 1 - age) y=(HEIGHT - height) width="0.8" height=(height) {
                            title { (age) " min ago: " (text(Some(value))) }
                        }
                    }
                }
            }
            p.quiet { span { "peak " (text(peak)) } span { "now" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_continues_across_a_move() {
        let node = |counts: &[u64]| {
            let minute = |count: &u64| {
                let mut minute = Minute {
                    time_ms: 60_000,
                    ..Minute::default()
                };
                minute.requests.writes.count = *count;
                minute
            };
            NodeInfo {
                last_hour: counts.iter().map(minute).collect(),
                ..NodeInfo::default()
            }
        };
        let page = part(&[node(&[0, 60, 240]), node(&[60, 60])]).into_string();
        for (age, height, rate) in [(0, 25, 1), (1, 50, 2), (2, 100, 4)] {
            let bar = format!("height=\"{height}\"><title>{age} min ago: {rate}/s");
            assert!(page.contains(&bar), "{page}");
        }
        for (measured, shown) in [(1, 5), (9, 9), (61, 60)] {
            let page = part(&[node(&vec![1; measured])]).into_string();
            let (title, newest) = (
                format!("last {shown} minutes"),
                format!(" x=\"{}\"", shown - 1),
            );
            repl_testing::assert_contains(&page, &[&title, &newest, &format!("0 0 {shown} 100")]);
        }
        assert!(!page.contains("3 min ago") && !page.contains("NaN"));
        assert_eq!(part(&[node(&[])]).into_string(), "");
    }
}
