//! Lists the software that the resources of the disk and the service need on each data host.

use std::collections::BTreeSet;
use std::path::Path;

use repl_cluster::admin::facts::needs::{Client, Need};

use crate::cib::{self, is_agent};
use crate::graph::{Graph, device_of};
use crate::xml::Element;

/// The kinds of unit that Pacemaker runs. It takes any other name for a service.
const UNIT_KINDS: [&str; 5] = [".service", ".socket", ".mount", ".timer", ".path"];

/// `agents` is the directory with one directory for each provider.
pub(crate) fn of(graph: &Graph<'_>, agents: &Path) -> BTreeSet<Need> {
    let mut needs = BTreeSet::new();
    for resource in graph.service().into_iter().chain([graph.volume]) {
        let name = resource.get("type");
        needs.extend(match resource.get("class") {
            "ocf" => Some(Need::Agent(
                agents.join(resource.get("provider")).join(name),
            )),
            "lsb" => Some(Need::Agent(Path::new("/etc/init.d").join(name))),
            "systemd" | "service" => Some(Need::Unit(unit(name))),
            _ => None,
        });
        if is_agent(resource, "heartbeat", "Filesystem") {
            needs.insert(Need::Program("fuser".to_owned()));
        }
    }
    needs.extend(mount_points(graph).map(|point| Need::MountPoint(point.into())));
    let clients = graph.devices.iter().filter_map(|device| client(device));
    needs.extend(clients.flat_map(Client::needs));
    needs
}

/// Returns the directories on which the disk's volumes are mounted.
pub(crate) fn mount_points<'a>(graph: &Graph<'a>) -> impl Iterator<Item = &'a str> {
    let users = (graph.devices.iter()).flat_map(|device| graph.users(device, &device_of(device)));
    users
        .filter(|user| is_agent(user, "heartbeat", "Filesystem"))
        .filter_map(|mount| cib::parameter(mount, "directory"))
}

pub(crate) fn unit(name: &str) -> String {
    match UNIT_KINDS.iter().any(|kind| name.ends_with(kind)) {
        true => name.to_owned(),
        false => format!("{name}.service"),
    }
}

/// Returns `None` if a rule may give each host another client.
fn client(device: &Element) -> Option<Client> {
    match cib::parameter(device, "client") {
        _ if device.all().any(|e| e.tag == "rule") => None,
        Some("kernel") => Some(Client::Kernel),
        Some("fuse") => Some(Client::Fuse),
        _ => Some(Client::of(device_of(device).as_ref())),
    }
}
