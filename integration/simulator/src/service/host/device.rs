//! The service's device, which claims a write lease, writes and reads on the production core.

use replicator::write_lease::Claim;

use crate::model::client::{Kind, Outcome, Request};
use crate::model::content::UNITS_PER_BLOCK;
use crate::model::writers::State;
use crate::rng::Rng;
use crate::service::setup::{Client, VOLUME, VOLUME_BLOCKS};
use crate::world::{Cluster, SECOND};

const WRITE: Kind = Kind::Write { owned: false };

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Link {
    /// The command with this id takes the write lease, in this boot of the node.
    Taking(u64, u64),
    /// The connection with this id presents the claim.
    Claimed(u64),
    /// A connection without a claim lasts for this term.
    Plain(u64),
    /// The next connection begins at this time.
    Away(u64),
    Failed,
}

/// A request that the device repeats on each new connection.
#[derive(Debug)]
struct Pending {
    kind: Kind,
    since: u64,
    id: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Device {
    node: usize,
    client: Client,
    link: Link,
    claim: Option<Claim>,
    pending: Option<Pending>,
    /// The last time at which the device had an accepted connection.
    pub(crate) connected_at: u64,
    /// The term of that connection.
    pub(crate) term: u64,
    /// The time at which the newest acknowledged write was issued.
    pub(crate) written_at: Option<u64>,
}

impl Device {
    /// Attaches the device, and issues the write of a mount.
    pub(super) fn attach(c: &mut Cluster, node: usize, client: Client) -> Self {
        let (term, boot) = (c.nodes[node].term, c.nodes[node].boot);
        let link = match client {
            _ if !c.up(node) => Link::Failed,
            Client::Plain => Link::Plain(term),
            Client::Kernel | Client::Nbdfuse => Link::Taking(c.begin_take(node, 0, true), boot),
        };
        let mut device = Self {
            node,
            client,
            link,
            claim: None,
            pending: None,
            connected_at: 0,
            term,
            written_at: None,
        };
        device.write(c.now);
        device
    }

    pub(super) fn write(&mut self, now: u64) {
        self.pending.get_or_insert(Pending {
            kind: WRITE,
            since: now,
            id: None,
        });
    }

    pub(super) fn read(&mut self, now: u64) {
        self.pending.get_or_insert(Pending {
            kind: Kind::Read,
            since: now,
            id: None,
        });
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.link == Link::Failed
    }

    /// Returns whether a request has been open for seconds.
    pub(crate) fn waits(&self, now: u64) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|pending| now > pending.since + 2 * SECOND)
    }

    pub(super) fn claim(&self) -> supervisor::Claim {
        supervisor::Claim {
            volume: VOLUME.to_owned(),
            number: self.claim.map(|claim| claim.number.0),
            reconnects: self.client == Client::Kernel,
        }
    }

    pub(super) fn fail(&mut self, c: &mut Cluster) {
        if let Link::Claimed(id) = self.link {
            c.close_connection(id);
        }
        (self.link, self.pending) = (Link::Failed, None);
    }

    pub(super) fn detach(&mut self, c: &mut Cluster) {
        let claim = self.claim.filter(|_| self.is_connected(c));
        self.fail(c);
        if let Some(claim) = claim {
            c.begin_release(self.node, claim);
        }
    }

    pub(crate) fn is_connected(&self, c: &Cluster) -> bool {
        let node = &c.nodes[self.node];
        match self.link {
            Link::Claimed(id) => c.writers.state(id) == State::Open,
            Link::Plain(term) => node.is_up() && node.accepting && node.term == term,
            Link::Taking(..) | Link::Away(_) | Link::Failed => false,
        }
    }

    pub(super) fn advance(&mut self, c: &mut Cluster, rng: &mut Rng) {
        if self.is_connected(c) {
            (self.connected_at, self.term) = (c.now, c.nodes[self.node].term);
            self.transfer(c, rng);
        } else {
            self.link = self.next_link(c, rng);
        }
    }

    fn next_link(&mut self, c: &mut Cluster, rng: &mut Rng) -> Link {
        match self.link {
            Link::Taking(id, boot) => match (c.writers.takes.get(&id), c.admin_results.get(&id)) {
                (Some(&Ok(claim)), Some(Ok(()))) => {
                    self.claim = Some(claim);
                    Link::Claimed(c.begin_open(self.node, 0, claim))
                }
                (None | Some(Ok(_)), None) if c.nodes[self.node].boot == boot => self.link,
                _ => Link::Failed,
            },
            Link::Claimed(id) => match c.writers.state(id) {
                State::Opening => self.link,
                State::Refused(why) if why.is_final() => Link::Failed,
                _ if self.client == Client::Kernel => Link::Away(c.now + rng.below(SECOND)),
                _ => Link::Failed,
            },
            Link::Away(until) if c.now < until => self.link,
            Link::Away(_) => {
                Link::Claimed(c.begin_open(self.node, 0, self.claim.expect("the lease was taken")))
            }
            Link::Plain(_) | Link::Failed => Link::Failed,
        }
    }

    fn transfer(&mut self, c: &mut Cluster, rng: &mut Rng) {
        let Some(pending) = &mut self.pending else {
            return;
        };
        match pending.id.map(|id| c.clients.outcomes.remove(&id)) {
            Some(None) => {}
            Some(Some(Outcome::Error)) => self.fail(c),
            Some(Some(Outcome::Done)) => {
                if pending.kind == WRITE {
                    self.written_at = Some(pending.since);
                }
                self.pending = None;
            }
            None | Some(Some(Outcome::Dropped)) => {
                let first = rng.below(VOLUME_BLOCKS) * UNITS_PER_BLOCK;
                let units = first..first + UNITS_PER_BLOCK;
                pending.id = Some(match self.link {
                    Link::Claimed(id) => {
                        c.send_on(id, Request::new(self.node, pending.kind, 0, units), 0)
                    }
                    _ => c.request(self.node, pending.kind, 0, units),
                });
            }
        }
    }
}
