//! A virtual address, as `[service]` writes it.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An address that moves with the service, and the size of its network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualAddress {
    /// The address.
    pub ip: IpAddr,
    /// The length of the network's prefix.
    pub prefix_bits: u8,
}

impl FromStr for VirtualAddress {
    /// The end of a sentence about the text.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (ip, prefix) = text.split_once('/').unwrap_or((text, ""));
        let ip = unicast(ip)
            .ok_or("is not a host's address such as \"192.0.2.10/24\" or \"2001:db8::10/64\"")?;
        let (usual, most) = if ip.is_ipv4() { (24, 32) } else { (64, 128) };
        match prefix.parse() {
            Ok(prefix_bits) if (1..=most).contains(&prefix_bits) => Ok(Self { ip, prefix_bits }),
            _ => Err(format!(
                "needs the length of its network's prefix, for example \"{ip}/{usual}\""
            )),
        }
    }
}

impl fmt::Display for VirtualAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix_bits)
    }
}

/// Parses an address that names one host.
pub(super) fn unicast(text: &str) -> Option<IpAddr> {
    let ip: IpAddr = text.parse().ok()?;
    let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    (!ip.is_unspecified() && !ip.is_multicast() && !is_broadcast).then_some(ip)
}
