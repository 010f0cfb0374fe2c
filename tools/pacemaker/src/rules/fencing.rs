//! Judges the fence devices, and what happens to a host that `fence_repl` has fenced.

use super::{Problem, Site, commands, manual, problem};
use crate::cib::{self, parameter, primitives};
use crate::graph::Graph;
use crate::table::{self, FENCING, REQUIRES, Scope};
use crate::xml::Element;
use crate::{build, fences};

/// Without a third vote, `fence_repl` cannot replace a power fence.
fn lacks_vote(site: &Site) -> bool {
    site.voters < 3 || site.corosync_votes.is_some_and(|votes| votes < 3)
}

pub(super) fn applies(graph: &Graph<'_>, site: &Site, scope: Scope) -> bool {
    let has_ours = graph.fence.is_some() && table::is_fencing_on(graph.cib);
    match scope {
        Scope::All => true,
        Scope::OurFence => has_ours,
        Scope::OnlyOurFence => has_ours && !fences::has_other_means(graph.cib) && !lacks_vote(site),
    }
}

pub(super) fn judge(graph: &Graph<'_>, site: &Site) -> Vec<Problem> {
    if let Some(fault) = no_fencing(graph, site) {
        return vec![fault];
    }
    let Some(fence) = graph.fence else {
        let unused = |host: &String| unused_power_fence(graph.cib, host);
        return Vec::from_iter(site.hosts.iter().find_map(unused));
    };
    let unused = |host: &String| unused_fence(graph.cib, host);
    let mut faults = Vec::from_iter(
        unfencing(graph)
            .into_iter()
            .chain(levels(graph, site, fence))
            .chain(site.hosts.iter().find_map(unused)),
    );
    let id = fence.id();
    if !site.renamed.is_empty() && parameter(fence, "pcmk_host_map").is_none() {
        faults.push(problem(
            format!("{id} does not know Pacemaker's names for the hosts, so it fences none"),
            commands::parameter(fence, "pcmk_host_map", &site.renamed.join(";")),
        ));
    }
    // A stopped resource counts too, as the admin's decision.
    if let Some(unit) = &site.reset_unit
        && primitives(graph.cib).all(|e| e.get("type").trim_end_matches(".service") != unit)
        && applies(graph, site, Scope::OnlyOurFence)
    {
        let clone = build::reset_clone(&commands::free_id(graph.cib, "reset"), unit);
        faults.push(problem(
            "nothing resets a host that was fenced while it served, so it keeps the address, and \
             its return restarts the service",
            commands::create("resources", &clone),
        ));
    }
    faults
}

/// Names a power fence for `host` that Pacemaker may not use, if that host has no other.
pub(crate) fn unused_power_fence(cib: &Element, host: &str) -> Option<Problem> {
    let mut devices = fences::meant_for(cib, host).filter(|e| fences::stops_resources(cib, e));
    let device = devices.next().filter(|_| !fences::can_stop(cib, host))?;
    unused_device(cib, device, host, "cut the power of")
}

/// Names a device for `host` that Pacemaker may not use, if nothing else can fence that host.
pub(crate) fn unused_fence(cib: &Element, host: &str) -> Option<Problem> {
    if table::has_watchdog(cib) || !fences::devices_for(cib, host).is_empty() {
        return None;
    }
    unused_power_fence(cib, host)
        .or_else(|| unused_device(cib, fences::meant_for(cib, host).next()?, host, "fence"))
}

/// `action` is the device's work, worded to precede the host's name.
pub(super) fn unused_device(
    cib: &Element,
    device: &Element,
    host: &str,
    action: &str,
) -> Option<Problem> {
    let (id, mut others) = (
        device.id(),
        cib::node_names(cib).filter(|node| *node != host),
    );
    let (state, command) = if fences::is_enabled(cib, device) {
        let (node, ban) = others.find_map(|node| Some((node, fences::ban(cib, device, node)?)))?;
        let state = format!("is banned from {node} ({})", ban.id());
        (state, commands::delete_location(ban.id()))
    } else {
        let owner = cib::meta(cib, device, "target-role").and_then(|(_, owner)| owner);
        let command = commands::meta(owner.or(Some(device)), "target-role", "Started");
        ("is disabled".to_owned(), command)
    };
    let text = format!("{id} {state}, so Pacemaker cannot {action} {host}");
    Some(problem(text, command))
}

fn levels(graph: &Graph<'_>, site: &Site, fence: &Element) -> Option<Problem> {
    let (cib, id) = (graph.cib, fence.id());
    let missing = fences::missing_levels(cib, id, &site.hosts);
    let devices = Vec::from_iter(
        missing
            .iter()
            .flat_map(|level| fences::devices_of(cib, level)),
    );
    // Only the admin knows whether fence_repl may stand in for a power fence that has failed.
    if let Some(power) = devices.iter().find(|e| !fences::is_fabric(cib, e)) {
        let text = format!(
            "without fencing levels, Pacemaker uses only one of {id} and {}",
            power.id()
        );
        let remedy = "register them for each host, as reference/pacemaker.md shows under Fencing";
        return Some(manual(text, remedy));
    }
    let other = devices.iter().find(|e| e.id() != id)?.id();
    let text = format!(
        "no fencing level joins {id} and {other}, so a fenced host can keep one of their disks"
    );
    Some(problem(text, commands::levels(missing)))
}

