//! The Unix socket on which the other verbs reach the server. The server alone
//! changes the files, so they keep its owner. Each connection has one request and one answer.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use repl_cluster::admin::to_line;
use repl_cluster::witness::enrolment::Enrolment;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::BufReader;
use tokio::net::UnixListener;

use super::registry::Registry;
use super::stream::{ACCEPT_PAUSE, TIMEOUT, read_line, send};
use super::summary::Summary;

/// The socket's name in the directory.
pub(super) const SOCKET: &str = "admin.sock";

/// How long the server may take to answer. It may have to write to a slow disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case")]
pub(super) enum Request {
    /// Answered with the cluster's id, and whether the cluster is new.
    Add {
        enrolment: Enrolment,
    },
    /// Answered with a [`Summary`] of each cluster.
    List,
    Remove {
        id: String,
    },
    /// Answered with the forced node because of which the cluster's vote is withheld, or null.
    ForcedNode {
        id: String,
    },
    RestoreVote {
        id: String,
    },
    Label {
        id: String,
        label: String,
    },
}

/// Answers one connection after the other. The socket's mode admits only this user and root.
pub(super) async fn accept(registry: Rc<Registry>, listener: UnixListener) {
    loop {
        let answered = async {
            let mut stream = BufReader::new(listener.accept().await?.0);
            let line = tokio::time::timeout(TIMEOUT, read_line(&mut stream)).await??;
            let answer = match serde_json::from_slice(&line)? {
                Request::Add { enrolment } => serde_json::to_vec(&registry.add(enrolment).await),
                Request::Remove { id } => serde_json::to_vec(&registry.remove(id).await),
                Request::ForcedNode { id } => {
                    serde_json::to_vec(&registry.served(&id).map(|c| c.votes().superseded_by))
                }
                Request::RestoreVote { id } => serde_json::to_vec(&match registry.served(&id) {
                    Ok(cluster) => cluster.restore_vote().await,
                    Err(why) => Err(why),
                }),
                Request::Label { id, label } => {
                    serde_json::to_vec(&registry.label(id, label).await)
                }
                Request::List => {
                    let entries = registry.entries().into_iter();
                    let all: Vec<_> = entries
                        .map(|(id, entry)| Summary::of(&registry, id, entry))
                        .collect();
                    serde_json::to_vec(&Ok::<_, String>(all))
                }
            };
            send(&mut stream, &answer?).await
        };
        if let Err(error) = answered.await {
            tracing::warn!("a command was not answered: {error}");
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
    }
}

/// Sends a request to the server of `dir`, and returns its answer.
pub(super) fn call<T: DeserializeOwned>(dir: &Path, request: &Request) -> Result<T, String> {
    let path = dir.join(SOCKET);
    let mut stream = UnixStream::connect(&path).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => "run this as root, or as the user of the server",
            _ => "start the server with `systemctl enable --now repl-witness`, or name its --dir",
        };
        format!(
            "cannot reach the server at {}: {error}; {remedy}",
            path.display()
        )
    })?;
    let mut exchange = || -> io::Result<Result<T, String>> {
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.write_all(&to_line(request).ok_or(io::ErrorKind::FileTooLarge)?)?;
        Ok(serde_json::from_reader(io::BufReader::new(&stream))?)
    };
    exchange().map_err(|error| format!("the server did not answer: {error}; see its log"))?
}
