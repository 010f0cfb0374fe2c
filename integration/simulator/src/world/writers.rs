//! The driver's part in write leases: passes calls to the cores, keeps the connections that present
//! a claim, and reports both to the checkers.

use replicator::Replica;
use replicator::event::Event as CoreEvent;
use replicator::types::{AdminId, Time};
use replicator::view::Role;
use replicator::write_lease::{Claim, TakeRefusal, WriterEvent};

use super::cluster::Cluster;
use crate::checks::write_leases;
use crate::model::client::{Outcome, Request};
use crate::model::clock::{MS, SECOND};
use crate::model::events::Event;
use crate::model::ids::volume_id;
use crate::model::memory::SimMemory;
use crate::model::node::NodeEvent;
use crate::model::writers::{Connection, LeaseCall, State, Taking};

/// The time limit of a command that takes or releases a lease.
const COMMAND_NS: u64 = 3 * SECOND;

/// The number of newest claims that the final check presents.
const FINAL_CLAIMS_MAX: usize = 24;

impl Cluster {
    /// Starts to take the lease of a volume, and returns the id of the command.
    pub(crate) fn begin_take(&mut self, node: usize, volume: usize, take_over: bool) -> u64 {
        let taking = if take_over {
            Taking::Over
        } else {
            Taking::IfFree
        };
        self.begin_take_as(node, volume, taking)
    }

    /// Like [`Self::begin_take`], on any terms.
    pub(crate) fn begin_take_as(&mut self, node: usize, volume: usize, taking: Taking) -> u64 {
        let id = self.next_id();
        let call = LeaseCall::Take { id, volume, taking };
        self.post(node, NodeEvent::Lease(call));
        id
    }

    /// Starts to release a lease, and returns the id of the command.
    pub(crate) fn begin_release(&mut self, node: usize, claim: Claim) -> u64 {
        let id = self.next_id();
        self.post(node, NodeEvent::Lease(LeaseCall::Release { id, claim }));
        id
    }

    /// Starts a connection that presents a claim, and returns its id.
    pub(crate) fn begin_open(&mut self, node: usize, volume: usize, claim: Claim) -> u64 {
        let id = self.next_id();
        let state = if self.up(node) {
            State::Opening
        } else {
            State::Closed
        };
        let connection = Connection {
            node,
            volume,
            claim,
            state,
            writer: None,
        };
        self.writers.connections.insert(id, connection);
        self.post(node, NodeEvent::Lease(LeaseCall::Open(id)));
        id
    }

    /// Presents a claim on a new connection, waits for the answer, and returns the connection's id.
    pub(crate) fn open(&mut self, node: usize, volume: usize, claim: Claim) -> u64 {
        let id = self.begin_open(node, volume, claim);
        self.run_until(20 * SECOND, |c| c.writers.state(id) != State::Opening);
        id
    }

    /// Lets the server notice the end of a connection.
    pub(crate) fn close_connection(&mut self, id: u64) {
        let node = self.writers.connections[&id].node;
        self.post(node, NodeEvent::Lease(LeaseCall::Close(id)));
    }

    /// Sends a request on a connection, and returns its id. It reaches the server after `delay`.
    pub(crate) fn send_on(&mut self, connection: u64, mut request: Request, delay: u64) -> u64 {
        request.connection = Some(connection);
        let id = self.open_request(request);
        self.after(delay, Event::Arrival(id));
        id
    }

    /// Passes a request that was in transit to its node, unless it has been dropped.
    pub(super) fn request_arrives(&mut self, id: u64) {
        let Some(node) = self.clients.requests.get(&id).map(|r| r.node) else {
            return;
        };
        if self.up(node) {
            self.post(node, NodeEvent::Client(id));
        } else {
            self.within(node, |c| c.drop_request(id));
        }
    }

    /// Passes one call to a node's core.
    pub(super) fn call_for_lease(
        &mut self,
        node: usize,
        replica: &mut Replica<SimMemory>,
        now: Time,
        call: LeaseCall,
    ) {
        let deadline = now.after(COMMAND_NS);
        match call {
            LeaseCall::Take { id, volume, taking } => {
                let slot = volume_id(volume);
                let is_plain_write = |r: &Request| {
                    (r.node, r.volume, r.connection) == (node, volume, None)
                        && r.submitted
                        && r.is_write()
                };
                let result = if taking != Taking::ForRewind {
                    replica.take_write_lease(
                        now,
                        AdminId(id),
                        slot,
                        taking == Taking::Over,
                        deadline,
                    )
                } else if self.clients.requests.values().any(is_plain_write) {
                    // A rewind begins only on a volume without clients.
                    Err(TakeRefusal::NotServing)
                } else {
                    replica.take_rewind_lease(now, AdminId(id), slot, deadline)
                };
                self.trace(|| format!("{node} receives {call:?}: {result:?}"));
                self.writers.takes.insert(id, result);
                if let Ok(claim) = result {
                    let (n, ids) = (&self.nodes[node], (id, self.last_id));
                    let checker = &mut self.history.write_leases;
                    checker.on_take(n, ids, (volume, claim), taking, self.now);
                    self.undo_tally.rewinds += u64::from(taking == Taking::ForRewind);
                }
            }
            LeaseCall::Release { id, claim } => {
                self.trace(|| format!("{node} receives {call:?}"));
                self.history.write_leases.on_release(claim);
                let id = AdminId(id);
                let command = replicator::io::AdminCommand::ReleaseLease { claim, deadline };
                replica.on_event(now, CoreEvent::Admin { id, command });
            }
            LeaseCall::Open(id) => self.present_claim(replica, now, id),
            LeaseCall::Close(id) => {
                let connection = self.writers.connections.get_mut(&id).expect("known");
                if let Some(writer) = connection.writer {
                    connection.state = State::Closed;
                    replica.on_event(now, CoreEvent::WriterEnded(writer));
                    let checker = &mut self.history.write_leases;
                    checker.on_close(node, connection.volume, id, self.now);
                    self.trace(|| format!("{node} closes connection {id}"));
                }
            }
        }
    }

