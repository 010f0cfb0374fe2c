//! The connections that present a claim to a write lease, as a driver keeps them.

use std::collections::BTreeMap;

use replicator::types::RecordId;
use replicator::write_lease::{Claim, ClaimRefusal, TakeRefusal, WriterId};

/// The terms on which a lease is requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Taking {
    IfFree,
    Over,
    ForRewind,
}

/// A call of the core's interface for write leases, which waits for a node's next turn.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseCall {
    /// Takes the lease of a volume, as command `id`.
    Take {
        id: u64,
        volume: usize,
        taking: Taking,
    },
    /// Releases a lease, as command `id`.
    Release { id: u64, claim: Claim },
    /// Presents the claim of the connection with this id.
    Open(u64),
    /// The server notices the end of the connection with this id.
    Close(u64),
}

/// The server's side of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Opening,
    Open,
    Refused(ClaimRefusal),
    Closed,
}

/// One connection of an owner to a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    pub(crate) node: usize,
    pub(crate) volume: usize,
    pub(crate) claim: Claim,
    pub(crate) state: State,
    /// The core's id of the connection. It stays after a close, so that the core itself has to
    /// reject late requests.
    pub(crate) writer: Option<WriterId>,
}

/// All connections with a claim, and the results of all attempts to take a lease.
#[derive(Default)]
pub(crate) struct Writers {
    /// The connections, by id.
    pub(crate) connections: BTreeMap<u64, Connection>,
    /// The immediate result of each attempt, by the id of its command.
    pub(crate) takes: BTreeMap<u64, Result<Claim, TakeRefusal>>,
    /// The newest record that any node has reported for each claim. Every connection names it.
    pub(crate) known: BTreeMap<Claim, RecordId>,
}

impl Writers {
    pub(crate) fn state(&self, connection: u64) -> State {
        self.connections[&connection].state
    }

    /// Returns the number of connections that were refused for good.
    pub(crate) fn refused_for_good(&self) -> u64 {
        let is_final = |c: &&Connection| matches!(c.state, State::Refused(why) if why.is_final());
        self.connections.values().filter(is_final).count() as u64
    }

    /// Closes the connection that the core of `node` names, and returns its id.
    pub(crate) fn close(&mut self, node: usize, writer: WriterId) -> Option<u64> {
        let mut all = self.connections.iter_mut().rev();
        let (&id, connection) = all.find(|(_, c)| (c.node, c.writer) == (node, Some(writer)))?;
        connection.state = State::Closed;
        Some(id)
    }

    /// Closes all connections to a node, whose core has forgotten them.
    pub(crate) fn close_all(&mut self, node: usize) {
        for connection in self.connections.values_mut().filter(|c| c.node == node) {
            if matches!(connection.state, State::Opening | State::Open) {
                connection.state = State::Closed;
            }
            connection.writer = None;
        }
    }
}
