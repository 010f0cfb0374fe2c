//! Finds the resources on our disk, and follows the groups and constraints between them.
//!
//! The graph only says which ties the admin has written. Pacemaker's scheduler does the placement.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use repl_cluster::config::DEFAULT_FILE;

use crate::cib::{self, INFINITY, PARAMETERS, is_agent, is_clone, parameter, primitives};
use crate::xml::Element;

/// The defaults of `ocf:replicator:nbd`.
const SOCKET_DEFAULT: &str = "/run/replicator/pbx/nbd.sock";
const DEVICE_DEFAULT: &str = "/dev/nbd0";

/// Whether a path is the config file or the NBD socket of our disk.
pub(crate) type IsOurs<'a> = &'a dyn Fn(&str) -> bool;

/// Pairs of primitives, by their ids.
type Ties<'a> = Vec<(&'a str, &'a str)>;

/// Ties by their first primitive, so that a step along them needs no search.
#[derive(Clone, Default)]
struct Links<'a>(BTreeMap<&'a str, Vec<&'a str>>);

impl<'a> Links<'a> {
    fn add(&mut self, ties: impl IntoIterator<Item = (&'a str, &'a str)>) {
        for (from, to) in ties {
            self.0.entry(from).or_default().push(to);
        }
    }

    fn add_both_ways(&mut self, ties: impl IntoIterator<Item = (&'a str, &'a str)>) {
        self.add(
            ties.into_iter()
                .flat_map(|(one, other)| [(one, other), (other, one)]),
        );
    }
}

/// The job of a primitive in the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// A virtual address, which the phones must find on the host of the disk.
    Address,
    /// A resource that keeps no files on the disk, or that provides the disk.
    Helper,
    /// A unit, or any other agent, such as a maker's own.
    Server,
}

/// The starts of the names of stock agents.
#[rustfmt::skip]
const ADDRESSES: [&str; 11] = [
    "IPaddr", "IPv6addr", "VIPArip", "awseip", "awsvip", "aws-vpc-", "aliyun-vpc-", "azure-lb",
    "gcp-vpc-", "openstack-floating-ip", "openstack-virtual-ip",
];
#[rustfmt::skip]
const HELPERS: [&str; 14] = [
    "IPsrcaddr", "Route", "SendArp", "portblock", "iface-", "ethmonitor", "dnsupdate", "Filesystem",
    "LVM", "crypt", "symlink", "MailTo", "Delay", "Dummy",
];

