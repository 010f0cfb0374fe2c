//! The spare path that a first `protect` adds: each host's own address in the phones' network.
//!
//! The first host chooses the addresses of all hosts, and each further host copies them from its
//! model. So the configs become equal without ssh. A witness keeps its config and its one address.

mod own;

use std::net::{IpAddr, SocketAddr};

use repl_base::Failure;
use repl_cluster::config::{Node, NodeRole};
use repl_cluster::manager::admin::inventory::{Query, Spares, Step};
use repl_cluster::manager::config::service::VirtualAddress;
use repl_cluster::manager::node::protection::spares_of;
use repl_cluster::tls::identity::Identity;
use repl_failover::interfaces;
use repl_service::hosts::{Host, Others};
use toml_edit::{Array, DocumentMut, Item, TableLike, Value};

use super::job::Job;
use super::units;

const KEY: &str = "spare_addresses";
const DECLINE: &str = "--no-spare-path";

/// Chooses the addresses that this run adds: those of `model`, or else new ones. Returns warnings.
pub(super) fn choose(
    job: &mut Job<'_>,
    others: &Others<'_>,
    model: Option<&Host<'_>>,
    is_declined: bool,
) -> Result<Vec<String>, Failure> {
    let present = spares_of(job.config);
    let is_resumed = matches!(
        job.record.step,
        Step::Copying | Step::Joining | Step::Restoring
    );
    let is_first = !is_resumed
        && (job.config.service.is_none()
            || job.record.step == Step::Idle && !units::is_in_use(&job.failover_unit)?);
    // The operator may have removed or changed the addresses of an earlier run.
    let is_written = |name: &String, list: &Vec<_>| present.get(name) == Some(list);
    let spares = &mut job.record.spares;
    spares.retain(|name, list| is_written(name, list) || is_resumed && !is_declined);
    let mut wanted = match model {
        Some(model) if is_first => model.spares.clone(),
        None if is_first && !is_declined && present.is_empty() => match propose(job, others) {
            Ok(spares) => spares,
            Err(why) => return Ok(vec![not_added(&why)]),
        },
        _ => Spares::new(),
    };
    wanted.retain(|name, _| !present.contains_key(name) && job.config.node(name).is_ok());
    if wanted.is_empty() {
        return Ok(Vec::new());
    } else if let Some(model) = model.filter(|_| is_declined) {
        return Err(usage!(
            "{DECLINE} contradicts the config of {0}: remove {KEY} there and run replctl adjust \
             on {0}, or leave the option out",
            model.node.name
        ));
    } else if let Some(why) = obstacle(job, &wanted) {
        return Ok(vec![not_added(&why)]);
    }
    let own = wanted.get(&job.node.name).into_iter().flatten();
    let warnings = Vec::from_iter(own.filter_map(|own| own::warning(job.node, own.ip())));
    job.record.spares.extend(wanted);
    Ok(warnings)
}

fn not_added(why: &str) -> String {
    format!(
        "replication gets no spare path in the phones' network, because {why}. To add one later, \
         set {KEY} under each [[node]]."
    )
}

/// Returns why this host must not write the key, or open the port.
fn obstacle(job: &Job<'_>, wanted: &Spares) -> Option<String> {
    let has_identity = Identity::load(job.config, job.node).is_ok_and(|own| own.is_some());
    if job.config.tls.insecure || !has_identity {
        return Some("the config allows connections without TLS".to_owned());
    }
    // The list may be that of another host, whose operator has written it.
    let mut all = wanted.values().flatten().map(SocketAddr::ip);
    all.find_map(|ip| match is_virtual(job, ip) {
        true => Some(format!("{ip} is a virtual address")),
        false => (!is_private(ip)).then(|| format!("{ip} is not a private address")),
    })
}

fn is_virtual(job: &Job<'_>, ip: IpAddr) -> bool {
    job.service.addresses.iter().any(|address| address.ip == ip)
}

/// Whether the address is for private networks, or for documentation.
fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || ip.is_documentation(),
        IpAddr::V6(ip) => {
            ip.is_unique_local()
                || matches!(ip.segments(), [0x2001, 0xdb8, ..] | [0x3fff, ..0x1000, ..])
        }
    }
}

