//! The state of a running DRBD resource, from `drbdsetup events2`, which DRBD 8.4 and 9 both have.

use std::collections::BTreeMap;

use repl_cluster::admin::{Code, Problem};
use repl_cluster::config::BLOCK_BYTES;

use crate::Failure;
use crate::system::drbd::Resource;
use crate::system::programs::ask;

/// The objects of the resource. Each has a kind, such as `device`, and its `key:value` pairs.
#[derive(Debug)]
pub struct State(Vec<(String, Fields)>);

type Fields = BTreeMap<String, String>;

fn field<'a>(fields: &'a Fields, key: &str) -> &'a str {
    fields.get(key).map_or("unknown", String::as_str)
}

/// The connection to another host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// DRBD 8.4 reports 0, and the name `peer`.
    pub id: Option<u32>,
    pub name: String,
    pub is_connected: bool,
    /// Whether DRBD has stopped trying to connect, as it does after a split brain.
    pub is_given_up: bool,
    pub is_primary: bool,
}

impl State {
    /// Returns `None` if the resource is not up on this host.
    pub fn read(resource: &str) -> Result<Option<Self>, Failure> {
        match ask("drbdsetup", &["events2", "--now", "--statistics", "all"]) {
            Ok(text) => Ok(Self::parse(resource, &text)),
            // The module is not loaded.
            Err(_) if !std::path::Path::new("/proc/drbd").exists() => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Like [`Self::read`], for a resource that has to be up.
    pub fn of_running(resource: &str) -> Result<Self, Failure> {
        Self::read(resource)?.ok_or_else(|| {
            failed!(
                "DRBD's resource {resource} is not up on this host: run `drbdadm up {resource}` \
                 on each of its hosts"
            )
        })
    }

    pub fn parse(resource: &str, text: &str) -> Option<Self> {
        let object = |line: &str| {
            let mut words = line.strip_prefix("exists ")?.split_whitespace();
            let kind = words.next()?.to_owned();
            let pairs = words.filter_map(|word| word.split_once(':'));
            let fields: Fields = pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
            (fields.get("name")? == resource).then_some((kind, fields))
        };
        let objects: Vec<_> = text.lines().filter_map(object).collect();
        (!objects.is_empty()).then_some(Self(objects))
    }

    fn all(&self, kind: &str) -> impl Iterator<Item = &Fields> {
        self.0
            .iter()
            .filter(move |(k, _)| k == kind)
            .map(|(_, fields)| fields)
    }

    pub fn is_primary(&self) -> bool {
        self.all("resource")
            .any(|own| field(own, "role") == "Primary")
    }

    pub fn has_primary_peer(&self) -> bool {
        self.primary_peer().is_some()
    }

    /// Whether this host or a connected one is Primary.
    pub fn serves(&self) -> bool {
        self.is_primary() || self.has_primary_peer()
    }

    /// Returns the name of the peer that is Primary. Only DRBD 9 reports host names.
    pub fn primary_peer(&self) -> Option<&str> {
        let primary = self
            .all("connection")
            .find(|peer| field(peer, "role") == "Primary");
        primary.map(|peer| field(peer, "conn-name"))
    }

    pub fn peers(&self) -> impl Iterator<Item = Peer> {
        self.all("connection").map(|peer| Peer {
            id: field(peer, "peer-node-id").parse().ok(),
            name: field(peer, "conn-name").to_owned(),
            is_connected: field(peer, "connection") == "Connected",
            is_given_up: field(peer, "connection") == "StandAlone",
            is_primary: field(peer, "role") == "Primary",
        })
    }

    /// Returns the number of hosts whose disks are all UpToDate, as far as this host can see.
    pub fn copies(&self) -> usize {
        let has_copy = |peer: &Peer| {
            let devices = self
                .all("peer-device")
                .filter(|d| field(d, "conn-name") == peer.name);
            let mut disks = devices.map(|device| field(device, "peer-disk")).peekable();
            disks.peek().is_some() && disks.all(|disk| disk == "UpToDate")
        };
        usize::from(self.is_up_to_date()) + self.peers().filter(has_copy).count()
    }

    /// Whether no disk of this host is attached.
    pub fn is_diskless(&self) -> bool {
        self.own_disks().all(|disk| disk == "Diskless")
    }

    /// Whether all disks of this host are UpToDate.
    pub fn is_up_to_date(&self) -> bool {
        self.has_disks() && self.own_disks().all(|disk| disk == "UpToDate")
    }

    /// Whether no disk of this host is missing or half copied. The data may be old.
    pub fn is_whole(&self) -> bool {
        self.own_disks()
            .all(|disk| matches!(disk, "Outdated" | "Consistent" | "UpToDate"))
    }

    fn own_disks(&self) -> impl Iterator<Item = &str> {
        self.all("device").map(|device| field(device, "disk"))
    }

    /// Whether all disks of this host are attached.
    pub fn has_disks(&self) -> bool {
        self.own_disks().next().is_some() && self.own_disks().all(|disk| disk != "Diskless")
    }

    /// Whether no disk of this host is known to be stale or half copied.
    pub fn is_consistent(&self) -> bool {
        self.own_disks()
            .all(|disk| matches!(disk, "Consistent" | "UpToDate"))
    }

    /// Whether DRBD has compared its data with that of all other hosts.
    pub fn is_connected(&self, resource: &Resource) -> bool {
        self.peers().filter(|peer| peer.is_connected).count() + 1 >= resource.hosts.len()
    }

    /// Returns the number of UpToDate disks on all connected hosts, this one included.
    fn current_disks(&self) -> usize {
        let is_current = |peer: &&Fields| {
            field(peer, "peer-disk") == "UpToDate" && field(peer, "replication") == "Established"
        };
        let own = self.own_disks().filter(|disk| *disk == "UpToDate");
        own.count() + self.all("peer-device").filter(is_current).count()
    }

    /// Whether every disk of the resource is UpToDate.
    pub fn is_synced(&self, resource: &Resource) -> bool {
        self.current_disks() >= resource.hosts.iter().map(|host| host.disks.len()).sum()
    }

    /// Whether every disk of the other hosts is attached and connected. DRBD has then marked the
    /// stale ones.
    pub fn reaches_all_disks(&self, resource: &Resource) -> bool {
        let peers = self.all("peer-device").map(|peer| field(peer, "peer-disk"));
        let reached = peers.filter(|disk| matches!(*disk, "UpToDate" | "Inconsistent"));
        let disks: usize = resource.hosts.iter().map(|host| host.disks.len()).sum();
        self.is_connected(resource) && self.own_disks().count() + reached.count() >= disks
    }

    /// Returns the size of a volume, rounded down to whole blocks.
    pub fn bytes(&self, number: u32) -> Result<u64, Failure> {
        let mut devices = self.all("device");
        let device = devices.find(|device| field(device, "volume") == number.to_string());
        let kib = device.and_then(|device| field(device, "size").parse::<u64>().ok());
        let bytes = kib.map(|kib| kib.saturating_mul(1024) / BLOCK_BYTES * BLOCK_BYTES);
        bytes.filter(|bytes| *bytes > 0).ok_or_else(|| {
            failed!("DRBD reports no size for its volume {number}: attach its disk, and try again")
        })
    }

    /// Returns why the disks may differ between the hosts, or may still change.
    pub fn obstacle(&self, resource: &Resource, may_be_primary: bool) -> Option<Problem> {
        let name = &resource.name;
        let wait = format!("wait until `drbdadm status {name}` shows UpToDate everywhere");
        let (text, step) = if self.is_primary() && !may_be_primary {
            let step = format!("stop the service, unmount, and run `drbdadm secondary {name}`");
            ("DRBD is Primary on this host".to_owned(), step)
        } else if self.has_primary_peer() {
            (
                "DRBD is Primary on another host".to_owned(),
                "run this there".to_owned(),
            )
        } else if !self.is_connected(resource) {
            let text = "DRBD is not connected to all its hosts, so one may have newer data";
            (
                text.to_owned(),
                format!("run `drbdadm adjust {name}` on each"),
            )
        } else if let Some(state) = self.own_disks().find(|state| *state != "UpToDate") {
            (format!("DRBD's disk on this host is {state}"), wait)
        } else if !self.is_synced(resource) {
            (
                "DRBD's disk on another host is not UpToDate".to_owned(),
                wait,
            )
        } else {
            return None;
        };
        Some(Problem::failure(Code::DrbdMove, text).fix(step))
    }
}
