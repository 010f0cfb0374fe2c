//! Tests the paths to a peer, whether or not they are in use, and reports their state.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use repl_cluster::admin::paths::{PathState, PathStatus, is_named};
use repl_cluster::host::ticks::tick;
use repl_cluster::host::{bounded, durable};
use tokio::sync::Mutex;

use super::link::too_large;
use super::path_probes::Haste;
use super::paths::Outcome;
use super::*;

/// The pause between two tests.
const PERIOD: Duration = Duration::from_secs(5);

/// The addresses that have ever answered. They are kept in a file, so that the alert about a
/// dead cable outlasts a restart.
#[derive(Debug)]
pub(super) struct Proven {
    addresses: RefCell<BTreeSet<SocketAddr>>,
    file: Mutex<PathBuf>,
}

impl Proven {
    pub(super) fn load(node: &Node) -> Self {
        let file = node.data_dir.join("paths.json");
        // Without the file, a lost path is at worst only a notice.
        let bytes = bounded::read(&file).unwrap_or_default();
        Self {
            addresses: RefCell::new(serde_json::from_slice(&bytes).unwrap_or_default()),
            file: Mutex::new(file),
        }
    }
}

impl Peers {
    /// Whether the connection to the peer has several paths. Those are the addresses of the node
    /// that is dialled.
    pub(super) fn has_spare_paths(&self, peer: usize) -> bool {
        let dialled = if self.dials(peer) { peer } else { self.cx.me };
        let config = self.cx.config();
        [peer, dialled]
            .iter()
            .all(|&node| !config.nodes[node].spare_addresses().is_empty())
    }

    /// Returns the state of each path, if there are several, or of a single one that is bad.
    pub(super) fn path_statuses(&self, peer: usize) -> Vec<PathStatus> {
        let (config, link, now) = (self.cx.config(), &self.links[peer], Instant::now());
        let node = &config.nodes[peer];
        let status = |address: SocketAddr| {
            let (state, reason) = link.paths.borrow().state(address, now);
            let in_use = match link.route.get() {
                Some(route) => route.address == address,
                None => {
                    !self.has_spare_paths(peer)
                        || link
                            .ends
                            .get()
                            .is_some_and(|ends| ends.peer == address.ip().to_canonical())
                }
            };
            PathStatus {
                peer: node.name.clone(),
                address: if is_named(address) {
                    node.endpoint()
                } else {
                    address.to_string()
                },
                in_use: in_use && link.up.get(),
                state,
                has_worked: address == node.address
                    && (self.needs_first_paths() || state != PathState::NoAnswer)
                    || self.proven.addresses.borrow().contains(&address),
                reason,
            }
        };
        let is_listed = |path: &PathStatus| self.has_spare_paths(peer) || path.state.is_poor();
        node.addresses().map(status).filter(is_listed).collect()
    }

    /// Whether this node must reach the first address of each peer. A witness need not, because
    /// that may be on a direct cable between the hosts.
    fn needs_first_paths(&self) -> bool {
        self.cx.config().nodes[self.cx.me].role == NodeRole::Data
    }

    /// Adds addresses that have answered, and forgets those that the config no longer has.
    fn note_proven(self: &Rc<Self>, answered: impl Iterator<Item = SocketAddr>) {
        let config = self.cx.config();
        let is_optional = |address: &SocketAddr| {
            config.nodes.iter().any(|node| {
                let spares = node.spare_addresses();
                let is_first = node.address == *address && !spares.is_empty();
                spares.contains(address) || is_first && !self.needs_first_paths()
            })
        };
        let known = self.proven.addresses.take();
        let all = BTreeSet::from_iter(known.iter().copied().chain(answered).filter(is_optional));
        let has_changed = all != known;
        self.proven.addresses.replace(all);
        if has_changed {
            // A disk that hangs must not stop the tests.
            runtime::spawn(Rc::clone(self).save_proven());
        }
    }

    async fn save_proven(self: Rc<Self>) {
        let file = self.proven.file.lock().await;
        let (path, bytes) = (
            file.clone(),
            serde_json::to_vec(&*self.proven.addresses.borrow()),
        );
        let job = move || durable::write_under_lock(&path, &bytes?);
        if let Err(error) | Ok(Err(error)) = self.cx.worker.run(job).await {
            tracing::warn!("cannot write {}: {error}", file.display());
        }
    }
}

/// Tests several paths periodically. A single path is tested for each new connection, and
/// periodically only while that is limited to small packets.
pub(super) async fn monitor(peers: Rc<Peers>, peer: usize) {
    let link = &peers.links[peer];
    loop {
        let route = link.route.get().filter(|_| link.up.get());
        let is_periodic =
            peers.has_spare_paths(peer) || route.is_some_and(|r| peers.is_makeshift(peer, r));
        tokio::select! {
            () = link.test_wanted.notified() => {}
            () = tick(PERIOD), if is_periodic => {}
        }
        let route = link.route.get().filter(|_| link.up.get());
        let is_needed = peers.has_spare_paths(peer)
            || route.is_some_and(|r| !r.address.ip().is_loopback() || peers.is_makeshift(peer, r));
        if is_needed && link.wanted.get() && !peers.cx.is_stopping() {
            test(&peers, peer).await;
        }
    }
}

async fn test(peers: &Rc<Peers>, peer: usize) {
    let (link, config) = (&peers.links[peer], peers.cx.config());
    let (node, connection) = (&config.nodes[peer], link.connection_count.get());
    let addresses = Vec::from_iter(node.addresses());
    let round = peers
        .probe_paths(peer, &addresses, Haste::Test)
        .await
        .outcomes();
    // A change of path during the test shows that some of its results are out of date.
    if link.connection_count.get() != connection {
        return;
    }
    let now = Instant::now();
    let states = || {
        Vec::from_iter(
            addresses
                .iter()
                .map(|&a| link.paths.borrow().state(a, now).0),
        )
    };
    let before = states();
    if link.paths.borrow_mut().record(&round, now) {
        link.test_wanted.notify_one();
    }
    let works = round
        .iter()
        .filter(|(_, outcome)| *outcome == Outcome::Works);
    peers.note_proven(works.map(|(address, _)| *address));
    let after = states();
    // With several paths, the findings are the record.
    match (&before[..], link.paths.borrow().lost_packets(node.address)) {
        ([PathState::SmallPackets], None) => {
            tracing::info!("large packets arrive at {} again", node.name)
        }
        ([PathState::Untested | PathState::Works | PathState::Unstable], Some(bytes)) => {
            tracing::warn!("{}", too_large(bytes, &node.name));
        }
        _ => {}
    }
    if before != after {
        peers.cx.changes.announce();
    }
    link.tested.notify_waiters();
}
