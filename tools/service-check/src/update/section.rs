//! Names the settings that a first `protect` chooses today, and that an older one did not offer.
//!
//! An admin may decline each of them. The keys in the record of `protect` show which version has
//! last run, so a repeated `protect` ends these warnings.

use std::fmt::Display;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use repl_base::system::systemd;
use repl_check::Host;
use repl_cluster::admin::problem::Problem;
use repl_cluster::config::service::{ServiceConfig, VirtualAddress};
use repl_cluster::config::{Config, Node};
use repl_cluster::host::bounded;
use repl_cluster::node::protection::record_path;
use repl_cluster::tls::identity::replctl;
use repl_failover::{gateway, interfaces, source};
use repl_service::update_step;
use servers::Joins;

const KEY_SINCE_0_4: &str = "spares";
const KEY_SINCE_0_5: &str = "can_start";

pub(crate) fn steps(
    &Host { config, node, .. }: &Host<'_>,
    service: &ServiceConfig,
) -> Result<Vec<Problem>, Problem> {
    let unknown = |why: &dyn Display| Problem::unchecked("the settings of an older protect", why);
    let record: serde_json::Value = match bounded::read(record_path(node)) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|why| unknown(&why))?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(unknown(&error)),
    };
    let (replctl, mut steps) = (replctl(config), Vec::new());
    let step = |reason: String, remedy: String| {
        update_step::new(reason).fix(format!("{remedy}. To go without, repeat {replctl} protect"))
    };
    if record.get(KEY_SINCE_0_5).is_none() {
        let list = ["list-units", "--state=running", "--plain", "--no-legend"];
        let running = systemd::ask(&list, "*.service").map_err(|why| unknown(&why))?;
        steps.extend(databases_outside(service, &running).map(|unit| {
            step(
                format!("the database of {unit} is not replicated"),
                format!(
                    "if the service needs it, run {replctl} protect --revert on each host, which \
                     ends the calls, and protect the service again"
                ),
            )
        }));
    }
    if record.get(KEY_SINCE_0_4).is_none() {
        let present = interfaces::listed().map_err(|why| unknown(&why))?;
        if let Some(ip) = spare(service, node.address.ip(), &present)
            && node.spare_addresses().is_empty()
            && !config.tls.insecure
        {
            let remedy = add_spare(config, node, SocketAddr::new(ip, node.address.port()));
            steps.push(step("one dead cable cuts the standby off".into(), remedy));
        }
        let mut routers = source::routers().map_err(|why| unknown(&why))?;
        routers.sort_unstable();
        routers.dedup();
        steps.extend(routers.into_iter().filter_map(|ip| {
            let edit = gateway_edit(service, ip)?;
            gateway::answers(service, ip)?.then(|| {
                step(
                    format!("a host that loses the router {ip} keeps the service"),
                    format!("{edit} under [service], and run {replctl} adjust --all"),
                )
            })
        }));
    }
    Ok(steps)
}

/// Returns the remedy for a missing spare path.
pub(super) fn add_spare(config: &Config, node: &Node, address: SocketAddr) -> String {
    format!(
        "after replctl upgrade, add spare_addresses = [\"{address}\"] to the [[node]] of {}, and \
         likewise for the other hosts; open that port between them, and run {} adjust --all",
        node.name,
        replctl(config)
    )
}

/// `running` is the output of `systemctl list-units`.
fn databases_outside<'a>(
    service: &ServiceConfig,
    running: &'a str,
) -> impl Iterator<Item = &'a str> {
    let units = running
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    units.filter(|unit| {
        servers::candidates(unit).any(|profile| profile.joins == Joins::IfInUse)
            && !service
                .units
                .iter()
                .any(|own| own == unit || servers::are_aliases(own, unit))
    })
}

/// Returns this host's address in the phones' network, unless replication uses that interface.
fn spare(
    service: &ServiceConfig,
    used: IpAddr,
    present: &[(String, VirtualAddress)],
) -> Option<IpAddr> {
    let phones = service.addresses.first().filter(|_| !used.is_loopback())?;
    let is_virtual = |ip| service.addresses.iter().any(|address| address.ip == ip);
    let (interface, own) = present
        .iter()
        .find(|(_, own)| own.contains(phones.ip) && !is_virtual(own.ip))?;
    let is_used = present
        .iter()
        .any(|(name, own)| name == interface && own.ip == used);
    (!is_used).then_some(own.ip)
}

/// Returns the edit that makes a router the gateway of its network, if that has none.
fn gateway_edit(service: &ServiceConfig, ip: IpAddr) -> Option<String> {
    let network = service
        .addresses
        .iter()
        .find(|address| address.contains(ip))?;
    // In a cloud, each host's subnet has its own router.
    if service.provider.is_some() || service.gateways().any(|own| network.contains(own)) {
        return None;
    }
    match service
        .other_networks()
        .iter()
        .find(|other| other.contains(ip))
    {
        Some(_) => Some(format!(
            "after replctl upgrade, add \"{ip}\" to other_gateways"
        )),
        None => service
            .gateway
            .is_none()
            .then(|| format!("set gateway = \"{ip}\"")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service() -> ServiceConfig {
        ServiceConfig {
            addresses: ["192.0.2.10/24", "198.51.100.10/24"]
                .map(|text| text.parse().unwrap())
                .into(),
            units: vec!["mysql.service".into()],
            ..ServiceConfig::default()
        }
    }

    #[test]
    fn only_a_database_outside_the_units_is_named() {
        let running =
            "mariadb.service loaded\nredis.service loaded\npostgresql-16.service loaded\n";
        assert_eq!(
            Vec::from_iter(databases_outside(&service(), running)),
            ["postgresql-16.service"]
        );
    }

    #[test]
    fn a_spare_path_needs_a_second_interface() {
        let present = [
            ("a", "10.0.0.1/24"),
            ("b", "192.0.2.10/24"),
            ("b", "192.0.2.11/24"),
        ];
        let present = present.map(|(name, own)| (name.to_owned(), own.parse().unwrap()));
        let own = [192, 0, 2, 11].into();
        assert_eq!(spare(&service(), [10, 0, 0, 1].into(), &present), Some(own));
        assert_eq!(spare(&service(), own, &present), None);
    }

    #[test]
    fn a_router_is_named_until_its_network_has_a_gateway() {
        let (mut service, phones, carrier) =
            (service(), [192, 0, 2, 1].into(), [198, 51, 100, 1].into());
        assert_eq!(gateway_edit(&service, [10, 0, 0, 1].into()), None);
        assert!(
            gateway_edit(&service, phones)
                .unwrap()
                .starts_with("set gateway")
        );
        service.gateway = Some([192, 0, 2, 7].into());
        assert_eq!(gateway_edit(&service, phones), None);
        assert!(
            gateway_edit(&service, carrier)
                .unwrap()
                .ends_with("other_gateways")
        );
        service.other_gateways = vec![carrier];
        assert_eq!(gateway_edit(&service, carrier), None);
    }
}
