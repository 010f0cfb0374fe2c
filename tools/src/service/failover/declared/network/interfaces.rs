//! Adds and removes addresses through rtnetlink(7). Running `ip` could take longer than the rest of
//! a lease.

#![allow(
    clippy::host_endian_bytes,
    reason = "netlink uses the byte order of the host"
)]

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use nbd_server::internal::config::{Declared, VirtualAddress};
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::libc;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::{MsgFlags, NetlinkAddr, SockProtocol, SockaddrStorage, bind, recv};

use crate::system::netlink::{self, attribute};

const IFA_FLAGS: u16 = 8;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;

/// A network interface.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    pub(super) name: String,
    pub(super) index: u32,
}

/// The kernel's notifications about links and addresses.
pub(super) struct Changes(OwnedFd);

impl Changes {
    /// The most notifications that one call reads.
    const BATCH: usize = 64;

    pub(super) fn watch() -> io::Result<Self> {
        let socket = netlink::open(SockProtocol::NetlinkRoute)?;
        let groups = libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups as u32))?;
        Ok(Self(socket))
    }

    /// Returns whether anything has changed since the last call. Never blocks.
    pub(super) fn take(&self) -> bool {
        let next = || recv(self.0.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT);
        let results = std::iter::repeat_with(next).take(Self::BATCH);
        results
            .take_while(|result| *result != Err(Errno::EAGAIN))
            .count()
            > 0
    }
}

/// Returns the interface of an IPv4 address, which can have a label such as `eth0:1`.
pub(super) fn without_label(name: &str) -> &str {
    name.split(':').next().unwrap_or(name)
}

fn named(name: &str) -> io::Result<Interface> {
    let name = without_label(name).to_owned();
    let index = if_nametoindex(name.as_str())?;
    Ok(Interface { name, index })
}

pub(super) fn octets(ip: IpAddr) -> Vec<u8> {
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

/// Like [`present`], with a message for a failure.
pub(crate) fn listed() -> Result<Vec<(String, VirtualAddress)>, String> {
    present().map_err(|error| format!("cannot list the addresses: {error}"))
}

/// Returns the addresses that are not the service's.
pub(super) fn own(
    present: &[(String, VirtualAddress)],
    declared: &Declared,
) -> Vec<(String, VirtualAddress)> {
    let is_own = |ip| declared.addresses.iter().all(|address| address.ip != ip);
    Vec::from_iter(
        present
            .iter()
            .filter(|(_, address)| is_own(address.ip))
            .cloned(),
    )
}

pub(super) fn has_carrier(interface: &Interface) -> bool {
    let up = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_LOWER_UP;
    let mut entries = getifaddrs().into_iter().flatten();
    entries.any(|entry| entry.interface_name == interface.name && entry.flags.contains(up))
}

/// Succeeds if each address has an interface with a carrier. Unless the config names that
/// interface, it also needs an address of the host's own.
pub(super) fn check_links(declared: &Declared) -> Result<(), String> {
    declared.addresses.iter().try_for_each(|address| {
        let present = listed()?;
        place(*address, declared, &own(&present, declared))?;
        let interface = place(*address, declared, &present)?;
        has_carrier(&interface).then_some(()).ok_or_else(|| {
            format!(
                "{} has no carrier: check its cable and the switch",
                interface.name
            )
        })
    })
}

/// Returns the interface for an address of a running service. The address stays where it is,
/// unless another interface has an address of the host's own in a smaller network around it.
pub(super) fn place(
    address: VirtualAddress,
    declared: &Declared,
    present: &[(String, VirtualAddress)],
) -> Result<Interface, String> {
    let holder = present.iter().find(|(_, other)| other.ip == address.ip);
    let holder = holder.map(|(name, _)| name.as_str());
    let own = own(present, declared);
    let around = own.iter().filter(|(_, own)| contains(*own, address.ip));
    let best = around.max_by_key(|(name, own)| (own.prefix_bits, Some(name.as_str()) == holder));
    // An interface that has lost only the host's own address is still the right one.
    let is_bare = holder.is_some_and(|holder| {
        !own.iter()
            .any(|(name, own)| name == holder && contains(*own, address.ip))
    });
    let best = best.map(|(name, _)| name.as_str()).filter(|_| !is_bare);
    chosen(address, declared.interface.as_deref().or(best).or(holder))
}

/// Returns the interface that the config names, or else the one that is in the address's network.
pub(crate) fn find(address: VirtualAddress, name: Option<&str>) -> Result<Interface, String> {
    let present = listed()?;
    chosen(address, name.or_else(|| nearest(&present, address.ip)))
}

fn chosen(address: VirtualAddress, name: Option<&str>) -> Result<Interface, String> {
    let name = name.ok_or_else(|| {
        format!(
            "no interface is in the network of {address}: give this host its own address there, \
             or set interface under [service]"
        )
    })?;
    named(name)
        .map_err(|_| format!("there is no interface {name}: correct interface under [service]"))
}

pub(super) fn contains(network: VirtualAddress, ip: IpAddr) -> bool {
    let equal_bits = match (network.ip, ip) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => return false,
    };
    equal_bits >= network.prefix_bits.into()
}

/// Returns the interface with the smallest network that contains `ip`.
pub(crate) fn nearest(present: &[(String, VirtualAddress)], ip: IpAddr) -> Option<&str> {
    let around = present.iter().filter(|(_, network)| contains(*network, ip));
    // The address stays where it is, also if two interfaces are in its network.
    let best = around.max_by_key(|(_, network)| (network.ip == ip, network.prefix_bits));
    best.map(|(name, _)| name.as_str())
}

/// Adds the address, or renews it. The kernel removes it after `lifetime`. Returns whether it is new.
pub(super) fn add(
    address: VirtualAddress,
    interface: &Interface,
    lifetime: Duration,
    needs_route: bool,
) -> io::Result<bool> {
    let valid_s = u32::try_from(lifetime.as_secs()).map_err(io::Error::other)?;
    // IPv6 would choose a preferred address as the source of replication connections.
    let preferred_s = if address.ip.is_ipv4() { valid_s } else { 0 };
    let times = [preferred_s, valid_s, 0, 0].map(u32::to_ne_bytes).concat();
    let mut body = [
        describe(address, interface),
        attribute(libc::IFA_CACHEINFO, &times),
    ]
    .concat();
    if address.ip.is_ipv4() && !needs_route {
        body.extend(attribute(IFA_FLAGS, &IFA_F_NOPREFIXROUTE.to_ne_bytes()));
    }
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

pub(super) fn call(kind: u16, flags: i32, body: &[u8]) -> io::Result<()> {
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
