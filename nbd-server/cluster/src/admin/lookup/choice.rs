//! The local `repld`'s choice among the paths to a node. Only that process tests the paths all the
//! time, so every other connection from this host follows it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::admin::paths::PathStatus;
use crate::admin::protocol::{Request, Response};
use crate::admin::{LINE_BYTES_MAX, to_line};
use crate::config::Node;
use crate::host::threads::lock;
use crate::host::unix;

/// The wait for the local status. A `repld` that hangs must not keep its host from the others.
const TIMEOUT: Duration = Duration::from_millis(250);
/// How long one result serves all connections of this process.
const LIFETIME: Duration = Duration::from_secs(1);

/// The latest result, with the socket that was asked.
static LATEST: Mutex<Option<(PathBuf, Instant, Vec<PathStatus>)>> = Mutex::new(None);

/// The standing of one address, the best first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) is_faulty: bool,
    pub(super) is_unused: bool,
}

/// The rank of each address of one node. `None` stands for its host name. The default prefers no
/// address.
#[derive(Debug, Clone, Default)]
pub struct Choice(pub(super) Vec<(Option<SocketAddr>, Rank)>);

impl Choice {
    /// Asks the `repld` of `from`, which is this host's node. Without an answer, returns the default.
    #[must_use]
    pub fn of(from: &Node, to: &Node) -> Self {
        if to.spare_addresses().is_empty() || from.name == to.name {
            return Self::default();
        }
        let socket = from.admin_socket();
        let mut latest = lock(&LATEST);
        latest.take_if(|(asked, at, _)| *asked != socket || at.elapsed() > LIFETIME);
        let (.., paths) = latest.get_or_insert_with(|| {
            let paths = local_paths(from).unwrap_or_default();
            (socket, Instant::now(), paths)
        });
        let paths = paths.iter().filter(|path| path.peer == to.name);
        Self(Vec::from_iter(paths.map(|path| {
            let rank = Rank {
                is_faulty: path.state.is_fault(),
                is_unused: !path.in_use,
            };
            (path.address.parse().ok(), rank)
        })))
    }

    /// Another port of the same IP address, such as that of the web server, has the same path.
    pub(super) fn rank(&self, address: SocketAddr) -> Rank {
        let find = |matches: &dyn Fn(Option<SocketAddr>) -> bool| {
            self.0.iter().find(|(known, _)| matches(*known))
        };
        let found = find(&|known| known == Some(address))
            .or_else(|| find(&|known| known.is_some_and(|known| known.ip() == address.ip())))
            .or_else(|| find(&|known| known.is_none()));
        found.map_or(
            Rank {
                is_faulty: false,
                is_unused: true,
            },
            |(_, rank)| *rank,
        )
    }

    /// Returns the node's addresses, the best first.
    #[must_use]
    pub fn order(&self, node: &Node) -> Vec<SocketAddr> {
        let mut addresses = Vec::from_iter(node.addresses());
        addresses.sort_by_key(|address| self.rank(*address));
        addresses
    }
}

/// The admin client cannot ask, because it depends on this choice.
fn local_paths(node: &Node) -> Option<Vec<PathStatus>> {
    let mut stream = unix::connect(&node.admin_socket(), Some(TIMEOUT)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(&to_line(&Request::Status)?).ok()?;
    let mut lines = BufReader::new(stream.take(LINE_BYTES_MAX as u64)).lines();
    match serde_json::from_str(&lines.next()?.ok()?).ok()? {
        Response::Status(report) if report.node == node.name => Some(report.paths),
        _ => None,
    }
}
