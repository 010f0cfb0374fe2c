//! Makes the virtual addresses the source of the service's traffic, for `send_from_address`.
//!
//! The filter marks each socket that the units create. A rule sends marked packets to a table that
//! mirrors the main one, with a virtual address as the source of each route into its network. The
//! other routes refer back to the main table, which is never changed.
//!
//! A SIP server asks the routes for the address that it announces, so NAT would not be enough.

mod routes;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use nix::net::if_::if_nametoindex;
use repl_cluster::admin::Problem;
use repl_cluster::manager::admin::impairment::impaired;
use repl_cluster::manager::config::service::{ServiceConfig, VirtualAddress};

use super::interfaces;
use routes::{Family, Hop, Route, Table};

/// The high bits of the marks and of the tables' numbers.
const TAG: u32 = 0x5200_0000;
/// FreePBX's firewall uses the bits below, and VPNs and container networks use those above.
const MARK_SHIFT: u32 = 5;
/// Services in this network identify a host by its own address.
const LINK_LOCAL: VirtualAddress = VirtualAddress {
    ip: IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)),
    prefix_bits: 16,
};

/// Returns the mark for the service's sockets, which tells it from other services in its network.
pub(super) fn mark(declared: &ServiceConfig) -> Option<u32> {
    let first = declared
        .addresses
        .first()
        .filter(|_| declared.sends_from_address)?;
    Some(TAG | (u32::from(*interfaces::octets(first.ip).last()?) << MARK_SHIFT))
}

/// The rule and the table of one node.
pub(super) struct Source {
    table: Table,
    has_failed: bool,
}

/// An address of this host.
struct Placed {
    address: VirtualAddress,
    interface: u32,
    is_virtual: bool,
}

impl Source {
    pub(super) fn new(run_dir: &Path) -> Self {
        let table = Table(TAG | (crc32fast::hash(run_dir.as_os_str().as_encoded_bytes()) >> 8));
        Self {
            table,
            has_failed: false,
        }
    }

