//! The state of a cluster, and its event queue.

use std::collections::BTreeMap;

use replicator::io::{AdminResult, Output};
use replicator::types::{Epoch, HistoryId, NODES_MAX, Time};

use super::options::Options;
use super::tally::UndoTally;
use crate::checks::blocks::BlockTransfers;
use crate::checks::drains::Drains;
use crate::checks::fences::Fences;
use crate::checks::history::History;
use crate::checks::progress::Progress;
use crate::checks::routine::Published;
use crate::checks::shrinks::Shrinks;
use crate::checks::stalls::Stalls;
use crate::checks::stores::Images;
use crate::checks::undo::{Points, Reader};
use crate::checks::verify::Verifications;
use crate::checks::windows::Windows;
use crate::hash::Hash;
use crate::model::client::Clients;
use crate::model::clock::{MS, SECOND, US};
use crate::model::events::{Event, EventQueue};
use crate::model::memory::SimBuffer;
use crate::model::net::Net;
use crate::model::node::{Node, NodeEvent};
use crate::model::numbering::Numbering;
use crate::model::owners::Owners;
use crate::model::restarts::Restarts;
use crate::model::writers::Writers;
use crate::rng::Streams;

/// The checkers whose state does not depend on a node's history.
#[derive(Default)]
pub(super) struct Checkers {
    pub(super) transfers: BlockTransfers,
    pub(super) drains: Drains,
    /// By node.
    pub(super) published: [Option<Box<Published>>; NODES_MAX],
    pub(super) fences: Fences,
    pub(super) images: Images,
    /// One for each node.
    pub(super) points: Vec<Points>,
    pub(super) progress: Progress,
    /// The readers of points that stay open, by node.
    pub(super) readers: BTreeMap<usize, Reader>,
    pub(super) shrinks: Shrinks,
    pub(super) stalls: Stalls,
    pub(super) verifications: Verifications,
    pub(super) windows: Windows,
}

/// The history of a node after a forced promotion.
pub(super) struct Fork {
    pub(super) id: HistoryId,
    pub(super) history: History,
}

/// A cluster of production cores with simulated disks, network and clients.
pub(crate) struct Cluster {
    pub(crate) options: Options,
    pub(crate) rng: Streams,
    /// The virtual time.
    pub(crate) now: u64,
    pub(super) events: EventQueue,
    pub(crate) nodes: Vec<Node>,
    pub(crate) net: Net,
    pub(crate) clients: Clients,
    pub(super) owners: Owners,
    pub(crate) writers: Writers,
    pub(crate) restarts: Restarts,
    /// The last id given to a request, a command or a disk operation.
    pub(super) last_id: u64,
    /// The reply to each command, by id.
    pub(crate) admin_results: BTreeMap<u64, AdminResult>,
    /// The open commands that may change the membership, by id: the node and its boot.
    pub(super) membership_commands: BTreeMap<u64, (usize, u64)>,
    /// The Primaries whose processes have ended, each with its epoch.
    pub(crate) ended_terms: Vec<(usize, Epoch)>,
    /// The nodes whose durable data faults may damage.
    pub(crate) victims: Vec<usize>,
    /// Whether all faults have ended, so that any block with a good copy must be readable.
    pub(crate) calm: bool,

    pub(super) checks: Checkers,
    /// The history in force: the main one, or that of `inside`.
    pub(super) history: History,
    /// The forked histories, by node. While a node is `inside`, its entry holds the main history.
    pub(super) forks: BTreeMap<usize, Fork>,
    /// The forked node whose history is in force, if any.
    pub(super) inside: Option<usize>,
    /// For each node, the last journal write if it was the second part of a batch that wraps around
    /// the ring: its id and its bytes.
    pub(super) wrapped_writes: BTreeMap<usize, (u64, Vec<u8>)>,

    pub(crate) tracing: bool,
    /// The log lines of all nodes, for scenarios that look for one.
    pub(crate) lines: Vec<(usize, String)>,
    pub(super) hash: Hash,
    pub(super) turns: u64,
    pub(super) operations: u64,
    pub(super) undo_tally: UndoTally,
    /// The number of completed resyncs.
    pub(crate) resyncs: u64,
    pub(crate) resyncs_in_place: u64,
    /// Whether a majority has forked or was wiped.
    pub(super) stuck: bool,
    /// A buffer for the outputs of a turn, kept to avoid allocations.
    pub(super) outputs: Vec<Output<SimBuffer>>,
}

