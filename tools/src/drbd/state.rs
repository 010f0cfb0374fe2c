//! The state of a running DRBD resource, from `drbdsetup events2`, which DRBD 8.4 and 9 both have.

use std::collections::BTreeMap;

use nbd_server::config::BLOCK_BYTES;

use super::{Resource, output_of};
use crate::Failure;

/// The objects of the resource. Each has a kind, such as `device`, and its `key:value` pairs.
#[derive(Debug)]
pub(crate) struct State(Vec<(String, Fields)>);

type Fields = BTreeMap<String, String>;

fn field<'a>(fields: &'a Fields, key: &str) -> &'a str {
    fields.get(key).map_or("unknown", String::as_str)
}

impl State {
    /// Returns `None` if the resource is not up on this host.
    pub(crate) fn read(resource: &str) -> Result<Option<Self>, Failure> {
        match output_of("drbdsetup", &["events2", "--now", "--statistics", "all"]) {
            Ok(text) => Ok(Self::parse(resource, &text)),
            // The module is not loaded.
            Err(_) if !std::path::Path::new("/proc/drbd").exists() => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Like [`Self::read`], for a resource that has to be up.
    pub(crate) fn of_running(resource: &str) -> Result<Self, Failure> {
        Self::read(resource)?.ok_or_else(|| {
            Failure::Failed(format!(
                "DRBD's resource {resource} is not up on this host: run `drbdadm up {resource}` \
                 on each of its hosts"
            ))
        })
    }

    pub(super) fn parse(resource: &str, text: &str) -> Option<Self> {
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

    pub(crate) fn is_primary(&self) -> bool {
        self.all("resource")
            .any(|own| field(own, "role") == "Primary")
    }

    pub(crate) fn has_primary_peer(&self) -> bool {
        self.all("connection")
            .any(|peer| field(peer, "role") == "Primary")
    }

    /// Returns the size of a volume, rounded down to whole blocks.
    pub(crate) fn bytes(&self, number: u32) -> Result<u64, Failure> {
        let mut devices = self.all("device");
        let device = devices.find(|device| field(device, "volume") == number.to_string());
        let kib = device.and_then(|device| field(device, "size").parse::<u64>().ok());
        let bytes = kib.map(|kib| kib.saturating_mul(1024) / BLOCK_BYTES * BLOCK_BYTES);
        bytes.filter(|bytes| *bytes > 0).ok_or_else(|| {
            Failure::Failed(format!(
                "DRBD reports no size for its volume {number}: attach its disk, and try again"
            ))
        })
    }

    /// Returns why the disks may differ between the hosts, or may still change, and the remedy.
    pub(super) fn obstacle(&self, resource: &Resource) -> Option<String> {
        let name = &resource.name;
        let demote = format!("stop the service, unmount, and run `drbdadm secondary {name}`");
        if self.is_primary() {
            return Some(format!("DRBD is Primary on this host: {demote}"));
        }
        if self.has_primary_peer() {
            return Some(format!("DRBD is Primary on another host: there, {demote}"));
        }
        let connected = self
            .all("connection")
            .filter(|c| field(c, "connection") == "Connected");
        if connected.count() + 1 < resource.hosts.len() {
            return Some(format!(
                "DRBD is not connected to all its hosts, so one may have newer data: run \
                 `drbdadm adjust {name}` on each"
            ));
        }
        let wait = format!("wait until `drbdadm status {name}` shows UpToDate everywhere");
        let mut own = self.all("device").map(|device| field(device, "disk"));
        if let Some(state) = own.find(|state| *state != "UpToDate") {
            return Some(format!("DRBD's disk on this host is {state}: {wait}"));
        }
        let is_current = |peer: &&Fields| {
            field(peer, "peer-disk") == "UpToDate" && field(peer, "replication") == "Established"
        };
        let copies =
            self.all("device").count() + self.all("peer-device").filter(is_current).count();
        let disks: usize = resource.hosts.iter().map(|host| host.disks.len()).sum();
        (copies < disks).then(|| format!("DRBD's disk on another host is not UpToDate: {wait}"))
    }
}
