//! The state of the [`WriteLeaseChecker`], and the observations that only update it.

use std::collections::{BTreeMap, BTreeSet};

use replicator::io::AdminCommand;
use replicator::meta::config::Name;
use replicator::meta::fences::FenceMark;
use replicator::meta::write_leases::{LeaseState, WriteLease};
use replicator::view::Role;
use replicator::write_lease::Claim;

use crate::checks::fences::durable_mark;
use crate::model::clock::MS;
use crate::model::node::Node;
use crate::model::writers::Taking;

/// The number and the tag of a lease, which identify one grant within a history.
pub(super) type Key = (u32, u32);

pub(super) fn key_of(claim: Claim) -> Key {
    (claim.number.0, claim.tag)
}

/// Returns the key of the lease in a slot, unless that lease has ended.
pub(super) fn live_key(lease: WriteLease) -> Option<Key> {
    (lease.state != LeaseState::Ended).then_some((lease.number.0, lease.tag))
}

/// A lease for which a core has returned a claim.
pub(super) struct Grant {
    /// The id of the command that took the lease.
    pub(super) command: u64,
    /// The last id that any command had at the time.
    pub(super) last_id: u64,
    pub(super) owner: usize,
    pub(super) volume: usize,
    /// The owner's durable fence mark at the time.
    pub(super) mark: FenceMark,
    /// Whether the lease may replace that of another node, by `take_over` or after the wait.
    pub(super) may_replace: bool,
    /// The owner's [`Server::drops`] at the time.
    drops: u64,
    /// The epoch and the number of the first record that has the lease.
    pub(super) record: Option<(u64, u64)>,
    /// Whether the lease was released, or the command that took it has failed.
    pub(super) is_given_up: bool,
    pub(super) is_released: bool,
    pub(super) is_rewind: bool,
    /// The last step at which a connection presented the claim successfully, if any.
    pub(super) accepted_at: Option<u64>,
    /// The node that has refused the claim for good, if any.
    pub(super) refused_by: Option<usize>,
}

/// The clients of one volume on one node.
#[derive(Default)]
pub(super) struct Export {
    /// The newest accepted connection and its lease, until the client's side ends it.
    pub(super) connected: Option<(u64, Key)>,
    /// The lease of the last connection that has ended, with the step and the time of that end.
    pub(super) left: Option<(Key, u64, u64)>,
    /// Whether a plain write was in the core while no owner on this node was connected.
    pub(super) is_exposed: bool,
}

/// The state of one node as a server of clients.
#[derive(Default)]
pub(super) struct Server {
    /// The number of times that the node has disconnected all its clients.
    pub(super) drops: u64,
    /// While the node is Primary, the start of its term.
    pub(super) leads_since: Option<u64>,
    /// The newest epoch in which the node has sent a batch, and the time of the first one.
    first_append: Option<(u64, u64)>,
    /// The shortest lease length that the node's config has had.
    lease_ms: Option<u32>,
    /// The nodes that this node was told to fence. `None` stands for a failover.
    pub(super) fenced: BTreeSet<Option<usize>>,
    pub(super) exports: BTreeMap<usize, Export>,
}

/// A write that a core has received, and that is not answered yet or has no record yet.
#[derive(Clone, Copy)]
pub(super) struct Write {
    pub(super) node: usize,
    pub(super) volume: usize,
    /// The step at which the core received the write.
    pub(super) step: u64,
    /// The id of the write's connection and its lease, or `None` for a plain write.
    pub(super) writer: Option<(u64, Key)>,
    /// The reason why the write must never get a record, if there is one.
    pub(super) barred: Option<&'static str>,
}

/// A fence that an operator has requested.
pub(super) struct Fence {
    pub(super) target: usize,
    /// Once the fence is reported, the newest epoch that any node had promised by then.
    pub(super) promised: Option<u64>,
}

