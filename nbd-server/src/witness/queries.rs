//! Answers a node's requests: the status in the admin protocol, and the renewal of certificates.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

use super::cluster::Cluster;
use super::enrolment::Enrolment;
use super::greeting::{Stream, send};
use super::registry::Registry;
use super::status::report;
use crate::admin::protocol::Response;
use crate::admin::{AdminError, ExitCode, LINE_BYTES_MAX, to_line};

/// The most status connections of one cluster.
pub(super) const READERS_MAX: u32 = 32;
/// How long a connection may be idle between requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often `watch` sends the status.
const WATCH_PERIOD: Duration = Duration::from_millis(500);

/// A request over the network. The first two are those of [`crate::admin::Request`].
#[derive(Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case")]
pub(super) enum WitnessRequest {
    Status,
    Watch,
    /// Replaces the cluster's authorities and the witness's certificates.
    Renew {
        enrolment: String,
    },
}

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
                send_line(stream, &Response::Done { notice: None }).await?;
            }
            _ => {
                let text = "repl-witness only reports its status: run this on a data node";
                return Err(io::Error::other(text));
            }
        }
    }
}

/// Reads a line of at most [`LINE_BYTES_MAX`].
pub(super) async fn read_line(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    let mut limited = stream.take(LINE_BYTES_MAX as u64);
    limited.read_until(b'\n', &mut line).await?;
    match line.pop() {
        Some(b'\n') => Ok(line),
        _ => Err(io::Error::other("a line is too long or incomplete")),
    }
}

async fn send_line(stream: &mut Stream, response: &impl Serialize) -> io::Result<()> {
    send(
        stream,
        &to_line(response).ok_or(io::ErrorKind::InvalidData)?,
    )
    .await
}
