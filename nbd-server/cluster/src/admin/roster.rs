//! The part of a cluster's config that its witness needs. Data nodes send it with each connection
//! and after each `replctl adjust`, so that nobody has to edit a file on the witness's host.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::config::{Config, NodeRole};

/// The nodes of a cluster, and its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    pub lease_ms: u32,
    pub data_nodes: BTreeSet<String>,
    pub witnesses: BTreeSet<String>,
}

/// A random number that tells a running `repld` from a copy of its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessTag(u64);

/// The line that a running `repld` sends after its hello.
#[derive(Debug, Serialize, Deserialize)]
pub struct Greeting {
    #[serde(flatten)]
    pub roster: Roster,
    /// Version 0.2 does not send it.
    pub process: Option<ProcessTag>,
}

impl Roster {
    pub fn of(config: &Config) -> Self {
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
    pub fn line(roster: Option<&Self>) -> Vec<u8> {
        static OWN: LazyLock<u64> = LazyLock::new(|| {
            getrandom::u64().expect("repld does not start without random numbers")
        });
        let greeting = roster.map(|roster| Greeting {
            roster: roster.clone(),
            process: Some(ProcessTag(*OWN)),
        });
        super::to_line(&greeting).expect("eight names fit into a line")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_node_leaves_the_roster() {
        let mut config = crate::fixtures::Site::new("abw").config;
        config.nodes[1].gone = true;
        let roster = Roster::of(&config);
        assert_eq!(Vec::from_iter(roster.data_nodes), ["a"]);
        assert_eq!(Vec::from_iter(roster.witnesses), ["w"]);
    }
}
