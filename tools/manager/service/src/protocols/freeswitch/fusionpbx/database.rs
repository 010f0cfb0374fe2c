//! Finds the rows in FusionPBX's database that fit only one host. Nothing here changes a row.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use repl_base::system::step;
use repl_base::text::line;
use repl_cluster::admin::Code;
use repl_cluster::admin::Problem;
use repl_cluster::manager::config::service::{ServiceConfig, VirtualAddress};
use repl_cluster::manager::host::account;

use super::super::host_name;
use super::value;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Each row of the answer is a table's name and a value. The states are those that the workers take.
const QUERY: &str = "
    SELECT 'v_domains', domain_name FROM v_domains
        WHERE domain_enabled::text = 'true' AND domain_name !~ '[g-z]'
    UNION SELECT 'v_email_queue', hostname FROM v_email_queue
        WHERE email_status IN ('waiting', 'trying')
    UNION SELECT 'v_fax_queue', hostname FROM v_fax_queue
        WHERE fax_status IN ('waiting', 'trying', 'busy')";
/// The variables of `psql`, and their keys in the config.
const LOGIN: [(&str, &str); 5] = [
    ("PGHOST", "host"),
    ("PGPORT", "port"),
    ("PGDATABASE", "name"),
    ("PGUSER", "username"),
    ("PGPASSWORD", "password"),
];

/// `config` is the text of FusionPBX's config.
pub(super) fn problems(config: &str, service: &ServiceConfig) -> Vec<Problem> {
    let setting = |key| value(config, &format!("database.0.{key}"));
    // A database on another host can serve several phone systems, and this host has no account for it.
    let is_here = matches!(setting("host"), Some("127.0.0.1" | "::1" | "localhost"));
    if setting("type") != Some("pgsql") || !is_here {
        return Vec::new();
    }
    let mut client = account::command("psql");
    client.args(["-XAtw", "-c", QUERY]);
    client.envs(
        LOGIN
            .into_iter()
            .filter_map(|(name, key)| Some((name, setting(key)?))),
    );
    match step::run(&mut client, TIMEOUT, &|| false).result() {
        Ok(answer) => {
            let is_own = |ip| UdpSocket::bind((ip, 0)).is_ok();
            let mut found = stranded(&answer, &host_name());
            found.extend(domain_of_host(&answer, &service.addresses, is_own));
            found
        }
        Err(why) => {
            let seen = format!("FusionPBX's domains and queues are unknown ({})", line(why));
            let remedy = "start its database, or correct the login in its config.conf";
            vec![Problem::warning(Code::RiskyHost, seen).fix(remedy)]
        }
    }
}

fn values<'a>(answer: &'a str, table: &'a str) -> impl Iterator<Item = &'a str> {
    answer
        .lines()
        .filter_map(move |row| row.strip_prefix(table)?.strip_prefix('|'))
}

/// Describes the queued messages that the workers on `host` skip.
fn stranded(answer: &str, host: &str) -> Vec<Problem> {
    let describe = |(table, things)| {
        let other = values(answer, table).find(|name| !["", host].contains(name))?;
        let seen = format!("FusionPBX has queued {things} that only the host {other:?} sends");
        let remedy = format!(
            "move the service there, or run this in its database: UPDATE {table} SET hostname = \
             '{host}'"
        );
        Some(Problem::warning(Code::RiskyHost, seen).fix(remedy))
    };
    let queues = [("v_email_queue", "mails"), ("v_fax_queue", "faxes")];
    queues.into_iter().filter_map(describe).collect()
}

/// Describes a domain that is a host's address, as the installer chooses it. Any other address may
/// be that of a NAT router.
fn domain_of_host(
    answer: &str,
    addresses: &[VirtualAddress],
    is_own: impl Fn(IpAddr) -> bool,
) -> Option<Problem> {
    let domains: Vec<IpAddr> = values(answer, "v_domains").flat_map(str::parse).collect();
    if addresses
        .iter()
        .any(|address| domains.contains(&address.ip))
    {
        return None;
    }
    let shared = addresses.first()?;
    let is_neighbour = |ip| match (ip, shared.ip) {
        (IpAddr::V4(one), IpAddr::V4(other)) => {
            (one.to_bits() ^ other.to_bits()).leading_zeros() >= shared.prefix_bits.into()
        }
        _ => false,
    };
    let domain = domains
        .into_iter()
        .find(|ip| is_neighbour(*ip) || is_own(*ip))?;
    let seen = format!(
        "FusionPBX's domain is {domain}, so it refuses a phone that registers as a user of {0}, \
         and can ban it",
        shared.ip
    );
    let remedy = format!(
        "rename the domain to {0} in FusionPBX, and give the phones that address",
        shared.ip
    );
    Some(Problem::warning(Code::RiskyHost, seen).fix(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_queue_of_another_host_is_named() {
        let answer = "v_domains|c\nv_email_queue|a\nv_email_queue|\nv_fax_queue|a\nv_fax_queue|b";
        let [fault] = stranded(answer, "a").try_into().unwrap();
        assert!(
            fault
                .to_string()
                .ends_with("v_fax_queue SET hostname = 'a'")
        );
    }

    #[test]
    fn a_hosts_address_is_named_unless_the_virtual_one_is_a_domain_too() {
        let addresses = ["192.0.2.10/24".parse().unwrap()];
        for (domains, is_named) in [
            ("192.0.2.11", true),
            ("10.0.0.1", true),
            ("192.0.2.11 192.0.2.10", false),
            ("203.0.113.1 pbx.example.com", false),
        ] {
            let answer =
                String::from_iter(domains.split(' ').map(|name| format!("v_domains|{name}\n")));
            let fault = domain_of_host(&answer, &addresses, |ip| ip == IpAddr::from([10, 0, 0, 1]));
            assert_eq!(fault.is_some(), is_named, "{domains}");
        }
    }
}