    /// Follows the main table, and restores entries that a network manager has removed. Describes
    /// a repeated failure; a single one may come from an interface that is changing.
    pub(super) fn hold(&mut self, declared: &ServiceConfig) -> Option<Problem> {
        let error = self.mirror(declared, mark(declared)?).err();
        let is_repeated = std::mem::replace(&mut self.has_failed, error.is_some());
        error.filter(|_| is_repeated).map(|error| {
            let text = "the service may send from the host's own address, because its routes cannot be set";
 impaired(format!("{text} ({error})")).fix("bind it to the virtual address, and remove send_from_address")
        })
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    fn mirror(&self, declared: &ServiceConfig, mark: u32) -> io::Result<()> {
        let placed = placed(declared, interfaces::present()?);
        let mut result = Ok(());
        for family in Family::ALL {
            if declared
                .addresses
                .iter()
                .any(|address| Family::of(address.ip) == family)
            {
                let mut wanted =
                    Vec::from_iter((family == Family::V4).then(|| Route::to_main(LINK_LOCAL, 0)));
                for route in Table::MAIN.routes(family)? {
                    if !wanted.iter().any(|earlier| earlier.has_key_of(&route)) {
                        wanted.push(mirrored(route, &placed));
                    }
                }
                result = result
                    .and(self.table.set(family, wanted))
                    .and(self.table.add_rule(family, mark));
            }
        }
        result
    }

    /// Removes the rules and routes. Any that stay affect only the sockets of a later run.
    pub(super) fn remove(&self) {
        for family in Family::ALL {
            while self.table.remove_rule(family).is_ok() {}
            let _ = self.table.set(family, Vec::new());
        }
    }
}

/// Returns the addresses with their interfaces. The virtual ones are in the order of the config.
fn placed(declared: &ServiceConfig, addresses: Vec<(String, VirtualAddress)>) -> Vec<Placed> {
    let position = |ip| {
        declared
            .addresses
            .iter()
            .position(|address| address.ip == ip)
    };
    let place = |(name, address): (String, VirtualAddress)| {
        let interface = if_nametoindex(interfaces::without_label(&name)).ok()?;
        Some(Placed {
            address,
            interface,
            is_virtual: position(address.ip).is_some(),
        })
    };
    let mut placed = Vec::from_iter(addresses.into_iter().filter_map(place));
    placed.sort_by_key(|entry| position(entry.address.ip));
    placed
}

/// Returns the routers through which the service would send from this host's own address.
pub fn foreign_gateways(declared: &ServiceConfig) -> io::Result<BTreeSet<IpAddr>> {
    let mut addresses = interfaces::present()?;
    for &address in &declared.addresses {
        let interface = interfaces::find(address, declared.interface.as_deref());
        addresses.push((interface.map_err(io::Error::other)?.name, address));
    }
    let (placed, mut found) = (placed(declared, addresses), BTreeSet::new());
    for address in &declared.addresses {
        for route in Table::MAIN.routes(Family::of(address.ip))? {
            if !LINK_LOCAL.contains(route.to.ip)
                && mirrored(route.clone(), &placed).source.is_none()
            {
                found.extend(route.hops.iter().filter_map(|hop| hop.gateway));
            }
        }
    }
    Ok(found)
}

/// Returns the routers of this host's main table, those of the widest and cheapest routes first.
pub fn routers() -> io::Result<Vec<IpAddr>> {
    let mut routes = Table::MAIN.routes(Family::V4)?;
    routes.extend(Table::MAIN.routes(Family::V6)?);
    routes.sort_by_key(|route| (route.to.prefix_bits, route.metric));
    let hops = routes.iter().flat_map(|route| &route.hops);
    let mut routers = Vec::new();
    for router in hops.filter_map(|hop| hop.gateway) {
        if !routers.contains(&router) {
            routers.push(router);
        }
    }
    Ok(routers)
}

fn mirrored(route: Route, placed: &[Placed]) -> Route {
    let mut sources = route
        .hops
        .iter()
        .map(|hop| source_for(route.to, *hop, placed));
    match sources.next().flatten() {
        source @ Some(_) if sources.all(|other| other == source) => Route { source, ..route },
        _ => Route::to_main(route.to, route.metric),
    }
}

/// Returns the virtual address to which the network `to` can answer over this hop.
fn source_for(to: VirtualAddress, hop: Hop, placed: &[Placed]) -> Option<IpAddr> {
    let is_link_local =
        |ip| LINK_LOCAL.contains(ip) || matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
    if is_link_local(to.ip) {
        return None;
    }
    let here = placed
        .iter()
        .filter(|p| p.interface == hop.interface && p.address.ip.is_ipv4() == to.ip.is_ipv4());
    let addresses = |is_virtual| {
        here.clone()
            .filter(move |p| p.is_virtual == is_virtual)
            .map(|p| p.address)
    };
    let neighbour = hop.gateway.unwrap_or(to.ip);
    let network = addresses(false).find(|own| own.contains(neighbour) && !is_link_local(own.ip));
    let is_near = |address: &VirtualAddress| {
        address.contains(neighbour) || network.is_some_and(|own| own.contains(address.ip))
    };
    // A provider routes such an address to the host, so it works through any gateway of the link.
    let is_routed = |address: &VirtualAddress| {
        usize::from(address.prefix_bits) == 8 * interfaces::octets(address.ip).len()
            && !addresses(false).any(|own| own.contains(address.ip))
    };
    let fallback = addresses(true)
        .find(|address| network.is_none() || hop.gateway.is_some() && is_routed(address));
    addresses(true)
        .find(is_near)
        .or(fallback)
        .map(|address| address.ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_network_that_can_answer_gets_a_virtual_source() {
        let placed = [
            ("10.0.0.1/24", 1, false),
            ("192.0.2.11/24", 2, false),
            ("10.9.0.1/24", 2, false),
            ("192.0.2.10/24", 2, true),
            ("2001:db8::10/64", 2, true),
            ("10.3.0.1/24", 3, false),
            ("198.51.100.7/32", 3, true),
        ]
        .map(|(text, interface, is_virtual)| Placed {
            address: text.parse().unwrap(),
            interface,
            is_virtual,
        });
        let ip = |text: &str| text.parse().ok();
        for (to, interface, gateway, source) in [
            ("192.0.2.0", 2, "", "192.0.2.10"),
            ("0.0.0.0", 2, "192.0.2.1", "192.0.2.10"),
            ("::", 2, "fe80::1", "2001:db8::10"),
            ("fe80::", 2, "", ""),
            ("10.0.0.0", 1, "", ""),
            ("10.9.0.0", 2, "", ""),
            ("0.0.0.0", 2, "10.9.0.254", ""),
            ("0.0.0.0", 3, "10.3.0.254", "198.51.100.7"),
            ("10.3.0.0", 3, "", ""),
        ] {
            let network = VirtualAddress {
                ip: ip(to).unwrap(),
                prefix_bits: 24,
            };
            let hop = Hop {
                interface,
                gateway: ip(gateway),
            };
            assert_eq!(
                source_for(network, hop, &placed),
                ip(source),
                "{to} {hop:?}"
            );
        }
    }
}
