//! The reasons why a client gets no answer.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::LineError;

/// Why `repld` did not answer.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Nothing listens on the socket, or it cannot be opened.
    #[error("{}", absent(path, source))]
    Absent {
        /// The path of the socket.
        path: PathBuf,
        /// The error from `connect`.
        source: io::Error,
    },
    /// `repld` runs, but no socket file leads to it.
    #[error(
        "repld is running, but its socket {} is missing: repld is still starting, or the socket was deleted; check the log, and restart repld if this persists",
        .0.display()
    )]
    SocketGone(PathBuf),
    /// A remote node cannot be reached, or a different node answers at its address.
    #[error("{node} cannot be queried at {}{why}", known_address(*address))]
    Remote {
        /// The name of the node.
        node: String,
        /// The node's replication address.
        address: SocketAddr,
        /// The cause and the remedy.
        why: String,
    },
    /// The connection broke.
    #[error("repld closed the connection: {0}; check its log, or try again")]
    Broken(io::Error),
    /// `repld` closed the connection without an answer.
    #[error("repld closed the connection without an answer; check its log")]
    Closed,
    /// `repld` did not answer within this time.
    #[error("repld did not answer within {} s: it is starting, suspended or hung. The command may still take effect; check the log", .0.as_secs())]
    Late(Duration),
    /// The socket from the config belongs to a different node or resource.
    #[error(
        "the repld at {} is node {found_node} of resource {found_resource}, not {node} of {resource}: {}",
        path.display(), remedy(found_resource == resource, node, found_node)
    )]
    OtherNode {
        /// The path of the socket.
        path: PathBuf,
        /// The expected node.
        node: String,
        /// The expected resource.
        resource: String,
        /// The node that answered.
        found_node: String,
        /// The resource that answered.
        found_resource: String,
    },
    /// The answer exceeds the line limit.
    #[error("cannot read repld's answer: {0}")]
    Line(#[from] LineError),
    /// The answer is not a valid response.
    #[error("cannot read repld's answer: {0}; use the same version of replctl and repld")]
    Json(#[from] serde_json::Error),
}

/// For a node with a host name, the cause begins with that name.
fn known_address(address: SocketAddr) -> String {
    match address.ip().is_unspecified() {
        true => String::new(),
        false => format!("{address}: "),
    }
}

fn absent(path: &Path, error: &io::Error) -> String {
    let path = path.display();
    let why = match error.kind() {
        io::ErrorKind::NotFound => "does not exist".to_owned(),
        io::ErrorKind::ConnectionRefused => "refuses connections".to_owned(),
        // `repld` may be running, so do not claim otherwise.
        io::ErrorKind::PermissionDenied => {
            return format!("cannot query repld: permission denied on {path}; run this as root");
        }
        _ => format!("cannot be opened ({error})"),
    };
    format!(
        "repld is not running: {path} {why}; start repld for this node, and if that fails, run replctl check"
    )
}

fn remedy(same_resource: bool, node: &str, found: &str) -> String {
    if same_resource {
        format!("run this on the host of {node}, or pass --node {found} if you mean that node")
    } else {
        "pass its config file with --config, or give each resource its own run_dir".to_owned()
    }
}
