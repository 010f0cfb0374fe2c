//! Turns the answers of `crm_mon` and `crm_simulate` into the view for the verdict.

mod obstacles;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use repl_cluster::admin::facts::pacemaker::{AfterStop, View};
use repl_cluster::config::Config;

use crate::graph::Graph;
use crate::votes::{self, Votes};
use crate::xml::Element;
use crate::{cib, power};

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

    fn power_fences(&self) -> BTreeMap<String, String> {
        let (cib, names) = (self.graph.cib, cib::node_names(self.graph.cib));
        let covered = names.filter(|node| power::always_ends(cib, node));
        covered
            .filter_map(|node| Some((self.our_name(node)?, node.to_owned())))
            .collect()
    }

    fn controller(&self) -> Option<&Element> {
        let mut all = self.status.all();
        all.find(|e| e.tag == "current_dc" && e.get("present") == "true")
    }

    fn has_quorum(&self) -> bool {
        self.controller()
            .is_some_and(|e| e.get("with_quorum") == "true")
    }

    fn promoted<'a>(&self, status: &'a Element) -> Option<&'a str> {
        let mut ours = running(status).filter(|(e, _)| base(e.id()) == self.graph.volume.id());
        ours.find(|(e, _)| cib::is_promoted(e.get("role")))
            .map(|(_, node)| node)
    }

    /// Returns those of `ids` that run on the promoted host. The disk counts if it is promoted.
    fn running_of<'a>(&self, ids: &[&'a str], status: &Element) -> BTreeSet<&'a str> {
        let promoted = self.promoted(status);
        let runs = |id: &&str| {
            running(status).any(|(e, node)| base(e.id()) == *id && promoted == Some(node))
        };
        ids.iter().copied().filter(runs).collect()
    }

    /// Returns those of `ids` that run, but not on the promoted host.
    fn elsewhere<'a>(&self, ids: &[&'a str], status: &Element) -> Vec<&'a str> {
        let (here, is_promoted) = (
            self.running_of(ids, status),
            self.promoted(status).is_some(),
        );
        let strays = |id: &&str| !here.contains(id) && running(status).any(|(e, _)| e.id() == *id);
        ids.iter()
            .copied()
            .filter(|id| is_promoted && strays(id))
            .collect()
    }

    /// Returns `None` while Pacemaker elects its controller.
    pub(crate) fn view(&self, simulate: Simulate<'_>) -> Result<Option<View>, String> {
        if self.controller().is_none() {
            return Ok(None);
        }
        let cib = self.graph.cib;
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
        let mut strays = self.elsewhere(&ids, self.status);
        let mut view = View {
            has_quorum: self.has_quorum(),
            version: ["admin_epoch", "epoch", "num_updates"]
                .map(|key| cib.get(key).parse().unwrap_or(0)),
            promoted: self.promoted(self.status).map(named).transpose()?,
            missing: ids
                .iter()
                .filter(|id| !now.contains(*id))
                .map(|id| (*id).to_owned())
                .collect(),
            is_starting: soon.len() == ids.len(),
            elsewhere: strays.iter().map(|id| (*id).to_owned()).collect(),
            power_fences: self.power_fences(),
            end_of_wait: (self.votes.waits_for_absent()).then(|| votes::END_WAIT.join(" ")),
            ..View::default()
        };
        strays.extend(self.elsewhere(&ids, &settled));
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
            strays.extend(self.elsewhere(&ids, &after));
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
        view.obstacles = obstacles::find(self, &settled, &strays);
        Ok(Some(view))
    }
}
