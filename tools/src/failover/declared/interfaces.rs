//! Adds and removes addresses through rtnetlink(7). Running `ip` could take longer than the rest of
//! a lease.

#![allow(
    clippy::host_endian_bytes,
    reason = "netlink uses the byte order of the host"
)]

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use nbd_server::internal::config::VirtualAddress;
use nix::ifaddrs::getifaddrs;
use nix::libc;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{SockProtocol, SockaddrStorage};

use crate::netlink::{self, attribute};

/// A network interface.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    pub(super) name: String,
    pub(super) index: u32,
}

fn named(name: &str) -> io::Result<Interface> {
    // An IPv4 address can have a label such as `eth0:1`.
    let name = name.split(':').next().unwrap_or(name).to_owned();
    let index = if_nametoindex(name.as_str())?;
    Ok(Interface { name, index })
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().into(),
        IpAddr::V6(ip) => ip.octets().into(),
    }
}

/// Returns all addresses of this host, each with the name of its interface.
pub(crate) fn present() -> io::Result<Vec<(String, VirtualAddress)>> {
    let ip = |address: SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    let entries = getifaddrs()?.filter_map(|entry| {
        let prefix_bits = octets(ip(entry.netmask?)?)
            .iter()
            .map(|byte| byte.count_ones() as u8)
            .sum();
        let ip = ip(entry.address?)?;
        Some((entry.interface_name, VirtualAddress { ip, prefix_bits }))
    });
    Ok(entries.collect())
}

/// Returns the interface that the config names, or else the one that is in the address's network.
pub(crate) fn find(address: VirtualAddress, name: Option<&str>) -> Result<Interface, String> {
    let present = present().map_err(|error| format!("cannot list the addresses: {error}"))?;
    let name = name.or_else(|| nearest(&present, address.ip)).ok_or_else(|| {
        format!(
            "no interface is in the network of {address}: give this host its own address there, \
             or set interface under [service]"
        )
    })?;
    named(name)
        .map_err(|_| format!("there is no interface {name}: correct interface under [service]"))
}

/// Returns the interface with the smallest network that contains `ip`.
pub(crate) fn nearest(present: &[(String, VirtualAddress)], ip: IpAddr) -> Option<&str> {
    let contains = |network: &VirtualAddress| {
        let equal_bits = match (network.ip, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        equal_bits >= network.prefix_bits.into()
    };
    let around = present.iter().filter(|(_, network)| contains(network));
    // The address stays where it is, also if two interfaces are in its network.
    let best = around.max_by_key(|(_, network)| (network.ip == ip, network.prefix_bits));
    best.map(|(name, _)| name.as_str())
}

/// Adds the address, or renews it. The kernel removes it after `lifetime`. Returns whether it is new.
pub(super) fn add(
    address: VirtualAddress,
    interface: &Interface,
    lifetime: Duration,
) -> io::Result<bool> {
    let valid_s = u32::try_from(lifetime.as_secs()).map_err(io::Error::other)?;
    // IPv6 would choose a preferred address as the source of replication connections.
    let preferred_s = if address.ip.is_ipv4() { valid_s } else { 0 };
    let times = [preferred_s, valid_s, 0, 0].map(u32::to_ne_bytes).concat();
    let body = [
        describe(address, interface),
        attribute(libc::IFA_CACHEINFO, &times),
    ]
    .concat();
    match call(
        libc::RTM_NEWADDR,
        libc::NLM_F_CREATE | libc::NLM_F_EXCL,
        &body,
    ) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            call(libc::RTM_NEWADDR, libc::NLM_F_REPLACE, &body).map(|()| false)
        }
        result => result.map(|()| true),
    }
}

/// Removes the address from every interface. Returns whether one had it.
pub(super) fn remove(ip: IpAddr) -> io::Result<bool> {
    let mut was_there = false;
    for (name, address) in present()?
        .into_iter()
        .filter(|(_, address)| address.ip == ip)
    {
        let interface = named(&name)?;
        if ip.is_ipv4() {
            // Otherwise the host's own address goes too, if it was added after this one.
            let setting = format!(
                "/proc/sys/net/ipv4/conf/{}/promote_secondaries",
                interface.name
            );
            let _ = std::fs::write(setting, "1");
        }
        match call(libc::RTM_DELADDR, 0, &describe(address, &interface)) {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
            result => was_there = result.map(|()| true)?,
        }
    }
    Ok(was_there)
}

/// Returns a `struct ifaddrmsg` and the address.
fn describe(address: VirtualAddress, interface: &Interface) -> Vec<u8> {
    // The lease already ensures that the address is unique. IPv6's own test would take a second.
    let (family, flags) = match address.ip {
        IpAddr::V4(_) => (libc::AF_INET, 0),
        IpAddr::V6(_) => (libc::AF_INET6, libc::IFA_F_NODAD),
    };
    let header = [
        family as u8,
        address.prefix_bits,
        flags as u8,
        libc::RT_SCOPE_UNIVERSE,
    ];
    let local = attribute(libc::IFA_LOCAL, &octets(address.ip));
    [&header[..], &interface.index.to_ne_bytes(), &local].concat()
}

fn call(kind: u16, flags: i32, body: &[u8]) -> io::Result<()> {
    let socket = netlink::open(SockProtocol::NetlinkRoute)?;
    netlink::exchange(&socket, &netlink::request(kind, flags, body)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_goes_to_the_smallest_network_that_contains_it() {
        let present = [
            ("lan", "10.1.2.3/23"),
            ("wide", "10.0.0.1/8"),
            ("six", "2001:db8::1/64"),
        ];
        let present = present.map(|(name, address)| (name.to_owned(), address.parse().unwrap()));
        for (ip, interface) in [
            ("10.1.3.9", Some("lan")),
            ("10.1.4.9", Some("wide")),
            ("11.0.0.1", None),
            ("2001:db8::10", Some("six")),
            ("2001:db8:0:1::10", None),
        ] {
            assert_eq!(nearest(&present, ip.parse().unwrap()), interface, "{ip}");
        }
    }
}
