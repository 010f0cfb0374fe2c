//! Checks and merges rosters, and derives the core's config from them.

use crate::admin::roster::Roster;
use crate::config::{LEASE_MS_RANGE, is_name};
use replicator::meta::config::Name;
use replicator::types::{NODES_MAX, NodeId};
use replicator::{AckPolicy, OnNoQuorum, ReplicaConfig, WithoutRoom};

impl Roster {
    fn names(&self) -> impl Iterator<Item = &String> {
        self.data_nodes.iter().chain(&self.witnesses)
    }

    pub fn lists(&self, name: &str) -> bool {
        self.names().any(|listed| listed == name)
    }

    /// Checks a roster for the witness `me`, because it comes from the network or from a file.
    pub fn check(&self, me: &str) -> Result<(), String> {
        let is_valid = self.names().count() <= NODES_MAX
            && self.names().all(|name| is_name(name))
            && self.data_nodes.is_disjoint(&self.witnesses)
            && !self.data_nodes.is_empty()
            && self.witnesses.contains(me)
            && LEASE_MS_RANGE.contains(&self.lease_ms);
        is_valid
            .then_some(())
            .ok_or_else(|| format!("the list of nodes is invalid, or lacks the witness {me}"))
    }

    /// Adds the nodes of `known` that are still members. A host with an old config file must not
    /// cut off a node that was admitted while that host was away.
    pub fn keeping(mut self, known: &Self, members: &[String]) -> Self {
        for node in members {
            if self.lists(node) || self.names().count() >= NODES_MAX {
                continue;
            }
            self.data_nodes.extend(known.data_nodes.get(node).cloned());
            self.witnesses.extend(known.witnesses.get(node).cloned());
        }
        self
    }

    /// Returns a node that has another role in `other`.
    pub fn conflict_with<'a>(&'a self, other: &'a Self) -> Option<&'a String> {
        let mut changed = self.data_nodes.intersection(&other.witnesses);
        let mut changed_back = self.witnesses.intersection(&other.data_nodes);
        changed.next().or(changed_back.next())
    }

    /// Returns the core's config at its start. The names must have been checked.
    pub fn first_config(&self, resource: &str, me: &str) -> ReplicaConfig {
        let start = ReplicaConfig {
            resource: name(resource),
            nodes: vec![name(me)],
            witnesses: vec![NodeId(0)],
            me: NodeId(0),
            lease_ms: self.lease_ms,
            // The rest concerns only a Primary.
            on_no_quorum: OnNoQuorum::SuspendIo,
            ack: AckPolicy::Majority,
            requests_max: 1,
            drop_after_ms: 0,
            without_room: WithoutRoom::Wait,
            level_min: replicator::wire::hello::LEVEL_MIN,
        };
        self.next_config(&start).expect("the roster was checked")
    }

    /// Returns the config that follows `running`. A running core keeps each node's number and role,
    /// so the result is `None` if a role has changed or the numbers are used up.
    pub fn next_config(&self, running: &ReplicaConfig) -> Option<ReplicaConfig> {
        let mut config = running.clone();
        config.lease_ms = self.lease_ms;
        for node in self.names() {
            let is_witness = self.witnesses.contains(node);
            match number_of(&config, node) {
                Some(known) if config.is_witness(known) == is_witness => {}
                None if config.nodes.len() < NODES_MAX => {
                    let number = NodeId(u8::try_from(config.nodes.len()).ok()?);
                    config.nodes.push(name(node));
                    config.witnesses.extend(is_witness.then_some(number));
                }
                _ => return None,
            }
        }
        Some(config)
    }
}

/// Returns the nodes of a config with their numbers, including those that have left the roster.
pub fn numbered(config: &ReplicaConfig) -> impl Iterator<Item = (NodeId, &str)> {
    (0u8..)
        .zip(&config.nodes)
        .map(|(n, name)| (NodeId(n), name.as_str()))
}

pub fn number_of(config: &ReplicaConfig, node: &str) -> Option<NodeId> {
    numbered(config).find_map(|(number, name)| (name == node).then_some(number))
}

fn name(text: &str) -> Name {
    Name::from(text).expect("the name was checked")
}
