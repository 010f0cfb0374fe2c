//! Names the states that keep the service from a host, each with the command that ends it.
//!
//! The obstacles only explain. Whether the service survives a stop is the scheduler's answer.

use nbd_server::config::NodeRole;
use nbd_server::internal::admin::Advice;
use nbd_server::internal::admin::facts::pacemaker::{Kind, Obstacle};
use nbd_server::shell::quoted;

use super::{Scene, base, running};
use crate::cib::{self, is_true};
use crate::xml::Element;
use crate::{fences, table};

/// A fact has a limited size.
const OBSTACLES_MAX: usize = 16;
/// The OCF exit codes with which one failure bars a host. The last one bars all hosts.
const HARD_ERRORS: [&str; 5] = ["2", "3", "4", "5", "6"];
/// Pacemaker's score that means "never".
const NEVER: &str = "-INFINITY";

struct Finder<'a> {
    scene: &'a Scene<'a>,
    /// The disk and the service, with their groups and clones.
    resources: Vec<&'a Element>,
    /// A host on which Pacemaker answers.
    here: String,
    found: Vec<Obstacle>,
}

/// Some versions of `crm_mon` escape an agent's reason twice.
fn unescaped(text: &str) -> String {
    let entities = [
        ("&apos;", "'"),
        ("&quot;", "\""),
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&amp;", "&"),
    ];
    let replace = |text: String, (entity, plain): &(&str, &str)| text.replace(entity, plain);
    entities.iter().fold(text.to_owned(), replace)
}

fn has_property(scene: &Scene<'_>, name: &str) -> bool {
    cib::property(scene.graph.cib, name).is_some_and(is_true)
}

/// Whether a shutdown leaves the resources assigned to `node`. The simulation removes a node at
/// once, and so does not show that.
pub(super) fn pins_service(scene: &Scene<'_>, node: &Element) -> bool {
    has_property(scene, "shutdown-lock") || is_true(node.get("maintenance"))
}

/// `settled` is the status after the actions that are due.
pub(super) fn find(scene: &Scene<'_>, settled: &Element) -> Vec<Obstacle> {
    let graph = scene.graph;
    let primitives = graph.service().into_iter().chain([graph.volume]);
    let active = scene
        .promoted(scene.status)
        .and_then(|node| scene.our_name(node));
    let mut finder = Finder {
        scene,
        resources: primitives
            .flat_map(|e| cib::lineage(graph.cib, e))
            .collect(),
        here: active.unwrap_or_else(|| scene.me.to_owned()),
        found: Vec::new(),
    };
    finder.cluster();
    finder.resources();
    finder.fences(settled);
    for host in &scene.config.nodes {
        let (name, has_data) = (
            cib::node_named(graph.cib, &host.name),
            host.role == NodeRole::Data,
        );
        let mut nodes = scene.status.section("nodes").iter();
        if let Some(node) = nodes.find(|node| Some(node.get("name")) == name.as_deref()) {
            if has_data {
                finder.orders(&host.name, node);
                finder.bans(&host.name, node.get("name"));
                finder.failures(&host.name, node.get("name"));
            }
            finder.readiness(&host.name, node, has_data);
        }
    }
    finder.found.truncate(OBSTACLES_MAX);
    finder.found
}

