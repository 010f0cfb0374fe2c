//! Judges the fence devices, and what happens to a host that `fence_repl` has fenced.

use super::{Fault, Site, commands};
use crate::build;
use crate::cib::{self, is_fence, parameter, primitives};
use crate::graph::Graph;
use crate::table::{self, FENCING, REQUIRES, Scope};
use crate::xml::Element;

fn other_fences<'a>(graph: &Graph<'a>) -> impl Iterator<Item = &'a Element> {
    primitives(graph.cib).filter(|e| is_fence(e) && e.get("type") != "fence_repl")
}

/// Says which third vote is missing. Without it, `fence_repl` cannot replace a power fence.
fn missing_vote(site: &Site) -> Option<&'static str> {
    if site.voters < 3 {
        Some("a witness for the disk")
    } else {
        site.corosync_votes
            .filter(|votes| *votes < 3)
            .map(|_| "a QDevice for Corosync")
    }
}

fn stops_hosts(graph: &Graph<'_>) -> bool {
    other_fences(graph).next().is_some() || table::has_watchdog(graph.cib)
}

pub(super) fn applies(graph: &Graph<'_>, site: &Site, scope: Scope) -> bool {
    let has_ours = graph.fence.is_some() && table::is_fencing_on(graph.cib);
    match scope {
        Scope::All => true,
        Scope::OurFence => has_ours,
        Scope::OnlyOurFence => has_ours && !stops_hosts(graph) && missing_vote(site).is_none(),
    }
}

pub(super) fn judge(graph: &Graph<'_>, site: &Site) -> Vec<Fault> {
    if let Some(fault) = no_fencing(graph, site) {
        return vec![fault];
    }
    let Some(fence) = graph.fence else {
        return Vec::new();
    };
    let mut faults = Vec::from_iter(unfencing(graph));
    let id = fence.id();
    let mut levels = graph.cib.section("fencing-topology").iter();
    let has_level = levels.any(|level| level.get("devices").split(',').any(|own| own == id));
    if let Some(other) = primitives(graph.cib).find(|e| is_fence(e) && e.id() != id && !has_level) {
        let text = format!(
            "without fencing levels, Pacemaker uses only one of {id} and {}: register them for \
             each host, as reference/pacemaker.md shows under Fencing",
            other.id()
        );
        faults.push(Fault::new(text, None));
    }
    if !site.renamed.is_empty() && parameter(fence, "pcmk_host_map").is_none() {
        faults.push(Fault::new(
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
        faults.push(Fault::new(
            "nothing resets a host that was fenced while it served, so it keeps the address, and \
             its return restarts the service",
            commands::create("resources", &clone),
        ));
    }
    faults
}

fn no_fencing(graph: &Graph<'_>, site: &Site) -> Option<Fault> {
    let has_device = graph.fence.is_some() || stops_hosts(graph);
    let vote = missing_vote(site).filter(|_| !stops_hosts(graph));
    let text = match (table::is_fencing_on(graph.cib), has_device) {
        (true, true) => vote.map(|_| "fence_repl cannot settle which of two hosts goes on")?,
        (true, false) => "there is no fence device, so Pacemaker never replaces a dead host",
        (false, _) => {
            "fencing is off, so a failed stop blocks the service, and a host that is cut \
                       off can keep the address"
        }
    };
    if let Some(vote) = vote {
        return Some(Fault::new(
            format!("{text}: add a power fence, or first {vote}"),
            None,
        ));
    }
    let mut steps = Vec::new();
    if !has_device {
        // In this order, the first unfencing restarts nothing.
        steps.push(commands::meta(None, REQUIRES.names[0], REQUIRES.value));
        let id = commands::free_id(graph.cib, "fence");
        let fence = build::fence(&id, &site.config_file, &site.renamed);
        steps.push(commands::create("resources", &fence));
    }
    let name = FENCING
        .property(graph.cib)
        .map_or(FENCING.name(site.names), |(name, _)| name);
    steps.push(commands::property(name, FENCING.value));
    Some(Fault::new(text, steps.join(" && ")))
}

/// Only a resource that can restart without harm should require unfencing, and one must.
fn unfencing(graph: &Graph<'_>) -> Option<Fault> {
    let name = REQUIRES.names[0];
    let requires =
        |e: &&Element| cib::meta(graph.cib, e, name).is_none_or(|(v, _)| v == "unfencing");
    // The disks of another fabric fence need the order.
    if other_fences(graph).any(|e| cib::own_meta(e, "provides").is_some()) {
        return None;
    }
    let service = graph.service().into_iter().chain([graph.volume]);
    let owners = service
        .filter(requires)
        .map(|e| cib::meta(graph.cib, e, name)?.1);
    let mut steps = Vec::from_iter(owners.map(|owner| commands::meta(owner, name, REQUIRES.value)));
    steps.dedup();
    let text = match steps.is_empty() {
        true => "no clone requires unfencing, so a host that returns without a reboot stays fenced",
        false => "the service requires unfencing, so each change of the fence device restarts it",
    };
    let clones = graph
        .cib
        .section("resources")
        .iter()
        .filter(|top| cib::is_clone(top));
    let mut others = clones
        .flat_map(primitives)
        .filter(|e| e.id() != graph.volume.id());
    if !others.any(|e| cib::meta(graph.cib, e, name).is_some() && requires(&e)) {
        let clone = build::unfencing_clone(&commands::free_id(graph.cib, "unfence"));
        steps.push(commands::create("resources", &clone));
    }
    (!steps.is_empty()).then(|| Fault::new(text, steps.join(" && ")))
}
