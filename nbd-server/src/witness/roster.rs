//! The part of a cluster's config that its witness needs. Data nodes send it with each connection
//! and after each `replctl adjust`, so that nobody has to edit a file on the witness's host.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use replicator::meta::config::Name;
use replicator::types::{NODES_MAX, NodeId};
use replicator::{AckPolicy, OnNoQuorum, ReplicaConfig, WithoutRoom};
use serde::{Deserialize, Serialize};

use crate::config::{Config, LEASE_MS_RANGE, NodeRole, is_name};

/// The nodes of a cluster, and its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    pub(super) lease_ms: u32,
    pub(super) data_nodes: BTreeSet<String>,
    pub(super) witnesses: BTreeSet<String>,
}

/// A random number that tells a running `repld` from a copy of its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessTag(u64);

/// The line that a running `repld` sends after its hello.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Greeting {
    #[serde(flatten)]
    pub(super) roster: Roster,
    /// Version 0.2 does not send it.
    pub(super) process: Option<ProcessTag>,
}

impl Roster {
    pub(crate) fn of(config: &Config) -> Self {
        let names = |role| {
            let nodes = config.nodes.iter().filter(|n| n.role == role && !n.gone);
            nodes.map(|node| node.name.clone()).collect()
        };
        Self {
            lease_ms: config.policy.lease_ms,
            data_nodes: names(NodeRole::Data),
            witnesses: names(NodeRole::Witness),
        }
    }

    /// Encodes the line that follows an encrypted hello to `repl-witness`. Only a running `repld`
    /// sends a roster: a tool may have read a config file that is not in use yet.
    pub(crate) fn line(roster: Option<&Self>) -> Vec<u8> {
        static OWN: LazyLock<Option<u64>> = LazyLock::new(|| getrandom::u64().ok());
        let greeting = roster.map(|roster| Greeting {
            roster: roster.clone(),
            process: OWN.map(ProcessTag),
        });
        crate::admin::to_line(&greeting).expect("eight names fit into a line")
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.data_nodes.iter().chain(&self.witnesses)
    }

    pub(super) fn lists(&self, name: &str) -> bool {
        self.names().any(|listed| listed == name)
    }

    /// Checks a roster for the witness `me`, because it comes from the network or from a file.
    pub(super) fn check(&self, me: &str) -> Result<(), String> {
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
    pub(super) fn keeping(mut self, known: &Self, members: &[String]) -> Self {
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
    pub(super) fn conflict_with<'a>(&'a self, other: &'a Self) -> Option<&'a String> {
        let mut changed = self.data_nodes.intersection(&other.witnesses);
        let mut changed_back = self.witnesses.intersection(&other.data_nodes);
        changed.next().or(changed_back.next())
    }

    /// Returns the core's config at its start. The names must have been checked.
    pub(super) fn first_config(&self, resource: &str, me: &str) -> ReplicaConfig {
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
        };
        self.next_config(&start).expect("the roster was checked")
    }

    /// Returns the config that follows `running`. A running core keeps each node's number and role,
    /// so the result is `None` if a role has changed or the numbers are used up.
    pub(super) fn next_config(&self, running: &ReplicaConfig) -> Option<ReplicaConfig> {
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
pub(super) fn numbered(config: &ReplicaConfig) -> impl Iterator<Item = (NodeId, &str)> {
    (0u8..)
        .zip(&config.nodes)
        .map(|(n, name)| (NodeId(n), name.as_str()))
}

pub(super) fn number_of(config: &ReplicaConfig, node: &str) -> Option<NodeId> {
    numbered(config).find_map(|(number, name)| (name == node).then_some(number))
}

fn name(text: &str) -> Name {
    Name::from(text).expect("the name was checked")
}