fn no_fencing(graph: &Graph<'_>, site: &Site) -> Option<Problem> {
    let has_other = fences::has_other_means(graph.cib);
    let has_device = graph.fence.is_some() || has_other;
    let needs_vote = lacks_vote(site) && !has_other;
    let text = match (table::is_fencing_on(graph.cib), has_device) {
        (true, true) if !needs_vote => return None,
        (true, true) => "fence_repl cannot settle which of two hosts goes on",
        (true, false) => "there is no fence device, so Pacemaker never replaces a dead host",
        (false, _) => {
            "fencing is off, so a failed stop blocks the service, and a host that is cut \
                       off can keep the address"
        }
    };
    if needs_vote {
        let remedy = "add a power fence, or first a QDevice for Corosync";
        return Some(manual(text, remedy));
    }
    let mut repair = Repair::default();
    if !has_device {
        // In this order, the first unfencing restarts nothing.
        repair.spare_service(graph);
        let id = commands::free_id(graph.cib, "fence");
        let fence = build::fence(&id, &site.config_file, &site.renamed);
        repair.steps.push(commands::create("resources", &fence));
    }
    if let Some((name, old)) = FENCING
        .property(graph.cib)
        .filter(|(_, value)| !cib::is_true(value))
    {
        repair.steps.push(commands::property(name, FENCING.value));
        repair
            .changes
            .push(table::change("property", name, Some(old), FENCING.value));
    }
    repair.of(text)
}

/// The commands against one fault, and their changes to the whole cluster.
#[derive(Default)]
struct Repair {
    steps: Vec<String>,
    changes: Vec<String>,
}

impl Repair {
    fn of(self, text: &str) -> Option<Problem> {
        let text = match self.changes.is_empty() {
            true => text.to_owned(),
            false => format!("{text}. The repair changes {}", self.changes.join(", and ")),
        };
        (!self.steps.is_empty()).then(|| problem(text, self.steps.join(" && ")))
    }

    /// Lets the disk and the service require fencing in place of unfencing. No other resource loses
    /// what it would require without `fence_repl`.
    fn spare_service(&mut self, graph: &Graph<'_>) {
        let (cib, name) = (graph.cib, REQUIRES.names[0]);
        if fences::may_set_default(cib) {
            let kept = fences::with_quorum_by_default(cib);
            self.steps
                .extend(kept.map(|e| commands::meta(Some(e), name, "quorum")));
            self.steps.push(commands::meta(None, name, REQUIRES.value));
            self.changes
                .push(table::change("default", name, None, REQUIRES.value));
        } else {
            self.set_requires(graph, |e| fences::waits_for_unfencing(cib, e));
        }
    }

    /// Sets `requires=fencing` for the chosen resources of the disk and the service.
    fn set_requires(&mut self, graph: &Graph<'_>, is_chosen: impl Fn(&Element) -> bool) {
        let name = REQUIRES.names[0];
        let all = graph.service().into_iter().chain([graph.volume]);
        for resource in all.filter(|e| is_chosen(e)) {
            let owner = cib::meta(graph.cib, resource, name).and_then(|(_, owner)| owner);
            let owner = owner.unwrap_or_else(|| graph.top(resource));
            let step = commands::meta(Some(owner), name, REQUIRES.value);
            if !self.steps.contains(&step) {
                self.steps.push(step);
            }
        }
    }
}

/// Only a resource that can restart without harm should require unfencing, and one must.
fn unfencing(graph: &Graph<'_>) -> Option<Problem> {
    // The service may use a disk of that device, and so need the order.
    if let Some(device) = fences::other_fabric(graph.cib) {
        return other_unfencing(graph, device);
    }
    let (cib, mut repair) = (graph.cib, Repair::default());
    let mut service = graph.service().into_iter().chain([graph.volume]);
    let text = if service.any(|e| fences::waits_for_unfencing(cib, e)) {
        repair.spare_service(graph);
        "the service requires unfencing, so each change of the fence device restarts it"
    } else {
        "no clone requires unfencing, so a host that returns without a reboot stays fenced"
    };
    if !fences::has_unfencing_clone(cib) {
        let clone = build::unfencing_clone(&commands::free_id(cib, "unfence"));
        repair.steps.push(commands::create("resources", &clone));
    }
    repair.of(text)
}

/// The configuration of version 0.6.0 set the default `requires=fencing` beside any device.
fn other_unfencing(graph: &Graph<'_>, device: &Element) -> Option<Problem> {
    let (cib, name) = (graph.cib, REQUIRES.names[0]);
    if cib::in_section(cib, "rsc_defaults", name) != Some(REQUIRES.value)
        || fences::has_unfenced_resources(cib)
    {
        return None;
    }
    let mut repair = Repair::default();
    repair.set_requires(graph, |e| {
        cib::meta(cib, e, name).is_some_and(|(_, owner)| owner.is_none())
    });
    repair.steps.push(commands::delete_meta(None, name));
    repair.changes.push(table::change(
        "default",
        name,
        Some(REQUIRES.value),
        "unset",
    ));
    repair.of(&format!(
        "no resource waits until {} has unfenced its host, so one can start without its disk",
        device.id()
    ))
}
