//! Looks at the Pacemaker of this host.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use repl_base::Failure;
use repl_base::nodes::queries::service_view;
use repl_base::system::paths::{absolute, real, text_or_empty};
use repl_base::system::programs::ask;
use repl_base::system::systemd;
use repl_base::system::tree::cannot;
use repl_cluster::admin::Problem;
use repl_cluster::admin::facts::pacemaker::TIME_LIMIT;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::config::service::VirtualAddress;
use repl_cluster::node::needs::lacking;

use crate::cibadmin::Cib;
use crate::graph::{Graph, Part};
use crate::rules::routes::{self, Network};
use crate::rules::{self, Site};
use crate::table::Names;
use crate::votes::{self, Votes};
use crate::xml::Element;
use crate::{build, cib, needs};

/// Finds our disk in a configuration that is [`cib::resolved`].
pub(crate) fn graph<'a>(config: &Config, cib: &'a Element) -> Option<Graph<'a>> {
    let hosts = config.nodes.iter().filter(|n| n.role == NodeRole::Data);
    let ours = hosts.map(Node::nbd_socket).chain([config.file.clone()]);
    let ours = Vec::from_iter(ours.map(|path| real(&path)));
    Graph::of(cib, &|path| ours.contains(&real(Path::new(path))))
}

/// Whether Pacemaker manages this node. Its files may be left over beside a running `auto-failover`.
pub fn manages(config: &Config, node: &Node) -> bool {
    let is_supervised = || service_view(node).is_some_and(|view| view.report.is_some());
    repl_cluster::node::pacemaker::manages(node)
        && Cib::stored().is_none_or(|cib| graph(config, &cib::resolved(&cib)).is_some())
        && !(config.failover.is_some() && is_supervised())
}

/// Returns the id by which an admin moves or stops the service, unless the configuration is unknown.
pub fn service_id(config: &Config) -> Option<String> {
    let cib = cib::resolved(&Cib::stored()?);
    let graph = graph(config, &cib)?;
    Some(graph.top(graph.devices.first()?).id().to_owned())
}

/// Returns the addresses that Pacemaker gives the service, each with its interface if it names one.
/// A cloud's network answers for every address, so a service with a cloud's agent has none.
pub fn addresses(config: &Config) -> Vec<(VirtualAddress, Option<String>)> {
    let Some(cib) = Cib::stored().as_ref().map(cib::resolved) else {
        return Vec::new();
    };
    graph(config, &cib).map_or_else(Vec::new, |graph| addresses_of(&graph))
}

fn addresses_of(graph: &Graph<'_>) -> Vec<(VirtualAddress, Option<String>)> {
    let of = |resource: &Element| {
        let value = |name| cib::parameter(resource, name);
        let ip: IpAddr = match resource.get("type") {
            "IPaddr" | "IPaddr2" => value("ip")?.parse().ok()?,
            "IPv6addr" => value("ipv6addr")?.parse().ok()?,
            _ => return None,
        };
        let bits = value("cidr_netmask").and_then(|bits| bits.parse().ok());
        let prefix_bits = bits.unwrap_or(if ip.is_ipv4() { 32 } else { 128 });
        let interface = value("nic").map(str::to_owned);
        Some((VirtualAddress { ip, prefix_bits }, interface))
    };
    let all = graph.service().into_iter();
    let addresses = all.filter(|resource| Part::of(resource) == Part::Address);
    addresses.map(of).collect::<Option<_>>().unwrap_or_default()
}

/// Returns the commands that move the service. Without the wait, the service would stop and return.
pub fn way_to_move(group: &str, to: &str) -> String {
    format!(
        "run crm resource move {group} {to} && crm_resource --wait && crm resource clear {group}, or \
         pcs resource move {group} {to}"
    )
}

/// Returns the first three numbers that `PROGRAM --version` prints.
pub(crate) fn version(program: &str) -> Result<[u32; 3], Failure> {
    let text = ask(program, &["--version"])?;
    let mut numbers = text
        .split(|c: char| !c.is_ascii_digit())
        .flat_map(str::parse);
    Ok([(); 3].map(|()| numbers.next().unwrap_or(0)))
}

/// Returns the hosts that have another name in Pacemaker, as `PACEMAKER:OURS`. If there is one, the
/// list has all hosts, because a fence device with such a list serves no others.
pub(crate) fn renamed(config: &Config, cib: &Element) -> Vec<String> {
    let names = config
        .nodes
        .iter()
        .filter_map(|n| Some((cib::node_named(cib, &n.name)?, &n.name)));
    let differs = names.clone().any(|(theirs, ours)| theirs != *ours);
    names
        .filter(|_| differs)
        .map(|(theirs, ours)| format!("{theirs}:{ours}"))
        .collect()
}

