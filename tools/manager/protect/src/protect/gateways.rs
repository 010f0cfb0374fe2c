//! Chooses one gateway for each network of a new `[service]`.

use std::net::IpAddr;

use repl_base::Failure;
use repl_cluster::manager::config::service::ServiceConfig;
use repl_failover::{gateway, source};
use toml_edit::{Array, DocumentMut, value};

use super::job::Job;

/// The value of `--gateway` that declines all gateways.
const NONE: &str = "none";

/// Whether a network without a gateway gets its router.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Routers {
    Add,
    Skip,
}

/// Returns the addresses of `--gateway`, or `None` if it declines all gateways.
fn parse(given: &[String]) -> Result<Option<Vec<IpAddr>>, Failure> {
    if given == [NONE] {
        return Ok(None);
    }
    let parse = |text: &String| {
        text.trim().parse().map_err(|_| {
            usage!(
                "--gateway {text:?} is not an IP address such as 192.0.2.1; none must stand alone"
            )
        })
    };
    given.iter().map(parse).collect::<Result<_, _>>().map(Some)
}

/// Whether an existing section has the `given` gateways.
pub(super) fn agree(given: &[String], service: &ServiceConfig) -> Result<bool, Failure> {
    let own = Vec::from_iter(service.gateways());
    Ok(parse(given)?.map_or(own.is_empty(), |all| all.iter().all(|ip| own.contains(ip))))
}

/// Makes `ip` the gateway of its network, and returns the one that it replaces. An address outside
/// the service's networks is the phones' gateway.
fn assign(service: &mut ServiceConfig, ip: IpAddr) -> Option<IpAddr> {
    let mut networks = service.other_networks().into_iter();
    let Some(network) = networks.find(|network| network.contains(ip)) else {
        return service.gateway.replace(ip);
    };
    service.other_gateways.retain(|old| !network.contains(*old));
    service.other_gateways.push(ip);
    network.gateway
}

/// Returns the section with the `given` gateways. Each network that is left gets the first of the
/// `routers` in it that `answers`.
fn completed(
    service: &ServiceConfig,
    given: &[IpAddr],
    routers: &[IpAddr],
    answers: impl Fn(IpAddr) -> bool,
) -> Result<ServiceConfig, Failure> {
    let mut service = service.clone();
    for (at, &ip) in given.iter().enumerate() {
        if let Some(other) = assign(&mut service, ip).filter(|old| given[..at].contains(old)) {
            return Err(usage!(
                "--gateway {other} and {ip} are for the same network: leave one out"
            ));
        }
    }
    for &ip in routers {
        let mut with_router = service.clone();
        let is_near = service.addresses.iter().any(|address| address.contains(ip));
        if is_near && assign(&mut with_router, ip).is_none() && answers(ip) {
            service = with_router;
        }
    }
    Ok(service)
}

/// Returns this host's routers that can be gateways.
fn candidates(job: &Job<'_>) -> Result<Vec<IpAddr>, Failure> {
    let mut routers = source::routers()
        .map_err(|error| failed!("cannot read this host's routes ({error}): add --gateway none"))?;
    let nodes = job
        .config
        .nodes
        .iter()
        .flat_map(|node| node.addresses())
        .map(|own| own.ip());
    let own = Vec::from_iter(nodes.chain(job.service.addresses.iter().map(|a| a.ip)));
    routers.retain(|ip| !own.contains(ip));
    Ok(routers)
}

/// Writes the gateways into the new section.
pub(super) fn choose(job: &mut Job<'_>, given: &[String], routers: Routers) -> Result<(), Failure> {
    let given = parse(given)?;
    if given.is_none() {
        (job.service.gateway, job.service.other_gateways) = (None, Vec::new());
    }
    // In a cloud, each host's subnet has its own router.
    let routers = match routers {
        Routers::Add if given.is_some() && job.service.provider.is_none() => candidates(job)?,
        _ => Vec::new(),
    };
    let given = given.unwrap_or_default();
    let answers = |ip| gateway::answers(&job.service, ip) == Some(true);
    let service = completed(&job.service, &given, &routers, answers)?;
    write(job, &service)
}

