//! Polls the `repld` of every node while a browser shows the page.

use std::sync::Arc;
use std::time::{Duration, Instant};

use repl_base::nodes::queries::NodeLink;
use repl_cluster::admin::activity::Minute;
use repl_cluster::admin::client::Client;
use repl_cluster::admin::feed::Look;
use repl_cluster::admin::protocol::{Request, Response};
use repl_cluster::admin::{Silence, Status};
use repl_cluster::config::Config;

use super::board::Board;

/// The pause between status requests to a node.
const EVERY: Duration = Duration::from_millis(500);
/// The timeout of a request, after which the node is shown as not answering.
const PATIENCE: Duration = Duration::from_secs(2);
/// The pause between requests for the last hour, which is much larger than a status.
const HOUR_EVERY: Duration = Duration::from_secs(5);

/// A connection to a node, with the last hour that it has reported.
#[derive(Default)]
struct Connection {
    link: NodeLink,
    last_hour: Arc<[Minute]>,
    hour_read_at: Option<Instant>,
}

/// Polls one node's status while a browser shows the page. Never returns.
pub(super) async fn follow(board: Arc<Board>, node: usize) {
    let mut connection = None;
    loop {
        board.is_wanted().await;
        let (asked, client) = (Arc::clone(&board), connection.take());
        let answer =
            tokio::task::spawn_blocking(move || ask(&asked.config, asked.me, node, client));
        let disk = match answer.await {
            Ok(Ok((client, report))) => {
                connection = Some(client);
                Ok(Arc::new(report))
            }
            Ok(Err(error)) => Err(error),
            Err(error) => Err(error.to_string().into()),
        };
        board.note(node, |info| {
            info.disk = Some(disk);
            let minutes = connection.as_ref().map(|c| Arc::clone(&c.last_hour));
            info.last_hour = minutes.unwrap_or_default();
        });
        tokio::time::sleep(EVERY).await;
    }
}

/// Requests the status on the existing connection, or on a new connection if that fails.
fn ask(
    config: &Config,
    me: usize,
    node: usize,
    connection: Option<Connection>,
) -> Result<(Connection, Status), Silence> {
    let mut connection = connection.unwrap_or_default();
    let is_due = connection
        .hour_read_at
        .is_none_or(|at| at.elapsed() >= HOUR_EVERY);
    let last_hour = |client: &mut Client, report: &Status| {
        // A node closes the connection after a request that it does not know.
        if !is_due || report.file_systems.is_none() {
            return Ok(None);
        }
        client.submit(&Request::LastHour)?;
        Ok(Some(client.receive(Some(PATIENCE))?))
    };
    let connect = || connect(config, me, node);
    let (report, answer) = connection
        .link
        .ask(connect, Some(Look::Latest), last_hour)?;
    if let Some(Response::LastHour(minutes)) = answer {
        (connection.last_hour, connection.hour_read_at) = (minutes.into(), Some(Instant::now()));
    }
    Ok((connection, report))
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
