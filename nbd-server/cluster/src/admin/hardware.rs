//! The hardware addresses of the data hosts, by which `promote --force` tells a host from a router
//! that answers for the virtual address.
//!
//! `auto-failover` reports those of its host, because `repld` may not use netlink. Each `repld`
//! keeps those of its peers in a file: they are needed when the peers are out of reach, perhaps
//! after a reboot.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::config::Node;
use crate::host::bounded;

/// The most addresses of one host that are reported or kept.
pub const ADDRESSES_MAX: usize = 64;

/// The address of an Ethernet interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HardwareAddress(pub [u8; 6]);

impl fmt::Display for HardwareAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// The addresses that each other host has reported, the newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownHosts(BTreeMap<String, Vec<HardwareAddress>>);

impl KnownHosts {
    pub fn path(node: &Node) -> PathBuf {
        node.data_dir.join("hardware.json")
    }

    /// Reads the file of a node. If that is missing or damaged, no host is known.
    #[must_use]
    pub fn load(node: &Node) -> Self {
        let bytes = bounded::read(Self::path(node)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Adds a host's report. Its earlier addresses stay, because a bond can return to one.
    pub fn note(&mut self, host: &str, reported: &[HardwareAddress]) {
        let earlier = self.of(host).iter().filter(|old| !reported.contains(old));
        let all = Vec::from_iter(reported.iter().chain(earlier).take(ADDRESSES_MAX).copied());
        if !all.is_empty() {
            self.0.insert(host.to_owned(), all);
        }
    }

    /// Returns the addresses of a host, or none if it has never reported any.
    #[must_use]
    pub fn of(&self, host: &str) -> &[HardwareAddress] {
        self.0.get(host).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_addresses_stay_until_newer_ones_need_the_room() {
        let (mut known, mac) = (KnownHosts::default(), |n| HardwareAddress([n; 6]));
        known.note("a", &[]);
        assert_eq!(known, KnownHosts::default());
        for reported in [&[mac(1), mac(2)][..], &[mac(2), mac(3)], &[]] {
            known.note("a", reported);
        }
        assert_eq!(known.of("a"), [2, 3, 1].map(mac));
        (4..200).for_each(|n| known.note("a", &[mac(2), mac(n)]));
        assert_eq!(known.of("a")[..3], [2, 199, 198].map(mac));
        assert_eq!(known.of("a").len(), ADDRESSES_MAX);
    }
}
