//! Adds and removes addresses through rtnetlink(7). Running `ip` could take longer than the rest of
//! a lease.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{DelAddress, NewAddress};
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, CacheInfo,
};
use nix::ifaddrs::getifaddrs;
use nix::libc::ARPHRD_ETHER;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::SockaddrStorage;
use repl_base::system::netlink;
use repl_cluster::admin::hardware::{ADDRESSES_MAX, HardwareAddress};
use repl_cluster::manager::admin::placement::{Attachment, Attachments};
use repl_cluster::manager::config::service::{Network, ServiceConfig, VirtualAddress};

pub(super) const LOOPBACK: &str = "lo";

/// A network interface.
#[derive(Debug, Clone)]
pub struct Interface {
    pub(super) name: String,
    pub index: u32,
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
pub fn listed() -> Result<Vec<(String, VirtualAddress)>, String> {
    present().map_err(|error| format!("cannot list the addresses: {error}"))
}

/// Returns the addresses that are not the service's.
pub(super) fn own(
    present: &[(String, VirtualAddress)],
    declared: &ServiceConfig,
) -> Vec<(String, VirtualAddress)> {
    let is_own = |ip| declared.addresses.iter().all(|address| address.ip != ip);
    Vec::from_iter(
        present
            .iter()
            .filter(|(_, address)| is_own(address.ip))
            .cloned(),
    )
}

/// Returns the hardware addresses with which this host could answer for a virtual address. Linux
/// answers on any interface of the same switch. The ports of containers come and go, and are left
/// out because they have only link-local addresses.
pub(super) fn hardware(declared: &ServiceConfig) -> Vec<HardwareAddress> {
    let mut present = present().unwrap_or_default();
    present.retain(|(_, own)| !matches!(own.ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
    let for_service = declared.addresses.iter().filter_map(|address| {
        let name = declared.interface.as_deref();
        name.or_else(|| nearest(&present, address.ip))
    });
    let links = Vec::from_iter(getifaddrs().into_iter().flatten().filter_map(|entry| {
        let link = *entry.address?.as_link_addr()?;
        (link.hatype() == ARPHRD_ETHER).then_some((entry.interface_name, link.addr()?))
    }));
    let mut found = Vec::new();
    for name in for_service.chain(present.iter().map(|(name, _)| name.as_str())) {
        let link = links.iter().find(|(link, _)| link == without_label(name));
        let mac = link.map(|(_, mac)| HardwareAddress(*mac));
        found.extend(mac.filter(|mac| !found.contains(mac)));
    }
    found.truncate(ADDRESSES_MAX);
    found
}

/// Returns `false` only if the interface is known to have none.
pub(super) fn has_carrier(interface: &Interface) -> bool {
    let up = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_LOWER_UP;
    let Ok(mut entries) = getifaddrs() else {
        return true;
    };
    entries.any(|entry| entry.interface_name == interface.name && entry.flags.contains(up))
}

/// Succeeds if each address has an interface with a carrier. Unless the config names that
/// interface, it also needs an address of the host's own.
pub(super) fn check_links(
    addresses: &[VirtualAddress],
    declared: &ServiceConfig,
) -> Result<(), String> {
    addresses.iter().try_for_each(|address| {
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

/// Checks the link of each network beside that of the phones.
pub(crate) fn other_links(declared: &ServiceConfig) -> Attachments {
    let check = |network: Network| {
        let attachment = Attachment {
            link_fault: check_links(&network.addresses, declared).err(),
            ..Attachment::default()
        };
        (network.name, attachment)
    };
    declared.other_networks().into_iter().map(check).collect()
}

pub(super) fn loopback() -> Result<Interface, String> {
    named(LOOPBACK).map_err(|error| format!("cannot find the interface {LOOPBACK}: {error}"))
}

/// Returns the interface for an address of a running service. The address stays where it is,
/// unless another interface has an address of the host's own in a smaller network around it.
pub(super) fn place(
    address: VirtualAddress,
    declared: &ServiceConfig,
    present: &[(String, VirtualAddress)],
) -> Result<Interface, String> {
    let holder = present.iter().find(|(_, other)| other.ip == address.ip);
    // On loopback an address only waits for its network.
    let holder = holder
        .map(|(name, _)| name.as_str())
        .filter(|name| *name != LOOPBACK);
    let own = own(present, declared);
    let around = own.iter().filter(|(_, own)| own.contains(address.ip));
    let best = around.max_by_key(|(name, own)| (own.prefix_bits, Some(name.as_str()) == holder));
    // An interface that has lost only the host's own address is still the right one.
    let is_bare = holder.is_some_and(|holder| {
        !own.iter()
            .any(|(name, own)| name == holder && own.contains(address.ip))
    });
    let best = best.map(|(name, _)| name.as_str()).filter(|_| !is_bare);
    chosen(address, declared.interface.as_deref().or(best).or(holder))
}

/// Returns the interface that the config names, or else the one that is in the address's network.
pub fn find(address: VirtualAddress, name: Option<&str>) -> Result<Interface, String> {
    let mut present = listed()?;
    present.retain(|(name, other)| name != LOOPBACK || other.ip != address.ip);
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

/// Returns the interface with the smallest network that contains `ip`.
pub fn nearest(present: &[(String, VirtualAddress)], ip: IpAddr) -> Option<&str> {
    let around = present.iter().filter(|(_, network)| network.contains(ip));
    // The address stays where it is, also if two interfaces are in its network.
    let best = around.max_by_key(|(_, network)| (network.ip == ip, network.prefix_bits));
    best.map(|(name, _)| name.as_str())
}

/// An address on an interface, which the kernel removes unless it is renewed.
pub(super) struct Assignment(AddressMessage);

impl Assignment {
    pub(super) fn new(
        address: VirtualAddress,
        interface: &Interface,
        lifetime: Duration,
        needs_route: bool,
    ) -> Self {
        let mut times = CacheInfo::default();
        times.ifa_valid = u32::try_from(lifetime.as_secs()).expect("the config limits the lease");
        // IPv6 would choose a preferred address as the source of replication connections.
        times.ifa_preferred = if address.ip.is_ipv4() {
            times.ifa_valid
        } else {
            0
        };
        let mut message = describe(address, interface);
        message.attributes.push(AddressAttribute::CacheInfo(times));
        if address.ip.is_ipv4() && !needs_route {
            message
                .attributes
                .push(AddressAttribute::Flags(AddressFlags::Noprefixroute));
        }
        Self(message)
    }

    /// Adds the address, or renews it. Returns whether it is new.
    pub(super) fn add(&self) -> io::Result<bool> {
        match netlink::route(NewAddress(self.0.clone()), NLM_F_CREATE | NLM_F_EXCL) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                netlink::route(NewAddress(self.0.clone()), NLM_F_REPLACE).map(|_| false)
            }
            result => result.map(|_| true),
        }
    }
}

/// Whether an earlier entry of [`present`] has the same interface and network. The kernel then
/// removes no other address with this one.
fn is_secondary(present: &[(String, VirtualAddress)], index: usize) -> bool {
    let (name, address) = &present[index];
    present[..index].iter().any(|(other, earlier)| {
        without_label(other) == without_label(name)
            && earlier.prefix_bits == address.prefix_bits
            && earlier.contains(address.ip)
    })
}

/// Removes the address from every interface. Returns whether one had it.
pub(super) fn remove(ip: IpAddr) -> io::Result<bool> {
    let mut was_there = false;
    let present = present()?;
    let found = present.iter().enumerate();
    for (index, (name, address)) in found.filter(|(_, (_, address))| address.ip == ip) {
        let (interface, address) = (named(name)?, *address);
        if ip.is_ipv4() && !is_secondary(&present, index) {
            // Otherwise the host's own address goes too, if it was added after this one. The old
            // value is not restored, because the silencer may be removing another address.
            let setting = format!(
                "/proc/sys/net/ipv4/conf/{}/promote_secondaries",
                interface.name
            );
            let _ = std::fs::write(setting, "1");
        }
        match netlink::route(DelAddress(describe(address, &interface)), 0) {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
            result => was_there = result.map(|_| true)?,
        }
    }
    Ok(was_there)
}

fn describe(address: VirtualAddress, interface: &Interface) -> AddressMessage {
    let mut message = AddressMessage::default();
    let header = &mut message.header;
    // The lease already ensures that the address is unique. IPv6's own test would take a second.
    (header.family, header.flags) = match address.ip {
        IpAddr::V4(_) => (AddressFamily::Inet, AddressHeaderFlags::empty()),
        IpAddr::V6(_) => (AddressFamily::Inet6, AddressHeaderFlags::Nodad),
    };
    (header.prefix_len, header.index) = (address.prefix_bits, interface.index);
    message.attributes.push(AddressAttribute::Local(address.ip));
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_secondary_only_after_another_of_its_network_and_interface() {
        for (name, other, follows) in [
            ("lan", "10.0.0.1/24", true),
            ("lan:1", "10.0.0.1/24", true),
            ("wan", "10.0.0.1/24", false),
            ("lan", "10.0.0.1/16", false),
            ("lan", "10.0.1.1/24", false),
        ] {
            let mut present = [(name, other), ("lan", "10.0.0.9/24")]
                .map(|(name, address)| (name.to_owned(), address.parse().unwrap()));
            assert_eq!(is_secondary(&present, 1), follows, "{name} {other}");
            present.reverse();
            assert!(!is_secondary(&present, 0));
        }
    }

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
