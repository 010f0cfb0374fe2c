//! Asks the `repld` of other nodes, or of this one, about their points.

use repl_base::nodes::queries::{ask_each, other_hosts};
use repl_cluster::admin::Silence;
use repl_cluster::admin::client::{Client, ClientError};
use repl_cluster::admin::points::{Closest, Offer, READ_TIMEOUT, Wanted};
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::config::{Config, Node, NodeRole};

/// Returns the names of the other nodes that answer, and have the point.
pub fn holders(config: &Config, me: &Node, wanted: &Wanted) -> Vec<String> {
    let request = Request::HasPoint {
        wanted: wanted.clone(),
    };
    let names = ask_each(other_hosts(config, me), |node| {
        let has = ask(config, me, node, &request) == Ok(Response::HasPoint(true));
        has.then(|| node.name.clone())
    });
    names.into_iter().flatten().collect()
}

/// Returns the other node whose last point before a time is the newest, and that point.
pub(crate) fn closest(config: &Config, me: &Node, before_ms: u64) -> Option<(String, Closest)> {
    let request = Request::ClosestPoint { before_ms };
    let found = ask_each(other_hosts(config, me), |node| {
        match ask(config, me, node, &request) {
            Ok(Response::ClosestPoint(point)) => Some((node.name.clone(), point?)),
            _ => None,
        }
    });
    found
        .into_iter()
        .flatten()
        .rev()
        .max_by_key(|(_, point)| point.seq)
}

/// Returns the summary of a node's points.
pub fn offer(config: &Config, me: &Node, node: &Node) -> Result<Offer, Silence> {
    if node.role == NodeRole::Witness {
        return Ok(Offer::Witness);
    }
    match ask(config, me, node, &Request::Points)? {
        Response::Points(offer) => Ok(offer),
        Response::Error(error) => Err(error.message.into()),
        _ => Err(ClientError::Closed.into()),
    }
}

fn ask(config: &Config, me: &Node, node: &Node, request: &Request) -> Result<Response, Silence> {
    let mut client = if node.name == me.name {
        Client::connect_to(node)?
    } else {
        Client::query_remote(config, me, node)?
    };
    client.submit(request)?;
    Ok(client.receive(Some(2 * READ_TIMEOUT))?)
}
