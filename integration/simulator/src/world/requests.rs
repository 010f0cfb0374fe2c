//! Sends client requests, and checks their replies.

use std::ops::Range;

use replicator::Replica;
use replicator::io::{Answer, ClientError};
use replicator::memory::Buffer;
use replicator::types::Time;

use super::cluster::Cluster;
use crate::checks::{blocks, limits, write_order};
use crate::model::block::Block;
use crate::model::client::{Kind, Mapped, Outcome, Request};
use crate::model::clock::{MS, SECOND, US};
use crate::model::content::UNITS_PER_BLOCK;
use crate::model::disks::STORES;
use crate::model::events::Event;
use crate::model::memory::{SimBuffer, SimMemory};
use crate::model::node::NodeEvent;
use crate::model::submit::{Submission, submit};
use crate::model::writers::State;

impl Cluster {
    /// Starts clients that send requests until they are stopped.
    pub(crate) fn start_clients(&mut self, count: usize, depth: usize, pause: u64) {
        for i in 0..count {
            let client = self
                .clients
                .add(i % self.options.volumes.len(), depth, pause);
            self.after(MS, Event::Tick(client));
        }
    }

    /// Starts a database. Its writers begin one by one, and after a failure they begin again.
    pub(crate) fn start_database(&mut self, writers: usize) {
        let client = self.clients.add_database(0, writers, 10 * MS);
        self.after(MS, Event::Tick(client));
    }

    pub(crate) fn stop_clients(&mut self) {
        self.clients.stop_all();
        self.stop_owners();
    }

    /// Lets a client send its next request, and schedules its next tick.
    pub(super) fn tick(&mut self, client: usize) {
        let Some(pause) = self.clients.next_pause(client, &mut self.rng.clients) else {
            return;
        };
        self.after(pause, Event::Tick(client));
        self.send_next_request(client);
    }

    pub(super) fn send_next_request(&mut self, client: usize) {
        let open = self.nodes.iter().filter(|n| n.is_up() && n.accepting);
        let open: Vec<usize> = open.map(|n| n.index).collect();
        let blocks_at = |node: usize, volume| self.nodes[node].blocks(volume);
        let rng = &mut self.rng.clients;
        if let Some(request) = self
            .clients
            .next_request(client, &open, blocks_at, self.now, rng)
        {
            self.send_request(request);
        }
    }

    fn send_request(&mut self, request: Request) -> u64 {
        let node = request.node;
        let id = self.open_request(request);
        self.post(node, NodeEvent::Client(id));
        id
    }

    /// Records that a client sends a request, and returns its id.
    pub(super) fn open_request(&mut self, mut request: Request) -> u64 {
        let (id, node, now) = (self.next_id(), request.node, self.now);
        request.asked = now;
        if request.is_write() {
            let zero = matches!(request.kind, Kind::Zero { .. });
            let (volume, units) = (request.volume, request.units.clone());
            request.stamp = self.within(node, |c| {
                c.history.oracle.begin_write(volume, units, zero, now)
            });
        }
        self.clients.open(id, request);
        id
    }

    /// Passes a request to a core, or defers it until the core has capacity.
    pub(super) fn submit_request(
        &mut self,
        node: usize,
        replica: &mut Replica<SimMemory>,
        now: Time,
        id: u64,
    ) {
        let Some(request) = self.clients.requests.get_mut(&id) else {
            return;
        };
        let connection = request.connection.map(|id| self.writers.connections[&id]);
        let writer = connection.and_then(|c| c.writer);
        if !self.nodes[node].accepting || connection.is_some() && writer.is_none() {
            return self.drop_request(id);
        }
        match submit(replica, now, id, request, writer) {
            Submission::Accepted if request.is_write() => {
                self.clients.arrivals += 1;
                request.arrival = Some(self.clients.arrivals);
                let claim = connection.map(|c| c.claim);
                self.history.write_leases.on_write(request, claim);
            }
            Submission::Accepted => {}
            Submission::Deferred => self.nodes[node].deferred.push_back(id),
            Submission::Rejected => self.drop_request(id),
        }
    }

