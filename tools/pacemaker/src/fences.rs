//! Finds out what a cluster's fence devices do, and how `fence_repl` can work beside them.
//!
//! As soon as one device provides unfencing, Pacemaker lets every resource require it by default.
//! Each change of such a device then restarts those resources.

use jiff::Timestamp;

use crate::build;
use crate::cib::{self, is_agent, is_fence, parameter, primitives};
use crate::table::{self, REQUIRES};
use crate::xml::Element;

/// The agents that unfence even without the meta attribute `provides`.
const FABRIC_AGENTS: [&str; 3] = ["fence_repl", "fence_scsi", "fence_mpath"];
/// Further agents that succeed while their target has power. Four of them close a port of a switch.
const POWERLESS_AGENTS: [&str; 6] = [
    "fence_brocade",
    "fence_cisco_mds",
    "fence_heuristics_ping",
    "fence_ifmib",
    "fence_kdump",
    "fence_sanbox2",
];

pub(crate) fn is_ours(element: &Element) -> bool {
    is_fence(element) && element.get("type") == "fence_repl"
}

pub(crate) fn others(cib: &Element) -> impl Iterator<Item = &Element> {
    primitives(cib).filter(|e| is_fence(e) && !is_ours(e))
}

/// Whether the cluster can fence without `fence_repl`.
pub(crate) fn has_other_means(cib: &Element) -> bool {
    others(cib).next().is_some() || table::has_watchdog(cib)
}

/// Whether a device only takes a disk from its target, which keeps running.
pub(crate) fn is_fabric(cib: &Element, device: &Element) -> bool {
    FABRIC_AGENTS.contains(&device.get("type"))
        || cib::meta(cib, device, "provides").is_some_and(|(value, _)| value == "unfencing")
}

/// Returns a device besides `fence_repl` that provides unfencing.
pub(crate) fn other_fabric(cib: &Element) -> Option<&Element> {
    others(cib).find(|device| is_fabric(cib, device))
}

pub(crate) fn is_enabled(cib: &Element, device: &Element) -> bool {
    let role = cib::meta(cib, device, "target-role");
    !role.is_some_and(|(role, _)| role.eq_ignore_ascii_case("stopped"))
}

/// A device without a list of hosts asks its agent, and counts for all nodes.
fn can_fence(cib: &Element, device: &Element, node: &str) -> bool {
    if is_ours(device) {
        let is_its_disk = |e: &&Element| {
            is_agent(e, "replicator", "volume")
                && parameter(e, "config") == parameter(device, "config")
        };
        let disk = primitives(cib).find(is_its_disk);
        let line = disk.map(|e| cib::lineage(cib, e)).unwrap_or_default();
        let lacks_data = cib.section("constraints").iter().any(|ban| {
            [ban.get("node"), ban.get("resource-discovery")] == [node, "never"]
                && line.iter().any(|e| e.id() == ban.get("rsc"))
        });
        if lacks_data {
            return false;
        }
    }
    let entries = |name, separators: &'static [char]| {
        let list = parameter(device, name).unwrap_or_default();
        list.split(separators).filter(|entry| !entry.is_empty())
    };
    let mapped = entries("pcmk_host_map", &[';', ' ', '\t']);
    let mut names = mapped
        .filter_map(|entry| entry.split([':', '=']).next())
        .chain(entries("pcmk_host_list", &[',', ';', ' ', '\t']))
        .peekable();
    names.peek().is_none() || names.any(|name| name.eq_ignore_ascii_case(node))
}

/// Returns the devices among which Pacemaker chooses for a node without fencing levels.
pub(crate) fn devices_for<'a>(cib: &'a Element, node: &str) -> Vec<&'a Element> {
    let usable = |e: &&Element| is_enabled(cib, e) && has_executor(cib, e, node);
    meant_for(cib, node).filter(usable).collect()
}

/// Returns the devices that list this node, whether Pacemaker may use them or not.
pub(crate) fn meant_for<'a>(cib: &'a Element, node: &str) -> impl Iterator<Item = &'a Element> {
    primitives(cib).filter(move |e| is_fence(e) && can_fence(cib, e, node))
}

