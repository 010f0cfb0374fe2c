//! Finds a host on which the agent `IPsrcaddr` fails, and the route that such a failure removes.
//!
//! The agent first gives the route to the host's network the virtual address as its source. If it
//! then fails on the default route, its stop undoes nothing. The kernel later removes the first
//! route together with the address.

use std::net::{IpAddr, Ipv4Addr};

use repl_cluster::host::shell::quoted;
use repl_cluster::manager::config::service::VirtualAddress;
use serde_json::Value;

use super::{Problem, commands, problem};
use crate::build;
use crate::cib::{self, META, is_agent, parameter, primitives};
use crate::graph::Graph;
use crate::xml::Element;

const DEFAULT_ROUTE: &str = "0.0.0.0/0";

/// The IPv4 set-up of this host.
#[derive(Default)]
pub(crate) struct Network {
    /// Each address with its interface, the primary ones first.
    addresses: Vec<(String, VirtualAddress)>,
    routes: Vec<Route>,
    /// Whether `IPsrcaddr` changes a route without naming its interface, as before version 4.16.
    agent_omits_interface: bool,
}

struct Route {
    to: VirtualAddress,
    interface: String,
    has_router: bool,
    source: Option<IpAddr>,
    metric: Option<u64>,
    is_onlink: bool,
    is_in_main_table: bool,
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

impl Route {
    /// Returns `None` for a route that is not unicast, or has several next hops.
    fn of(route: &Value) -> Option<Self> {
        let to = route["dst"].as_str().filter(|_| route["type"].is_null())?;
        let to = if to == "default" { DEFAULT_ROUTE } else { to };
        let (ip, bits) = to.split_once('/').unwrap_or((to, "32"));
        Some(Self {
            to: VirtualAddress {
                ip: ip.parse().ok()?,
                prefix_bits: bits.parse().ok()?,
            },
            interface: route["dev"].as_str()?.to_owned(),
            has_router: !route["gateway"].is_null(),
            source: route["prefsrc"].as_str().and_then(|ip| ip.parse().ok()),
            metric: route["metric"].as_u64(),
            is_onlink: list(&route["flags"]).iter().any(|flag| flag == "onlink"),
            is_in_main_table: route["table"].as_str().is_none_or(|table| table == "main"),
        })
    }
}

impl Network {
    /// Takes the output of `ip -json address` and `ip -json route`, and the script of `IPsrcaddr`.
    pub(crate) fn of(interfaces: &Value, routes: &Value, agent: &str) -> Self {
        let mut addresses = Vec::new();
        for interface in list(interfaces) {
            addresses.extend(list(&interface["addr_info"]).iter().filter_map(|own| {
                let address = format!("{}/{}", own["local"].as_str()?, own["prefixlen"]);
                Some((
                    interface["ifname"].as_str()?.to_owned(),
                    address.parse().ok()?,
                ))
            }));
        }
        Self {
            addresses,
            routes: list(routes).iter().filter_map(Route::of).collect(),
            agent_omits_interface: agent.contains("$CMDCHANGE $ROUTE_WO_SRC ")
                && !agent.contains("$ROUTE_WO_SRC dev "),
        }
    }

    /// Returns the host's own address in the network of a virtual one, and its interface.
    fn own_beside(&self, ip: IpAddr) -> Option<&(String, VirtualAddress)> {
        let mut all = self.addresses.iter();
        all.find(|(_, own)| own.ip != ip && own.contains(ip))
    }

