//! `replctl top`: reads the counters of all nodes at intervals, and prints their differences.

use std::io::IsTerminal;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use repl_base::Failure;
use repl_base::nodes::queries::{NodeLink, Reply, ReplyWith, ask_each, connect, judge};
use repl_base::ui::output::Reader;
use repl_base::ui::status;
use repl_base::ui::top::{Measured, Top};
use repl_cluster::admin::activity::Counters;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::feed::Look;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{Judgement, Silence, Status, timestamp};
use repl_cluster::config::{Config, Node};
use serde::Serialize;

use super::all::require_an_answer;
use super::requests::Screen;

/// The pause before a silent node is asked again. Each attempt can delay the screen by seconds.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct TopArgs {
    /// The time that each screen covers
    #[arg(long, value_name = "SECS", default_value_t = 1,
          value_parser = clap::value_parser!(u64).range(1..=3600))]
    interval: u64,
    /// Exit after this many screens; 0 never exits [default: 0 on a terminal, 1 in a pipe or with
    /// --json]
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Print JSON, one line for each screen
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct TopJson<'a> {
    resource: &'a str,
    time: String,
    verdict: &'a Judgement,
    #[serde(flatten)]
    top: &'a Top,
}

/// A node's report and counters. `repl-witness` has no counters.
type Reading = ReplyWith<Option<Counters>>;

/// The connection to one node.
#[derive(Default)]
struct Source {
    link: NodeLink,
    /// The last failure, and the time of the next attempt.
    silence: Option<(Silence, Instant)>,
}

impl Source {
    fn read(&mut self, config: &Config, here: &Node, to: &Node) -> Reading {
        if let Some((why, _)) = self.silence.as_ref().filter(|(_, at)| Instant::now() < *at) {
            return Err(why.clone());
        }
        let connect = || connect(config, here, to);
        let reading = self.link.ask(connect, Some(Look::Latest), counters);
        reading.inspect_err(|why| {
            self.silence = Some((why.clone(), Instant::now() + RETRY_PAUSE));
        })
    }
}

fn counters(client: &mut Client, report: &Status) -> Result<Option<Counters>, Silence> {
    if report.file_systems.is_some()
        && let Response::Counters(counters) = client.request(&Request::Counters)?
    {
        return Ok(Some(counters));
    }
    Ok(None)
}

fn read_all(config: &Config, here: &Node, sources: &mut [Source]) -> Vec<Reading> {
    let pairs = sources.iter_mut().zip(&config.nodes);
    ask_each(pairs, |(source, to)| source.read(config, here, to))
}

fn replies(readings: &[Reading]) -> Vec<Reply> {
    readings
        .iter()
        .cloned()
        .map(|reading| Ok(reading?.0))
        .collect()
}

fn measured<'a>((before, now): (&Reading, &'a Reading)) -> Measured<'a> {
    let (report, counters) = now.as_ref().map_err(|silence| silence.why.clone())?;
    let name = &report.node;
    match (before, counters) {
        (_, None) => Err(format!("{name} has no counters")),
        (Ok((earlier, Some(before))), Some(now)) if earlier.started_ms == report.started_ms => {
            Ok((report, now.since(before)))
        }
        _ => Err(format!("{name} has just begun to answer")),
    }
}

/// Runs the command on the host of `here`.
pub(super) fn run(config: &Config, here: &Node, args: &TopArgs) -> Result<(), Failure> {
    let screen = Screen::new(args.json);
    let is_live = std::io::stdout().is_terminal() && !args.json;
    let count = args.count.unwrap_or((!is_live).into());
    let mut sources = Vec::from_iter(config.nodes.iter().map(|_| Source::default()));
    let mut before = read_all(config, here, &mut sources);
    require_an_answer(config, &replies(&before))?;
    for shown in 1_u64.. {
        std::thread::sleep(Duration::from_secs(args.interval));
        let now = read_all(config, here, &mut sources);
        let top = &Top::new(
            config,
            &Vec::from_iter(before.iter().zip(&now).map(measured)),
        );
        let (resource, verdict) = (&config.resource, &judge(config, &replies(&now)));
        let text = if args.json {
            let time = timestamp(SystemTime::now());
            screen.json(
                &TopJson {
                    resource,
                    time,
                    verdict,
                    top,
                },
                true,
            )?
        } else {
            status::top(resource, verdict, top, screen.colour)
        };
        if screen.redraw(&text)? == Reader::Closed || shown == count {
            break;
        }
        before = now;
    }
    Ok(())
}