    pub(super) fn reply(
        &mut self,
        node: usize,
        id: u64,
        result: Result<Answer<SimBuffer>, ClientError>,
    ) {
        let outcome = if result.is_ok() {
            Outcome::Done
        } else {
            Outcome::Error
        };
        let request = self
            .clients
            .close(id, outcome)
            .expect("the request is open");
        assert_eq!(request.node, node);
        self.operations += 1;
        self.hash.number(self.now);
        self.hash.number(id << 1 | u64::from(result.is_ok()));
        if let Some(client) = request.client.filter(|c| self.clients.returns_at_once(*c))
            && request.is_write()
            && result.is_ok()
        {
            let pause = self.rng.clients.between(10 * US, 120 * US);
            self.after(pause, Event::Return(client));
        }
        match result {
            Ok(answer) => self.check_answer(&request, answer),
            Err(_) => {
                let n = &self.nodes[node];
                if self.checks_timing() && !blocks::excuses_error(&request, &self.nodes, self.calm)
                {
                    limits::check_error_has_reason(n);
                }
                if request.is_write() {
                    self.history.oracle.mark_in_doubt(request.stamp, n.term);
                    self.history.write_leases.on_failed(&request);
                }
            }
        }
    }

    /// Returns whether the promises that rely on leases are checked.
    pub(super) fn checks_timing(&self) -> bool {
        !self.options.loose_clocks && !self.is_unrecoverable()
    }

    /// Checks a Primary's successful reply.
    fn check_answer(&mut self, request: &Request, answer: Answer<SimBuffer>) {
        let (node, checks_timing) = (request.node, self.checks_timing());
        // Only the lease stops the reads of a fenced node, and loose clocks defeat the lease.
        if request.is_write() || checks_timing {
            self.check_unfenced(node, "replies to a client");
        }
        let (n, history) = (&self.nodes[node], &mut self.history);
        if checks_timing {
            history.log.check_reply(node, n.term);
            history.leases.check_reply(n, self.now, &history.log);
        }
        let (volume, asked) = (request.volume, request.asked);
        match (request.kind, answer) {
            (Kind::Flush, Answer::Done) => {
                if checks_timing {
                    self.record_holes(request);
                }
            }
            (Kind::Write { .. } | Kind::Zero { .. }, Answer::Done) => {
                write_order::check_answer(request, self.clients.requests.values());
                history.oracle.acknowledge(request.stamp, self.now);
                // The driver discards the replies to a connection that is closed.
                let is_open = |id| self.writers.state(id) == State::Open;
                let is_ordered = checks_timing && request.connection.is_none_or(is_open);
                history
                    .write_leases
                    .on_acknowledged(n, request, is_ordered, &history.log);
            }
            (
                Kind::Read,
                Answer::Data {
                    buffer,
                    start,
                    length,
                },
            ) => {
                if !history.log.is_unrecoverable() {
                    history
                        .batches
                        .check_read(n, buffer.bytes(), request.blocks().start);
                }
                let bytes = &buffer.bytes()[start..start + length];
                if checks_timing {
                    let read = history.oracle.record_read(
                        volume,
                        request.units.clone(),
                        bytes,
                        asked,
                        self.now,
                    );
                    read.unwrap_or_else(|e| panic!("node {node}: {e}"));
                }
            }
            (kind, _) => panic!("{kind:?} received a reply of another kind"),
        }
    }

    /// Completes the hole map of a flush from the store, and records each hole as a read of zeroes.
    fn record_holes(&mut self, request: &Request) {
        let store = &self.nodes[request.node].disks.stores[request.volume];
        for (block, mapped) in (0..).zip(&request.map) {
            let is_hole = match mapped {
                Mapped::Zeroes => true,
                Mapped::Anything => false,
                Mapped::AsStored => store.block(block).is_none_or(Block::is_zero),
            };
            if is_hole {
                let (oracle, zeroes) = (&mut self.history.oracle, Block::zero());
                let read = oracle.record_read(
                    request.volume,
                    units_of(block, 1),
                    &zeroes,
                    request.asked,
                    self.now,
                );
                read.expect("zeroes are always valid contents");
            }
        }
    }

