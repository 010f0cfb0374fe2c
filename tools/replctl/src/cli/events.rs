//! `replctl events`: follows this node's changes, or prints the history of one node or of all.

use std::io::IsTerminal;
use std::time::{Duration, SystemTime};

use clap::{ArgGroup, Args};
use repl_base::Failure;
use repl_base::nodes::events::{self, History};
use repl_base::nodes::ssh::Login;
use repl_base::ui::help::ago;
use repl_base::ui::output::{Reader, print, to_json};
use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::timestamp;
use repl_cluster::config::{Config, Node};
use repl_cluster::node::history;

/// The time that `--all` covers without `--since`.
const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("past").args(["since", "all"]).multiple(true))]
pub(super) struct EventsArgs {
    /// Show this node's history instead, including commands and restarts: 12h, 30min, 2days, or
    /// a UTC time such as 2026-01-31T22:00:00Z
    #[arg(long, value_name = "TIME", value_parser = ago)]
    since: Option<SystemTime>,
    /// Show the history of all hosts in one order, by default for the last day
    #[arg(long)]
    all: bool,
    /// Print the history in sentences, as on the web page [default on a terminal]
    #[arg(long, requires = "past", conflicts_with_all = ["raw", "json"])]
    readable: bool,
    /// Print every recorded change, as KEY:VALUE [default in a pipe]
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl EventsArgs {
    /// Whether the command reads the history, and so needs no running `repld`.
    pub(super) fn is_past(&self) -> bool {
        self.all || self.since.is_some()
    }
}

pub(super) fn run(config: &Config, node: &Node, args: &EventsArgs) -> Result<(), Failure> {
    if !args.is_past() {
        return follow(node, args.json);
    }
    let since = args.since.unwrap_or_else(|| SystemTime::now() - DAY);
    let histories = match args.all {
        true => of_all(config, node)?,
        false => vec![of_own(node)?],
    };
    // A pipe gets the lines that scripts parse.
    if args.readable || !args.raw && !args.json && std::io::stdout().is_terminal() {
        let text = sentences(&histories, since);
        if text.is_empty() {
            let read = histories.iter().filter(|(_, events)| events.is_ok());
            let names = Vec::from_iter(read.map(|(node, _)| node.name.as_str())).join(", ");
            eprintln!("replctl: nothing notable has happened on {names} in that time");
        }
        return print(&text).map(drop);
    }
    let mut text = String::new();
    let mut merged = events::merged(&histories, since);
    if let (false, [(node, Ok(own))]) = (args.all, &histories[..]) {
        // One node's events keep their true order, even if its clock was set back.
        let (since, node) = (timestamp(since), node.name.as_str());
        let recent = own.iter().filter(|event| event.time >= since);
        merged = Vec::from_iter(recent.map(|event| events::NodeEvent { node, event }));
    }
    for entry in merged {
        text += &match (args.json, args.all) {
            (true, true) => to_json(&entry, false)?,
            (true, false) => to_json(entry.event, false)?,
            (false, true) => format!("{}: {}", entry.node, entry.event),
            (false, false) => entry.event.to_string(),
        };
        text.push('\n');
    }
    print(&text).map(drop)
}

fn of_own(node: &Node) -> Result<History<'_>, Failure> {
    let events = history::read_since(node, SystemTime::UNIX_EPOCH).map_err(|error| {
        let (path, name) = (node.events_file(), &node.name);
        failed!(
            "{}: {error}; run this as root, on the host of {name}",
            path.display()
        )
    })?;
    Ok((node, Ok(events)))
}

/// Warns of each history that cannot be read, and fails if that holds for all.
fn of_all<'a>(config: &'a Config, me: &Node) -> Result<Vec<History<'a>>, Failure> {
    let over_ssh = |node| events::over_ssh(&Login::open(config, me, node)?);
    let histories = events::of_all(config, me, over_ssh);
    for (node, events) in &histories {
        if let Err(why) = events {
            let why = repl_base::text::line(why);
            eprintln!(
                "replctl: warning: the events of {} are missing: {why}",
                node.name
            );
        }
    }
    if histories.iter().all(|(_, events)| events.is_err()) {
        bail!(
            "no history can be read; run this as root, on a host of {}",
            config.resource
        );
    }
    Ok(histories)
}

/// Returns the sentences of the web page from `since` on, one on each line.
pub(super) fn sentences(histories: &[History<'_>], since: SystemTime) -> String {
    let (since, mut lines) = (timestamp(since), Vec::new());
    for (node, events) in histories {
        // A sentence depends on the state before it, so the timeline needs the older events too.
        let all = repl_web::timeline::sentences(events.as_deref().unwrap_or_default());
        let recent = all.filter(|(time, _)| *time >= since);
        lines.extend(recent.map(|(time, text)| (time, &node.name, text)));
    }
    if histories.len() > 1 {
        lines.sort_by(|one, other| one.0.cmp(&other.0));
    }
    let line = |(time, node, text): (String, &String, String)| {
        let time = time.split('.').next().unwrap_or_default().replace('T', " ");
        format!("{time} UTC  {node}  {text}\n")
    };
    lines.into_iter().map(line).collect()
}

/// Prints the present state, then every change.
fn follow(node: &Node, json: bool) -> Result<(), Failure> {
    let mut client = Client::connect_to(node)?;
    client.submit(&Request::Events)?;
    loop {
        let line = match client.receive(None)? {
            Response::Event(event) if json => to_json(&event, false)?,
            Response::Event(event) => event.to_string(),
            other => return Err(Failure::of(other)),
        };
        if print(&(line + "\n"))? == Reader::Closed {
            return Ok(());
        }
    }
}