/// Tracks the write leases of one history.
pub(crate) struct WriteLeaseChecker {
    /// A counter that orders the observations within a turn.
    pub(super) step: u64,
    pub(super) grants: BTreeMap<Key, Grant>,
    pub(super) servers: Vec<Server>,
    /// The step at which each connection was accepted, by id.
    pub(super) accepted: BTreeMap<u64, u64>,
    /// The unanswered writes, by stamp.
    pub(super) unanswered: BTreeMap<u64, Write>,
    /// The data writes that have no record yet, by stamp.
    pub(super) unlogged: BTreeMap<u64, Write>,
    /// The lease records that were checked, by epoch and record.
    pub(super) records: BTreeSet<(u64, u64)>,
    /// For each epoch and volume, the step at which the newest connection with a record was
    /// accepted.
    pub(super) newest_logged: BTreeMap<(u64, usize), u64>,
    /// For each volume, the newest writer with an acknowledged write: the lease number, and the
    /// step at which the connection was accepted.
    pub(super) newest_acknowledged: BTreeMap<usize, (u32, u64)>,
    /// The commands that may yet resize or remove a volume, by id: its name and its new size.
    pub(super) resizes: BTreeMap<u64, (Name, u64)>,
    /// The fence commands, by id.
    pub(super) fences: BTreeMap<u64, Fence>,
    /// The claims that were refused for good in this turn.
    pub(super) refused: Vec<Key>,
}

