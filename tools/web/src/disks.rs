//! Polls the `repld` of every node while a browser shows the page.

use std::sync::Arc;
use std::time::{Duration, Instant};

use repl_base::nodes::queries::NodeLink;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::feed::Look;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{Role, Silence, Status};
use repl_cluster::config::Config;

use super::board::Board;
use super::load::Load;

/// The pause between status requests to a node.
const EVERY: Duration = Duration::from_millis(500);
/// The timeout of a request, after which the node is shown as not answering.
const PATIENCE: Duration = Duration::from_secs(2);

/// Polls one node's status while a browser shows the page. Never returns.
pub(super) async fn follow(board: Arc<Board>, node: usize) {
    let (mut link, mut load) = (NodeLink::default(), Load::default());
    loop {
        board.is_wanted().await;
        let asked = Arc::clone(&board);
        let work = tokio::task::spawn_blocking(move || {
            let connect = || connect(&asked.config, asked.me, node);
            (ask(&mut link, connect, &mut load), link, load)
        });
        let failed = |why: String| (Err(why.into()), NodeLink::default(), Load::default());
        let disk;
        (disk, link, load) = work.await.unwrap_or_else(|error| failed(error.to_string()));
        board.note(node, |info| {
            info.now = load.now().filter(|_| disk.is_ok());
            info.last_hour = load.last_hour(Instant::now()).collect();
            info.disk = Some(disk.map(Arc::new));
        });
        tokio::time::sleep(EVERY).await;
    }
}

/// Requests the status, and adds the node's measurements to `load`.
fn ask(
    link: &mut NodeLink,
    connect: impl Fn() -> Result<Client, Silence>,
    load: &mut Load,
) -> Result<Status, Silence> {
    let is_hour_due = load.is_hour_due(Instant::now());
    let measurements = |client: &mut Client, report: &Status| {
        let mut ask_if = |is_wanted: bool, request| -> Result<_, Silence> {
            // A node closes the connection after a request that it does not know.
            if !is_wanted || report.file_systems.is_none() {
                return Ok(None);
            }
            client.submit(&request)?;
            Ok(Some(client.receive(Some(PATIENCE))?))
        };
        let counters = ask_if(report.role == Role::Primary, Request::Counters)?;
        Ok((counters, ask_if(is_hour_due, Request::LastHour)?))
    };
    let (report, (counters, hour)) = link.ask(connect, Some(Look::Latest), measurements)?;
    let counters = match counters {
        Some(Response::Counters(counters)) => Some(counters),
        _ => None,
    };
    load.add_sample(report.started_ms, counters);
    if let Some(Response::LastHour(minutes)) = hour {
        load.add_hour(report.started_ms, minutes, Instant::now());
    }
    Ok(report)
}

/// Connects to the local `repld` through its admin socket, or to a remote `repld` at its
/// replication address.
fn connect(config: &Config, me: usize, node: usize) -> Result<Client, Silence> {
    let (from, to) = (&config.nodes[me], &config.nodes[node]);
    if node == me {
        return Ok(Client::connect_to(to)?);
    }
    Client::query_remote(config, from, to)
}
