//! Finds the resources on our disk, and follows the groups and constraints between them.
//!
//! The graph only says which ties the admin has written. Pacemaker's scheduler does the placement.

use std::collections::BTreeSet;
use std::path::Path;

use nbd_server::config::DEFAULT_FILE;

use crate::cib::{self, PARAMETERS, is_agent, is_clone, parameter, primitives};
use crate::xml::Element;

/// The defaults of `ocf:replicator:nbd`.
const SOCKET_DEFAULT: &str = "/run/replicator/pbx/nbd.sock";
const DEVICE_DEFAULT: &str = "/dev/nbd0";

/// Whether a path is the config file or the NBD socket of our disk.
pub(crate) type IsOurs<'a> = &'a dyn Fn(&str) -> bool;

/// Pairs of primitives, by their ids.
type Ties<'a> = Vec<(&'a str, &'a str)>;

pub(crate) struct Graph<'a> {
    pub(crate) cib: &'a Element,
    /// The resource of `ocf:replicator:volume`. In a tie it stands for its promoted instance.
    pub(crate) volume: &'a Element,
    pub(crate) devices: Vec<&'a Element>,
    /// The device of `fence_repl`.
    pub(crate) fence: Option<&'a Element>,
    /// Primitives that can only run on the same host, in both directions.
    together: Ties<'a>,
    /// Primitives of which the second starts after the first, and stops before it.
    ordered: Ties<'a>,
}

pub(crate) fn device_of(resource: &Element) -> String {
    let device = parameter(resource, "device").unwrap_or(DEVICE_DEFAULT);
    Path::new("/dev").join(device).display().to_string()
}

/// Returns `from`, and all that the ties lead to.
fn reach<'a>(ties: &Ties<'a>, from: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut open) = (BTreeSet::from([from]), vec![from]);
    while let Some(id) = open.pop() {
        let next = ties.iter().filter(|tie| tie.0 == id).map(|tie| tie.1);
        open.extend(next.filter(|id| found.insert(id)));
    }
    found
}

/// Ties each primitive of a stage to each of the next stage.
fn chain<'a>(stages: &[Vec<&'a str>]) -> Ties<'a> {
    let mut ties = Vec::new();
    for pair in stages.windows(2) {
        for first in &pair[0] {
            ties.extend(pair[1].iter().map(|then| (*first, *then)));
        }
    }
    ties
}

fn is_off(value: &str) -> bool {
    !value.is_empty() && !cib::is_true(value)
}

impl<'a> Graph<'a> {
    /// Returns `None` if the configuration has no resource for our disk. It must be [`cib::resolved`].
    pub(crate) fn of(cib: &'a Element, is_ours: IsOurs<'_>) -> Option<Self> {
        let has_config = |e: &Element| is_ours(parameter(e, "config").unwrap_or(DEFAULT_FILE));
        let has_socket = |e: &Element| is_ours(parameter(e, "socket").unwrap_or(SOCKET_DEFAULT));
        let ours = |kind| primitives(cib).filter(move |e| is_agent(e, "replicator", kind));
        let mut graph = Self {
            cib,
            volume: ours("volume").find(|e| has_config(e))?,
            devices: ours("nbd").filter(|e| has_socket(e)).collect(),
            fence: primitives(cib).find(|e| e.get("type") == "fence_repl" && has_config(e)),
            together: Vec::new(),
            ordered: Vec::new(),
        };
        for element in cib.all() {
            match element.tag.as_str() {
                "group" => graph.add_group(element),
                "rsc_colocation" => graph.add_colocation(element),
                "rsc_order" => graph.add_order(element),
                _ => {}
            }
        }
        let reversed = Vec::from_iter(graph.together.iter().map(|tie| (tie.1, tie.0)));
        graph.together.extend(reversed);
        Some(graph)
    }

    fn add_group(&mut self, group: &'a Element) {
        let members = primitives(group).map(|member| self.members(member.id(), false));
        let ties = chain(&Vec::from_iter(members));
        let has = |name| !cib::own_meta(group, name).is_some_and(is_off);
        self.ordered.extend(ties.iter().filter(|_| has("ordered")));
        self.together
            .extend(ties.iter().filter(|_| has("collocated")));
    }

    fn add_colocation(&mut self, constraint: &'a Element) {
        let is_infinite = |e: &Element| cib::score(e.get("score")) == cib::score("INFINITY");
        if constraint.all().any(is_infinite) {
            let side = |key, role| {
                self.members(constraint.get(key), cib::is_promoted(constraint.get(role)))
            };
            let mut ties = chain(&[side("rsc", "rsc-role"), side("with-rsc", "with-rsc-role")]);
            ties.extend(self.of_sets(constraint, |set| cib::is_promoted(set.get("role"))));
            self.together.extend(ties);
        }
    }

