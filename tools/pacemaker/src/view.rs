//! Turns the answers of `crm_mon` and `crm_simulate` into the view for the verdict.

mod obstacles;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use nbd_server::config::Config;
use nbd_server::internal::admin::facts::pacemaker::{AfterStop, View};

use crate::cib;
use crate::graph::Graph;
use crate::votes::Votes;
use crate::xml::Element;

/// The shutdown of a node, by its name in Pacemaker.
#[derive(Clone, Copy)]
pub(crate) struct Shutdown<'a> {
    pub(crate) node: &'a str,
    pub(crate) keeps_quorum: bool,
}

/// Returns the status after the scheduler's actions. It may end as soon as a status is good enough.
pub(crate) type Simulate<'a> =
    &'a dyn Fn(Option<Shutdown<'_>>, &dyn Fn(&Element) -> bool) -> Result<Element, String>;

/// One moment of the cluster.
pub(crate) struct Scene<'a> {
    pub(crate) config: &'a Config,
    /// The node of the asking host.
    pub(crate) me: &'a str,
    pub(crate) graph: &'a Graph<'a>,
    /// The output of `crm_mon`.
    pub(crate) status: &'a Element,
    pub(crate) votes: &'a Votes,
}

/// Returns a resource's id without the number of its clone instance.
fn base(id: &str) -> &str {
    id.split(':').next().unwrap_or(id)
}

/// Returns the instances in a status that work, each with its node.
fn running(status: &Element) -> impl Iterator<Item = (&Element, &str)> {
    let works = |e: &&Element| {
        e.tag == "resource"
            && e.get("failed") != "true"
            && !["Stopped", "Starting", "Stopping"].contains(&e.get("role"))
    };
    let nodes = status.section("nodes");
    let is_lost = |name| {
        nodes
            .iter()
            .any(|n| n.get("name") == name && n.get("unclean") == "true")
    };
    let placed = status.all().filter(works).filter_map(|e| {
        Some((
            e,
            e.children
                .iter()
                .find(|child| child.tag == "node")?
                .get("name"),
        ))
    });
    placed.filter(move |(_, node)| !is_lost(*node))
}

impl Scene<'_> {
    /// Returns our name for a node of Pacemaker.
    fn our_name(&self, node: &str) -> Option<String> {
        let mut names = self.config.nodes.iter().map(|node| &node.name);
        names
            .find(|name| cib::node_named(self.graph.cib, name).as_deref() == Some(node))
            .cloned()
    }

    fn promoted<'a>(&self, status: &'a Element) -> Option<&'a str> {
        let mut ours = running(status).filter(|(e, _)| base(e.id()) == self.graph.volume.id());
        ours.find(|(e, _)| cib::is_promoted(e.get("role")))
            .map(|(_, node)| node)
    }

    /// Returns those of `ids` that run. The disk counts if it is promoted.
    fn running_of<'a>(&self, ids: &[&'a str], status: &Element) -> BTreeSet<&'a str> {
        // Without a colocation, the simulation also starts a device on a Secondary.
        let can_run = |id: &str, node| {
            self.graph.devices.iter().all(|device| device.id() != id)
                || self.promoted(status) == Some(node)
        };
        let runs = |id: &&str| match *id == self.graph.volume.id() {
            true => self.promoted(status).is_some(),
            false => running(status).any(|(e, node)| e.id() == *id && can_run(id, node)),
        };
        ids.iter().copied().filter(runs).collect()
    }

    /// Returns `None` while Pacemaker elects its controller.
    pub(crate) fn view(&self, simulate: Simulate<'_>) -> Result<Option<View>, String> {
        let (cib, mut all) = (self.graph.cib, self.status.all());
        let controller = all.find(|e| e.tag == "current_dc" && e.get("present") == "true");
        let Some(controller) = controller else {
            return Ok(None);
        };
        let mut ids = Vec::from_iter(self.graph.service().into_iter().map(Element::id));
        if ids.is_empty() {
            ids.push(self.graph.volume.id());
        }
        let settled = simulate(None, &|status| {
            self.running_of(&ids, status).len() == ids.len()
        })?;
        let [now, soon] = [self.status, &settled].map(|status| self.running_of(&ids, status));
        let named = |node| {
            let unknown = || format!("Pacemaker's node {node} has no host name of the config");
            self.our_name(node).ok_or_else(unknown)
        };
        let mut view = View {
            has_quorum: controller.get("with_quorum") == "true",
            version: ["admin_epoch", "epoch", "num_updates"]
                .map(|key| cib.get(key).parse().unwrap_or(0)),
            promoted: self.promoted(self.status).map(named).transpose()?,
            missing: ids
                .iter()
                .filter(|id| !now.contains(*id))
                .map(|id| (*id).to_owned())
                .collect(),
            is_starting: soon.len() == ids.len(),
            obstacles: obstacles::find(self, &settled),
            ..View::default()
        };
        let survives = |status: &Element| self.running_of(&ids, status).is_superset(&soon);
        for node in self
            .status
            .section("nodes")
            .iter()
            .filter(|_| !soon.is_empty())
        {
            let (name, keeps_quorum) = (node.get("name"), self.votes.suffice_without(node.id()));
            let Some(host) = self.our_name(name) else {
                continue;
            };
            let after = simulate(
                Some(Shutdown {
                    node: name,
                    keeps_quorum,
                }),
                &survives,
            )?;
            let stays =
                self.promoted(&settled) == Some(name) && obstacles::pins_service(self, node);
            let heir = self.promoted(&after).filter(|_| survives(&after) && !stays);
            let after = match heir {
                Some(heir) => {
                    AfterStop::RunsOn(self.our_name(heir).unwrap_or_else(|| heir.to_owned()))
                }
                None if keeps_quorum => AfterStop::Ends,
                None => AfterStop::NoQuorum,
            };
            view.stops.insert(host, after);
        }
        Ok(Some(view))
    }
}