impl Cluster {
    /// Creates the nodes and starts them.
    pub(crate) fn new(seed: u64, options: Options) -> Self {
        let count = options.nodes + options.witnesses;
        let mut cluster = Self {
            rng: Streams::new(seed),
            now: SECOND,
            events: EventQueue::default(),
            nodes: Vec::new(),
            net: Net::default(),
            clients: Clients::new(),
            owners: Owners::default(),
            writers: Writers::default(),
            restarts: Restarts::default(),
            last_id: 0,
            admin_results: BTreeMap::new(),
            membership_commands: BTreeMap::new(),
            ended_terms: Vec::new(),
            victims: Vec::new(),
            calm: false,
            checks: Checkers::default(),
            history: History::new(options.nodes, options.witnesses),
            forks: BTreeMap::new(),
            inside: None,
            wrapped_writes: BTreeMap::new(),
            tracing: false,
            lines: Vec::new(),
            hash: Hash::default(),
            turns: 0,
            operations: 0,
            undo_tally: UndoTally::default(),
            resyncs: 0,
            resyncs_in_place: 0,
            stuck: false,
            outputs: Vec::new(),
            options,
        };
        let volumes = cluster.options.first_volumes();
        cluster.history.log.set_first_volumes(volumes.clone());
        for node in 0..count {
            let config = cluster.options.config(node);
            let disks = cluster.format(&config, false);
            let numbering = if cluster.options.shuffled_numbers {
                Numbering::random(count, &mut cluster.rng.numbers)
            } else {
                Numbering::identity(count)
            };
            cluster
                .nodes
                .push(Node::new(config, numbering, disks, volumes.clone()));
            cluster.nodes[node].undo = cluster.options.undo.get(node).copied().flatten();
            cluster.checks.points.push(Points::default());
            cluster.reset_clock(node);
            cluster.restart(node);
        }
        for b in 1..count {
            for a in 0..b {
                cluster.after(MS, Event::Dial(a, b));
            }
        }
        cluster
    }

    /// Returns the reading of a node's clock at virtual time `at`.
    pub(crate) fn local(&self, node: usize, at: u64) -> Time {
        self.nodes[node].clock.local(at)
    }

    /// Returns the reading that a node's clock has `after` nanoseconds from now.
    pub(crate) fn deadline(&self, node: usize, after: u64) -> Time {
        self.local(node, self.now + after)
    }

    pub(crate) fn trace(&self, text: impl FnOnce() -> String) {
        if self.tracing {
            println!("{:>12.6} {}", self.now as f64 / 1e9, text());
        }
    }

    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Schedules an event `wait` nanoseconds from now.
    pub(crate) fn after(&mut self, wait: u64, event: Event) {
        self.events.push(self.now + wait, event);
    }

    /// Handles the next event if it is due by `limit`. Returns whether there was one.
    fn step(&mut self, limit: u64) -> bool {
        let Some((at, event)) = self.events.pop(limit) else {
            return false;
        };
        self.now = self.now.max(at);
        match event {
            Event::Wake(node) => self.within(node, |c| c.wake(node, at)),
            Event::Disk { node, boot, flight } => {
                self.within(node, |c| c.complete_disk_op(node, boot, flight))
            }
            Event::Readable(conn, side) => {
                self.post_to_end((conn, side), NodeEvent::Readable(conn, side))
            }
            Event::Sent(conn, side) => self.post_to_end((conn, side), NodeEvent::Sent(conn, side)),
            Event::PeerUp(conn, side) => self.connection_up(conn, side),
            Event::Closed(conn, side) => self.connection_closed(conn, side),
            Event::Dial(a, b) => self.dial(a, b),
            Event::Tick(client) => self.tick(client),
            Event::Return(client) => self.send_next_request(client),
            Event::Owner(owner) => self.tick_owner(owner),
            Event::Arrival(request) => self.request_arrives(request),
            Event::Hangup(connection) => self.close_connection(connection),
            Event::RestartStep(node) => self.advance_restart(node),
            Event::Restart { node, boot } => {
                let n = &self.nodes[node];
                if !n.is_up() && n.boot == boot && !n.damage.fatal && n.away_until <= self.now {
                    self.restart(node);
                }
            }
        }
        true
    }

    /// Runs the cluster for `time` nanoseconds.
    pub(crate) fn run_for(&mut self, time: u64) {
        let limit = self.now + time;
        while self.step(limit) {}
        self.now = limit;
    }

    /// Runs the cluster until a condition holds, for at most `limit` nanoseconds. Returns whether
    /// the condition holds.
    pub(crate) fn run_until(&mut self, limit: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let limit = self.now + limit;
        loop {
            if holds(self) {
                return true;
            }
            if !self.step(limit) {
                self.now = limit;
                return holds(self);
            }
        }
    }

    /// Queues an event for a node, if it is running, and schedules a turn.
    pub(crate) fn post(&mut self, node: usize, happening: NodeEvent) {
        if self.nodes[node].replica.is_none() {
            return;
        }
        self.nodes[node].inbox.push_back(happening);
        let wait = self.rng.turns.below(30 * US);
        self.wake_by(node, self.now + wait);
    }

    /// Makes sure that a node takes a turn by time `at`, or as soon as it is no longer frozen.
    pub(crate) fn wake_by(&mut self, node: usize, at: u64) {
        let at = at.max(self.nodes[node].frozen_until);
        if at < self.nodes[node].wake_at {
            self.nodes[node].wake_at = at;
            self.events.push(at, Event::Wake(node));
        }
    }
}
