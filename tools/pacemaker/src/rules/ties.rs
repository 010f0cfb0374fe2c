//! Finds a resource that may run without the part of the disk that it needs.

use super::{Problem, commands, manual, problem};
use crate::build;
use crate::cib::{is_agent, parameter};
use crate::graph::{Graph, Part, device_of};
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
    // A server may not name its files. So it needs some file system, unless it starts before one.
    let servers = graph.service().into_iter();
    for server in servers.filter(|e| Part::of(e) == Part::Server) {
        let is_known = needs.iter().any(|(user, _)| user.id() == server.id());
        if !is_known && !mounts.iter().any(|mount| graph.are_ordered(server, mount)) {
            let earlier = mounts.iter().find(|mount| graph.are_ordered(mount, server));
            needs.extend(earlier.or(mounts.last()).map(|mount| (server, *mount)));
        }
    }
    needs
}

/// A resource and one that it needs, by the ids that a constraint between them takes.
struct Pair<'a> {
    cib: &'a Element,
    id: &'a str,
    on: &'a str,
    is_clone: bool,
}

impl<'a> Pair<'a> {
    fn new(graph: &Graph<'a>, user: &'a Element, needed: &'a Element) -> Self {
        let (id, on) = match (graph.top(user).id(), graph.top(needed).id()) {
            (one, other) if one == other => (user.id(), needed.id()),
            tops => tops,
        };
        let (cib, is_clone) = (graph.cib, needed.id() == graph.volume.id());
        Self {
            cib,
            id,
            on,
            is_clone,
        }
    }

    fn needed(&self) -> String {
        match self.is_clone {
            true => format!("the promoted {}", self.on),
            false => self.on.to_owned(),
        }
    }

    fn create(&self, make: fn(&str, &str, bool) -> Element) -> String {
        let mut constraint = make(self.id, self.on, self.is_clone);
        constraint.set("id", &commands::free_id(self.cib, constraint.id()));
        commands::create("constraints", &constraint)
    }

    fn apart(&self) -> Problem {
        let (id, what) = (self.id, self.needed());
        let text = format!(
            "no mandatory colocation keeps {id} with {what}, so it can start on a host without the \
             data"
        );
        problem(text, self.create(build::colocation))
    }

    fn unordered(&self, is_reversed: bool) -> Problem {
        let (id, what) = (self.id, self.needed());
        if is_reversed {
            return manual(
                format!("{id} starts before {what}, which it needs"),
                "reverse that order, in their group or in its constraint",
            );
        }
        let text = format!(
            "no mandatory order starts {id} after {what}, so a move can take the disk away while \
             it is in use"
        );
        problem(text, self.create(build::order))
    }
}

pub(crate) fn judge(graph: &Graph<'_>) -> Vec<Problem> {
    // With the advised colocations, so that no further one is advised for the same gap.
    let (mut repaired, mut faults) = (graph.clone(), Vec::new());
    for (user, needed) in needs(graph) {
        let pair = Pair::new(graph, user, needed);
        if repaired.join(user, needed) {
            faults.push(pair.apart());
        }
        if !graph.are_ordered(needed, user) {
            let fault = pair.unordered(graph.are_ordered(user, needed));
            if !faults.contains(&fault) {
                faults.push(fault);
            }
        }
    }
    // An address needs no file, but the phones must find the service behind it.
    faults.extend(colocations(&repaired, graph.service()));
    faults
}

/// Returns the colocations that these resources lack to stay with the promoted disk.
pub(crate) fn colocations<'a>(
    graph: &Graph<'a>,
    resources: impl IntoIterator<Item = &'a Element>,
) -> Vec<Problem> {
    let mut repaired = graph.clone();
    let loose = resources
        .into_iter()
        .filter(|e| repaired.join(e, graph.volume));
    loose
        .map(|e| Pair::new(graph, e, graph.volume).apart())
        .collect()
}