/// Returns Pacemaker's names for the hosts that have the data.
pub(crate) fn data_hosts(config: &Config, cib: &Element) -> Vec<String> {
    let hosts = config.nodes.iter().filter(|n| n.role == NodeRole::Data);
    let name = |n: &Node| cib::node_named(cib, &n.name).unwrap_or_else(|| n.name.clone());
    hosts.map(name).collect()
}

/// Returns the script of a resource agent such as `heartbeat/IPaddr2`.
pub fn agent_path(agent: &str) -> PathBuf {
    let root = std::env::var_os("OCF_ROOT").map_or("/usr/lib/ocf".into(), PathBuf::from);
    root.join("resource.d").join(agent)
}

fn network() -> Result<Network, Failure> {
    let json = |words: &[&str]| {
        let text = ask("ip", &[&["-json", "-4"], words].concat())?;
        serde_json::from_str(&text).map_err(|e| failed!("ip printed no JSON: {e}"))
    };
    // A missing agent fails in another way, which the verdict names.
    let agent = agent_path("heartbeat/IPsrcaddr");
    let agent = text_or_empty(&agent).map_err(cannot("read", &agent))?;
    let interfaces = json(&["address", "show", "up"])?;
    Ok(Network::of(
        &interfaces,
        &json(&["route", "show", "table", "all"])?,
        &agent,
    ))
}

pub fn config_file(config: &Config) -> String {
    absolute(&config.file).display().to_string()
}

/// Returns those of `units` that systemd starts at boot.
pub(crate) fn enabled(units: impl IntoIterator<Item = String>) -> Result<Vec<String>, Failure> {
    let mut enabled = Vec::new();
    for unit in units.into_iter().filter(|_| systemd::is_present()) {
        let state = systemd::value(systemd::Property::UnitFileState, &unit)?;
        enabled.extend((state == "enabled").then_some(unit));
    }
    Ok(enabled)
}

/// Judges the running configuration, or else the stored one. `None` if that lacks our disk.
pub fn check(config: &Config, node: &Node) -> Result<Option<Vec<Problem>>, Failure> {
    if !manages(config, node) {
        return Ok(None);
    }
    let cib = Cib::LIVE
        .with_status(TIME_LIMIT)
        .or_else(|failure| Cib::stored().ok_or(failure))?;
    let cib = cib::resolved(&cib);
    let Some(graph) = graph(config, &cib) else {
        return Ok(None);
    };
    let has_data = node.role == NodeRole::Data;
    let reset = systemd::repld_unit(config).map(|unit| build::reset_unit(&unit));
    let reset = reset.filter(|_| has_data && systemd::is_present());
    let units = rules::units(&graph).into_iter().chain(reset.clone());
    let enabled = enabled(units.filter(|_| has_data))?;
    let votes = Votes::if_running(TIME_LIMIT);
    let unchecked = (votes.as_ref().err()).map(|why| Problem::unchecked("Corosync's votes", why));
    let votes = votes.ok().flatten();
    let file = Path::new(votes::CONFIG_FILE);
    let corosync = text_or_empty(file).map_err(cannot("read", file))?;
    let site = Site {
        config_file: config_file(config),
        names: Names::of(version("cibadmin")?),
        renamed: renamed(config, &cib),
        hosts: data_hosts(config, &cib),
        voters: config.nodes.len(),
        corosync_votes: votes.as_ref().map(|votes| votes.expected),
        corosync_flags: (votes.map(|votes| votes.flags).unwrap_or_default()).after_start(&corosync),
        reset_unit: reset.filter(|unit| !enabled.contains(unit)),
        enabled,
        disconnects_clients: config.policy.disconnect_clients_after_ms != 0,
        network: match has_data && !routes::addresses(&graph).is_empty() {
            true => network()?,
            false => Network::default(),
        },
    };
    let mut problems = rules::judge(&graph, &site);
    problems.extend(unchecked);
    // Some admins start Pacemaker by hand on purpose, so the verdict does not count this.
    if systemd::is_present()
        && systemd::value(systemd::Property::UnitFileState, "pacemaker.service")? == "disabled"
    {
        let text =
            "Pacemaker does not start at boot, so this host stays out of service after a power cut";
        let problem = Problem::warning(repl_cluster::admin::Code::RiskyHost, text);
        problems.push(problem.run("enable it", "systemctl enable corosync pacemaker"));
    }
    if has_data {
        let lacks = lacking(needs::of(&graph, &agent_path(""))).map_err(Failure::Failed)?;
        problems.extend(lacks.iter().map(|need| need.problem(&node.name)));
    }
    Ok(Some(problems))
}