/// Returns the addresses in the phones' network, which is that of the first virtual address, or the
/// reason why there are none. The result is empty if no second network exists.
fn propose(job: &Job<'_>, others: &Others<'_>) -> Result<Spares, String> {
    let (me, service) = (job.node, &job.service);
    let Some(first) = service.addresses.first() else {
        return Ok(Spares::new());
    };
    let find = |address| interfaces::find(address, service.interface.as_deref());
    let (phones, listed) = (find(*first)?, own::listed()?);
    let here = || listed.iter().filter(|own| own.interface == phones.index);
    if me.address.ip().is_loopback() || here().any(|own| own.address.ip == me.address.ip()) {
        return Ok(Spares::new());
    } else if let Some(why) = others.silent.first() {
        return Err(why.clone());
    }
    // A network with public IPv4 addresses may have private IPv6 ones, or the other way round.
    let networks = service.addresses.iter().filter_map(|address| {
        let around = here().filter(|own| {
            own.is_usable && !is_virtual(job, own.address.ip) && own.address.contains(address.ip)
        });
        Some(around.min_by_key(|own| own.is_leased)?.address)
    });
    let mut reason = None;
    for own in networks {
        match in_network(job, others, own) {
            Ok(spares) => return Ok(spares),
            Err(why) => reason = reason.or(Some(why)),
        }
    }
    Err(reason.unwrap_or_else(|| format!("{} has no lasting address there", me.name)))
}

/// Returns the address of each data host in the network of this host's address `own`.
fn in_network(job: &Job<'_>, others: &Others<'_>, own: VirtualAddress) -> Result<Spares, String> {
    let query = Query {
        neighbour: Some(own.ip),
        ..Query::default()
    };
    let ask = |node: &Node| match node.name == job.node.name {
        true => Ok(Some(own.ip)),
        false => others.inventory(node, &query).map(|found| found.near),
    };
    let mut spares = Spares::new();
    for node in &job.config.nodes {
        if node.role != NodeRole::Data || own.contains(node.address.ip()) {
            continue;
        }
        let (name, found) = (&node.name, ask(node).map_err(|why| why.to_string())?);
        let ip = found.filter(|ip| own.contains(*ip) && !is_virtual(job, *ip));
        let ip = ip.ok_or_else(|| format!("{name} reports no address of its own there"))?;
        let address = SocketAddr::new(ip, node.address.port());
        if !is_private(ip) {
            return Err(format!("{ip} is not a private address"));
        } else if spares.values().flatten().any(|other| other.ip() == ip) {
            return Err(format!("two hosts have the address {ip}"));
        }
        spares.insert(name.clone(), vec![address]);
    }
    Ok(spares)
}

fn value(list: &[SocketAddr]) -> Value {
    Array::from_iter(list.iter().map(ToString::to_string)).into()
}

/// Returns the addresses that the config does not have yet.
pub(super) fn added(job: &Job<'_>) -> Spares {
    let (present, mut new) = (spares_of(job.config), job.record.spares.clone());
    new.retain(|name, _| !present.contains_key(name));
    new
}

/// Returns the plan's paragraph.
pub(super) fn text(job: &Job<'_>) -> String {
    let lines = String::from_iter(
        added(job)
            .iter()
            .map(|(name, list)| format!("  {name}: {KEY} = {}\n", value(list))),
    );
    match lines.is_empty() {
        true => lines,
        false => format!(
            "\nReplication gets a spare path in the phones' network, with TLS. In the firewall, \
             open these ports to the other hosts only. {DECLINE} on the first host declines it.\n{lines}"
        ),
    }
}

/// Adds the key to each of these nodes that lacks it.
pub(super) fn add(text: &str, spares: &Spares) -> String {
    edit(text, spares, |node, list| {
        !node.contains_key(KEY) && node.insert(KEY, Item::Value(value(list))).is_none()
    })
}