/// Returns the location constraints of a device for a node, each with its score. Of rules, only
/// those are understood that compare the node's name, and may have an end.
fn locations<'a>(cib: &'a Element, device: &Element, node: &str) -> Vec<(&'a Element, i64)> {
    let holds = |test: &Element| match [test.get("attribute"), test.get("operation")] {
        ["#uname", "eq"] => test.get("value").eq_ignore_ascii_case(node),
        ["#uname", "ne"] => !test.get("value").eq_ignore_ascii_case(node),
        ["", "lt"] if test.tag == "date_expression" => !has_passed(test.get("end")),
        _ => false,
    };
    let score = |location: &Element| {
        let mut rules = location.children.iter();
        let rule = rules.find(|rule| !rule.children.is_empty() && rule.children.iter().all(holds));
        let source = rule.or(Some(location).filter(|e| e.get("node") == node))?;
        cib::score(source.get("score"))
    };
    let line = cib::lineage(cib, device);
    let all = cib.section("constraints").iter();
    let own =
        all.filter(|e| e.tag == "rsc_location" && line.iter().any(|r| r.id() == e.get("rsc")));
    own.filter_map(|e| Some((e, score(e)?))).collect()
}

/// Whether a date of Pacemaker, such as `2030-01-31 12:00:00 +01:00`, is known to lie in the past.
fn has_passed(date: &str) -> bool {
    let date = date.replace(" +", "+").replace(" -", "-");
    date.parse()
        .is_ok_and(|end: Timestamp| end <= Timestamp::now())
}

/// Returns a constraint that keeps `executor` from using the device.
pub(crate) fn ban<'a>(cib: &'a Element, device: &Element, executor: &str) -> Option<&'a Element> {
    let all = locations(cib, device, executor);
    let (lowest, score) = *all.iter().min_by_key(|(_, score)| *score)?;
    let is_total = Some(score) == cib::score("-INFINITY");
    (is_total || all.iter().map(|(_, score)| score).sum::<i64>() < 0).then_some(lowest)
}

/// Whether a node other than the target may use the device. A dead host fences nothing.
fn has_executor(cib: &Element, device: &Element, target: &str) -> bool {
    let mut others = cib::node_names(cib)
        .filter(|node| *node != target)
        .peekable();
    others.peek().is_none() || others.any(|node| ban(cib, device, node).is_none())
}

/// Whether a device or a watchdog keeps this node from running resources. That is enough where a
/// majority protects the disk. Two hosts need more, which [`crate::power`] judges.
pub(crate) fn can_stop(cib: &Element, node: &str) -> bool {
    let mut devices = devices_for(cib, node).into_iter();
    table::has_watchdog(cib) || devices.any(|device| stops_resources(cib, device))
}

pub(crate) fn stops_resources(cib: &Element, device: &Element) -> bool {
    !is_fabric(cib, device) && !POWERLESS_AGENTS.contains(&device.get("type"))
}

/// Returns the fencing levels of a node. A level for a pattern or an attribute has no target, and is
/// taken to cover all nodes.
pub(crate) fn levels_of<'a>(cib: &'a Element, node: &str) -> Vec<&'a Element> {
    let all = cib.section("fencing-topology").iter();
    let levels = all.filter(|e| e.tag == "fencing-level");
    Vec::from_iter(levels.filter(|e| ["", node].contains(&e.get("target"))))
}

/// Whether a fenced host stays off, instead of booting again.
pub(crate) fn switches_off(cib: &Element) -> bool {
    let action = table::FENCE_ACTION.property(cib);
    action.is_some_and(|(_, value)| value != table::FENCE_ACTION.value)
}

/// Whether Pacemaker delays the fence of the host whose resources have the higher priority.
pub(crate) fn has_priority_delay(cib: &Element) -> bool {
    let delay = table::RACE_DELAY.property(cib);
    delay.and_then(|(_, value)| cib::seconds(value)) > Some(0)
}

/// Returns the devices that a fencing level names.
pub(crate) fn devices_of<'a>(cib: &'a Element, level: &Element) -> Vec<&'a Element> {
    let ids = Vec::from_iter(level.get("devices").split(','));
    primitives(cib).filter(|e| ids.contains(&e.id())).collect()
}

