//! The state of the connection to a peer, as a value for the parts that only read it.

use repl_cluster::admin::paths::PathStatus;
use repl_cluster::host::send_queues::SocketId;

/// The control thread's knowledge of one peer at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct LinkState {
    /// Whether the data thread has a connection to the peer.
    pub(crate) is_up: bool,
    /// The number of connections that were handed to the data thread.
    pub(crate) connection_count: u64,
    /// The socket of the latest connection.
    pub(crate) socket: Option<SocketId>,
    /// Whether the connection is encrypted; `None` without a connection.
    pub(crate) is_encrypted: Option<bool>,
    /// The digest of the config in the peer's latest hello.
    pub(crate) digest: Option<[u8; 16]>,
    /// Whether the peer is neither dialled nor accepted.
    pub(crate) stands_alone: bool,
    /// The reason and the remedy, in case the peer is StandAlone.
    pub(crate) standalone_reason: String,
    /// The latest reason why there is no connection.
    pub(crate) reason: Option<String>,
    /// Set while that reason is a wrong address in this node's config.
    pub(crate) wrong_address: Option<String>,
    /// A warning about lost large packets, or about a different config.
    pub(crate) notice: Option<String>,
    /// The paths to the peer, if there are several, or a single one that is bad.
    pub(crate) paths: Vec<PathStatus>,
}
