//! Answers a node's requests: the status in the admin protocol, and the renewal of certificates.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use repl_cluster::admin::protocol::Response;
use repl_cluster::admin::{AdminError, ExitCode, to_line};
use repl_cluster::witness::enrolment::Enrolment;
use repl_cluster::witness::request::WitnessRequest;
use serde::Serialize;
use tokio::io::AsyncBufReadExt;

use super::cluster::{Cluster, READERS_MAX};
use super::registry::Registry;
use super::status::report;
use super::stream::{Stream, read_line, send};

/// How long a connection may be idle between requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often `watch` sends the status.
const WATCH_PERIOD: Duration = Duration::from_millis(500);

/// Counts a status connection for as long as it exists.
struct Reader<'a>(&'a Cluster);

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        self.0.readers.update(|count| count - 1);
    }
}

/// Answers requests until one fails or the connection ends.
pub(super) async fn serve(
    registry: &Rc<Registry>,
    cluster: &Rc<Cluster>,
    stream: &mut Stream,
    is_data_node: bool,
) {
    cluster.readers.update(|count| count + 1);
    let _reader = Reader(cluster);
    if let Err(error) = requests(registry, cluster, stream, is_data_node).await {
        let error = AdminError::new(ExitCode::Failed, error.to_string());
        // The reader may be gone already.
        let _ = send_line(stream, &Response::Error(error)).await;
    }
}

async fn requests(
    registry: &Rc<Registry>,
    cluster: &Rc<Cluster>,
    stream: &mut Stream,
    is_data_node: bool,
) -> io::Result<()> {
    if cluster.readers.get() > READERS_MAX {
        return Err(io::Error::other(
            "too many status connections; close some and try again",
        ));
    }
    let report = || report(registry, cluster).ok_or(io::ErrorKind::NotConnected);
    loop {
        let line = tokio::time::timeout(IDLE_TIMEOUT, read_line(stream)).await??;
        match serde_json::from_slice(&line) {
            Ok(WitnessRequest::Status) => {
                send_line(stream, &Response::Status(report()?.into())).await?;
            }
            Ok(WitnessRequest::Watch) => loop {
                send_line(stream, &Response::Status(report()?.into())).await?;
                if tokio::time::timeout(WATCH_PERIOD, stream.fill_buf())
                    .await
                    .is_ok()
                {
                    return Ok(());
                }
            },
            Ok(WitnessRequest::Renew { enrolment }) if is_data_node => {
                let new = Enrolment::parse(enrolment.as_bytes()).map_err(io::Error::other)?;
                let renewed = registry.renew(Rc::clone(cluster), new).await;
                let _withdrawal = renewed.map_err(io::Error::other)?;
                send_line(stream, &Response::DONE).await?;
            }
            _ => {
                let text = "repl-witness only reports its status: run this on a data node";
                return Err(io::Error::other(text));
            }
        }
    }
}

async fn send_line(stream: &mut Stream, response: &impl Serialize) -> io::Result<()> {
    send(
        stream,
        &to_line(response).ok_or(io::ErrorKind::InvalidData)?,
    )
    .await
}
