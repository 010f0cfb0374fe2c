//! Clients and their requests. Each client keeps a few requests in flight at any node that accepts
//! them.

use std::collections::BTreeMap;
use std::ops::Range;

use super::content::UNITS_PER_BLOCK;
use crate::rng::Rng;

/// The number of blocks per request when a client reads a whole volume.
const SCAN_BLOCKS: u64 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Read,
    Write { owned: bool },
    Zero { may_deallocate: bool },
    Flush,
}

/// A request that has not ended yet.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// The client that sent the request, or `None` if a script sent it.
    pub(crate) client: Option<usize>,
    /// The id of the request's connection, if that has presented a claim.
    pub(crate) connection: Option<u64>,
    pub(crate) kind: Kind,
    pub(crate) volume: usize,
    pub(crate) units: Range<u64>,
    /// The stamp of a write, or 0 for other requests.
    pub(crate) stamp: u64,
    /// The time at which the request was sent.
    pub(crate) asked: u64,
    pub(crate) node: usize,
    /// Whether the core has received the request.
    pub(crate) submitted: bool,
    /// The position of an accepted write in the order in which the cores received them.
    pub(crate) arrival: Option<u64>,
    /// For a flush, the core's hole map of the volume's first blocks.
    pub(crate) map: Vec<Mapped>,
}

impl Request {
    pub(crate) fn new(node: usize, kind: Kind, volume: usize, units: Range<u64>) -> Self {
        Self {
            client: None,
            connection: None,
            kind,
            volume,
            units,
            stamp: 0,
            asked: 0,
            node,
            submitted: false,
            arrival: None,
            map: Vec::new(),
        }
    }

    /// Returns whether the request writes data or zeroes.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.kind, Kind::Write { .. } | Kind::Zero { .. })
    }

    /// Returns the blocks that the request covers, fully or in part.
    pub(crate) fn blocks(&self) -> Range<u64> {
        self.units.start / UNITS_PER_BLOCK..self.units.end.div_ceil(UNITS_PER_BLOCK)
    }
}

/// The entry of one block in a hole map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mapped {
    Zeroes,
    Anything,
    AsStored,
}

/// The way in which a request ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Done,
    Error,
    Dropped,
}

#[derive(Debug)]
struct Client {
    volume: usize,
    /// The largest number of requests in flight.
    depth: usize,
    /// The mean pause between requests, in nanoseconds.
    pause: u64,
    in_flight: usize,
    /// The next block to read when the client scans its volume.
    cursor: u64,
    stopped: bool,
    has_claim: bool,
    /// Whether it sends only small writes, each right after the answer to the last.
    is_database: bool,
}

/// All clients, and all open requests of clients and scripts.
pub(crate) struct Clients {
    clients: Vec<Client>,
    /// The open requests, by id.
    pub(crate) requests: BTreeMap<u64, Request>,
    /// The outcomes of scripted requests, by id.
    pub(crate) outcomes: BTreeMap<u64, Outcome>,
    /// The number of writes that the cores have accepted.
    pub(crate) arrivals: u64,
    /// The percentage of requests that are large.
    pub(crate) big_percent: u64,
    /// Until this time, clients only scan their volumes.
    pub(crate) reads_until: u64,
    /// After this time, clients without a claim read instead of writing.
    pub(crate) plain_writes_until: u64,
}

impl Clients {
    pub(crate) fn new() -> Self {
        Self {
            clients: Vec::new(),
            requests: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            arrivals: 0,
            big_percent: 8,
            reads_until: 0,
            plain_writes_until: u64::MAX,
        }
    }

    /// Adds a client and returns its index.
    pub(crate) fn add(&mut self, volume: usize, depth: usize, pause: u64) -> usize {
        self.clients.push(Client {
            volume,
            depth,
            pause,
            in_flight: 0,
            cursor: 0,
            stopped: false,
            has_claim: false,
            is_database: false,
        });
        self.clients.len() - 1
    }

    /// Adds a client for one connection of an owner, and returns its index.
    pub(crate) fn add_owner(&mut self, volume: usize, depth: usize, pause: u64) -> usize {
        let index = self.add(volume, depth, pause);
        self.clients[index].has_claim = true;
        index
    }

    /// Adds a database with this many writers, and returns its index.
    pub(crate) fn add_database(&mut self, volume: usize, writers: usize, pause: u64) -> usize {
        let index = self.add(volume, writers, pause);
        self.clients[index].is_database = true;
        index
    }

