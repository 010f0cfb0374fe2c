//! Names the states that keep the service from a host, each with the command that ends it.
//!
//! The obstacles only explain. Whether the service survives a stop is the scheduler's answer.

use repl_cluster::admin::Advice;
use repl_cluster::admin::Problem;
use repl_cluster::admin::facts::pacemaker::{Kind, Obstacle};
use repl_cluster::config::NodeRole;
use repl_cluster::host::shell::quoted;

use super::{Scene, base, running};
use crate::cib::{self, is_true};
use crate::rules::{self, commands, fencing, operations, pair, ties};
use crate::xml::Element;
use crate::{build, fences, table};

/// A fact has a limited size.
const OBSTACLES_MAX: usize = 16;
/// The OCF exit codes with which one failure bars a host. The last one bars all hosts.
const HARD_ERRORS: [&str; 5] = ["2", "3", "4", "5", "6"];
/// Pacemaker's score that means "never".
const NEVER: &str = "-INFINITY";

struct Finder<'a> {
    scene: &'a Scene<'a>,
    settled: &'a Element,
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

/// `settled` is the status after the actions that are due. `strays` are the resources that run away
/// from the disk, now or after a shutdown.
pub(super) fn find(scene: &Scene<'_>, settled: &Element, strays: &[&str]) -> Vec<Obstacle> {
    let graph = scene.graph;
    let primitives = graph.service().into_iter().chain([graph.volume]);
    let active = scene
        .promoted(scene.status)
        .and_then(|node| scene.our_name(node));
    let mut finder = Finder {
        scene,
        settled,
        resources: primitives
            .flat_map(|e| cib::lineage(graph.cib, e))
            .collect(),
        here: active.unwrap_or_else(|| scene.me.to_owned()),
        found: Vec::new(),
    };
    finder.cluster();
    finder.resources();
    finder.fences();
    finder.settings(strays);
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
                finder.probes(&host.name, node);
            }
            finder.readiness(&host.name, node, has_data);
        }
    }
    finder.found.truncate(OBSTACLES_MAX);
    finder.found
}

impl<'a> Finder<'a> {
    fn add(&mut self, host: Option<&str>, kind: Kind, text: String, step: &str, command: String) {
        // Only a host itself can end its absence.
        let on = host.filter(|_| kind == Kind::Passing).unwrap_or(&self.here);
        self.push(host, kind, text, Advice::run(on, step, command));
    }

    /// Adds a setting of which `replctl check` warns too.
    fn add_setting(&mut self, host: Option<&str>, problem: Problem) {
        for step in problem.advice {
            let step = match step.command {
                Some(command) => Advice::run(&self.here, "correct that", command),
                None => Advice::manual(&self.here, step.text),
            };
            self.push(host, Kind::Order, problem.text.clone(), step);
        }
    }

    fn push(&mut self, host: Option<&str>, kind: Kind, text: String, step: Advice) {
        let obstacle = Obstacle {
            host: host.map(str::to_owned),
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
    fn fences(&mut self) {
        let cib = self.scene.graph.cib;
        let is_usable = |device| fences::is_enabled(cib, device);
        let devices = Vec::from_iter(cib::primitives(cib).filter(|e| cib::is_fence(e)));
        let is_needed = table::is_fencing_on(cib) && running(self.settled).next().is_some();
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
        } else if is_needed {
            let hosts = crate::host::data_hosts(self.scene.config, cib);
            let void = pair::void_fence(cib, &hosts).filter(|_| self.scene.config.nodes.len() == 2);
            if let Some(problem) = void {
                let step = Advice::manual(&self.here, &problem.advice[0].text);
                self.push(None, Kind::NoFence, problem.text, step);
            }
            for host in hosts {
                let Some(problem) = fencing::unused_fence(cib, &host) else {
                    continue;
                };
                let command = String::from_iter(problem.commands());
                let host = self.scene.our_name(&host);
                self.add(
                    host.as_deref(),
                    Kind::NoFence,
                    problem.text,
                    "correct that",
                    command,
                );
            }
        }
    }

    /// Names the settings whose harm has come about, or would with a shutdown.
    fn settings(&mut self, strays: &[&str]) {
        let (graph, mut problems) = (self.scene.graph, Vec::new());
        if self.scene.promoted(self.settled).is_none() {
            problems = rules::of_clone(graph);
        }
        let strays = cib::primitives(graph.cib).filter(|e| strays.contains(&e.id()));
        problems.extend(ties::colocations(graph, strays));
        for problem in problems {
            self.add_setting(None, problem);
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
                let step = "only if that constraint has no purpose any more, delete it";
                (step, commands::delete_location(id))
            };
            let text = format!("{resource} is banned from {host} ({id})");
            self.add(Some(host), Kind::Order, text, step, command);
        }
    }

