//! The behaviour of the owners of write leases in a random run.
//!
//! Owners are less careful than `replctl attach`. They present claims that are not committed yet,
//! or were refused before, and to any node. The cores alone must keep the rules.

use replicator::write_lease::Claim;

use super::cluster::Cluster;
use crate::model::client::{Kind, Request};
use crate::model::clock::MS;
use crate::model::content::UNITS_PER_BLOCK;
use crate::model::events::Event;
use crate::model::owners::{Owner, Phase};
use crate::model::writers::{State, Taking};

impl Cluster {
    /// Starts owners that compete for the volumes until the clients are stopped.
    pub(crate) fn start_owners(&mut self, depth: usize, pause: u64) {
        (self.owners.depth, self.owners.pause) = (depth, pause);
        let rng = &mut self.rng.owners;
        self.owners.rewind = self.options.has_undo() && rng.chance(40);
        // The third volume exists only at times.
        let others = (0..rng.between(1, 3)).map(|_| rng.pick(&[0, 0, 0, 1, 1, 2]));
        let volumes: Vec<usize> = [0].into_iter().chain(others).collect();
        for (index, volume) in volumes.into_iter().enumerate() {
            let rng = &mut self.rng.owners;
            self.owners.all.push(Owner {
                volume,
                phase: Phase::Idle,
                due: 0,
                idle_ns: rng.pick(&[100, 500, 2000]) * MS,
                connected_ns: rng.pick(&[40, 200, 1000]) * MS,
                claims: Vec::new(),
            });
            self.after(MS, Event::Owner(index));
        }
    }

