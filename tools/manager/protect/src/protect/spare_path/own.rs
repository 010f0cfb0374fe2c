//! This host's addresses, and whether each one lasts.

use std::net::IpAddr;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage::{self, GetAddress, NewAddress};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use repl_base::system::netlink;
use repl_cluster::admin::Problem;
use repl_cluster::config::Node;
use repl_cluster::manager::config::service::VirtualAddress;

pub(super) struct Own {
    pub(super) address: VirtualAddress,
    /// The index of the interface.
    pub(super) interface: u32,
    /// False for a temporary address of IPv6, and for one that is deprecated or not unique.
    pub(super) is_usable: bool,
    /// Whether the address has a lifetime, as from DHCP or a router's advertisement.
    pub(super) is_leased: bool,
}

/// Returns the addresses in the kernel's order.
pub(super) fn listed() -> Result<Vec<Own>, String> {
    let answers = netlink::route(GetAddress(AddressMessage::default()), NLM_F_DUMP);
    let answers = answers.map_err(|error| format!("the addresses cannot be listed: {error}"))?;
    Ok(answers.into_iter().filter_map(parse).collect())
}

fn parse(answer: RouteNetlinkMessage) -> Option<Own> {
    let NewAddress(AddressMessage {
        header, attributes, ..
    }) = answer
    else {
        return None;
    };
    // On a point-to-point link, `Address` is the other end, and `Local` follows or precedes it.
    let ips = attributes.iter().filter_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some((true, *ip)),
        AddressAttribute::Address(ip) => Some((false, *ip)),
        _ => None,
    });
    let ((_, ip), prefix_bits) = (ips.max()?, header.prefix_len);
    // IPv6 uses the bit of IPv4's secondary addresses for its temporary ones.
    let is_temporary = ip.is_ipv6() && header.flags.contains(AddressHeaderFlags::Secondary);
    let faults = AddressHeaderFlags::Deprecated | AddressHeaderFlags::Dadfailed;
    Some(Own {
        address: VirtualAddress { ip, prefix_bits },
        interface: header.index,
        is_usable: !is_temporary && !header.flags.intersects(faults),
        is_leased: !header.flags.contains(AddressHeaderFlags::Permanent),
    })
}

/// Warns if this host lacks its new spare address, or may lose it.
pub(super) fn warning(node: &Node, ip: IpAddr) -> Option<String> {
    let name = &node.name;
    let listed = match listed() {
        Ok(listed) => listed,
        Err(why) => return Some(format!("{}.", Problem::unchecked("the spare address", why))),
    };
    match listed.iter().find(|own| own.address.ip == ip) {
        None => Some(format!(
            "{name} does not have its spare address {ip}. Correct spare_addresses on all hosts."
        )),
        Some(own) => own.is_leased.then(|| {
            format!(
                "{name} has its spare address {ip} from DHCP or a router, and the spare path ends \
                 if it changes. Reserve it, or make it static."
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_cannot_be_looked_up_gets_a_warning() {
        repl_testing::alone(|| {
            let site = repl_testing::Site::new("abc");
            let look = || warning(site.node(), [127, 0, 0, 1].into());
            assert_eq!(look(), None);
            let text = repl_testing::without_descriptors(look).unwrap();
            repl_testing::assert_contains(&text, &["cannot check the spare address"]);
        });
    }
}
