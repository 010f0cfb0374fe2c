//! Connects to peers and exchanges hellos with them. The socket then goes to the data thread.
//!
//! Of two nodes, the one whose name sorts first dials, but `repl-witness` is always dialled. A new
//! connection from a peer replaces an existing one, because the peer would not dial if the old one
//! still worked. A change of path is such a replacement, so the core knows nothing of paths.
//!
//! A [`Query`] is answered, but starts no replication.
//! Nodes use queries to diagnose connections (`queries`). After a status query, the connection
//! carries the admin protocol ([`repl_cluster::admin::remote`]).

mod accept;
mod bursts;
mod connect;
mod dial;
mod doubts;
mod greeting;
mod link;
mod monitor;
mod pace;
mod path_probes;
mod paths;
mod quality;
mod queries;
mod revive;
#[cfg(test)]
mod tests;
mod traffic;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use data_path::channel::{Stream, ToData};
use data_path::reactor::tcp_info::TcpInfo;
use repl_cluster::admin::hello::{self, Purpose, Query, WrongAddress};
use repl_cluster::admin::path_faults;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::host::send_queues::SocketId;
use repl_cluster::host::waiting::WaitingRoom;
use replicator::io::{AdminCommand, DropReason};
use replicator::types::{Epoch, NODES_MAX, NodeId};
use replicator::wire::hello::{HELLO_BYTES, Hello, HelloError, LEVEL_MIN};
use tokio::sync::Notify;

use self::link::{Ends, Link};
use self::monitor::Proven;
use self::paths::Route;
use crate::control::common::{Context, LinkState, Party, Trust};
use crate::control::packets;
use crate::control::runtime::{self, Socket};

/// The most connections that have not identified themselves yet.
const UNIDENTIFIED_MAX: u32 = 32;
/// How many reasons for refused connections are remembered, so that they are not logged again.
const REFUSALS_MAX: usize = 32;