/// Returns the new and the changed fencing levels that these nodes need beside our device `ours`.
///
/// Without levels, Pacemaker uses any one device. A power fence is enough by itself, and nothing
/// may replace it. Without one, all devices must succeed, because each protects only its own disk.
pub(crate) fn missing_levels(cib: &Element, ours: &str, nodes: &[String]) -> Vec<Element> {
    let mut missing = Vec::new();
    for node in nodes {
        let levels = levels_of(cib, node);
        for &level in &levels {
            let devices = devices_of(cib, level);
            // The device "watchdog" needs no resource.
            let are_known = devices.len() == level.get("devices").split(',').count();
            if are_known && devices.iter().all(|e| is_fabric(cib, e) && e.id() != ours) {
                let mut level = level.clone();
                level.set("devices", &format!("{},{ours}", level.get("devices")));
                missing.extend((!missing.contains(&level)).then_some(level));
            }
        }
        let devices = devices_for(cib, node);
        if !levels.is_empty() || devices.len() < 2 {
            continue;
        }
        let (fabric, power): (Vec<_>, Vec<_>) = devices.iter().partition(|e| is_fabric(cib, e));
        let ids =
            |devices: Vec<&Element>| Vec::from_iter(devices.iter().map(|e| e.id().to_owned()));
        let lists = match power.is_empty() {
            true => vec![ids(fabric).join(",")],
            false => ids(power),
        };
        for (list, index) in lists.iter().zip(1..) {
            let id = build::free_id(&format!("fl-{node}-{index}"), |id| cib::has_id(cib, id));
            missing.push(build::level(&id, node, index, list));
        }
    }
    missing
}

/// Returns the value of `requires` that a resource, its parents or the defaults set.
fn requires<'a>(cib: &'a Element, resource: &Element) -> Option<&'a str> {
    Some(cib::meta(cib, resource, REQUIRES.names[0])?.0)
}

/// Whether a resource waits for unfencing in a cluster that uses it.
pub(crate) fn waits_for_unfencing(cib: &Element, resource: &Element) -> bool {
    requires(cib, resource).map_or(!needs_only_quorum(resource), |value| value == "unfencing")
}

fn is_cloned(cib: &Element, resource: &Element) -> bool {
    cib::lineage(cib, resource).into_iter().any(cib::is_clone)
}

/// Whether a resource is that of [`build::unfencing_clone`].
pub(crate) fn is_placeholder(cib: &Element, resource: &Element) -> bool {
    is_agent(resource, "pacemaker", "Dummy")
        && is_cloned(cib, resource)
        && cib::own_meta(resource, REQUIRES.names[0]) == Some("unfencing")
}

/// Whether a clone makes Pacemaker unfence each host that returns.
pub(crate) fn has_unfencing_clone(cib: &Element) -> bool {
    primitives(cib).any(|e| {
        !is_agent(e, "replicator", "volume")
            && is_cloned(cib, e)
            && requires(cib, e) == Some("unfencing")
    })
}

/// Whether the admin has chosen any resource to wait for unfencing.
pub(crate) fn has_unfenced_resources(cib: &Element) -> bool {
    primitives(cib).any(|e| requires(cib, e) == Some("unfencing") && !is_placeholder(cib, e))
}

/// Whether the default `requires=fencing` keeps the resources as they are without `fence_repl`.
pub(crate) fn may_set_default(cib: &Element) -> bool {
    let mut defaults = cib.section("rsc_defaults").iter().flat_map(Element::all);
    defaults.all(|pair| pair.get("name") != REQUIRES.names[0])
        && other_fabric(cib).is_none()
        && !has_unfenced_resources(cib)
}

fn needs_only_quorum(resource: &Element) -> bool {
    is_fence(resource) || is_agent(resource, "pacemaker", "remote")
}

/// Returns the resources that require only quorum, as long as no default says otherwise.
pub(crate) fn with_quorum_by_default(cib: &Element) -> impl Iterator<Item = &Element> {
    primitives(cib).filter(|e| needs_only_quorum(e) && requires(cib, e).is_none())
}
