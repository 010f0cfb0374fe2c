//! Checks the virtual addresses against this host's interfaces.

use repl_base::Failure;
use repl_base::system::programs::{ask, change};
use repl_cluster::admin::{self, Code, Problem};
use repl_cluster::manager::config::service::{ServiceConfig, VirtualAddress};
use repl_failover::{announce, interfaces, source};

/// Returns the virtual addresses that this host has now, each with its interface. Refuses an
/// address for which `auto-failover` would find no interface.
pub(super) fn check(service: &ServiceConfig) -> Result<Vec<(VirtualAddress, String)>, Failure> {
    let present = interfaces::listed().map_err(Failure::Failed)?;
    let is_virtual = |own: &VirtualAddress| service.addresses.iter().any(|a| a.ip == own.ip);
    // `auto-failover` first removes the virtual addresses, so only the others lead to an interface.
    let (held, own): (Vec<_>, Vec<_>) = present.into_iter().partition(|(_, a)| is_virtual(a));
    for address in &service.addresses {
        if service.interface.is_none() && interfaces::nearest(&own, address.ip).is_none() {
            bail!(
                "this host has no address of its own in the network of {address}: give it one, or \
                 name the interface with --interface"
            );
        }
        interfaces::find(*address, service.interface.as_deref()).map_err(Failure::Failed)?;
    }
    Ok(held
        .into_iter()
        .map(|(name, address)| (address, name))
        .collect())
}

/// Refuses while a route of this host has one of its `held` addresses as the source. The kernel
/// deletes such a route together with the address, which `auto-failover` is about to remove.
pub(super) fn check_routes(held: &[(VirtualAddress, String)]) -> Result<(), Failure> {
    for (address, _) in held.iter().filter(|(address, _)| address.ip.is_ipv4()) {
        let table = ask("ip", &["-4", "-oneline", "route", "show", "table", "all"])?;
        let commands = without_source(&table, &address.ip.to_string());
        if !commands.is_empty() {
            bail!(
                "this host would lose its routes whose source is {}. Take that source out of its \
                 network settings, and run {}",
                address.ip,
                commands.join(" && ")
            );
        }
    }
    Ok(())
}

/// Returns the commands that remove this source from the routes in the output of `ip route`.
fn without_source(table: &str, ip: &str) -> Vec<String> {
    let command = |line: &str| {
        let is_setting = |word: &&str| !matches!(*word, "\\" | "linkdown" | "dead");
        let mut words = Vec::from_iter(line.split_whitespace().filter(is_setting));
        let place = words.windows(2).position(|pair| pair == ["src", ip])?;
        words.drain(place..place + 2);
        // The kernel makes its own routes again for the host's other address.
        let is_of_kernel = words.windows(2).any(|pair| pair == ["proto", "kernel"]);
        (!is_of_kernel).then(|| format!("ip route change {}", words.join(" ")))
    };
    table.lines().filter_map(command).collect()
}

/// Refuses a virtual address that another machine has. Call this only while no host has the service.
pub(super) fn check_free(service: &ServiceConfig) -> Result<(), Failure> {
    // A cloud's network answers for every address.
    for address in service
        .addresses
        .iter()
        .filter(|_| service.provider.is_none())
    {
        let interface = interfaces::find(*address, service.interface.as_deref());
        if let Some(mac) = announce::holder(address.ip, &interface.map_err(Failure::Failed)?) {
            bail!(
                "another machine ({mac}) has {}: remove the address there, or choose a free one",
                address.ip
            );
        }
    }
    Ok(())
}

/// Returns the plan's paragraph on the source of the service's traffic.
pub(super) fn source_text(service: &ServiceConfig) -> &'static str {
    if !service.sends_from_address {
        return "";
    }
    "\nThe service will send from the virtual address. Allow that address wherever this host's own \
     is allowed today: at trunks, firewalls, and database or mail servers.\n"
}

/// Warns of a gateway that does not answer, and of unsuitable routers.
pub(super) fn warnings(service: &ServiceConfig) -> Vec<Problem> {
    let texts = [super::gateways::warnings(service), router_warnings(service)];
    admin::warnings(Code::NoGateway, texts.concat())
}

/// Warns of each router that does not lead back to a virtual address.
fn router_warnings(service: &ServiceConfig) -> Vec<String> {
    let warning = |gateway| {
        format!(
            "the router {gateway} is in no network of a virtual address, so traffic through it keeps \
             each host's own address. If phones or trunks are behind it, add an --address in its network."
        )
    };
    match service
        .sends_from_address
        .then(|| source::foreign_gateways(service))
    {
        Some(Ok(gateways)) => gateways.into_iter().map(warning).collect(),
        Some(Err(error)) => vec![format!(
            "the routes of this host cannot be checked: {error}."
        )],
        None => Vec::new(),
    }
}

/// Gives this host the addresses back that `auto-failover` has taken from it.
pub(super) fn restore(addresses: &[(VirtualAddress, String)]) -> Result<(), Failure> {
    for (address, interface) in addresses {
        change(
            "ip",
            &["address", "replace", &address.to_string(), "dev", interface],
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_admins_routes_with_that_source_are_changed() {
        let table = "\
default via 192.0.2.1 dev eth1 proto dhcp src 192.0.2.10 metric 100
198.51.100.0/24 via 192.0.2.1 dev eth1 table 7 src 192.0.2.10 linkdown
203.0.113.0/24 via 192.0.2.1 dev eth1 src 192.0.2.101
192.0.2.0/24 dev eth1 proto kernel scope link src 192.0.2.10
local 192.0.2.10 dev eth1 table local proto kernel scope host src 192.0.2.10";
        assert_eq!(
            super::without_source(table, "192.0.2.10"),
            [
                "ip route change default via 192.0.2.1 dev eth1 proto dhcp metric 100",
                "ip route change 198.51.100.0/24 via 192.0.2.1 dev eth1 table 7"
            ]
        );
    }
}