impl WriteLeaseChecker {
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            step: 0,
            grants: BTreeMap::new(),
            servers: (0..nodes).map(|_| Server::default()).collect(),
            accepted: BTreeMap::new(),
            unanswered: BTreeMap::new(),
            unlogged: BTreeMap::new(),
            records: BTreeSet::new(),
            newest_logged: BTreeMap::new(),
            newest_acknowledged: BTreeMap::new(),
            resizes: BTreeMap::new(),
            fences: BTreeMap::new(),
            refused: Vec::new(),
        }
    }

    /// Returns the checker of a forked history, in which no earlier grant counts.
    pub(crate) fn fork(&self) -> Self {
        Self::new(self.servers.len())
    }

    /// Returns the number of connections that were accepted.
    pub(crate) fn accepted_count(&self) -> u64 {
        self.accepted.len() as u64
    }

    pub(super) fn next_step(&mut self) -> u64 {
        self.step += 1;
        self.step
    }

    pub(super) fn export(&mut self, node: usize, volume: usize) -> &mut Export {
        self.servers[node].exports.entry(volume).or_default()
    }

    /// Records the commands that may end a lease.
    pub(crate) fn on_command(&mut self, node: usize, id: u64, command: AdminCommand) {
        match command {
            AdminCommand::Fence { peer, .. } => {
                let (target, promised) = (usize::from(peer.0), None);
                self.servers[node].fenced.insert(Some(target));
                self.fences.insert(id, Fence { target, promised });
            }
            AdminCommand::Failover { .. } => _ = self.servers[node].fenced.insert(None),
            AdminCommand::Resize { volume, bytes, .. } => {
                self.resizes.insert(id, (volume, bytes));
            }
            AdminCommand::RemoveVolume { volume, .. } => _ = self.resizes.insert(id, (volume, 0)),
            _ => {}
        }
    }

    /// Records that a core has returned a claim for command `command`.
    pub(crate) fn on_take(
        &mut self,
        node: &Node,
        (command, last_id): (u64, u64),
        (volume, claim): (usize, Claim),
        taking: Taking,
        now: u64,
    ) {
        // A plain write has ended the former lease.
        let is_exposed = self.export(node.index, volume).is_exposed;
        let server = &self.servers[node.index];
        // Of several grants that wait for one record, the record has only the last.
        let follows_takeover = self.grants.values().any(|g| {
            (g.owner, g.volume, g.drops) == (node.index, volume, server.drops)
                && g.record.is_none()
                && g.may_replace
        });
        let grant = Grant {
            command,
            last_id,
            owner: node.index,
            volume,
            mark: durable_mark(node, node.index).unfenced(),
            may_replace: taking != Taking::IfFree
                || follows_takeover
                || is_exposed
                || self.has_waited(node, volume, now),
            drops: server.drops,
            record: None,
            is_given_up: false,
            is_released: false,
            is_rewind: taking == Taking::ForRewind,
            accepted_at: None,
            refused_by: None,
        };
        let earlier = self.grants.insert(key_of(claim), grant);
        assert!(earlier.is_none(), "W1: the claim {claim} is granted twice");
        self.disconnect(node.index, volume, now);
    }

    /// Returns whether a Primary has had no connection of another node's lease on a volume for
    /// three leases.
    fn has_waited(&self, node: &Node, volume: usize, now: u64) -> bool {
        let server = &self.servers[node.index];
        let export = server.exports.get(&volume);
        let is_foreign = |key| self.grants.get(&key).is_none_or(|g| g.owner != node.index);
        let connected = export.and_then(|e| e.connected);
        let left = export.and_then(|e| e.left).filter(|l| is_foreign(l.0));
        let Some(since) = server.leads_since.map(|at| at.max(left.map_or(0, |l| l.2))) else {
            return false;
        };
        let lease_ms = server
            .lease_ms
            .unwrap_or(u32::MAX)
            .min(node.config.lease_ms);
        let waited = node.clock.local(now).0 - node.clock.local(since).0;
        connected.is_none_or(|(_, key)| !is_foreign(key)) && waited >= 3 * u64::from(lease_ms) * MS
    }

    pub(crate) fn on_release(&mut self, claim: Claim) {
        if let Some(grant) = self.grants.get_mut(&key_of(claim)) {
            (grant.is_given_up, grant.is_released) = (true, true);
        }
    }

    /// Records that the driver has told the core of the end of a connection.
    pub(crate) fn on_close(&mut self, node: usize, volume: usize, connection: u64, now: u64) {
        let connected = self.export(node, volume).connected;
        if connected.is_some_and(|(id, _)| id == connection) {
            self.disconnect(node, volume, now);
        }
    }

    /// Returns whether a core has a plain write to a volume that may still wait for its admission.
    pub(super) fn has_plain_write(&self, node: usize, volume: usize) -> bool {
        let is_plain = |w: &Write| (w.node, w.volume, w.writer) == (node, volume, None);
        let mut writes = self.unanswered.values().chain(self.unlogged.values());
        writes.any(is_plain)
    }

    fn disconnect(&mut self, node: usize, volume: usize, now: u64) {
        let (step, has_plain_write) = (self.next_step(), self.has_plain_write(node, volume));
        let export = self.export(node, volume);
        export.is_exposed |= has_plain_write;
        if let Some((_, key)) = export.connected.take() {
            export.left = Some((key, step, now));
        }
    }

    /// Records that a node has disconnected all its clients, or has crashed.
    pub(crate) fn on_clients_dropped(&mut self, node: usize, now: u64) {
        let volumes: Vec<usize> = self.servers[node].exports.keys().copied().collect();
        for volume in volumes {
            self.disconnect(node, volume, now);
        }
        self.servers[node].drops += 1;
        self.unanswered.retain(|_, w| w.node != node);
        self.unlogged.retain(|_, w| w.node != node);
    }

    /// Records that a node sends a batch as the Primary of `epoch`. Its term has begun by then,
    /// although its epoch record may need long to commit.
    pub(crate) fn on_append(&mut self, node: usize, epoch: u64, now: u64) {
        let first = &mut self.servers[node].first_append;
        if first.is_none_or(|(newest, _)| newest != epoch) {
            *first = Some((epoch, now));
        }
    }

    /// Records a node's role and lease length at the end of a turn.
    pub(super) fn note_role(&mut self, node: &Node, now: u64) {
        let server = &mut self.servers[node.index];
        let leads = node.view.role == Role::Primary;
        let first = server
            .first_append
            .filter(|(epoch, _)| *epoch == node.view.epoch.0);
        let began = first.map_or(now, |(_, at)| at);
        server.leads_since = leads.then(|| server.leads_since.unwrap_or(began));
        let lease_ms = node.config.lease_ms;
        server.lease_ms = Some(server.lease_ms.map_or(lease_ms, |ms| ms.min(lease_ms)));
    }
}