    /// Whether the client sends its next request as soon as one is answered.
    pub(crate) fn returns_at_once(&self, client: usize) -> bool {
        self.clients[client].is_database && !self.clients[client].stopped
    }

    pub(crate) fn stop_all(&mut self) {
        for client in &mut self.clients {
            client.stopped = true;
        }
    }

    /// Draws the time until the client's next tick. Returns `None` if the client is stopped.
    pub(crate) fn next_pause(&self, client: usize, rng: &mut Rng) -> Option<u64> {
        let client = &self.clients[client];
        (!client.stopped).then(|| rng.between(1, 2 * client.pause))
    }

    /// Draws the client's next request, to one of the `open` nodes.
    ///
    /// `blocks_at` returns the size of a volume on a node. The result is `None` if the client is at
    /// its depth, no node is open, or the volume does not exist at present.
    pub(crate) fn next_request(
        &mut self,
        index: usize,
        open: &[usize],
        blocks_at: impl Fn(usize, usize) -> u64,
        now: u64,
        rng: &mut Rng,
    ) -> Option<Request> {
        let client = &mut self.clients[index];
        if client.in_flight >= client.depth || open.is_empty() {
            return None;
        }
        let node = rng.pick(open);
        let blocks = blocks_at(node, client.volume);
        if blocks < 2 {
            return None;
        }
        let (kind, units) = if now < self.reads_until {
            let start = if client.cursor < blocks {
                client.cursor
            } else {
                0
            };
            client.cursor = (start + SCAN_BLOCKS).min(blocks);
            (
                Kind::Read,
                start * UNITS_PER_BLOCK..client.cursor * UNITS_PER_BLOCK,
            )
        } else if client.is_database {
            let start = rng.below(blocks) * UNITS_PER_BLOCK;
            (Kind::Write { owned: false }, start..start + UNITS_PER_BLOCK)
        } else {
            draw(rng, blocks, self.big_percent)
        };
        let may_write = client.has_claim || now <= self.plain_writes_until;
        let kind = match kind {
            Kind::Write { .. } | Kind::Zero { .. } if !may_write => Kind::Read,
            kind => kind,
        };
        Some(Request {
            client: Some(index),
            ..Request::new(node, kind, client.volume, units)
        })
    }

    /// Records a request as open.
    pub(crate) fn open(&mut self, id: u64, request: Request) {
        if let Some(client) = request.client {
            self.clients[client].in_flight += 1;
        }
        self.requests.insert(id, request);
    }

    /// Ends a request and returns it, if it was open.
    pub(crate) fn close(&mut self, id: u64, outcome: Outcome) -> Option<Request> {
        let request = self.requests.remove(&id)?;
        match request.client {
            Some(client) => self.clients[client].in_flight -= 1,
            None => _ = self.outcomes.insert(id, outcome),
        }
        Some(request)
    }

    /// Returns the ids of the open requests at a node.
    pub(crate) fn open_at(&self, node: usize) -> Vec<u64> {
        let requests = self.requests.iter().filter(|(_, r)| r.node == node);
        requests.map(|(&id, _)| id).collect()
    }
}

/// Draws a random request for a volume of `blocks` blocks.
fn draw(rng: &mut Rng, blocks: u64, big_percent: u64) -> (Kind, Range<u64>) {
    let dice = rng.below(100);
    let big = rng.chance(big_percent);
    let span = if big {
        rng.between(16, 255)
    } else {
        rng.between(1, 5)
    }
    .min(blocks - 1);
    // Most requests go to the first blocks, so that they overlap each other.
    let reach = if rng.chance(70) && !big { 12 } else { blocks };
    let start = rng
        .below((reach - span.min(reach - 1)).max(1))
        .min(blocks - span);
    let mut units = start * UNITS_PER_BLOCK..(start + span) * UNITS_PER_BLOCK;
    if rng.chance(40) {
        units.start += rng.below(UNITS_PER_BLOCK);
        units.end -= rng.below(UNITS_PER_BLOCK);
        if units.start >= units.end {
            units.end = units.start + 1;
        }
    }
    let kind = match dice {
        0..=24 => Kind::Read,
        25..=34 => Kind::Zero {
            may_deallocate: rng.chance(50),
        },
        35..=36 => Kind::Flush,
        _ => Kind::Write {
            owned: big || rng.chance(15),
        },
    };
    (kind, units)
}