    fn present_claim(&mut self, replica: &mut Replica<SimMemory>, now: Time, id: u64) {
        let mut connection = self.writers.connections[&id];
        if connection.state != State::Opening {
            return;
        }
        let (node, volume, claim) = (connection.node, connection.volume, connection.claim);
        let checked = replica.check_claim(volume_id(volume), claim);
        let known = self.writers.known.get(&claim);
        let result = known
            .map_or(Ok(()), |known| {
                replica.check_known_record(volume_id(volume), claim, *known)
            })
            .and_then(|()| replica.open_writer(now, volume_id(volume), claim));
        self.trace(|| format!("{node} receives {claim} on connection {id}: {result:?}"));
        assert!(
            !checked.is_err_and(|why| why.is_final()) || result.is_err(),
            "node {node} refuses {claim} for good when it is checked, and then accepts it"
        );
        let checks_timing = self.checks_timing();
        let (n, history) = (&self.nodes[node], &mut self.history);
        match result {
            Ok(writer) => {
                (connection.state, connection.writer) = (State::Open, Some(writer));
                let checker = &mut history.write_leases;
                checker.on_accept(n, (id, &connection), &history.log);
                self.end_earlier_writes(&connection);
            }
            Err(why) => {
                connection.state = State::Refused(why);
                // Only its lease tells a Primary that no newer log has the claim.
                if checks_timing {
                    history.write_leases.on_refusal(n, &connection, why);
                }
            }
        }
        self.writers.connections.insert(id, connection);
    }

    /// Lets the owners learn the committed records that a node reports at the end of a turn.
    pub(super) fn learn_known_records(&mut self, replica: &Replica<SimMemory>) {
        if self.writers.connections.is_empty() {
            return;
        }
        for lease in replica.write_leases().into_iter().flatten() {
            if let Some(record) = lease.known_record(&replica.view()) {
                let known = self.writers.known.entry(lease.claim).or_default();
                *known = record.max(*known);
            }
        }
    }

    /// Tells the oracle that the writes of a connection's predecessors take effect now or never.
    fn end_earlier_writes(&mut self, connection: &Connection) {
        let view = &self.nodes[connection.node].view;
        if view.role != Role::Primary {
            return;
        }
        for request in self.clients.requests.values() {
            let same_export =
                (request.node, request.volume) == (connection.node, connection.volume);
            if same_export && request.connection.is_some() && request.is_write() {
                self.history.oracle.end_by(request.stamp, self.now);
            }
        }
    }

    /// Carries out an event about a node's connections.
    pub(super) fn on_writer_event(&mut self, node: usize, event: WriterEvent) {
        match event {
            WriterEvent::Close(writer) => {
                let id = self.writers.close(node, writer);
                self.trace(|| format!("{node} supersedes connection {id:?}"));
            }
            WriterEvent::Dropped(req) => {
                let request = self.clients.close(req.0, Outcome::Dropped);
                let request = request.expect("the request is open");
                self.trace(|| format!("{node} drops {request:?}"));
                self.operations += 1;
                if request.is_write() {
                    let history = &mut self.history;
                    history.oracle.discard(request.stamp);
                    history.write_leases.on_dropped(&request, &history.batches);
                }
            }
        }
    }

    /// Checks the write leases in the superblock that a node would find after a restart.
    pub(super) fn check_stored_write_leases(&self, node: usize) {
        let n = &self.nodes[node];
        // Until the fork is observed, the superblock may be of a history that has no checkers.
        if let Some(superblock) = n.superblock().filter(|_| !self.writers.takes.is_empty())
            && (!n.forced || n.superblock_is_settled())
        {
            write_leases::check_superblock(n, &superblock, &self.history.log);
        }
    }

    /// Presents the newest claims to an idle Primary, which must accept each or refuse it for good.
    /// The checkers judge the answers.
    pub(super) fn check_claims_are_decided(&mut self, primary: usize) {
        let connections = self.writers.connections.values().rev();
        let mut claims: Vec<(usize, Claim)> = Vec::new();
        for claim in connections.map(|c| (c.volume, c.claim)) {
            if claims.len() < FINAL_CLAIMS_MAX && !claims.contains(&claim) {
                claims.push(claim);
            }
        }
        let limit = self.now + 20 * SECOND;
        for (volume, claim) in claims {
            loop {
                let id = self.open(primary, volume, claim);
                self.close_connection(id);
                let state = self.writers.state(id);
                if !matches!(state, State::Refused(why) if !why.is_final()) {
                    break;
                }
                if self.now >= limit {
                    let view = &self.nodes[primary].view;
                    assert!(
                        !view.serving || !view.quorum || self.is_unrecoverable(),
                        "P7: the Primary {primary} never decides on the claim {claim}: {state:?}"
                    );
                    return;
                }
                self.run_for(200 * MS);
            }
        }
    }
}