    /// Ends a request without a reply.
    pub(super) fn drop_request(&mut self, id: u64) {
        let Some(request) = self.clients.close(id, Outcome::Dropped) else {
            return;
        };
        self.operations += 1;
        if request.is_write() && request.submitted {
            self.history
                .oracle
                .mark_in_doubt(request.stamp, self.nodes[request.node].term);
        } else if request.is_write() {
            self.history.oracle.discard(request.stamp);
        }
    }

    /// Disconnects all clients of a node.
    pub(super) fn drop_clients(&mut self, node: usize) {
        let (n, history) = (&mut self.nodes[node], &mut self.history);
        n.accepting = false;
        self.writers.close_all(node);
        history.write_leases.on_clients_dropped(node, self.now);
        for id in self.clients.open_at(node) {
            self.drop_request(id);
        }
    }

    /// Sends a scripted request and returns its id.
    pub(crate) fn request(
        &mut self,
        node: usize,
        kind: Kind,
        volume: usize,
        units: Range<u64>,
    ) -> u64 {
        self.send_request(Request::new(node, kind, volume, units))
    }

    /// Sends a scripted write of complete blocks and returns its id.
    pub(crate) fn write(&mut self, node: usize, volume: usize, block: u64, blocks: u64) -> u64 {
        let owned = blocks >= 16;
        self.request(node, Kind::Write { owned }, volume, units_of(block, blocks))
    }

    /// Sends a scripted read of complete blocks and returns its id.
    pub(crate) fn read(&mut self, node: usize, volume: usize, block: u64, blocks: u64) -> u64 {
        self.request(node, Kind::Read, volume, units_of(block, blocks))
    }

    /// Waits up to `time` nanoseconds for a scripted request to end, and returns its outcome.
    pub(crate) fn outcome(&mut self, id: u64, time: u64) -> Option<Outcome> {
        self.run_until(time, |c| c.clients.outcomes.contains_key(&id));
        self.clients.outcomes.get(&id).copied()
    }

    /// Writes complete blocks and waits for the write to succeed.
    pub(crate) fn must_write(&mut self, node: usize, volume: usize, block: u64, blocks: u64) {
        let id = self.write(node, volume, block, blocks);
        assert_eq!(self.outcome(id, 20 * SECOND), Some(Outcome::Done));
    }

    /// Reads all volumes at a node that serves.
    pub(crate) fn read_all(&mut self, node: usize) {
        for volume in 0..STORES {
            let blocks = self.blocks_at(node, volume);
            for at in (0..blocks).step_by(64) {
                let count = (blocks - at).min(64);
                // One lost block fails the read, possibly before other bad blocks are found.
                if !self.try_read(node, volume, at, count) {
                    (at..at + count).for_each(|block| {
                        self.try_read(node, volume, block, 1);
                    });
                }
            }
        }
    }

    /// Reads blocks and returns whether that succeeded. Only a corrupt block excuses an error.
    fn try_read(&mut self, node: usize, volume: usize, at: u64, count: u64) -> bool {
        let id = self.read(node, volume, at, count);
        let outcome = self.outcome(id, 20 * SECOND);
        let bad = self.nodes[node].is_suspect(volume, at..at + count);
        assert!(
            outcome == Some(Outcome::Done) || bad && outcome == Some(Outcome::Error),
            "a read of volume {volume} from block {at} at node {node}: {outcome:?}"
        );
        outcome == Some(Outcome::Done)
    }
}

fn units_of(block: u64, blocks: u64) -> Range<u64> {
    block * UNITS_PER_BLOCK..(block + blocks) * UNITS_PER_BLOCK
}
