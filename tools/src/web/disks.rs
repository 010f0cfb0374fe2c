//! Polls the `repld` of every node for its status while a browser shows the page.

use std::sync::Arc;
use std::time::Duration;

use nbd_server::admin::Report;
use nbd_server::admin::client::{Client, ClientError};
use nbd_server::admin::remote::OLDER_PAUSE;
use nbd_server::config::Config;
use nbd_server::internal::admin::{Request, Response, Silence, SilenceKind};

use super::board::Board;

/// The pause between status requests to a node.
const EVERY: Duration = Duration::from_millis(500);
/// The timeout of a status request, after which the node is shown as not answering.
const PATIENCE: Duration = Duration::from_secs(2);

/// Polls one node's status while a browser shows the page. Never returns.
pub(super) async fn follow(board: Arc<Board>, node: usize) {
    let mut connection = None;
    loop {
        board.is_wanted().await;
        let (asked, client) = (Arc::clone(&board), connection.take());
        let answer =
            tokio::task::spawn_blocking(move || ask(&asked.config, asked.me, node, client));
        let mut pause = EVERY;
        let disk = match answer.await {
            Ok(Ok((client, report))) => {
                connection = Some(client);
                Ok(Arc::new(report))
            }
            Ok(Err(error)) => {
                if error.kind == SilenceKind::Older {
                    pause = OLDER_PAUSE;
                }
                Err(error)
            }
            Err(error) => Err(error.to_string().into()),
        };
        board.note(node, |info| info.disk = Some(disk));
        tokio::time::sleep(pause).await;
    }
}

/// Requests the status on the existing connection, or on a new connection if that fails.
fn ask(
    config: &Config,
    me: usize,
    node: usize,
    client: Option<Client>,
) -> Result<(Client, Report), Silence> {
    if let Some(client) = client
        && let Ok(answer) = status(client)
    {
        return Ok(answer);
    }
    Ok(status(connect(config, me, node)?)?)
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

fn status(mut client: Client) -> Result<(Client, Report), ClientError> {
    client.submit(&Request::Status)?;
    match client.receive(Some(PATIENCE))? {
        Response::Status(status) => Ok((client, *status)),
        _ => Err(ClientError::Closed),
    }
}