    /// Whether this resource of `IPsrcaddr` cannot start here. `onlink` needs the interface.
    fn breaks(&self, resource: &Element) -> bool {
        let own = ip_of(resource, "ipaddress").and_then(|ip| self.own_beside(ip));
        let is_fatal = |route: &Route| {
            route.to.prefix_bits == 0
                && route.is_onlink
                && route.is_in_main_table
                && own.is_some_and(|(interface, _)| *interface == route.interface)
        };
        self.agent_omits_interface
            && parameter(resource, "destination").is_none_or(|to| to == DEFAULT_ROUTE)
            && parameter(resource, "table").is_none_or(|table| ["", "main"].contains(&table))
            && self.routes.iter().any(is_fatal)
    }
}

fn ip_of(resource: &Element, name: &str) -> Option<IpAddr> {
    Some(parameter(resource, name)?.parse::<Ipv4Addr>().ok()?.into())
}

fn is_source(resource: &Element) -> bool {
    is_agent(resource, "heartbeat", "IPsrcaddr")
}

/// Returns the virtual IPv4 addresses of the service.
pub(crate) fn addresses(graph: &Graph<'_>) -> Vec<IpAddr> {
    let all = graph.service().into_iter();
    let ours = all.filter(|e| is_agent(e, "heartbeat", "IPaddr2"));
    ours.filter_map(|e| ip_of(e, "ip")).collect()
}

pub(super) fn judge(graph: &Graph<'_>, network: &Network) -> Vec<Problem> {
    let routes = addresses(graph).into_iter();
    let mut faults = Vec::from_iter(routes.filter_map(|ip| network_route(graph, network, ip)));
    faults.dedup();
    let broken = graph
        .service()
        .into_iter()
        .filter(|e| is_source(e) && network.breaks(e));
    faults.extend(broken.map(|resource| replacement(graph, resource)));
    faults
}

fn network_route(graph: &Graph<'_>, network: &Network, ip: IpAddr) -> Option<Problem> {
    let (interface, own) = network.own_beside(ip)?;
    let (IpAddr::V4(own_ip), bits) = (own.ip, own.prefix_bits) else {
        return None;
    };
    let to = format!(
        "{}/{bits}",
        own_ip & Ipv4Addr::from(u32::MAX << (32 - bits))
    );
    let route = network.routes.iter().find(|route| {
        route.interface == *interface
            && !route.has_router
            && route.to.prefix_bits == bits
            && route.to.contains(ip)
    });
    let will_restore =
        |e: &Element| is_source(e) && ip_of(e, "ipaddress") == Some(ip) && !network.breaks(e);
    let text = match route {
        None => format!(
            "this host has lost the route to its network {to}, so the service cannot start here"
        ),
        Some(route)
            if route.source == Some(ip)
                && route.is_in_main_table
                && !primitives(graph.cib).any(will_restore) =>
        {
            format!("this host would lose the route to its network {to} together with {ip}")
        }
        Some(_) => return None,
    };
    let metric = route.and_then(|route| route.metric);
    let command = format!(
        "ip route replace {to} dev {} proto kernel scope link src {own_ip}{}",
        quoted(interface),
        metric
            .map(|metric| format!(" metric {metric}"))
            .unwrap_or_default()
    );
    Some(problem(text, command))
}

/// Pacemaker would restart the resources after it. So during the change its group has no order, and
/// the other resources are unmanaged, which keeps them from starting or stopping without that order.
fn replacement(graph: &Graph<'_>, resource: &Element) -> Problem {
    let (id, ip) = (resource.id(), parameter(resource, "ipaddress"));
    let meta = resource.children.iter().filter(|set| set.tag == META);
    let new = build::source(id, ip.unwrap_or_default()).with(meta.cloned());
    let mut constraints = graph.cib.section("constraints").iter();
    let has_order = constraints.any(|e| e.tag == "rsc_order" && e.has_value(id));
    let mut turned_off = Vec::new();
    if let Some(group) = Some(graph.top(resource)).filter(|e| e.tag == "group" && !has_order) {
        let others = graph.service().into_iter().filter(|e| e.id() != id);
        turned_off.extend(
            others
                .map(|e| (e, "is-managed"))
                .chain([(group, "ordered")]),
        );
    }
    // Without --force, crm_resource would change a relative that has the attribute.
    let set = |owner, name, value| commands::meta(Some(owner), name, value) + " --force";
    let mut steps = Vec::from_iter(turned_off.iter().map(|(e, name)| set(e, name, "false")));
    steps.push(commands::replace(&new));
    steps.push("crm_resource --wait --timeout 5min".to_owned());
    let mut lines = vec![steps.join(" && ")];
    for &(owner, name) in turned_off.iter().rev() {
        lines.push(match cib::own_meta(owner, name) {
            Some(value) => set(owner, name, value),
            None => commands::delete_meta(Some(owner), name) + " --force",
        });
    }
    lines.push(format!("crm_resource --cleanup --resource {}", quoted(id)));
    let effect = match has_order {
        true => ", which restarts the resources after it",
        false => "",
    };
    let text = format!(
        "{id} cannot start on this host, because its agent IPsrcaddr fails on a default route with \
         onlink. Once every host has the agent ocf:replicator:source, replace it{effect}"
    );
    problem(text, lines.join("; "))
}
