//! Asks the network for the virtual addresses before a forced promotion. An answer shows a running
//! host that no replication path reaches. Silence proves nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;

use repl_base::Failure;
use repl_base::nodes::queries::{ask_each, other_hosts};
use repl_cluster::admin::hardware::{HardwareAddress, KnownHosts};
use repl_cluster::admin::{AdminError, Connection, ExitCode, Role};
use repl_cluster::config::{Config, Node};
use repl_failover::{announce, interfaces};

use super::requests::optional_report;

/// The meaning of one machine's answer.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    text: String,
    may_be_host: bool,
    is_known_host: bool,
}

/// Refuses if a host of the cluster may have a virtual address, unless that `is_allowed`. Warns of
/// all other answers.
pub(super) fn check(config: &Config, node: &Node, is_allowed: bool) -> Result<(), Failure> {
    let hosts = Vec::from_iter(other_hosts(config, node).map(|host| host.name.as_str()));
    let (known, mut obstacles) = (KnownHosts::load(node), Vec::new());
    for (ip, found) in ask(config) {
        let found = found.unwrap_or_else(|why| {
            eprintln!("replctl: warning: cannot ask whether another host has {ip}: {why}");
            BTreeSet::new()
        });
        for answer in found.into_iter().map(|mac| judge(ip, mac, &hosts, &known)) {
            match answer.may_be_host && !is_allowed {
                true => obstacles.push(answer),
                false => eprintln!("replctl: warning: {}", answer.text),
            }
        }
    }
    if obstacles.is_empty() {
        return Ok(());
    }
    // The flag overrides each answer, but it is good advice only for a machine that may be no host.
    let otherwise = match obstacles.iter().any(|answer| answer.is_known_host) {
        true => "",
        false => ". If it cannot run the service, add --allow-address-in-use",
    };
    let obstacles = Vec::from_iter(obstacles.into_iter().map(|answer| answer.text));
    let text = match connected_primary(node) {
        // `repld` would refuse with the flag too.
        Some(name) => format!(
            "not promoted: {name} is Primary, and this node reaches it. To move the service, run \
             replctl move {}",
            node.name
        ),
        None => format!(
            "not promoted: {}. Two hosts would serve the phones. Switch that machine off, and \
             repeat this command{otherwise}",
            obstacles.join("; ")
        ),
    };
    Err(AdminError::new(ExitCode::OtherPrimary, text).into())
}

/// Returns the other machines that answer for each virtual address.
fn ask(config: &Config) -> Vec<(IpAddr, Result<BTreeSet<HardwareAddress>, String>)> {
    let addresses = match &config.service {
        // A cloud's network answers for every address, also for that of a host that is off.
        Some(service) if service.provider.is_some() => Vec::new(),
        Some(service) => {
            let all = service.addresses.iter();
            Vec::from_iter(all.map(|address| (*address, service.interface.clone())))
        }
        None => repl_pacemaker::host::addresses(config),
    };
    ask_each(&addresses, |(address, interface)| {
        let interface = interfaces::find(*address, interface.as_deref());
        let ask = |interface| announce::holders(address.ip, &interface).map_err(|e| e.to_string());
        (address.ip, interface.and_then(ask))
    })
}

/// A machine is known to be no host only if all `hosts` have reported their hardware addresses.
fn judge(ip: IpAddr, mac: HardwareAddress, hosts: &[&str], known: &KnownHosts) -> Answer {
    let owner = hosts.iter().find(|host| known.of(host).contains(&mac));
    let unknown = hosts.iter().filter(|host| known.of(host).is_empty());
    let unknown = Vec::from_iter(unknown.copied()).join(" or ");
    let text = match owner {
        Some(host) => format!("{host} ({mac}) is running, and answers for {ip}"),
        None if unknown.is_empty() => format!(
            "{mac} answers for {ip}. No host has reported that hardware address, so it may be a \
             router with proxy ARP, or a host with a new network card"
        ),
        None => format!("a machine ({mac}) answers for {ip}, and it may be {unknown}"),
    };
    Answer {
        text,
        is_known_host: owner.is_some(),
        may_be_host: owner.is_some() || !unknown.is_empty(),
    }
}

fn connected_primary(node: &Node) -> Option<String> {
    let mut peers = optional_report(node)?.peers.into_iter();
    let found = peers.find(|p| p.connection == Connection::Connected && p.role == Role::Primary);
    found.map(|peer| peer.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_machine_that_differs_from_every_host_is_harmless() {
        let (mut known, mac) = (KnownHosts::default(), |n| HardwareAddress([n; 6]));
        known.note("a", &[mac(1), mac(2)]);
        known.note("b", &[mac(3)]);
        for (hosts, answering, may_be_host, words) in [
            (&["a", "b"][..], 2, true, "a (02:02:02:02:02:02) is running"),
            (&["a", "b", "c"], 3, true, "b (03:"),
            (&["a", "b"], 9, false, "proxy ARP"),
            (&["a", "c", "d"], 9, true, "it may be c or d"),
        ] {
            let answer = judge([192, 0, 2, 10].into(), mac(answering), hosts, &known);
            assert_eq!(answer.may_be_host, may_be_host, "{answer:?}");
            assert!(answer.text.contains(words), "{answer:?}");
        }
    }
}
