//! What `repl-witness list` shows of each cluster, for the operator of the witness.

use std::collections::BTreeMap;
use std::net::IpAddr;

use repl_cluster::admin::quorums::plain_quorum_of;
use repl_cluster::admin::{Connection, Health, Membership, Status};
use serde::{Deserialize, Serialize};

use super::registry::{Entry, Registry};
use super::status::report;

/// One line of the list.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Summary {
    id: String,
    #[serde(default)]
    label: String,
    health: Health,
    health_reason: String,
    /// Whether the cluster may have no majority without this witness now.
    #[serde(default)]
    needed: bool,
    primary: Option<String>,
    /// The nodes that are connected.
    connected: Vec<String>,
    /// The source of each node's latest connection since the server's start.
    #[serde(default)]
    addresses: BTreeMap<String, IpAddr>,
    fingerprints: Vec<String>,
}

impl Summary {
    pub(super) fn of(registry: &Registry, id: String, entry: Entry) -> Self {
        let mut summary = Self {
            id,
            label: String::new(),
            health: Health::Down,
            health_reason: entry.clone().err().unwrap_or_default(),
            needed: false,
            primary: None,
            connected: Vec::new(),
            addresses: BTreeMap::new(),
            fingerprints: Vec::new(),
        };
        if let Ok(cluster) = entry
            && let Some(status) = report(registry, &cluster)
        {
            let peers = status.peers.iter();
            let connected = peers.filter(|peer| peer.connection == Connection::Connected);
            summary.connected = connected.map(|peer| peer.name.clone()).collect();
            summary.health = status.health;
            summary.health_reason.clone_from(&status.health_reason);
            summary.add_absent_nodes(&status);
            summary.primary.clone_from(&status.primary);
            summary.label.clone_from(&cluster.enrolment.borrow().label);
            summary.addresses = cluster.sources.borrow().clone();
            summary.fingerprints = cluster.trust.borrow().fingerprints();
        }
        summary
    }

    /// The witness's own health is `ok` while it is part of a majority. Its operator has to know
    /// whether that majority would last without it.
    fn add_absent_nodes(&mut self, status: &Status) {
        let quorum = plain_quorum_of(status);
        let peers = status.peers.iter();
        let peers: Vec<_> = peers
            .filter(|peer| peer.membership != Some(Membership::Out) || quorum.is_voter(&peer.name))
            .collect();
        let absent = peers
            .iter()
            .filter_map(|peer| match (peer.connection, peer.membership) {
                (Connection::Connected, Some(Membership::Dropped | Membership::Joining)) => Some(
                    format!("{} is behind, or does not reach the Primary", peer.name),
                ),
                (Connection::Connected, Some(Membership::Out)) => Some(format!(
                    "{} has other disks than those that count",
                    peer.name
                )),
                (Connection::Connected, _) => None,
                _ => Some(format!("{} is not connected", peer.name)),
            });
        let absent: Vec<_> = absent.collect();
        if absent.is_empty() || absent.len() == peers.len() && self.connected.is_empty() {
            return;
        }
        // A dropped node votes, but the witness cannot tell whether that vote reaches the Primary.
        let is_dropped = |name: &str| {
            peers
                .iter()
                .any(|p| p.name == name && p.membership == Some(Membership::Dropped))
        };
        let certain = quorum.without(is_dropped);
        self.needed = certain.needs_votes_of(|name| name == status.node);
        let mut reason = absent.join(", ");
        if self.needed {
            reason += ", so the cluster may depend on this witness now: do not stop it";
        }
        if self.health == Health::Ok {
            (self.health, self.health_reason) = (Health::Degraded, reason);
        } else {
            self.health_reason += &format!("; {reason}");
        }
    }
}

/// Returns a line for each cluster, and a second one for its fault.
pub(super) fn table(all: &[Summary]) -> String {
    if all.is_empty() {
        return "No cluster is enrolled: see repl-witness add --help\n".to_owned();
    }
    let width = all
        .iter()
        .map(|cluster| cluster.id.len())
        .max()
        .unwrap_or(0);
    let mut text = String::new();
    for cluster in all {
        let node = |name: &String| match cluster.primary.as_ref() == Some(name) {
            true => format!("{name} (Primary)"),
            false => name.clone(),
        };
        let nodes: Vec<_> = cluster.connected.iter().map(node).collect();
        let nodes = Some(nodes.join(", ")).filter(|nodes| !nodes.is_empty());
        let nodes = nodes.unwrap_or_else(|| "no node is connected".to_owned());
        text += &format!(
            "{:<width$}  {:<8}  {nodes}",
            cluster.id,
            cluster.health.as_str()
        );
        let mut sources: Vec<_> = cluster
            .addresses
            .values()
            .map(ToString::to_string)
            .collect();
        // Hosts behind one NAT have the same address.
        sources.dedup();
        if !sources.is_empty() {
            text += &format!("  from {}", sources.join(", "));
        }
        if !cluster.label.is_empty() {
            text += &format!("  [{}]", cluster.label);
        }
        text.push('\n');
        if !cluster.health_reason.is_empty() {
            text += &format!("  {}\n", cluster.health_reason);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_witness_is_needed_once_the_others_are_no_majority_without_it() {
        // One letter for each peer: a member, absent, behind, joining or out.
        for (peers, health, needed) in [
            ("mm", Health::Ok, false),
            ("mmo", Health::Ok, false),
            ("aa", Health::Ok, false),
            ("ma", Health::Degraded, true),
            ("mb", Health::Degraded, true),
            ("mma", Health::Degraded, true),
            ("mmj", Health::Degraded, false),
            ("mmma", Health::Degraded, false),
        ] {
            let mut status = crate::fixtures::example();
            let member = status.peers.remove(0);
            for letter in peers.chars() {
                let mut peer = member.clone();
                peer.name = status.peers.len().to_string();
                (peer.connection, peer.membership) = match letter {
                    'm' => (Connection::Connected, Some(Membership::Member)),
                    'j' => (Connection::Connected, Some(Membership::Joining)),
                    'a' => (Connection::Connecting, Some(Membership::Member)),
                    'b' => (Connection::Connected, Some(Membership::Dropped)),
                    _ => (Connection::Connecting, Some(Membership::Out)),
                };
                status.peers.push(peer);
            }
            let mut summary: Summary = serde_json::from_value(serde_json::json!({
                "id": "pbx", "health": "ok", "health_reason": "", "fingerprints": [],
                "connected": Vec::from_iter(peers.matches(['m', 'b'])),
            }))
            .unwrap();
            summary.add_absent_nodes(&status);
            assert_eq!(
                (summary.health, summary.needed),
                (health, needed),
                "{peers}"
            );
        }
    }

    #[test]
    fn the_table_aligns_names_marks_the_primary_and_shows_a_shared_address_once() {
        let all: Vec<Summary> = serde_json::from_value(serde_json::json!([
            {
                "id": "a", "health": "ok", "health_reason": "", "fingerprints": [],
                "connected": ["x", "y"], "primary": "y", "label": "Miller",
                "addresses": { "x": "192.0.2.1", "y": "192.0.2.1" },
            },
            {
                "id": "long", "health": "down", "health_reason": "why", "fingerprints": [],
                "connected": [],
            },
        ]))
        .unwrap();
        let lines = [
            "a     ok        x, y (Primary)  from 192.0.2.1  [Miller]",
            "long  down      no node is connected",
            "  why",
        ];
        assert_eq!(Vec::from_iter(table(&all).lines()), lines);
    }
}
