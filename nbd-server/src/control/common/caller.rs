//! The sender of a request, for the event history.

use std::time::Duration;

use data_path::channel::Stream;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use repl_cluster::host::actor;
use repl_cluster::host::threads::spawn_awaited;

/// How long the answer to a command waits for the name of its sender.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub(crate) enum Caller {
    /// A process on this host.
    Process { pid: i32, uid: u32 },
    /// A tool on the host of this node, over the replication address.
    Node(String),
    /// A sender without a connection, or without credentials.
    Named(&'static str),
}

impl Caller {
    pub(crate) fn on(stream: &Stream) -> Self {
        let credentials = match stream {
            Stream::Unix(stream) => getsockopt(stream, PeerCredentials).ok(),
            Stream::Tcp(_) => None,
        };
        credentials.map_or(Self::Named("unknown"), |peer| Self::Process {
            pid: peer.pid(),
            uid: peer.uid(),
        })
    }

    /// Returns a name that needs no lookup.
    pub(crate) fn short_name(&self) -> String {
        match self {
            Self::Process { uid, .. } => format!("uid {uid}"),
            Self::Node(name) => format!("replctl on {name}"),
            Self::Named(name) => (*name).to_owned(),
        }
    }

    /// Returns the person or the unit, and the program. The process must still run.
    pub(crate) async fn name(&self) -> String {
        // The lookup has its own thread, so that a promotion does not wait behind the checks.
        if let Self::Process { pid, uid } = *self
            && let Ok(lookup) = spawn_awaited("caller", move || actor::of(pid, uid))
            && let Ok(Ok(name)) = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await
        {
            return name;
        }
        self.short_name()
    }
}