/// Removes the keys that still have the values of [`add`].
pub(super) fn remove(text: &str, spares: &Spares) -> String {
    edit(text, spares, |node, list| {
        let found = node.get(KEY).and_then(Item::as_array).into_iter().flatten();
        let found = found.map(|address| address.as_str()?.parse::<SocketAddr>().ok());
        found.eq(list.iter().copied().map(Some)) && node.remove(KEY).is_some()
    })
}

/// Calls `change` for each node in `spares`. It returns whether it has changed the table.
fn edit(
    text: &str,
    spares: &Spares,
    change: impl Fn(&mut dyn TableLike, &[SocketAddr]) -> bool,
) -> String {
    let Ok(mut document) = text.parse::<DocumentMut>() else {
        return text.to_owned();
    };
    let nodes: Vec<&mut dyn TableLike> = match document.get_mut("node") {
        Some(Item::ArrayOfTables(tables)) => tables.iter_mut().map(|t| t as _).collect(),
        Some(Item::Value(Value::Array(values))) => {
            let tables = values.iter_mut().filter_map(Value::as_inline_table_mut);
            tables.map(|t| t as _).collect()
        }
        _ => Vec::new(),
    };
    let mut is_changed = false;
    for node in nodes {
        let name = node.get("name").and_then(Item::as_str);
        if let Some(list) = name.and_then(|name| spares.get(name)) {
            is_changed |= change(node, list);
        }
    }
    match (is_changed, text.contains("\r\n")) {
        (false, _) => text.to_owned(),
        (true, false) => document.to_string(),
        (true, true) => document
            .to_string()
            .replace("\r\n", "\n")
            .replace('\n', "\r\n"),
    }
}

/// Whether the config in a backup has spare addresses.
pub(super) fn is_in(config: &toml::Table) -> bool {
    let nodes = config.get("node").and_then(toml::Value::as_array);
    nodes
        .into_iter()
        .flatten()
        .any(|node| node.get(KEY).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spares() -> Spares {
        let one = |name: &str, address: &str| (name.to_owned(), vec![address.parse().unwrap()]);
        [one("a", "192.0.2.11:7789"), one("b", "[fd00::2]:7790")].into()
    }

    #[test]
    fn the_addresses_enter_and_leave_every_form_of_the_nodes() {
        for text in [
            "[[node]]\nname    = 'a' # ours\n\n# theirs\n[[node]]\nname = 'b'\n[[node]]\nname = 'w'\n",
            "x = 1\r\n\r\n[[node]]\r\nname = 'b'\r\n[node.y]\r\n[[node]]\r\nname = 'a'\r\n",
            "node = [{ name = 'a' }, { name = 'b' }]\n",
        ] {
            let added = add(text, &spares());
            let config: toml::Table = added.parse().unwrap();
            for node in config["node"].as_array().unwrap() {
                let first = node.get(KEY).map(|list| list[0].as_str().unwrap().parse());
                let name = node["name"].as_str().unwrap();
                assert_eq!(first, spares().get(name).map(|list| Ok(list[0])), "{added}");
            }
            assert!(is_in(&config) && !is_in(&text.parse().unwrap()));
            assert_eq!(add(&added, &spares()), added);
            assert_eq!(remove(&added, &spares()), text);
        }
    }

    #[test]
    fn the_addresses_of_the_operator_stay() {
        for list in ["[]", "['192.0.2.11:7789', '10.1.0.1:7789']"] {
            let text = format!("[[node]]\nname = 'a'\n{KEY} = {list}");
            assert_eq!(add(&text, &spares()), text);
            assert_eq!(remove(&text, &spares()), text);
        }
    }

    #[test]
    fn no_address_of_the_internet_or_of_a_carrier_is_private() {
        let check = |ip: &str| is_private(ip.parse().unwrap());
        let private =
            "10.1.1.1 172.31.0.1 192.168.1.1 198.51.100.1 fd00::1 2001:db8::1 3fff:fff::1";
        assert!(private.split(' ').all(check));
        let other = "172.32.0.1 100.64.0.1 169.254.0.1 127.0.0.1 fe80::1 2001:db9::1 3fff:1000::1";
        assert!(!other.split(' ').any(check));
    }
}
