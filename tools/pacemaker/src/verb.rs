//! `replctl pacemaker`: prints the configuration for this cluster, and changes nothing.

use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use procfs::net::RouteEntry;
use repl_base::Failure;
use repl_base::nodes::queries::reports_of;
use repl_base::system::blkid;
use repl_base::system::programs::{ask, is_in_path, poll, require};
use repl_base::system::systemd::{self, Property};
use repl_base::ui::output::print;
use repl_cluster::admin::facts::pacemaker::TIME_LIMIT;
use repl_cluster::config::{Config, Node, NodeRole};
use repl_cluster::manager::config::service::VirtualAddress;
use repl_volume::attach;

use crate::cibadmin::Cib;
use crate::graph::{Graph, device_of};
use crate::layout::{Layout, Mount, NO_MOUNT};
use crate::rules::pair;
use crate::table::Names;
use crate::xml::Element;
use crate::{cib, host, shells};

/// The first version with `multiple-active=stop_unexpected`.
const VERSION_MIN: [u32; 3] = [2, 1, 3];
/// The starts of the names of units that cannot move with the service.
const CLUSTER_UNITS: [&str; 4] = ["repld@", "replicator-", "pacemaker", "corosync"];
/// How long a new file system may take to reach the store, and the pause between two looks at that.
const WRITE_BACK_WAIT: Duration = Duration::from_secs(10);
const STORE_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub struct PacemakerArgs {
    /// A volume and its mount point; repeat for more
    #[arg(long, value_name = "VOLUME=DIR", value_parser = mount)]
    mount: Vec<(String, String)>,
    /// A virtual address; repeat for more
    #[arg(long, value_name = "IP/PREFIX", value_parser = address)]
    address: Vec<VirtualAddress>,
    /// A systemd unit that uses the volumes; repeat for more, in the order of their start
    #[arg(long, value_parser = unit)]
    unit: Vec<String>,
    /// The type of the file systems
    #[arg(long, value_name = "TYPE", default_value = "ext4", value_parser = word)]
    fs_type: String,
    /// The shell that loads the result [default: crm, or pcs if only that is installed]
    #[arg(long, value_enum)]
    shell: Option<Shell>,
    /// The NBD client [default: kernel, or fuse if this host has only that]
    #[arg(long, value_enum)]
    client: Option<Client>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Shell {
    /// A file for crm configure load update
    #[value(alias = "crmsh")]
    Crm,
    /// A script of pcs commands
    Pcs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Client {
    /// The kernel's client, with /dev/nbdN
    Kernel,
    /// nbdfuse, with /dev/RESOURCE-VOLUME
    Fuse,
}

fn word(text: &str) -> Result<String, String> {
    match text.chars().find(|c| !shells::is_plain(&c.to_string())) {
        Some(c) => Err(format!(
            "Pacemaker's agents cannot take {c:?} in a name or path"
        )),
        None if text.is_empty() => Err("it is empty".to_owned()),
        None => Ok(text.to_owned()),
    }
}

fn mount(text: &str) -> Result<(String, String), String> {
    let (volume, directory) = text.split_once('=').ok_or("write it like data=/srv/pbx")?;
    // The agent compares the path with the kernel's table of mounts.
    let path = PathBuf::from_iter(Path::new(&word(directory)?).components());
    if !path.is_absolute()
        || path.parent().is_none()
        || path.components().any(|c| c == Component::ParentDir)
    {
        return Err("give the full path of a directory, such as /srv/pbx".to_owned());
    }
    Ok((word(volume)?, path.display().to_string()))
}

fn address(text: &str) -> Result<VirtualAddress, String> {
    text.parse().map_err(|why| format!("it {why}"))
}

fn unit(text: &str) -> Result<String, String> {
    let name = word(text.strip_suffix(".service").unwrap_or(text))?;
    if name.contains('/') || name.ends_with('@') || name.ends_with(".target") {
        return Err(
            "give the name of one service, such as asterisk or postgresql@15-main".to_owned(),
        );
    }
    if CLUSTER_UNITS.iter().any(|start| name.starts_with(start)) {
        return Err("that unit belongs to the cluster, and must run on every host".to_owned());
    }
    Ok(name)
}

fn refuse<T>(text: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Failed(text.into()))
}

fn check_request(config: &Config, node: &Node, args: &PacemakerArgs) -> Result<(), Failure> {
    let volumes = Vec::from_iter(config.volumes.iter().map(|volume| &*volume.name));
    if let Some((name, _)) = args
        .mount
        .iter()
        .find(|(name, _)| !volumes.contains(&&**name))
    {
        let text = format!(
            "there is no volume {name:?}; the volumes are {}",
            volumes.join(", ")
        );
        return Err(Failure::Usage(text));
    }
    let (names, directories) = args.mount.iter().cloned().unzip();
    let ips = args.address.iter().map(|a| a.ip.to_string()).collect();
    for mut words in [names, directories, ips, args.unit.clone()] {
        words.sort();
        if let Some(pair) = words.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(usage!("{} is given twice", pair[0]));
        }
    }
    for host in &config.nodes {
        let mut own = host.spare_addresses().iter().chain([&host.address]);
        if let Some(own) = own.find(|own| args.address.iter().any(|a| a.ip == own.ip())) {
            let text = format!(
                "{} belongs to {}: give an address that no host has",
                own.ip(),
                host.name
            );
            return Err(Failure::Usage(text));
        }
    }
    let mut hosts = config.nodes.iter().filter(|n| n.role == NodeRole::Data);
    if node.role != NodeRole::Data {
        refuse("this node is a witness: run the command on a host that has the data")
    } else if config.service.is_some() {
        refuse("auto-failover runs the service of [service]: run replctl protect --revert first")
    } else if hosts.clone().count() < 2 {
        refuse("only one host has the data, so none could take over: add a second one first")
    } else if hosts.any(|host| host.nbd_socket() != node.nbd_socket()) {
        refuse("the agents need the same run_dir on every host: set that in the config")
    } else {
        Ok(())
    }
}

