//! Sorts the virtual addresses and the gateways into the phones' network and the other ones.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{ServiceConfig, VirtualAddress};

/// A network of the service beside that of the phones, such as a carrier's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// The prefix, as in `198.51.100.0/24`. A network without a virtual address has its gateway's.
    pub name: String,
    /// The virtual addresses in the network.
    pub addresses: Vec<VirtualAddress>,
    /// An address in the network that answers ping.
    pub gateway: Option<IpAddr>,
}

impl Network {
    /// Whether `ip` is in this network.
    #[must_use]
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.gateway == Some(ip) || self.addresses.iter().any(|address| address.contains(ip))
    }
}

impl VirtualAddress {
    /// Whether `ip` is in the network of this address.
    #[must_use]
    pub fn contains(self, ip: IpAddr) -> bool {
        let equal_bits = match (self.ip, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        equal_bits >= self.prefix_bits.into()
    }

    /// Returns `ip` as a network of one address.
    #[must_use]
    pub fn alone(ip: IpAddr) -> Self {
        let prefix_bits = if ip.is_ipv4() { 32 } else { 128 };
        Self { ip, prefix_bits }
    }

    fn overlaps(self, other: Self) -> bool {
        self.contains(other.ip) || other.contains(self.ip)
    }

    fn network_name(self) -> String {
        let host_bits = Self::alone(self.ip).prefix_bits - self.prefix_bits;
        let ip: IpAddr = match self.ip {
            IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() >> host_bits << host_bits).into(),
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> host_bits << host_bits).into(),
        };
        Self { ip, ..self }.to_string()
    }
}

impl ServiceConfig {
    /// Whether the service is down without this address. The phones use the network of the first
    /// address, and that of `gateway`.
    #[must_use]
    pub fn is_for_phones(&self, address: VirtualAddress) -> bool {
        let first = self.addresses.first();
        first.is_some_and(|first| first.overlaps(address))
            || self.gateway.is_some_and(|ip| address.contains(ip))
    }

    /// Returns the virtual addresses in the phones' network.
    #[must_use]
    pub fn phone_addresses(&self) -> Vec<VirtualAddress> {
        let addresses = self.addresses.iter().copied();
        addresses.filter(|a| self.is_for_phones(*a)).collect()
    }

    /// Returns the networks beside that of the phones, in the order of the config.
    #[must_use]
    pub fn other_networks(&self) -> Vec<Network> {
        let mut networks: Vec<Network> = Vec::new();
        for &address in self.addresses.iter().filter(|a| !self.is_for_phones(**a)) {
            let is_near = |n: &&mut Network| n.addresses.iter().any(|a| a.overlaps(address));
            match networks.iter_mut().find(is_near) {
                Some(network) => network.addresses.push(address),
                None => networks.push(Network {
                    name: address.network_name(),
                    addresses: vec![address],
                    gateway: None,
                }),
            }
        }
        for &ip in &self.other_gateways {
            match networks.iter_mut().find(|network| network.contains(ip)) {
                Some(network) => network.gateway = Some(ip),
                None => networks.push(Network {
                    name: VirtualAddress::alone(ip).to_string(),
                    addresses: Vec::new(),
                    gateway: Some(ip),
                }),
            }
        }
        networks
    }

    /// Returns the gateways of all networks, that of the phones first.
    pub fn gateways(&self) -> impl Iterator<Item = IpAddr> {
        self.gateway.iter().chain(&self.other_gateways).copied()
    }

    /// Checks that `ip` can be the next entry of `other_gateways`.
    pub(super) fn check_other_gateway(&self, ip: IpAddr) -> Result<IpAddr, String> {
        if self.gateway == Some(ip) || self.phone_addresses().iter().any(|a| a.contains(ip)) {
            return Err("is in the phones' network; set it as gateway instead".to_owned());
        }
        let networks = self.other_networks();
        let network = networks.iter().find(|network| network.contains(ip));
        match network.and_then(|network| network.gateway) {
            Some(other) => Err(format!("is in the same network as {other}; remove one")),
            None => Ok(ip),
        }
    }
}