    fn last_failure(&self, id: &str, uname: &str) -> Option<&'a Element> {
        self.scene
            .status
            .section("failures")
            .iter()
            .find(|failure| {
                // The key is RESOURCE_ACTION_INTERVAL.
                let resource = failure.get("op_key").rsplitn(3, '_').last();
                failure.get("node") == uname && resource == Some(id)
            })
    }

    fn failures(&mut self, host: &str, uname: &str) {
        let status = self.scene.status;
        let histories = status.section("node_history").iter();
        let own = histories.filter(|node| node.get("name") == uname);
        let counts = Vec::from_iter(own.flat_map(|node| &node.children));
        for id in self.resources.clone().into_iter().map(Element::id) {
            let last = self.last_failure(id, uname);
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
                &format!(
                    "once the cause in the log of {host} is repaired there, clear the failure"
                ),
                format!(
                    "crm_resource --cleanup --resource {} --node {}",
                    quoted(id),
                    quoted(uname)
                ),
            );
        }
    }

    /// A probe that finds no agent bars the host until the next one, and `crm_mon` does not show that.
    fn probes(&mut self, host: &str, node: &Element) {
        let (graph, uname) = (self.scene.graph, node.get("name"));
        let states = graph.cib.section("status").iter();
        let history = Vec::from_iter(
            states
                .filter(|e| e.id() == node.id())
                .flat_map(Element::all),
        );
        let has_failed = |resource: &&Element| {
            let last = format!("{}_last_0", resource.id());
            let mut last = history.iter().filter(|op| op.id() == last);
            last.any(|op| {
                op.get("operation") == "monitor" && HARD_ERRORS.contains(&op.get("rc-code"))
            }) && self.last_failure(resource.id(), uname).is_none()
        };
        let failed = Vec::from_iter(self.resources.iter().copied().filter(has_failed));
        if failed.is_empty() {
            return;
        }
        let ids = Vec::from_iter(failed.iter().map(|e| e.id())).join(", ");
        let mut commands = Vec::from_iter(failed.iter().map(|resource| {
            let (id, uname) = (quoted(graph.top(resource).id()), quoted(uname));
            format!("crm_resource --refresh --resource {id} --node {uname}")
        }));
        commands.dedup();
        self.add(
            Some(host),
            Kind::Failure,
            format!("the probe of {ids} on {host} found an agent or its software not installed"),
            "once that is installed, repeat the probe",
            commands.join(" && "),
        );
    }

    fn readiness(&mut self, host: &str, node: &Element, has_data: bool) {
        let (graph, is) = (self.scene.graph, |key| is_true(node.get(key)));
        let explains = |found: &Obstacle| {
            found.kind != Kind::NoFence && found.host.as_ref().is_none_or(|other| other == host)
        };
        if !is("online") || is("shutdown") || is("pending") {
            let text = format!("{host} is offline in Pacemaker");
            let command = "systemctl start pacemaker".to_owned();
            self.add(Some(host), Kind::Passing, text, "start Pacemaker", command);
            return;
        }
        let has_score = self.has_transient(node, &format!("master-{}", graph.volume.id()));
        if !has_data || has_score || self.found.iter().any(explains) {
            return;
        }
        if self.scene.has_quorum() && !self.instances().contains(&node.get("name")) {
            self.no_instance(host);
        } else if let Some(problem) = operations::of_scores(graph) {
            self.add_setting(Some(host), problem);
        } else {
            let text = format!("{host} has no promotion score yet");
            let step = "wait for the next monitor; if that lasts, see the resources and scores";
            self.add(
                Some(host),
                Kind::Passing,
                text,
                step,
                "crm_mon -1rfA".to_owned(),
            );
        }
    }

    /// Returns the nodes that have an instance of the disk's clone, or are about to.
    fn instances(&self) -> Vec<&'a str> {
        let all = self.scene.status.all().chain(self.settled.all());
        let own =
            all.filter(|e| e.tag == "resource" && base(e.id()) == self.scene.graph.volume.id());
        own.flat_map(|e| &e.children)
            .map(|node| node.get("name"))
            .collect()
    }

    /// Names the reason why the scheduler gives a data host no instance of the disk's clone.
    fn no_instance(&mut self, host: &str) {
        let (graph, config) = (self.scene.graph, self.scene.config);
        let (clone, hosts) = (
            graph.top(graph.volume),
            crate::host::data_hosts(config, graph.cib),
        );
        let id = clone.id();
        let limit = cib::own_meta(clone, "clone-max").and_then(|max| max.parse::<usize>().ok());
        let misplaced = self
            .instances()
            .into_iter()
            .find(|node| hosts.iter().all(|own| own != node));
        let (reason, step, command) = match (limit, misplaced) {
            (Some(max), _) if max < hosts.len() => (
                format!(", because it has clone-max={max}"),
                "correct that",
                commands::meta(Some(clone), "clone-max", &hosts.len().to_string()),
            ),
            (Some(max), Some(node)) if max < cib::node_names(graph.cib).count() => {
                let ban = commands::free_id(graph.cib, &format!("{id}_not_on_{node}"));
                (
                    format!(", because its instance runs on {node}, which has no data"),
                    "keep it off that node",
                    commands::create("constraints", &build::never_on(&ban, id, node)),
                )
            }
            _ => (
                String::new(),
                "look for a negative score",
                "crm_simulate -Ls".to_owned(),
            ),
        };
        let text = format!("Pacemaker does not start {id} on {host}{reason}");
        self.add(Some(host), Kind::Order, text, step, command);
    }
}
