//! The output of `replctl status --json`, as an external program would parse it.

use repl_cluster::admin::{Connection, DiskState, Role, Suspended};
use serde::Deserialize;

/// One node's view of the resource.
#[derive(Clone, Debug, Deserialize)]
pub struct Status {
    /// The resource's name.
    pub resource: String,
    /// The node that answered.
    pub node: String,
    /// The node's role: Primary, Secondary, Unknown or Witness.
    pub role: String,
    /// The current epoch, or 0 before the first promotion.
    pub epoch: u64,
    /// The Primary's name, if known.
    pub primary: Option<String>,
    /// Whether the node reaches a majority, or `None` if unknown.
    pub quorum: Option<bool>,
    /// The reason why I/O is suspended: `no`, `quorum`, `fencing` or `user`.
    pub suspended: String,
    /// The overall health: `ok`, `degraded` or `down`.
    pub health: String,
    /// The reason why the health is not `ok`.
    pub health_reason: String,
    /// Positions in the log.
    pub seq: Positions,
    /// The volumes.
    pub volumes: Vec<Volume>,
    /// The other nodes.
    pub peers: Vec<Peer>,
    /// The usage of bounded resources. These fields are not part of the stable contract.
    #[serde(default)]
    pub limits: Limits,
}

/// The usage of those bounded resources that tests inspect.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct Limits {
    /// The usage of the journal's ring buffer.
    #[serde(default)]
    pub journal: Ring,
}

/// The usage of the journal's ring buffer.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct Ring {
    /// The size in bytes of the records that are not yet durably applied.
    pub used: Option<u64>,
}

/// Positions in the log. Each is `None` if unknown.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Positions {
    /// The last record that the Primary admitted.
    pub admitted: Option<u64>,
    /// The last record that is on this node's stable media.
    pub durable: Option<u64>,
    /// The last record that a majority has.
    pub committed: Option<u64>,
    /// The last record that is in this node's stores.
    pub applied: Option<u64>,
}

/// The state of one volume on the answering node.
#[derive(Clone, Debug, Deserialize)]
pub struct Volume {
    /// The name of the volume and of its export.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// The disk state, in DRBD's terms.
    pub disk_state: String,
    /// The number of NBD connections in the transmission phase.
    pub nbd_clients: Option<u64>,
    /// The NBD URI of the export.
    pub uri: Option<String>,
}

/// The state of one peer, as reported by the answering node.
#[derive(Clone, Debug, Deserialize)]
pub struct Peer {
    /// The peer's name.
    pub name: String,
    /// The peer's role: Primary, Secondary, Unknown or Witness.
    pub role: Option<String>,
    /// The connection state, in DRBD's terms.
    pub connection: Option<String>,
    /// Whether the connection is encrypted.
    #[serde(default)]
    pub encrypted: Option<bool>,
    /// The replication state, in DRBD's terms.
    pub replication: Option<String>,
    /// The peer's disk state, in DRBD's terms.
    pub disk_state: Option<String>,
    /// The peer's membership: `member`, `dropped`, `joining` or `out`.
    #[serde(default)]
    pub membership: Option<String>,
    /// The last record that is on the peer's stable media.
    pub durable_seq: Option<u64>,
    /// The number of bytes by which the peer is behind.
    pub behind_bytes: Option<u64>,
    /// The progress of a resync in percent.
    pub sync_percent: Option<f64>,
}

impl Status {
    /// Returns the peer with the given name.
    #[must_use]
    pub fn peer(&self, name: &str) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.name == name)
    }

    /// Returns the volume with the given name.
    #[must_use]
    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.name == name)
    }

    /// Bytes of the journal that are in use.
    #[must_use]
    pub fn journal_used(&self) -> Option<u64> {
        self.limits.journal.used
    }

    /// Whether the node is Primary and its I/O is not suspended.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.role == Role::Primary.as_str() && self.suspended == Suspended::No.as_str()
    }
}

impl Peer {
    /// Whether the peer is connected and UpToDate.
    #[must_use]
    pub fn up_to_date(&self) -> bool {
        self.connection.as_deref() == Some(Connection::Connected.as_str())
            && self.disk_state.as_deref() == Some(DiskState::UpToDate.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_example_is_understood() {
        let text = r#"{
          "resource": "pbx", "node": "pbx-a", "role": "Primary", "epoch": 3,
          "primary": "pbx-a", "quorum": true, "suspended": "no", "health": "ok", "health_reason": "",
          "seq": {"admitted": 9123, "durable": 9123, "committed": 9123, "applied": null},
          "volumes": [{"name": "db", "size": 8589934592, "disk_state": "UpToDate", "nbd_clients": 1,
                       "uri": "nbd+unix:///db?socket=/run/replicator/pbx/nbd.sock"}],
          "peers": [{"name": "pbx-b", "role": "Secondary", "connection": "Connected",
                     "replication": "Established", "disk_state": "UpToDate", "durable_seq": 9123,
                     "behind_bytes": 0, "sync_percent": 100.0}],
          "added_later": {}
        }"#;
        let status: Status = serde_json::from_str(text).expect("the contract's example");
        assert!(status.serves());
        assert!(status.peer("pbx-b").expect("a peer").up_to_date());
        assert_eq!(status.volume("db").expect("a volume").nbd_clients, Some(1));
        assert_eq!(status.seq.applied, None);
    }
}