#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it did not answer within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the connection was closed before the handshake; another program may use this address")]
    HungUp,
    #[error("{}", repl_cluster::admin::next_steps::hello_error(.0))]
    Hello(#[from] HelloError),
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    WrongAddress(#[from] WrongAddress),
    /// The text is the answer to the query, so it must repeat the token.
    #[error("the peer does not ask for replication: {}", .0.refusal.unwrap_or_default())]
    Asked(Box<Hello>),
    #[error("the data thread has ended")]
    NoDataThread,
}

impl PeerError {
    /// Whether the attempt has not reached the peer's process, so that another one costs it nothing.
    fn is_absence(&self) -> bool {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        match self {
            Self::Io(error) => matches!(
                error.kind(),
                ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut
            ),
            other => matches!(other, Self::Timeout(_)),
        }
    }

    fn refused(error: impl ToString) -> Self {
        Self::Refused(error.to_string())
    }
}

/// The connections to the other nodes.
pub(super) struct Peers {
    cx: Rc<Context>,
    trust: Rc<Trust>,
    /// The connection state for each node number, including this node's.
    links: [Link; NODES_MAX],
    proven: Proven,
    unidentified: WaitingRoom,
    /// The recent reasons for refusing unidentified connections, so that each is logged once.
    refusals: RefCell<VecDeque<String>>,
    /// Signalled after the config was reloaded.
    adjusted: Notify,
}

impl Peers {
    pub(super) fn new(cx: &Rc<Context>, trust: &Rc<Trust>) -> Self {
        Self {
            cx: Rc::clone(cx),
            trust: Rc::clone(trust),
            links: Default::default(),
            proven: Proven::load(&cx.node()),
            unidentified: WaitingRoom::new(
                UNIDENTIFIED_MAX,
                "connections to the replication address",
            ),
            refusals: RefCell::default(),
            adjusted: Notify::new(),
        }
    }

    /// Starts the tasks that maintain the connections.
    pub(super) fn start(self: &Rc<Self>) {
        self.follow_addresses();
        for peer in self.cx.config().peers_of(self.cx.me) {
            self.maintain(peer);
        }
        runtime::spawn(queries::compare(Rc::clone(self)));
    }

    fn maintain(self: &Rc<Self>, peer: usize) {
        runtime::spawn(monitor::monitor(Rc::clone(self), peer));
        runtime::spawn(doubts::watch(Rc::clone(self), peer));
        if self.dials(peer) {
            runtime::spawn(dial::dial(Rc::clone(self), peer));
        } else {
            runtime::spawn(queries::diagnose_absence(Rc::clone(self), peer));
        }
    }

    /// Applies the active config, which has just replaced `before`.
    pub(super) fn follow_config(self: &Rc<Self>, before: &Config) {
        for (peer, node) in self.cx.config().nodes.iter().enumerate() {
            match before.nodes.get(peer) {
                None => self.maintain(peer),
                Some(before) if before.gone != node.gone => self.links[peer].reach(!node.gone),
                Some(before) => self.links[peer].follow_first_address(before, node),
            }
        }
        self.follow_addresses();
        self.adjusted.notify_one();
    }

    fn follow_addresses(&self) {
        let (config, mut findings) = (self.cx.config(), Vec::new());
        let me = &config.nodes[self.cx.me];
        for peer in config.peers_of(self.cx.me) {
            let (link, node) = (&self.links[peer], &config.nodes[peer]);
            link.paths.borrow_mut().follow(node.addresses());
            link.test_wanted.notify_one();
            let is_unused = !node.spare_addresses().is_empty() && !self.has_spare_paths(peer);
            if is_unused && [me.role, node.role] == [NodeRole::Data; 2] {
                findings.push(path_faults::one_sided(&me.name, &node.name, &config.file));
            }
        }
        self.cx.findings.set("paths", findings);
    }

    /// Whether the route has only small packets, or an address that the config no longer has.
    fn is_makeshift(&self, peer: usize, route: Route) -> bool {
        let config = self.cx.config();
        route.is_small
            || config.nodes[peer]
                .addresses()
                .all(|known| known != route.address)
    }

    /// Returns the state of the connection to the node with this index.
    pub(super) fn state(&self, peer: usize) -> LinkState {
        let config = self.cx.config();
        LinkState {
            paths: self.path_statuses(peer),
            ..self.links[peer].state(&config.nodes[peer].name, self.cx.digest())
        }
    }

    /// Returns the shortest recent round trip of the connection to the node with this index.
    pub(super) fn round_trip(&self, peer: usize) -> Option<Duration> {
        Some(self.links[peer].tcp_info()?.shortest_round_trip)
    }

    /// Notes the end of the connection that the data thread was `given` as the last.
    pub(super) fn on_down(&self, peer: NodeId, given: u64) {
        // A newer connection may have replaced the one that ended.
        if let Some(link) = self
            .link(peer)
            .filter(|link| link.connection_count.get() == given)
        {
            self.collect_damage(usize::from(peer.0));
            link.down();
        }
    }

    /// Enables or disables connections to a peer.
    pub(super) fn reach(&self, peer: NodeId, wanted: bool) {
        if let Some(link) = self.link(peer) {
            link.reach(wanted);
        }
    }

    /// Disables connections to a peer for a permanent reason.
    pub(super) fn stand_alone(&self, peer: NodeId, why: DropReason) {
        if let Some(link) = self.link(peer) {
            link.stand_alone(why);
        }
    }

    fn link(&self, peer: NodeId) -> Option<&Link> {
        self.links.get(usize::from(peer.0))
    }

    /// Builds a hello with this node's config. The config has already validated the names.
    fn hello(&self, from: &str, to: &str) -> Hello {
        hello::between(&self.cx.config(), from, to)
    }

    /// Builds the hello that a peer's must match. The peer must support the resource's feature
    /// level.
    fn expected(&self, from: &str, to: &str) -> Hello {
        Hello {
            level: self.cx.snapshot().view.level.max(LEVEL_MIN),
            ..self.hello(from, to)
        }
    }

    /// Sets the reason why a peer is not connected. A new reason is logged and wakes status
    /// watchers.
    fn set_reason(&self, peer: usize, reason: Option<String>) {
        let (link, name) = (&self.links[peer], self.name_at(peer));
        if *link.reason.borrow() == reason {
            return;
        }
        link.wrong_address.take();
        if let Some(reason) = &reason {
            tracing::warn!("no connection to {name}: {reason}");
        }
        link.reason.replace(reason);
        self.cx.changes.announce();
    }

    /// Sets the reason from a failure to reach the peer at its address. `more` is appended.
    fn set_failure(&self, peer: usize, error: &PeerError, more: &str) {
        let address = self.cx.config().nodes[peer].endpoint();
        self.set_reason(peer, Some(format!("{address}: {error}{more}")));
        if let PeerError::WrongAddress(wrong) = error {
            let cause = format!("{address}: {}", wrong.cause);
            self.links[peer].wrong_address.replace(Some(cause));
        }
    }

    /// Logs the refusal of an unidentified connection, unless the same reason was logged recently.
    /// Several clients may retry in turn, each with its own reason.
    fn log_refusal(&self, reason: String) {
        let mut refusals = self.refusals.borrow_mut();
        if refusals.contains(&reason) {
            return;
        }
        tracing::warn!("a connection to the replication address was refused: {reason}");
        if refusals.len() == REFUSALS_MAX {
            refusals.pop_front();
        }
        refusals.push_back(reason);
    }

    /// Refuses connections if this node has failed. The core would close each at once, and the
    /// peers would keep reconnecting.
    fn refuse_if_failed(&self) -> Result<(), PeerError> {
        if !self.cx.snapshot().view.failed {
            return Ok(());
        }
        let me = self.cx.node().name;
        Err(PeerError::Refused(format!(
            "{me} has stopped replicating: run `replctl status` on {me}"
        )))
    }

    fn name_at(&self, peer: usize) -> String {
        self.cx.config().nodes[peer].name.clone()
    }

    /// Returns whether this node dials the peer. Otherwise the peer dials.
    fn dials(&self, peer: usize) -> bool {
        let config = self.cx.config();
        let (me, peer) = (&config.nodes[self.cx.me], &config.nodes[peer]);
        peer.runs_repl_witness() || me.name < peer.name
    }

    /// Updates a connected peer's digest and node numbers from a later hello. The peer's process is
    /// the same, so its existing numbers are unchanged.
    fn update_from_hello(&self, peer: usize, hello: &Hello) {
        let link = &self.links[peer];
        let new = self.cx.config().node_list().translate(&hello.nodes);
        let known = link.numbers.get();
        let Some(numbers) = known
            .zip(new)
            .and_then(|(known, new)| known.and_later(&new))
        else {
            return;
        };
        if !link.up.get() {
            return;
        }
        let differed = link.digest.replace(Some(hello.digest)) != Some(hello.digest);
        link.numbers.set(Some(numbers));
        if known != Some(numbers) {
            self.cx.data.send(ToData::PeerKnows {
                peer: NodeId(u8::try_from(peer).expect("at most 8 nodes")),
                level: hello.level,
                numbers,
            });
        }
        if differed {
            self.cx.changes.announce();
        }
    }

    /// Passes on the report from a peer's host that the peer's process of `epoch` has exited.
    fn term_ended(&self, peer: usize, epoch: Epoch) {
        let peer = NodeId(u8::try_from(peer).expect("at most 8 nodes"));
        // The sender of the report does not wait for the result.
        drop(
            self.cx
                .data
                .command(AdminCommand::TermEnded { peer, epoch }),
        );
    }

    /// Hands a peer's connection to the data thread. `hello` is the peer's hello, and `route` is
    /// set if this node has dialled.
    fn hand_over(
        &self,
        peer: usize,
        socket: Socket,
        hello: &Hello,
        route: Option<Route>,
    ) -> Result<(), PeerError> {
        let id = u8::try_from(peer).map_err(|_| PeerError::NoDataThread)?;
        let config = self.cx.config();
        let name = &config.nodes[peer].name;
        let Some(numbers) = config.node_list().translate(&hello.nodes) else {
            let text = format!(
                "the nodes in the config of {name} cannot be matched with those of {}: use the same file on all nodes",
                config.nodes[self.cx.me].name
            );
            return Err(PeerError::Refused(text));
        };
        let party = Party::Peer {
            name: name.clone(),
            dialled: self.dials(peer),
        };
        self.trust
            .admit(&socket, party)
            .map_err(PeerError::Refused)?;
        let (stream, tls) = socket.into_parts().ok_or(PeerError::HungUp)?;
        self.collect_damage(peer);
        let mut way = String::new();
        if let Stream::Tcp(socket) = &stream {
            let (own, other) = (socket.local_addr()?, socket.peer_addr()?);
            let (dialled, address) = if route.is_some() {
                (peer, other)
            } else {
                (self.cx.me, own)
            };
            if config.shares_with_calls(&config.nodes[dialled], address) {
                packets::limit_data_in_flight(socket)?;
            }
            if self.has_spare_paths(peer) {
                way = format!(" at {}", other.ip().to_canonical());
            }
            self.links[peer].ends.set(Some(Ends::of(socket)?));
            self.links[peer].socket.set(SocketId::of(socket));
            // Without a free descriptor, a stuck connection only ends later.
            let is_watched = self.dials(peer) || !other.ip().is_loopback();
            let watched = is_watched.then(|| socket.try_clone().ok());
            self.links[peer].watched.replace(watched.flatten());
        }
        self.links[peer].route.set(route);
        self.links[peer].paths.borrow_mut().note_connected();
        self.expect_bursts(peer);
        self.links[peer].test_wanted.notify_one();
        self.links[peer].encrypted.set(tls.is_some());
        self.links[peer].digest.set(Some(hello.digest));
        self.links[peer].numbers.set(Some(numbers));
        self.links[peer].up.set(true);
        self.links[peer]
            .connection_count
            .set(self.links[peer].connection_count.get() + 1);
        let message = ToData::Peer {
            stream,
            tls,
            peer: NodeId(id),
            level: hello.level,
            numbers,
            leftover: Vec::new(),
        };
        if !self.cx.data.send(message) {
            self.links[peer].up.set(false);
            return Err(PeerError::NoDataThread);
        }
        tracing::info!("connected to {name}{way}");
        self.cx.changes.announce();
        self.links[peer].incoming_error.replace(None);
        self.set_reason(peer, None);
        Ok(())
    }
}
