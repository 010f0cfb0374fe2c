//! Sends operator commands, and observes their replies.

use std::ops::Range;

use replicator::io::{AdminCommand, AdminResult};
use replicator::meta::config::Name;
use replicator::types::{AdminId, BLOCK_BYTES_U64};

use super::cluster::Cluster;
use crate::model::clock::SECOND;
use crate::model::ids::{name, volume_id};
use crate::model::node::NodeEvent;

impl Cluster {
    /// Sends a command to a node and returns its id.
    pub(crate) fn admin(&mut self, node: usize, command: AdminCommand) -> u64 {
        let id = self.next_id();
        self.checks.drains.on_command(id, command);
        self.checks.verifications.on_command(id, command);
        self.checks.fences.on_command(node, id, command);
        self.within(node, |c| {
            c.history.write_leases.on_command(node, id, command);
            c.history.reservations.on_command(node, command);
        });
        match command {
            AdminCommand::Invalidate { .. } => self.nodes[node].resync.invalidating = true,
            AdminCommand::ConfirmStopped { peer } => {
                self.history
                    .leases
                    .on_stop_confirmed(node, usize::from(peer.0), self.now);
            }
            AdminCommand::Drop { .. }
            | AdminCommand::Replace { .. }
            | AdminCommand::Fence { .. }
            | AdminCommand::Failover { .. } => {
                self.membership_commands
                    .insert(id, (node, self.nodes[node].boot));
            }
            _ => {}
        }
        self.post(node, NodeEvent::Admin(AdminId(id), command));
        id
    }

    /// Starts a clean stop of a node, as SIGTERM does, and returns the id of the command.
    pub(crate) fn shut_down(&mut self, node: usize) -> u64 {
        let id = self.next_id();
        self.nodes[node].drained = true;
        self.checks.drains.on_command(id, AdminCommand::Drain);
        if self.options.hands_over_vote {
            self.post(node, NodeEvent::HandOverVote);
        }
        self.post(node, NodeEvent::ShutDown(AdminId(id)));
        id
    }

    pub(super) fn admin_reply(&mut self, node: usize, id: u64, result: AdminResult) {
        self.trace(|| format!("{node} replies to command {id}: {result:?}"));
        let (n, checks, ok) = (&self.nodes[node], &mut self.checks, result.is_ok());
        self.membership_commands.remove(&id);
        checks.drains.on_reply(n, id, ok);
        checks.fences.on_reply(n, id, ok, self.now);
        checks.verifications.on_reply(n, id, ok, &self.nodes);
        checks
            .shrinks
            .on_reply(n, id, ok, self.now, &mut self.history.oracle);
        let history = &mut self.history;
        history
            .write_leases
            .on_reply(n, (id, ok), &self.nodes, &history.log);
        if ok {
            self.observe_grant(node, id);
        }
        let earlier = self.admin_results.insert(id, result);
        assert!(earlier.is_none(), "command {id} receives two replies");
    }

    /// Sends a command to a node and waits for the reply.
    pub(crate) fn command(&mut self, node: usize, command: AdminCommand) -> AdminResult {
        let id = self.admin(node, command);
        let answered = self.run_until(60 * SECOND, |c| c.admin_results.contains_key(&id));
        assert!(
            answered,
            "node {node} never answered {command:?}: {:?} {:?}",
            self.nodes[node].view,
            self.nodes[node].replica.as_ref().map(|r| r.memory())
        );
        self.admin_results[&id].clone()
    }

    /// Promotes a node, with a deadline `time` nanoseconds from now, and waits for the reply.
    pub(crate) fn promote(&mut self, node: usize, time: u64) -> AdminResult {
        let deadline = self.deadline(node, time);
        self.command(node, AdminCommand::Promote { deadline })
    }

    /// Starts a forced promotion and returns the id of the command.
    pub(crate) fn force(&mut self, node: usize, time: u64) -> u64 {
        self.nodes[node].forced = true;
        let deadline = self.deadline(node, time);
        self.admin(node, AdminCommand::Force { deadline })
    }

    /// Tells a witness to vote in its history again, and returns the id of the command.
    pub(crate) fn restore_vote(&mut self, witness: usize) -> u64 {
        let id = self.next_id();
        self.post(witness, NodeEvent::RestoreVote(AdminId(id)));
        id
    }

    /// Tells a data node to overrule a witness, and returns the id of the command.
    pub(crate) fn overrule_witness(&mut self, node: usize) -> u64 {
        let id = self.next_id();
        self.post(node, NodeEvent::OverruleWitness(AdminId(id)));
        id
    }

    /// Starts to resize a volume and returns the id of the command.
    pub(crate) fn resize(&mut self, node: usize, volume: usize, blocks: u64, time: u64) -> u64 {
        let deadline = self.deadline(node, time);
        let command = AdminCommand::Resize {
            volume: self.name_at(node, volume),
            bytes: blocks * BLOCK_BYTES_U64,
            deadline,
        };
        let id = self.admin(node, command);
        let before = self.blocks_at(node, volume);
        if blocks < before {
            self.observe_shrink(node, id, volume, blocks..before);
        }
        id
    }

    /// Returns the name of the volume in a slot, or the slot's first name if the slot is free.
    fn name_at(&self, node: usize, volume: usize) -> Name {
        let volumes = self.volumes_at(node);
        volumes
            .get(volume_id(volume))
            .map_or_else(|| name(&format!("v{volume}")), |v| v.name)
    }

    /// Starts to add a volume in the first free slot, and returns the id of the command.
    pub(crate) fn add_volume(&mut self, node: usize, volume: &str, blocks: u64, time: u64) -> u64 {
        let deadline = self.deadline(node, time);
        let command = AdminCommand::AddVolume {
            volume: name(volume),
            bytes: blocks * BLOCK_BYTES_U64,
            deadline,
        };
        self.admin(node, command)
    }

    /// Starts to remove a volume and returns the id of the command.
    pub(crate) fn remove_volume(&mut self, node: usize, volume: usize, time: u64) -> u64 {
        let deadline = self.deadline(node, time);
        let command = AdminCommand::RemoveVolume {
            volume: self.name_at(node, volume),
            deadline,
        };
        let id = self.admin(node, command);
        self.observe_shrink(node, id, volume, 0..self.blocks_at(node, volume));
        id
    }

    fn observe_shrink(&mut self, node: usize, id: u64, volume: usize, blocks: Range<u64>) {
        self.within(node, |c| {
            c.checks
                .shrinks
                .on_command(node, id, volume, blocks, c.now, &mut c.history.oracle);
        });
    }
}