fn usual_client() -> Client {
    let has_module =
        Path::new("/dev/nbd0").exists() || ask("modprobe", &["--dry-run", "nbd"]).is_ok();
    match !(has_module && is_in_path("nbd-client")) && is_in_path("nbdfuse") {
        true => Client::Fuse,
        false => Client::Kernel,
    }
}

/// A volume keeps the device that it has in Pacemaker. Any other gets one that no resource names.
fn mounts(config: &Config, node: &Node, args: &PacemakerArgs, live: &Element) -> Vec<Mount> {
    let ours = host::graph(config, live)
        .map(|graph| graph.devices)
        .unwrap_or_default();
    let all = cib::primitives(live).filter(|e| cib::is_agent(e, "replicator", "nbd"));
    let taken = Vec::from_iter(all.map(device_of));
    let numbered = (0..).map(|index| format!("/dev/nbd{index}"));
    let mut free = numbered.filter(|name| !taken.contains(name) && !live.has_value(name));
    let (client, mut mounts) = (
        args.client.unwrap_or_else(usual_client),
        Vec::<Mount>::new(),
    );
    for (volume, directory) in args.mount.iter().cloned() {
        let present = ours
            .iter()
            .find(|e| cib::parameter(e, "volume") == Some(&volume));
        let device = match (present, client) {
            (Some(resource), _) => device_of(resource),
            (None, Client::Kernel) => free.next().expect("the numbers do not end"),
            (None, Client::Fuse) => format!("/dev/{}-{volume}", config.resource),
        };
        let below = mounts
            .iter()
            .position(|m| Path::new(&m.directory).starts_with(&directory));
        let block_bytes = attach::former_sector_bytes(node, &volume);
        mounts.insert(
            below.unwrap_or(mounts.len()),
            Mount {
                volume,
                device,
                directory,
                block_bytes,
            },
        );
    }
    mounts
}