impl Part {
    pub(crate) fn of(primitive: &Element) -> Self {
        let is_among = |names: &[&str]| names.iter().any(|n| primitive.get("type").starts_with(n));
        match primitive.get("provider") {
            "heartbeat" if is_among(&ADDRESSES) => Self::Address,
            "heartbeat" if is_among(&HELPERS) => Self::Helper,
            "pacemaker" | "replicator" | "linbit" => Self::Helper,
            _ => Self::Server,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Graph<'a> {
    pub(crate) cib: &'a Element,
    /// The resource of `ocf:replicator:volume`. In a tie it stands for its promoted instance.
    pub(crate) volume: &'a Element,
    pub(crate) devices: Vec<&'a Element>,
    /// The device of `fence_repl`.
    pub(crate) fence: Option<&'a Element>,
    /// Primitives that can only run on the same host, in both directions.
    together: Links<'a>,
    /// Primitives that a colocation with a negative score separates.
    separated: Ties<'a>,
    /// Primitives of which the second starts after the first, and stops before it.
    ordered: Links<'a>,
}

pub(crate) fn device_of(resource: &Element) -> String {
    let device = parameter(resource, "device").unwrap_or(DEVICE_DEFAULT);
    Path::new("/dev").join(device).display().to_string()
}

/// Returns `from`, and all that the ties lead to.
fn reach<'a>(ties: &Links<'a>, from: &'a str) -> BTreeSet<&'a str> {
    let (mut found, mut open) = (BTreeSet::from([from]), vec![from]);
    while let Some(id) = open.pop() {
        let next = ties.0.get(id).into_iter().flatten().copied();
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
            together: Links::default(),
            separated: Vec::new(),
            ordered: Links::default(),
        };
        for element in cib.all() {
            match element.tag.as_str() {
                "group" => graph.add_group(element),
                "rsc_colocation" => graph.add_colocation(element),
                "rsc_order" => graph.add_order(element),
                _ => {}
            }
        }
        Some(graph)
    }

    fn add_group(&mut self, group: &'a Element) {
        let members = primitives(group).map(|member| self.members(member.id(), false));
        let ties = chain(&Vec::from_iter(members));
        let has = |name| !cib::own_meta(group, name).is_some_and(is_off);
        self.ordered
            .add(ties.iter().copied().filter(|_| has("ordered")));
        self.together
            .add_both_ways(ties.into_iter().filter(|_| has("collocated")));
    }

    fn add_colocation(&mut self, constraint: &'a Element) {
        let side =
            |key, role| self.members(constraint.get(key), cib::is_promoted(constraint.get(role)));
        let mut ties = chain(&[side("rsc", "rsc-role"), side("with-rsc", "with-rsc-role")]);
        ties.extend(self.of_sets(constraint, |set| cib::is_promoted(set.get("role"))));
        let scores = Vec::from_iter(constraint.all().filter_map(|e| cib::score(e.get("score"))));
        if scores.contains(&INFINITY) {
            self.together.add_both_ways(ties);
        } else if scores.iter().any(|score| *score < 0) {
            self.separated.extend(ties);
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
        self.ordered.add(ties);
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

    /// Adds a colocation, and returns whether it was missing.
    pub(crate) fn join(&mut self, one: &'a Element, other: &'a Element) -> bool {
        let is_new = !self.are_together(one, other);
        self.together.add_both_ways([(one.id(), other.id())]);
        is_new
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

    /// Returns the nodes on which the location constraints let all of these primitives run. Of the
    /// rules, only one that just compares the node's name counts.
    fn allowed_nodes(&self, ids: &BTreeSet<&str>) -> BTreeSet<&'a str> {
        let score = |location: &Element, node: &str| match &location.children[..] {
            [] => cib::score(location.get("score")).filter(|_| location.get("node") == node),
            [rule] => match &rule.children[..] {
                [test] if test.get("attribute") == "#uname" => {
                    let operation = if test.get("value") == node {
                        "eq"
                    } else {
                        "ne"
                    };
                    cib::score(rule.get("score")).filter(|_| test.get("operation") == operation)
                }
                _ => None,
            },
            _ => None,
        };
        // A move or a ban by `crm_resource` is meant to be cleared.
        let lasts = |e: &&Element| e.tag == "rsc_location" && !e.id().starts_with("cli-");
        let allows = |node: &str, id: &&str| {
            let all = self.cib.section("constraints").iter().filter(lasts);
            let own = all.filter(|e| self.members(e.get("rsc"), true).contains(id));
            match own.filter_map(|e| score(e, node)).min() {
                Some(lowest) => lowest > -INFINITY,
                None => !cib::is_opt_in(self.cib),
            }
        };
        let nodes = cib::node_names(self.cib);
        nodes
            .filter(|node| ids.iter().all(|id| allows(node, id)))
            .collect()
    }

    /// Whether the admin has placed a primitive away from `core`, which are the disk and its users:
    /// by a negative colocation, with another promoted clone, or on too few hosts for a failover.
    fn is_apart(&self, id: &'a str, core: &BTreeSet<&str>) -> bool {
        let own = reach(&self.together, id);
        let separates = |one: &str, other: &str| own.contains(one) && core.contains(other);
        let clones = self.cib.section("resources").iter().filter(|e| is_clone(e));
        let is_confined = || {
            let hosts = self.allowed_nodes(&BTreeSet::from([self.volume.id()]));
            hosts.len() > 1 && hosts.intersection(&self.allowed_nodes(&own)).count() <= 1
        };
        self.separated
            .iter()
            .any(|&(a, b)| separates(a, b) || separates(b, a))
            || clones.flat_map(primitives).any(|e| own.contains(e.id()))
            || is_confined()
    }

    /// Returns the primitives that use our disk or are tied to it, in the order of the configuration.
    /// One that only an order ties to the disk is left out if it is apart on purpose.
    pub(crate) fn service(&self) -> Vec<&'a Element> {
        let users = self
            .devices
            .iter()
            .flat_map(|e| self.users(e, &device_of(e)));
        let roots = Vec::from_iter(
            users
                .chain(self.devices.iter().copied())
                .chain([self.volume]),
        );
        let follow = |ties| BTreeSet::from_iter(roots.iter().flat_map(|e| reach(ties, e.id())));
        let core = follow(&self.together);
        let tied = &core | &follow(&self.ordered);
        // An address may also start before its server. One that has a server of its own is foreign.
        let leads_in = |e: &'a Element| {
            let own = reach(&self.together, e.id());
            let mut others = primitives(self.cib).filter(|e| own.contains(e.id()));
            Part::of(e) == Part::Address
                && !reach(&self.ordered, e.id()).is_disjoint(&tied)
                && others.all(|e| tied.contains(e.id()) || Part::of(e) != Part::Server)
        };
        let belongs = |e: &&'a Element| {
            core.contains(e.id())
                || (tied.contains(e.id()) || leads_in(e)) && !self.is_apart(e.id(), &core)
        };
        let single = self
            .cib
            .section("resources")
            .iter()
            .filter(|top| !is_clone(top));
        let all = single.flat_map(primitives).filter(belongs);
        all.filter(|e| e.id() != self.volume.id() && !cib::is_fence(e))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    /// The rules follow the ties once for each resource. A search for each step would take minutes.
    #[test]
    fn the_time_to_follow_a_chain_grows_only_with_its_length() {
        let ids = Vec::from_iter((0..100_000).map(|number| format!("r{number}")));
        let (mut links, began) = (Links::default(), Instant::now());
        links.add(chain(&Vec::from_iter(
            ids.iter().map(|id| vec![id.as_str()]),
        )));
        assert_eq!(reach(&links, "r1").len(), ids.len() - 1);
        assert!(began.elapsed() < Duration::from_secs(30));
    }
}