impl Finder<'_> {
    fn add(&mut self, host: Option<&str>, kind: Kind, text: String, step: &str, command: String) {
        // Only a host itself can end its absence.
        let on = host.filter(|_| kind == Kind::Passing).unwrap_or(&self.here);
        let (step, host) = (Advice::run(on, step, command), host.map(str::to_owned));
        let obstacle = Obstacle {
            host,
            kind,
            text,
            step,
        };
        if !self.found.contains(&obstacle) {
            self.found.push(obstacle);
        }
    }

    fn is_ours(&self, id: &str) -> bool {
        self.resources.iter().any(|own| own.id() == base(id))
    }

    /// Whether the node has this attribute until its next boot.
    fn has_transient(&self, node: &Element, name: &str) -> bool {
        let mut states = self.scene.graph.cib.section("status").iter();
        states.any(|state| state.id() == node.id() && state.has_value(name))
    }

    fn cluster(&mut self) {
        for (name, kind, text) in [
            (
                "stop-all-resources",
                Kind::Stopped,
                "all resources are stopped",
            ),
            (
                "maintenance-mode",
                Kind::Order,
                "the cluster is in maintenance",
            ),
            (
                "shutdown-lock",
                Kind::Order,
                "resources wait for a host that has shut down",
            ),
        ] {
            if has_property(self.scene, name) {
                let command = format!("crm_attribute --name {name} --delete");
                self.add(None, kind, format!("{text} ({name})"), "end that", command);
            }
        }
    }

    fn resources(&mut self) {
        type Blocks = fn(&str) -> bool;
        let stops: Blocks =
            |role| ["stopped", "unpromoted", "slave"].contains(&&*role.to_lowercase());
        let states: [(_, Blocks, _, _, _); 3] = [
            (
                "target-role",
                stops,
                Kind::Stopped,
                "stopped on purpose",
                "Started",
            ),
            (
                "is-managed",
                |value| !is_true(value),
                Kind::Order,
                "unmanaged",
                "true",
            ),
            (
                "maintenance",
                is_true,
                Kind::Order,
                "in maintenance",
                "false",
            ),
        ];
        let mut primitives = self.resources.clone();
        primitives.retain(|resource| resource.tag == "primitive");
        for resource in primitives {
            for (name, blocks, kind, state, usual) in states {
                let found = cib::meta(self.scene.graph.cib, resource, name);
                if let Some((_, owner)) = found.filter(|(value, _)| blocks(value)) {
                    let id = owner.unwrap_or(resource).id();
                    let command =
                        format!("crm_resource --meta -r {} -p {name} -v {usual}", quoted(id));
                    self.add(None, kind, format!("{id} is {state}"), "end that", command);
                }
            }
        }
    }

    /// The simulation takes each fence for a success. A device also works while it does not run,
    /// unless the admin has stopped it.
    fn fences(&mut self, settled: &Element) {
        let cib = self.scene.graph.cib;
        let is_usable = |device| fences::is_enabled(cib, device);
        let devices = Vec::from_iter(cib::primitives(cib).filter(|e| cib::is_fence(e)));
        let is_needed = table::is_fencing_on(cib) && running(settled).next().is_some();
        if is_needed && !table::has_watchdog(cib) && !devices.iter().copied().any(is_usable) {
            let command = devices
                .first()
                .map_or("replctl check".to_owned(), |device| {
                    format!(
                        "crm_resource --meta -r {} -p target-role -v Started",
                        quoted(device.id())
                    )
                });
            let text = "no fence device is enabled, so Pacemaker would not replace a dead host";
            self.add(None, Kind::NoFence, text.to_owned(), "enable one", command);
        }
    }

    fn orders(&mut self, host: &str, node: &Element) {
        for name in ["standby", "maintenance"]
            .into_iter()
            .filter(|key| is_true(node.get(key)))
        {
            let mut nodes = self.scene.graph.cib.section("nodes").iter();
            let lasts =
                nodes.any(|n| n.id() == node.id() && cib::parameter(n, name).is_some_and(is_true));
            let uname = quoted(node.get("name"));
            let delete = format!("crm_attribute --node {uname} --name {name} --delete");
            let command = match lasts {
                true => delete,
                false if is_true(node.get("standby_onfail")) => {
                    format!("crm_resource --cleanup --node {uname}")
                }
                false if self.has_transient(node, name) => delete + " --lifetime reboot",
                // `crm_mon` also shows a node as in standby while only its Corosync runs.
                false => continue,
            };
            let text = format!("{host} is in {name}");
            self.add(
                Some(host),
                Kind::Order,
                text,
                &format!("end the {name}"),
                command,
            );
        }
    }

    fn bans(&mut self, host: &str, uname: &str) {
        for ban in self.scene.status.section("bans") {
            let (id, resource) = (ban.id(), ban.get("resource"));
            let is_total = cib::score(ban.get("weight")) == cib::score(NEVER);
            if ban.get("node") != uname || !is_total || !self.is_ours(resource) {
                continue;
            }
            let (step, command) = if id.starts_with("cli-ban-") {
                let (resource, uname) = (quoted(resource), quoted(uname));
                (
                    "lift the ban",
                    format!("crm_resource --clear --resource {resource} --node {uname}"),
                )
            } else {
                // The id can be that of a rule inside the constraint.
                let mut all = self.scene.graph.cib.section("constraints").iter();
                let id = all
                    .find(|c| c.all().any(|e| e.id() == id))
                    .map_or(id, Element::id);
                let xml = quoted(&format!("<rsc_location id=\"{id}\"/>"));
                let step = "only if that constraint has no purpose any more, delete it";
                (step, format!("cibadmin --delete --xml-text {xml}"))
            };
            let text = format!("{resource} is banned from {host} ({id})");
            self.add(Some(host), Kind::Order, text, step, command);
        }
    }

    fn failures(&mut self, host: &str, uname: &str) {
        let status = self.scene.status;
        let histories = status.section("node_history").iter();
        let own = histories.filter(|node| node.get("name") == uname);
        let counts = Vec::from_iter(own.flat_map(|node| &node.children));
        for id in self.resources.clone().into_iter().map(Element::id) {
            let last = status.section("failures").iter().find(|failure| {
                // The key is RESOURCE_ACTION_INTERVAL.
                let resource = failure.get("op_key").rsplitn(3, '_').last();
                failure.get("node") == uname && resource == Some(id)
            });
            let at_limit = counts.iter().find(|history| {
                let [count, limit] =
                    ["fail-count", "migration-threshold"].map(|key| cib::score(history.get(key)));
                base(history.id()) == id && limit > Some(0) && count >= limit
            });
            let state = if let Some(history) = at_limit {
                format!("has a fail count of {}", history.get("fail-count"))
            } else if last.is_some_and(|failure| HARD_ERRORS.contains(&failure.get("exitcode"))) {
                "has failed".to_owned()
            } else {
                continue;
            };
            let words = last
                .iter()
                .flat_map(|e| [e.get("exitreason"), e.get("exitstatus")]);
            let reason = words
                .filter(|text| !text.is_empty())
                .map(|text| format!(" ({})", unescaped(text)));
            self.add(
                Some(host),
                Kind::Failure,
                format!(
                    "{id} {state} on {host}{}",
                    String::from_iter(reason.take(1))
                ),
                "once the cause is repaired, clear the failure",
                format!(
                    "crm_resource --cleanup --resource {} --node {}",
                    quoted(id),
                    quoted(uname)
                ),
            );
        }
    }

    fn readiness(&mut self, host: &str, node: &Element, has_data: bool) {
        let score = format!("master-{}", self.scene.graph.volume.id());
        let has_score = self.has_transient(node, &score);
        let is_explained =
            |found: &Obstacle| found.host.as_deref() == Some(host) || found.kind == Kind::Stopped;
        let (state, step, command) = if !is_true(node.get("online"))
            || ["shutdown", "pending"]
                .iter()
                .any(|key| is_true(node.get(key)))
        {
            (
                "is offline in Pacemaker",
                "start Pacemaker",
                "systemctl start pacemaker",
            )
        } else if has_data && !has_score && !self.found.iter().any(is_explained) {
            (
                "has no promotion score yet",
                "wait; if that lasts, check the host",
                "replctl check",
            )
        } else {
            return;
        };
        self.add(
            Some(host),
            Kind::Passing,
            format!("{host} {state}"),
            step,
            command.to_owned(),
        );
    }
}