/// Returns Pacemaker's nodes without data. Until it runs, those are the witnesses that run `repld`.
fn other_nodes(config: &Config, live: &Element) -> Result<Vec<String>, Failure> {
    let mut nodes = Vec::from_iter(cib::node_names(live).map(str::to_owned));
    let (hosts, witnesses): (Vec<_>, Vec<_>) =
        config.nodes.iter().partition(|n| n.role == NodeRole::Data);
    if nodes.is_empty() {
        let with_repld = witnesses.iter().filter(|node| !node.runs_repl_witness());
        return Ok(with_repld.map(|node| node.name.clone()).collect());
    }
    let all = nodes.join(", ");
    for host in hosts {
        let Some(name) = cib::node_named(live, &host.name) else {
            return refuse(format!(
                "Pacemaker has no node {}, only {all}: first set up Corosync with the names of all hosts",
                host.name
            ));
        };
        nodes.retain(|node| *node != name);
    }
    Ok(nodes)
}

/// Returns the configuration for a cluster that lacks the disk, and prints its warnings.
fn first_configuration(layout: &Layout) -> Result<Element, Failure> {
    if layout.mounts.is_empty() {
        return Err(Failure::Usage(NO_MOUNT.to_owned()));
    }
    let lack = pair::lack_of_power_fence(&layout.cluster, &layout.hosts);
    if let Some(lack) = lack.filter(|_| layout.is_pair) {
        return refuse(format!("{}; see guides/pacemaker.md", lack));
    }
    let new = layout.configuration();
    layout.conflict(&new).map_or(Ok(()), refuse)?;
    for warning in layout.warnings(&new) {
        eprintln!("replctl: warning: {warning}");
    }
    Ok(new)
}

/// Returns what the service of `graph` lacks, and prints the effect on it.
fn extension(
    (config, node): (&Config, &Node),
    layout: &Layout,
    graph: &Graph<'_>,
    shell: Shell,
) -> Result<Element, Failure> {
    let new = layout.extension(graph).or_else(refuse)?;
    layout.conflict(&new).map_or(Ok(()), refuse)?;
    let mut groups = new.section("resources").iter();
    if let Some(group) = groups.find(|e| shell == Shell::Crm && !shells::can_restate(e)) {
        return refuse(format!(
            "a file for crmsh would replace the settings of {}: add --shell pcs",
            group.id()
        ));
    }
    for group in new
        .section("resources")
        .iter()
        .filter(|_| shell == Shell::Crm)
    {
        if cib::own_meta(group, "target-role")
            .is_some_and(|role| role.eq_ignore_ascii_case("stopped"))
        {
            let id = group.id();
            eprintln!(
                "replctl: warning: the output says that {id} is stopped: load it before you start {id}"
            );
        }
    }
    // A member that cannot start keeps all later ones down, on every host.
    for mount in layout.new_mounts(graph).or_else(refuse)? {
        for volume in config.volumes.iter().filter(|v| v.name == mount.volume) {
            require_file_system(&volume.name, &node.store_path(volume), &layout.fs_type)?;
        }
    }
    let restarted = layout.restarted(&new).join(", ");
    if !restarted.is_empty() {
        eprintln!("replctl: warning: the load restarts {restarted}, which ends the calls");
    }
    Ok(new)
}

fn require_file_system(volume: &str, store: &Path, fs_type: &str) -> Result<(), Failure> {
    let has_it = |found: &Result<Option<String>, Failure>| matches!(found, Ok(Some(kind)) if kind == fs_type);
    if !store.exists() {
        return refuse(format!(
            "this node lacks the volume {volume}: first run replctl adjust --all"
        ));
    }
    let look = || blkid::kind(store);
    match poll(WRITE_BACK_WAIT, STORE_PAUSE, look, has_it)? {
        Some(kind) if kind == fs_type => Ok(()),
        Some(kind) => refuse(format!(
            "the volume {volume} has {kind}, and not {fs_type}: give its type with --fs-type"
        )),
        None => refuse(format!(
            "the volume {volume} has no file system, so the service could not start: create one \
             first, as guides/pacemaker.md shows"
        )),
    }
}

