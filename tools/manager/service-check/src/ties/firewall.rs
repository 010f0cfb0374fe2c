//! Checks a firewall that moves with the service. Its list of trusted hosts moves too, so that list
//! needs the active host's own addresses as well.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::config::Config;
use repl_cluster::manager::config::service::{ServiceConfig, VirtualAddress};
use servers::Firewall;

/// `spares` are the addresses that the config is about to get.
pub(crate) fn problem(
    config: &Config,
    spares: &[SocketAddr],
    service: &ServiceConfig,
) -> Option<Problem> {
    let firewall = servers::among(&service.units)
        .filter_map(|profile| profile.ties.firewall.as_ref())
        .find(|firewall| Path::new(firewall.flag_file).exists())?;
    // A `repl-witness` opens no connection.
    let nodes = config.nodes.iter().filter(|node| !node.runs_repl_witness());
    let addresses = nodes
        .flat_map(|node| node.addresses())
        .chain(spares.iter().copied());
    let mut hosts = BTreeSet::from_iter(addresses.map(|address| address.ip().to_canonical()));
    hosts.retain(|ip| !ip.is_loopback());
    let list = |program: &str| {
        // A long list of bans would exceed the output that a step keeps.
        let line = format!(
            "all=$({program} -w -S) && printf '%s\n' \"$all\" | sed -n '/ {}$/p'",
            firewall.trusted_chain
        );
        super::ask("sh", &["-c", &line]).result()
    };
    match list("iptables") {
        Ok(rules) => judge(
            firewall,
            &(rules + &list("ip6tables").unwrap_or_default()),
            &hosts,
        ),
        Err(why) => {
            let seen = format!(
                "the rules of the service's firewall are unknown ({why}), and it must trust all \
                 hosts"
            );
            let remedy = format!("run {}", trust_line(firewall, hosts.iter()));
            Some(Problem::warning(Code::RiskyHost, seen).fix(remedy))
        }
    }
}

fn trust_line<'a>(firewall: &Firewall, hosts: impl Iterator<Item = &'a IpAddr>) -> String {
    let words = Vec::from_iter(hosts.map(ToString::to_string));
    format!("{} {}", firewall.trust_command, words.join(" "))
}

/// `rules` are lines of `iptables -S`. A trusted interface does not count: each host has its own zones.
fn judge(firewall: &Firewall, rules: &str, hosts: &BTreeSet<IpAddr>) -> Option<Problem> {
    if !rules.contains(firewall.trusted_chain) {
        let seen = "the service's firewall is turned on, but has no rules";
        let remedy = format!(
            "run {} && {}",
            trust_line(firewall, hosts.iter()),
            firewall.start_command
        );
        return Some(Problem::warning(Code::RiskyHost, seen).fix(remedy));
    }
    let trusted = Vec::from_iter(rules.lines().filter_map(|line| {
        let ["-A", _, "-s", source, "-j", chain] = Vec::from_iter(line.split(' '))[..] else {
            return None;
        };
        let (ip, bits) = source
            .split_once('/')
            .filter(|_| chain == firewall.trusted_chain)?;
        Some(VirtualAddress {
            ip: ip.parse().ok()?,
            prefix_bits: bits.parse().ok()?,
        })
    }));
    let is_missing = |ip: &&IpAddr| !trusted.iter().any(|network| network.contains(**ip));
    let mut missing = hosts.iter().filter(is_missing).peekable();
    missing.peek()?;
    let seen = "the service's firewall moves with it, and can then block the replication";
    let remedy = format!("run {}", trust_line(firewall, missing));
    Some(Problem::warning(Code::RiskyHost, seen).fix(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_must_be_in_a_trusted_network() {
        let firewall = servers::all()
            .find_map(|own| own.ties.firewall.as_ref())
            .unwrap();
        let hosts = BTreeSet::from(["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse().unwrap()));
        for (rules, end) in [
            ("", Some("firewall start")),
            ("-A fpbxnets -s 10.0.0.0/24 -j zone-trusted", None),
            (
                "-A fpbxhosts -s 10.0.0.2/32 -j zone-trusted",
                Some("trusted 10.0.0.1"),
            ),
            (
                "-A fpbxinterfaces -i eth0 -j zone-trusted\n-A fpbxnets -s 10.0.0.0/8 -j zone-internal",
                Some("trusted 10.0.0.1 10.0.0.2"),
            ),
        ] {
            match (judge(firewall, rules, &hosts).map(|p| p.to_string()), end) {
                (Some(found), Some(end)) => assert!(found.ends_with(end), "{found}"),
                (found, _) => assert_eq!(found.as_deref(), end),
            }
        }
    }
}