    /// Stops the owners and closes their connections.
    pub(super) fn stop_owners(&mut self) {
        if self.owners.all.is_empty() || std::mem::replace(&mut self.owners.stopped, true) {
            return;
        }
        let connections = self.writers.connections.iter();
        let open = connections.filter(|(_, c)| matches!(c.state, State::Opening | State::Open));
        for id in open.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.close_connection(id);
        }
    }

    fn lease_ns(&self) -> u64 {
        u64::from(self.options.lease_ms) * MS
    }

    /// Lets an owner take its next step, and schedules its next tick.
    pub(super) fn tick_owner(&mut self, index: usize) {
        if self.owners.stopped {
            return;
        }
        let pause = self.rng.owners.between(1, 2 * self.owners.pause);
        self.after(pause, Event::Owner(index));
        let Owner { phase, due, .. } = self.owners.all[index];
        match phase {
            Phase::Idle => self.maybe_take(index, self.now >= due),
            Phase::Taking { id, node, boot } => self.await_take(index, id, (node, boot)),
            Phase::Away(claim) if self.now >= due => self.reconnect(index, claim),
            // The failover command attaches the volume anew.
            Phase::Away(_) => self.maybe_take(index, false),
            Phase::Connected { connection, client } => {
                self.use_connection(index, connection, client)
            }
        }
    }

    /// Moves an owner to a phase that it leaves within `within` nanoseconds.
    fn enter(&mut self, index: usize, phase: Phase, within: u64) {
        let owner = &mut self.owners.all[index];
        (owner.phase, owner.due) = (phase, self.now + self.rng.owners.below(within + 1));
    }

    fn go_idle(&mut self, index: usize) {
        self.enter(index, Phase::Idle, 2 * self.owners.all[index].idle_ns);
    }

    /// Chooses a node: usually one that accepts clients, and otherwise any that runs.
    fn choose_server(&mut self) -> Option<usize> {
        let any = self.rng.owners.chance(15);
        let nodes = self
            .nodes
            .iter()
            .filter(|n| n.is_up() && (any || n.accepting));
        let nodes: Vec<usize> = nodes.map(|n| n.index).collect();
        (!nodes.is_empty()).then(|| self.rng.owners.pick(&nodes))
    }

    /// Takes a lease if that is due.
    fn maybe_take(&mut self, index: usize, is_due: bool) {
        let Some(node) = is_due.then(|| self.choose_server()).flatten() else {
            return;
        };
        let (owner, rng) = (&self.owners.all[index], &mut self.rng.owners);
        if !owner.claims.is_empty() && rng.chance(25) {
            let claim = rng.pick(&owner.claims);
            return self.reconnect(index, claim);
        }
        let take_over = rng.chance(40);
        let id = if self.owners.rewind && rng.chance(30) {
            self.begin_take_as(node, owner.volume, Taking::ForRewind)
        } else {
            self.begin_take(node, owner.volume, take_over)
        };
        let boot = self.nodes[node].boot;
        self.enter(index, Phase::Taking { id, node, boot }, 0);
    }

    fn await_take(&mut self, index: usize, id: u64, (node, boot): (usize, u64)) {
        let is_over = self.nodes[node].boot != boot || self.admin_results.contains_key(&id);
        match self.writers.takes.get(&id).copied() {
            Some(Ok(claim)) if is_over || self.rng.owners.chance(20) => {
                self.owners.all[index].claims.push(claim);
                self.connect_owner(index, node, claim);
            }
            Some(Err(_)) => self.enter(index, Phase::Idle, self.owners.all[index].idle_ns / 2),
            None if is_over => self.enter(index, Phase::Idle, 0),
            _ => {}
        }
    }

    fn reconnect(&mut self, index: usize, claim: Claim) {
        match self.choose_server() {
            Some(node) => self.connect_owner(index, node, claim),
            None => self.enter(index, Phase::Away(claim), 40 * MS),
        }
    }

    fn connect_owner(&mut self, index: usize, node: usize, claim: Claim) {
        let owner = &self.owners.all[index];
        let within = 2 * owner.connected_ns;
        let (connection, client) = (self.begin_open(node, owner.volume, claim), None);
        self.enter(index, Phase::Connected { connection, client }, within);
    }

    fn use_connection(&mut self, index: usize, id: u64, client: Option<usize>) {
        let connection = self.writers.connections[&id];
        let away = Phase::Away(connection.claim);
        match connection.state {
            State::Refused(why) if why.is_final() => self.go_idle(index),
            State::Refused(_) => self.enter(index, away, 60 * MS),
            State::Closed if self.rng.owners.chance(20) => {
                self.enter(index, away, 6 * self.lease_ns());
            }
            State::Closed => self.enter(index, away, 20 * MS),
            State::Opening | State::Open if self.now >= self.owners.all[index].due => {
                self.abandon(index, id);
            }
            State::Opening => {}
            State::Open => {
                let (depth, pause) = (self.owners.depth, self.owners.pause);
                let (node, volume) = (connection.node, connection.volume);
                let client = client.unwrap_or_else(|| self.clients.add_owner(volume, depth, pause));
                self.owners.all[index].phase = Phase::Connected {
                    connection: id,
                    client: Some(client),
                };
                let blocks_at = |node: usize, volume| self.nodes[node].blocks(volume);
                let (clients, rng) = (&mut self.clients, &mut self.rng.owners);
                if let Some(request) =
                    clients.next_request(client, &[node], blocks_at, self.now, rng)
                {
                    self.send_on(id, request, 0);
                }
            }
        }
    }

    /// Gives up a connection with writes in transit. The server may notice that only much later.
    fn abandon(&mut self, index: usize, id: u64) {
        let (connection, lease) = (self.writers.connections[&id], self.lease_ns());
        if connection.state == State::Open {
            self.send_last_writes(id);
        }
        let rng = &mut self.rng.owners;
        let within = rng.pick(&[1, 1, 20 * MS, 3 * lease]);
        let (noticed, next) = (rng.below(within), rng.below(100));
        self.after(noticed, Event::Hangup(id));
        let away = Phase::Away(connection.claim);
        match next {
            0..=44 => self.reconnect(index, connection.claim),
            45..=69 => self.enter(index, away, 50 * MS),
            70..=84 => self.enter(index, away, 5 * lease),
            85..=94 => {
                self.begin_release(connection.node, connection.claim);
                self.go_idle(index);
            }
            _ => self.go_idle(index),
        }
    }

    /// Sends writes to the blocks that most requests use. Some arrive at once and cover parts of
    /// blocks, so that they wait in the core. The others are held back.
    fn send_last_writes(&mut self, id: u64) {
        let (connection, lease) = (self.writers.connections[&id], self.lease_ns());
        for _ in 0..self.rng.owners.below(4) {
            let rng = &mut self.rng.owners;
            let start = rng.below(12 * UNITS_PER_BLOCK);
            let units = start..start + rng.between(1, 2 * UNITS_PER_BLOCK);
            let may_deallocate = true;
            let kind = match rng.below(10) {
                0 => Kind::Zero { may_deallocate },
                dice => Kind::Write { owned: dice == 1 },
            };
            let within = rng.pick(&[1, 40 * MS, 2 * lease]);
            let delay = rng.below(within);
            let request = Request::new(connection.node, kind, connection.volume, units);
            self.send_on(id, request, delay);
        }
    }
}