    fn add_order(&mut self, order: &'a Element) {
        let is_mandatory =
            ["", "Mandatory"].contains(&order.get("kind")) && order.get("score") != "0";
        let is_reverse = |other: &Element| {
            let ends = [other.get("first"), other.get("then")];
            ends == [order.get("then"), order.get("first")]
                && other
                    .all()
                    .any(|e| [e.get("first-action"), e.get("action")].contains(&"stop"))
        };
        let orders_stop = !is_off(order.get("symmetrical"))
            || self.cib.section("constraints").iter().any(is_reverse);
        if !is_mandatory || !orders_stop {
            return;
        }
        let side = |key, action| {
            self.members(
                order.get(key),
                ["promote", "demote"].contains(&order.get(action)),
            )
        };
        let mut stages = [side("first", "first-action"), side("then", "then-action")];
        if ["stop", "demote"].contains(&order.get("first-action")) {
            stages.reverse();
        }
        // The second action is the first one by default, and only a clone can be promoted.
        let is_void = order.get("first-action") == "promote" && order.get("then-action").is_empty();
        let mut ties = if is_void { Vec::new() } else { chain(&stages) };
        ties.extend(self.of_sets(order, |set| set.get("action") == "promote"));
        self.ordered.extend(ties);
    }

    fn of_sets(&self, constraint: &'a Element, is_promoted: fn(&Element) -> bool) -> Ties<'a> {
        let mut stages = Vec::new();
        for set in constraint
            .children
            .iter()
            .filter(|e| e.tag == "resource_set")
        {
            let members = set
                .children
                .iter()
                .map(|e| self.members(e.id(), is_promoted(set)));
            match is_off(set.get("sequential")) {
                true => stages.push(members.flatten().collect()),
                false => stages.extend(members),
            }
        }
        stages.retain(|stage| !stage.is_empty());
        chain(&stages)
    }

    /// Returns the primitives that a constraint means by `id`. A clone runs on many hosts, so it
    /// counts only if the constraint is about its promoted instance.
    fn members(&self, id: &str, is_promoted: bool) -> Vec<&'a str> {
        let tags = self.cib.section("tags").iter().filter(|tag| tag.id() == id);
        let ids = Vec::from_iter(
            tags.flat_map(|tag| &tag.children)
                .map(Element::id)
                .chain([id]),
        );
        let tops = self.cib.section("resources").iter();
        let all = tops
            .filter(|top| is_promoted || !is_clone(top))
            .flat_map(Element::all);
        let named =
            all.filter(|e| !id.is_empty() && (ids.contains(&e.id()) || e.get("template") == id));
        named.flat_map(primitives).map(Element::id).collect()
    }

    pub(crate) fn are_together(&self, one: &'a Element, other: &Element) -> bool {
        reach(&self.together, one.id()).contains(other.id())
    }

    pub(crate) fn are_ordered(&self, first: &'a Element, then: &Element) -> bool {
        reach(&self.ordered, first.id()).contains(then.id())
    }

    /// Returns the group or the clone of a primitive, or else the primitive.
    pub(crate) fn top(&self, resource: &'a Element) -> &'a Element {
        cib::lineage(self.cib, resource).pop().unwrap_or(resource)
    }

    /// Returns the other primitives with a parameter at or below `path`.
    pub(crate) fn users(&self, owner: &Element, path: &str) -> Vec<&'a Element> {
        let is_below = |pair: &Element| Path::new(pair.get("value")).starts_with(path);
        let others = primitives(self.cib).filter(|e| e.id() != owner.id() && !path.is_empty());
        others
            .filter(|e| cib::pairs(e, PARAMETERS).any(is_below))
            .collect()
    }

    /// Returns the primitives that use our disk or are tied to it, in the order of the configuration.
    pub(crate) fn service(&self) -> Vec<&'a Element> {
        let users = self
            .devices
            .iter()
            .flat_map(|e| self.users(e, &device_of(e)));
        let roots = users
            .chain(self.devices.iter().copied())
            .chain([self.volume]);
        let tied =
            roots.flat_map(|root| [&self.together, &self.ordered].map(|t| reach(t, root.id())));
        let tied = BTreeSet::from_iter(tied.flatten());
        let single = self
            .cib
            .section("resources")
            .iter()
            .filter(|top| !is_clone(top));
        let all = single
            .flat_map(primitives)
            .filter(|e| e.id() != self.volume.id());
        all.filter(|e| tied.contains(e.id()) && !cib::is_fence(e))
            .collect()
    }
}