/// Refuses a unit that a boot starts on this host's own files, and warns of one that Pacemaker could not
/// start or watch.
fn check_units(units: &[String]) -> Result<(), Failure> {
    for unit in units.iter().filter(|_| systemd::is_present()) {
        if systemd::value(Property::UnitFileState, unit).is_ok_and(|state| state == "enabled") {
            return refuse(format!(
                "a boot would start {unit} without the disk: run systemctl disable --now {} on each host",
                repl_cluster::host::shell::quoted(unit)
            ));
        }
        let shown = systemd::unit(&[Property::LoadState, Property::ExecStart], unit);
        let problem = match shown {
            Ok(shown) if !shown.is_loaded() => "is missing or masked on this host",
            Ok(shown) if shown.programs().any(|file| file.ends_with("/bin/true")) => {
                "runs no server itself: name the unit that does"
            }
            _ => continue,
        };
        eprintln!("replctl: warning: the unit {unit} {problem}");
    }
    Ok(())
}

/// Whether `ip` can be a host in a directly connected network. IPv6 is not judged.
fn is_local(ip: IpAddr, routes: &[RouteEntry]) -> bool {
    let IpAddr::V4(ip) = ip else {
        return true;
    };
    let mut direct = routes.iter().filter(|route| route.gateway.is_unspecified());
    direct.any(|route| ip & route.mask == route.destination && ip != route.destination)
}

/// Pacemaker's first start demotes a Primary that it has not promoted, and its devices take their
/// volumes over.
fn refuse_clients(config: &Config, node: &Node, graph: Option<&Graph<'_>>) -> Result<(), Failure> {
    let devices = graph.iter().flat_map(|graph| &graph.devices);
    let managed = Vec::from_iter(devices.filter_map(|e| cib::parameter(e, "volume")));
    let demote = graph.map_or(", and run replctl demote there", |_| "");
    for report in reports_of(config, node, &config.nodes) {
        let mut in_use = report.volumes.iter().filter(|v| v.nbd_clients > Some(0));
        if let Some(volume) = in_use.find(|v| !managed.contains(&v.name.as_str())) {
            return refuse(format!(
                "{} is in use on {}, and the load can fail its I/O: first unmount and detach it{demote}",
                volume.name, report.node
            ));
        }
    }
    Ok(())
}