fn write(job: &mut Job<'_>, service: &ServiceConfig) -> Result<(), Failure> {
    let mut document: DocumentMut = job
        .record
        .section
        .parse()
        .expect("the parser has accepted it");
    let table = document["service"].as_table_mut().expect("it is a section");
    table.retain(|key, _| !["gateway", "other_gateways"].contains(&key));
    if let Some(ip) = service.gateway {
        table["gateway"] = value(ip.to_string());
    }
    if !service.other_gateways.is_empty() {
        let others = service.other_gateways.iter().map(ToString::to_string);
        table["other_gateways"] = value(Array::from_iter(others));
    }
    job.use_section(document.to_string())
}

/// Returns the plan's paragraph on the networks and their gateways.
pub(super) fn text(service: &ServiceConfig) -> String {
    let test = |gateway: Option<IpAddr>| match gateway {
        Some(ip) => format!("every host pings {ip}"),
        None => "only the link is watched".to_owned(),
    };
    let others = service.other_networks();
    if others.is_empty() && service.gateway.is_none() {
        return String::new();
    }
    let mut text = format!("\nIn the phones' network, {}.", test(service.gateway));
    for network in &others {
        text += &format!(" In {}, {}.", network.name, test(network.gateway));
    }
    if !others.is_empty() {
        text += " The first --address must be the phones': the loss of another network moves the \
                 service only at a moment without calls.";
    }
    text + " --gateway names another address to ping, or none.\n"
}

/// Warns of each gateway that does not answer.
pub(super) fn warnings(service: &ServiceConfig) -> Vec<String> {
    let is_silent = |ip: &IpAddr| gateway::answers(service, *ip) == Some(false);
    let warning = |ip| {
        let network = match service.gateway == Some(ip) {
            true => "the phones' network",
            false => "that network",
        };
        format!(
            "the gateway {ip} does not answer ping, so a host that loses {network} would keep the \
             service. Choose another --gateway."
        )
    };
    service.gateways().filter(is_silent).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ips(text: &str) -> Vec<IpAddr> {
        Vec::from_iter(text.split_whitespace().map(|ip| ip.parse().unwrap()))
    }

    fn service() -> ServiceConfig {
        let addresses = ["192.0.2.10/24", "198.51.100.10/24"];
        ServiceConfig {
            addresses: addresses.map(|text| text.parse().unwrap()).into(),
            ..ServiceConfig::default()
        }
    }

    #[test]
    fn each_network_gets_the_named_gateway_or_its_first_router_that_answers() {
        let routers = ips("203.0.113.1 192.0.2.99 192.0.2.1 192.0.2.2 198.51.100.1");
        for (given, phones, others) in [
            ("", "192.0.2.1", "198.51.100.1"),
            ("192.0.2.7", "192.0.2.7", "198.51.100.1"),
            ("198.51.100.7", "192.0.2.1", "198.51.100.7"),
            ("198.51.100.7 10.0.0.9", "10.0.0.9", "198.51.100.7"),
        ] {
            let answers = |ip| ip != routers[1];
            let found = completed(&service(), &ips(given), &routers, answers).unwrap();
            assert_eq!(found.gateway, ips(phones).pop(), "{given}");
            assert_eq!(found.other_gateways, ips(others), "{given}");
        }
        let silent = completed(&service(), &[], &routers, |_| false).unwrap();
        assert_eq!(silent.gateways().count(), 0);
    }

    #[test]
    fn a_named_gateway_replaces_that_of_a_backup_but_not_another_named_one() {
        let mut old = service();
        (old.gateway, old.other_gateways) = (ips("192.0.2.1").pop(), ips("198.51.100.1"));
        let new = completed(&old, &ips("198.51.100.2"), &[], |_| true).unwrap();
        assert_eq!(
            Vec::from_iter(new.gateways()),
            ips("192.0.2.1 198.51.100.2")
        );
        assert!(completed(&old, &ips("198.51.100.2 198.51.100.3"), &[], |_| true).is_err());
        for (given, agrees) in [("198.51.100.2", true), ("192.0.2.2", false), (NONE, false)] {
            assert_eq!(agree(&[given.to_owned()], &new).unwrap(), agrees);
        }
    }
}
