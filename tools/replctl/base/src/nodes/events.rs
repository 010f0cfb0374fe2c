//! The event histories of all nodes, and the entries that a tool adds to its own node's history.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use repl_cluster::admin::client::Client;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{Event, timestamp};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::actor;
use repl_cluster::host::threads::within;
use repl_cluster::node::history;
use serde::Serialize;

use super::queries::ask_each;
use super::ssh::{Login, reason};
use crate::Failure;

/// The time limit for one node's history, whose disk may hang.
const READ_LIMIT: Duration = Duration::from_secs(60);
/// How long a command that has ended waits for its own entry.
const WRITE_LIMIT: Duration = Duration::from_secs(2);

/// A node's whole history, oldest first, or the reason why it cannot be read.
pub type History<'a> = (&'a Node, Result<Vec<Event>, String>);

/// An event with the node that has recorded it.
#[derive(Debug, Serialize)]
pub struct NodeEvent<'a> {
    pub node: &'a str,
    #[serde(flatten)]
    pub event: &'a Event,
}

/// Reads the history of each node that has one. A node whose `repld` does not give it is read by
/// `otherwise`.
pub fn of_all<'a>(
    config: &'a Config,
    me: &Node,
    otherwise: impl Fn(&'a Node) -> Result<Vec<Event>, String>,
) -> Vec<History<'a>> {
    let nodes = config.nodes.iter().filter(|node| !node.runs_repl_witness());
    let answers = ask_each(nodes, |node| match node.name == me.name {
        true => (node, of_file(node)),
        false => (node, of_daemon(config, me, node).map_err(|why| why.line())),
    });
    // One after the other, because ssh may ask for a password.
    let complete = |(node, answer): History<'a>| match answer {
        Err(first) if node.name != me.name => (
            node,
            otherwise(node).map_err(|why| format!("{first}; over ssh: {why}")),
        ),
        answer => (node, answer),
    };
    answers.into_iter().map(complete).collect()
}

fn of_file(node: &Node) -> Result<Vec<Event>, String> {
    let (own, path) = (node.clone(), node.events_file());
    let read = within(READ_LIMIT, move || history::read_since(&own, UNIX_EPOCH));
    let events = read.and_then(|events| events);
    events.map_err(|error| format!("{}: {error}", path.display()))
}

fn of_daemon(config: &Config, me: &Node, node: &Node) -> Result<Vec<Event>, Failure> {
    let (mut client, mut all) = (Client::connect_remote(config, me, node)?, Vec::new());
    for is_rotated in [true, false] {
        let mut next = Some(0);
        while let Some(offset_bytes) = next {
            let request = Request::History {
                is_rotated,
                offset_bytes,
            };
            let part = match client.request(&request)? {
                Response::History(part) => part.map_err(Failure::Failed)?,
                other => return Err(Failure::of(other)),
            };
            all.extend(part.events);
            // Other programs append to a full file, so it can exceed its limit a little.
            let is_ahead = |at: &u64| (offset_bytes + 1..2 * history::FILE_BYTES_MAX).contains(at);
            next = part.next_bytes.filter(is_ahead);
        }
    }
    Ok(all)
}

/// Reads a history with the `replctl` of its host, which needs no running `repld`.
pub fn over_ssh(login: &Login<'_>) -> Result<Vec<Event>, String> {
    let script = login.replctl(&["events", "--json", "--since", &timestamp(UNIX_EPOCH)]);
    let output = login.attempt_within(&script, b"", READ_LIMIT);
    let output = output.map_err(|failure| failure.line())?;
    if !output.status.success() {
        return Err(reason(&output));
    }
    let lines = output.stdout.split(|byte| *byte == b'\n');
    Ok(lines
        .filter_map(|line| serde_json::from_slice(line).ok())
        .collect())
}

/// Returns the events of all histories from `since` on, in the order of their times.
pub fn merged<'a>(histories: &'a [History<'a>], since: SystemTime) -> Vec<NodeEvent<'a>> {
    let (since, mut all) = (timestamp(since), Vec::new());
    for (node, events) in histories {
        let recent = events.iter().flatten().filter(|event| event.time >= since);
        let node = node.name.as_str();
        all.extend(recent.map(|event| NodeEvent { node, event }));
    }
    all.sort_by_key(|entry| &entry.event.time);
    all
}

/// Records who has run a command that acts through the replication addresses, where `repld` learns
/// only the sender's host. The command's result does not depend on the entry.
pub fn keep_command<T>(node: &Node, command: &str, result: &Result<T, Failure>) {
    let outcome = result
        .as_ref()
        .map_or_else(Failure::line, |_| "done".to_owned());
    let (node, command) = (node.clone(), command.to_owned());
    let _ = within(WRITE_LIMIT, move || {
        history::add(
            &node,
            &Event::command(&node.resource, &actor::own(), &command, &outcome),
        )
    });
}