pub fn run(config: &Config, node: &Node, args: &PacemakerArgs) -> Result<(), Failure> {
    check_request(config, node, args)?;
    require(&["cibadmin"])?;
    let version = host::version("cibadmin")?;
    if version < VERSION_MIN {
        return refuse("this configuration needs Pacemaker 2.1.3 or later: update it first");
    }
    let live = Cib::LIVE.with_status(TIME_LIMIT).ok();
    let is_known = live.is_some();
    if !is_known {
        eprintln!(
            "replctl: warning: Pacemaker does not answer here, so the result suits only a new \
             cluster. In any other, it can replace resources and settings: print it on a host \
             where Pacemaker runs"
        );
    }
    let live = cib::resolved(&live.unwrap_or_default());
    let plain = |path: String| word(&path).or_else(|why| refuse(format!("{path}: {why}")));
    let routes =
        procfs::net::route().or_else(|e| refuse(format!("cannot read the routes: {e}")))?;
    let all_plain =
        |names: Vec<String>| names.into_iter().map(plain).collect::<Result<Vec<_>, _>>();
    let other_nodes = all_plain(other_nodes(config, &live)?)?;
    let is_stranger = |name: &&String| {
        let mut ours = config.nodes.iter();
        ours.all(|n| n.name != **name && cib::node_named(&live, &n.name).as_ref() != Some(name))
    };
    let layout = Layout {
        resource: config.resource.clone(),
        config_file: plain(host::config_file(config))?,
        repld_unit: systemd::repld_unit(config),
        socket: plain(node.nbd_socket().display().to_string())?,
        mounts: mounts(config, node, args, &live),
        fs_type: args.fs_type.clone(),
        addresses: args.address.clone(),
        units: args.unit.clone(),
        hosts: all_plain(host::data_hosts(config, &live))?,
        is_pair: config.nodes.len() == 2,
        strangers: other_nodes.iter().filter(is_stranger).cloned().collect(),
        other_nodes,
        renamed: all_plain(host::renamed(config, &live))?,
        names: Names::of(version),
        cluster: live,
    };
    let has_only_pcs = is_in_path("pcs") && !is_in_path("crm");
    let shell = args.shell.or(has_only_pcs.then_some(Shell::Pcs));
    let (live, shell) = (&layout.cluster, shell.unwrap_or(Shell::Crm));
    let graph = host::graph(config, live);
    let configuration = match &graph {
        Some(graph) => extension((config, node), &layout, graph, shell)?,
        None => first_configuration(&layout)?,
    };
    if configuration.section("resources").is_empty() {
        eprintln!("replctl: Pacemaker runs all of that already, so there is nothing to load");
        return Ok(());
    }
    check_units(&args.unit)?;
    for address in args.address.iter().filter(|a| !is_local(a.ip, &routes)) {
        eprintln!("replctl: warning: {address} is no address in a network of this host");
    }
    if !is_in_path(&format!("fsck.{}", args.fs_type)) {
        eprintln!("replctl: warning: this host has no fsck.{}", args.fs_type);
    }
    refuse_clients(config, node, graph.as_ref())?;
    let (load, text) = match shell {
        Shell::Pcs => (
            "sh FILE",
            shells::pcs(&configuration, live, host::version("pcs")?),
        ),
        Shell::Crm => (
            "crm configure load update FILE",
            shells::crm(&configuration, live),
        ),
    };
    print(&text)?;
    // crmsh would store a comment in the configuration.
    for change in layout.changes(&configuration).iter().filter(|_| is_known) {
        eprintln!("replctl: the load changes {change}");
    }
    let fencing = match cib::primitives(&configuration).any(cib::is_fence) {
        _ if graph.is_some() => "The output only adds to the service",
        true => "With this configuration, a fenced host resets itself",
        false => "The cluster's own fencing can stop every host, so fence_repl is left out",
    };
    eprintln!(
        "replctl: nothing was changed. {fencing}. Load it with {load}, and then run replctl check \
         on each host"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_is_a_plain_word_or_is_refused() {
        assert_eq!(mount("db=/srv//pbx/"), Ok(("db".into(), "/srv/pbx".into())));
        assert_eq!(
            unit("postgresql@15-main.service").unwrap(),
            "postgresql@15-main"
        );
        for text in [
            "db",
            "=/a",
            "db=a",
            "db=/",
            "db=/a/../b",
            "db=/a b",
            "db=/a\r",
            "db=/$(a)",
            "db=“/a”",
        ] {
            assert!(mount(text).is_err(), "{text}");
        }
        for text in ["", "a;b", "pbx.target", "repld@pbx", "postgresql@"] {
            assert!(unit(text).is_err(), "{text}");
        }
    }

    #[test]
    fn pacemaker_must_have_every_data_host_and_may_have_more() {
        let config = repl_testing::Site::new("abw").config;
        let others = |names: &[&str]| {
            let nodes = names
                .iter()
                .map(|name| Element::new("node", &[("uname", name)]));
            other_nodes(&config, &Element::new("nodes", &[]).with(nodes))
                .ok()
                .map(|all| all.join(" "))
        };
        assert_eq!(others(&[]).unwrap(), "pbx-w");
        assert_eq!(others(&["pbx-a.lan", "pbx-b.lan", "mail"]).unwrap(), "mail");
        assert_eq!(others(&["node1"]), None);
    }
}
