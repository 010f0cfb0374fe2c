//! Finds a resource that may run without the part of the disk that it needs.

use super::{Fault, commands};
use crate::build;
use crate::cib::{self, is_agent, parameter};
use crate::graph::{Graph, device_of};
use crate::xml::Element;

/// Returns each resource with one that it needs.
fn needs<'a>(graph: &Graph<'a>) -> Vec<(&'a Element, &'a Element)> {
    let (mut needs, mut mounts) = (Vec::new(), Vec::new());
    for &device in &graph.devices {
        needs.push((device, graph.volume));
        for user in graph.users(device, &device_of(device)) {
            needs.push((user, device));
            mounts.extend(is_agent(user, "heartbeat", "Filesystem").then_some(user));
        }
    }
    for &mount in &mounts {
        let users = graph.users(mount, parameter(mount, "directory").unwrap_or_default());
        needs.extend(users.into_iter().map(|user| (user, mount)));
    }
    // A unit does not name its files. So it needs some file system, unless it starts before one.
    for unit in graph.service().into_iter().filter(|e| cib::is_unit(e)) {
        if !mounts.iter().any(|mount| graph.are_ordered(unit, mount)) {
            let earlier = mounts.iter().find(|mount| graph.are_ordered(mount, unit));
            needs.extend(earlier.or(mounts.last()).map(|mount| (unit, *mount)));
        }
    }
    needs
}

pub(super) fn judge(graph: &Graph<'_>) -> Vec<Fault> {
    let mut faults: Vec<Fault> = Vec::new();
    for (user, needed) in needs(graph) {
        let (id, on) = match (graph.top(user).id(), graph.top(needed).id()) {
            (one, other) if one == other => (user.id(), needed.id()),
            tops => tops,
        };
        let is_clone = needed.id() == graph.volume.id();
        let what = if is_clone {
            format!("the promoted {on}")
        } else {
            on.to_owned()
        };
        let add = |mut constraint: Element| {
            constraint.set("id", &commands::free_id(graph.cib, constraint.id()));
            commands::create("constraints", &constraint)
        };
        let apart = (!graph.are_together(user, needed)).then(|| {
            let text = format!(
                "no mandatory colocation keeps {id} with {what}, so it can start on a host \
                 without the data"
            );
            Fault::new(text, add(build::colocation(id, on, is_clone)))
        });
        let unordered = (!graph.are_ordered(needed, user)).then(|| {
            if graph.are_ordered(user, needed) {
                let text = format!(
                    "{id} starts before {what}, which it needs: reverse that order, in their \
                     group or in its constraint"
                );
                return Fault::new(text, None);
            }
            let text = format!(
                "no mandatory order starts {id} after {what}, so a move can take the disk away \
                 while it is in use"
            );
            Fault::new(text, add(build::order(id, on, is_clone)))
        });
        for fault in apart.into_iter().chain(unordered) {
            if !faults.contains(&fault) {
                faults.push(fault);
            }
        }
    }
    faults
}
