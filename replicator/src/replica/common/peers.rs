//! The table of peers, and sending frames to them.

use arrayvec::ArrayVec;

use super::peer::Peer;
use super::text::joined;
use crate::config::ReplicaConfig;
use crate::env::Env;
use crate::io::Output;
use crate::memory::Memory;
use crate::types::*;
use crate::view::Sentence;
use crate::wire::frame::{Frame, Report};

/// The longest pause between two frames to a peer. A peer whose config differs may have the
/// shortest possible lease, 200 ms, and closes a connection that is silent for three leases.
pub(super) const PING_NS_MAX: u64 = 500_000_000;

fn ping_ns(config: &ReplicaConfig) -> u64 {
    (config.lease_ns() / 2).min(PING_NS_MAX)
}

/// The other nodes of the config file, ordered by node number.
///
/// An excluded peer, such as one of another history, stays connected but is *ignored*. Only the
/// methods with "any" in their name find its connection.
#[derive(Debug, Default)]
pub(crate) struct Peers(Vec<Peer>);

impl Peers {
    /// Adds the nodes of the config that the table lacks.
    pub(crate) fn add_configured<M: Memory>(&mut self, env: &Env<M>) {
        for node in env.nodes() {
            if node != env.me() && self.get(node).is_none() {
                self.0.push(Peer::new(node));
            }
        }
        self.0.sort_by_key(Peer::node);
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.0.retain(|p| p.node() != node);
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Peer> {
        self.0.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> std::slice::IterMut<'_, Peer> {
        self.0.iter_mut()
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.iter().find(|p| p.node() == node)
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.iter_mut().find(|p| p.node() == node)
    }

    #[inline]
    pub(crate) fn on(&self, conn: ConnId) -> Option<&Peer> {
        self.iter().find(|p| p.conn() == Some(conn))
    }

    #[inline]
    pub(crate) fn on_mut(&mut self, conn: ConnId) -> Option<&mut Peer> {
        self.iter_mut().find(|p| p.conn() == Some(conn))
    }

    #[inline]
    pub(crate) fn on_any_mut(&mut self, conn: ConnId) -> Option<&mut Peer> {
        self.iter_mut().find(|p| p.any_conn() == Some(conn))
    }

    /// The connected peer that has reported this incarnation.
    #[inline]
    pub(crate) fn with_incarnation(&self, incarnation: Incarnation) -> Option<&Peer> {
        self.iter().find(|p| p.incarnation() == Some(incarnation))
    }

    pub(crate) fn node_on(&self, conn: ConnId) -> Option<NodeId> {
        self.on(conn).map(Peer::node)
    }

    pub(crate) fn conn_to(&self, node: NodeId) -> Option<ConnId> {
        self.get(node)?.conn()
    }

    pub(crate) fn report_of(&self, node: NodeId) -> Option<&Report> {
        self.get(node)?.report()
    }

    /// The latest report of each connected peer.
    pub(crate) fn reports(&self) -> impl Iterator<Item = &Report> {
        self.iter().filter_map(Peer::report)
    }

    /// A copy of the list of connections, so that the caller can change peers while it iterates.
    pub(crate) fn conns(&self) -> ArrayVec<ConnId, NODES_MAX> {
        self.iter().filter_map(Peer::conn).collect()
    }

    /// Like [`Self::conns`], including the connections of ignored peers.
    pub(crate) fn any_conns(&self) -> ArrayVec<ConnId, NODES_MAX> {
        self.iter().filter_map(Peer::any_conn).collect()
    }

    /// Whether a forced promotion has separated any peer's history from this node's.
    pub(crate) fn include_other_history(&self) -> bool {
        self.iter().any(Peer::has_other_history)
    }

    /// Sends a frame. Does nothing if the connection is gone.
    pub(crate) fn send<M: Memory>(&mut self, env: &mut Env<M>, conn: ConnId, frame: Frame) {
        self.send_with(env, conn, frame, None);
    }

    /// Sends a frame, followed by `batch` if there is one.
    pub(crate) fn send_with<M: Memory>(
        &mut self,
        env: &mut Env<M>,
        conn: ConnId,
        frame: Frame,
        batch: Option<M::Buffer>,
    ) {
        let Some(peer) = self.on_mut(conn) else {
            return;
        };
        debug_assert!(
            batch.is_none() || !env.config().is_witness(peer.node()),
            "a witness gets no data"
        );
        peer.on_send(env.now(), batch.is_some());
        env.put(Output::Send { conn, frame, batch });
    }

    pub(crate) fn broadcast<M: Memory>(&mut self, env: &mut Env<M>, frame: &Frame) {
        for conn in self.conns() {
            self.send(env, conn, frame.clone());
        }
    }

    /// Pings idle connections. Stops at the first connection that has timed out and returns it; the
    /// caller must close it and call again.
    pub(crate) fn poll_keepalive<M: Memory>(&mut self, env: &mut Env<M>) -> Option<ConnId> {
        let (now, silence_ns, ping_ns) =
            (env.now(), env.config().silence_ns(), ping_ns(env.config()));
        for peer in self.iter_mut() {
            let Some(connection) = peer.connection() else {
                continue;
            };
            let conn = connection.conn;
            if now.since(connection.received_at) >= silence_ns {
                let name = env.name(peer.node());
                env.warn(format!("{name} timed out: connection closed"));
                return Some(conn);
            }
            if now.since(connection.sent_at) >= ping_ns {
                peer.on_send(now, false);
                let (frame, batch) = (Frame::Ping, None);
                env.put(Output::Send { conn, frame, batch });
            }
        }
        None
    }

    /// When the next ping or connection timeout is due.
    #[inline]
    pub(crate) fn keepalive_deadline(&self, config: &ReplicaConfig) -> Option<Time> {
        let (silence_ns, ping_ns) = (config.silence_ns(), ping_ns(config));
        let connections = self.iter().filter_map(Peer::connection);
        connections
            .map(|c| {
                c.received_at
                    .after(silence_ns)
                    .min(c.sent_at.after(ping_ns))
            })
            .min()
    }

    /// The names of the peers that match `filter`, separated by commas.
    pub(crate) fn names<M: Memory>(
        &self,
        env: &Env<M>,
        filter: impl Fn(&Peer) -> bool,
    ) -> Sentence {
        joined(
            self.iter()
                .filter(|p| filter(p))
                .map(|p| env.name(p.node())),
            ", ",
        )
    }

    /// A suffix for a message that names the disconnected peers. Empty if all are connected.
    pub(crate) fn disconnected_suffix<M: Memory>(&self, env: &Env<M>) -> Sentence {
        let names = self.names(env, |p| !p.is_connected());
        if names.is_empty() {
            names
        } else {
            Sentence::new(format_args!(" (not connected: {names})"))
        }
    }
}
