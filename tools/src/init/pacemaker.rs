//! The commands that replace DRBD in Pacemaker's configuration.
//!
//! Every resource keeps its id and its position, because vendors' scripts rely on both. The new
//! configuration is prepared in a file while the service runs, and applied as one patch.

use nbd_server::config::{Config, Node, NodeRole};
use nbd_server::shell::quoted;

use super::from_drbd::Volume;
use super::start;
use super::steps::Steps;
use crate::drbd::cib::Managed;

/// The configurations before and after the switch, in `data_dir`.
const OLD: &str = "drbd.xml";
const NEW: &str = "replicator.xml";

/// The operations of the two agents, as in the manual.
const VOLUME_OPERATIONS: &str = "op start timeout=60s op stop timeout=60s op promote timeout=90s \
    op demote timeout=60s op notify timeout=20s \
    op monitor interval=3s role=Promoted timeout=20s on-fail=demote \
    op monitor interval=4s role=Unpromoted timeout=20s";
const NBD_OPERATIONS: &str =
    "op start timeout=40s op stop timeout=40s op monitor interval=3s timeout=20s";

pub(super) struct Conversion<'a> {
    config: &'a Config,
    me: &'a Node,
    managed: &'a Managed,
    volumes: &'a [Volume<'a>],
}

/// The same changes for both tools.
#[derive(Default)]
struct Edits {
    /// The arguments of `pcs`.
    pcs: Vec<String>,
    /// The arguments of `crm`.
    crm: Vec<String>,
}

impl Edits {
    fn add(&mut self, pcs: String, crm: String) {
        self.pcs.push(pcs);
        self.crm.push(crm);
    }

    /// Runs `resource` only where `on` runs, and after it. With `promoted`, `on` is the clone.
    fn depend(&mut self, resource: &str, on: &str, promoted: bool) {
        let (with, after) = (
            format!("{resource}_with_{on}"),
            format!("{resource}_after_{on}"),
        );
        let (role, crm_role, action) = match promoted {
            true => ("Promoted ", ":Promoted", "promote"),
            false => ("", "", "start"),
        };
        self.add(
            format!("constraint colocation add {resource} with {role}{on} INFINITY id={with}"),
            format!("configure colocation {with} inf: {resource} {on}{crm_role}"),
        );
        self.add(
            format!(
                "constraint order {action} {on} then start {resource} kind=Mandatory id={after}"
            ),
            format!("configure order {after} Mandatory: {on}:{action} {resource}:start"),
        );
    }
}

impl<'a> Conversion<'a> {
    pub(super) fn new(
        config: &'a Config,
        me: &'a Node,
        managed: &'a Managed,
        volumes: &'a [Volume<'a>],
    ) -> Self {
        Self {
            config,
            me,
            managed,
            volumes,
        }
    }

    fn enter_dir(&self) -> String {
        format!("cd {}", quoted(&self.me.data_dir.display().to_string()))
    }

    /// Returns the other data nodes, each with the id of the constraint that bans it until it joins.
    fn bans(&self) -> impl Iterator<Item = (&str, String)> {
        let is_other = |node: &&Node| node.name != self.me.name && !node.runs_repl_witness();
        let others = self.config.nodes.iter().filter(is_other);
        others.map(|node| {
            (
                node.name.as_str(),
                format!("{}_not_on_{}", self.managed.clone, node.name),
            )
        })
    }

    /// Adds the steps that write the new configuration, with either tool.
    pub(super) fn prepare(&self, steps: &mut Steps) {
        let primitive = &self.managed.primitive;
        // Neither tool can change a resource's agent without moving it or losing its constraints.
        let agent = format!(r#"id="{primitive}" class="ocf" provider="replicator" type="volume""#);
        steps.add(
            "On this host, to copy Pacemaker's configuration. The service keeps running:",
            [
                self.enter_dir(),
                format!("cibadmin --query > {OLD}"),
                format!("cp {OLD} {NEW}"),
                format!("CIB_file={NEW} cibadmin --replace --xml-text '<primitive {agent}/>'"),
            ],
        );
        let text = format!("Copy {OLD} to the other hosts. They need it if this host is lost.");
        steps.add(&text, []);
        let Edits { pcs, crm } = self.edits();
        let pcs = pcs.iter().map(|words| format!("pcs -f {NEW} {words}"));
        steps.add("Then change the copy, either with pcs:", pcs);
        let crm = crm
            .iter()
            .map(|words| format!("CIB_file={NEW} crm -F {words}"));
        steps.add("Or with crm:", crm);
        for (index, Volume { device, .. }) in self.volumes.iter().enumerate() {
            if self.managed.file_systems.iter().all(|fs| fs.disk != index) {
                let id = self.device_id(index);
                let text = format!(
                    "No Filesystem resource mounts the volume of {device}. In {NEW}, make its \
                     user open that device, run with {id} and start after it."
                );
                steps.add(&text, []);
            }
        }
    }

    fn device_id(&self, index: usize) -> String {
        format!("{}_nbd{index}", self.managed.primitive)
    }

    fn edits(&self) -> Edits {
        let Managed {
            primitive, clone, ..
        } = self.managed;
        let mut edits = Edits::default();
        for id in &self.managed.drbd_constraints {
            edits.add(
                format!("constraint delete {id}"),
                format!("configure delete {id}"),
            );
        }
        for id in &self.managed.attribute_resources {
            edits.add(
                format!("resource delete {id}"),
                format!("configure delete {id}"),
            );
        }
        let mut words = quoted(&format!("config={}", self.config.file.display()));
        words.extend(start::unit(self.config).map(|unit| format!(" unit={unit}.service")));
        let definition = format!(
            "primitive {primitive} ocf:replicator:volume params {words} {VOLUME_OPERATIONS}"
        );
        edits.add(
            format!("resource update {primitive} {words} {VOLUME_OPERATIONS}"),
            format!("configure load update - <<< {}", quoted(&definition)),
        );
        let socket = quoted(&format!("socket={}", self.me.nbd_socket().display()));
        for (
            index,
            Volume {
                name,
                device,
                sector_bytes,
                ..
            },
        ) in self.volumes.iter().enumerate()
        {
            let id = self.device_id(index);
            let words = format!("volume={name} device={device} {socket} block_size={sector_bytes}");
            edits.add(
                format!("resource create {id} ocf:replicator:nbd {words} {NBD_OPERATIONS}"),
                format!(
                    "configure primitive {id} ocf:replicator:nbd params {words} {NBD_OPERATIONS}"
                ),
            );
            edits.depend(&id, clone, true);
            for fs in self
                .managed
                .file_systems
                .iter()
                .filter(|fs| fs.disk == index)
            {
                edits.add(
                    format!("resource update {} device={device}", fs.id),
                    format!("resource param {} set device {device}", fs.id),
                );
                edits.depend(&fs.outermost, &id, false);
            }
        }
        for (node, id) in self.bans() {
            edits.add(
                format!(
                    "constraint location add {id} {clone} {node} -INFINITY resource-discovery=never"
                ),
                format!("configure location {id} {clone} resource-discovery=never -inf: {node}"),
            );
        }
        edits
    }

    /// Returns the commands that stop the service, run `adopt`, and start it on this cluster.
    pub(super) fn switch(&self, adopt: Vec<String>) -> Vec<String> {
        self.while_demoted(adopt, (OLD, NEW), Vec::new())
    }

    /// Returns the commands that return to DRBD. The other hosts stay banned, because their DRBD
    /// copies are old and look UpToDate.
    pub(super) fn switch_back(&self, revert: Vec<String>) -> Vec<String> {
        let clone = &self.managed.clone;
        let ban = |(node, _)| format!("crm_resource --resource {clone} --ban --node {node}");
        self.while_demoted(revert, (NEW, OLD), self.bans().map(ban).collect())
    }

    /// Returns the command that ends the bans of [`Self::switch_back`].
    pub(super) fn end_of_switch_back(&self) -> String {
        format!("crm_resource --resource {} --clear", self.managed.clone)
    }

    /// The lines are joined by `&&`: after a failure, Pacemaker must not start the other agent.
    fn while_demoted(
        &self,
        commands: Vec<String>,
        (from, to): (&str, &str),
        bans: Vec<String>,
    ) -> Vec<String> {
        let Managed {
            primitive, clone, ..
        } = self.managed;
        let role = format!("crm_resource --resource {clone} --meta");
        let before = [
            self.enter_dir(),
            format!("{role} --set-parameter target-role --parameter-value Unpromoted"),
            "crm_resource --wait".to_owned(),
            "crm_attribute --name maintenance-mode --update true".to_owned(),
        ];
        let patch = format!("crm_diff --original {from} --new {to} --no-version");
        let patch = vec![patch + " | cibadmin --patch --xml-pipe"];
        let after = [
            // Otherwise Pacemaker would act on the last result of the former agent.
            format!("crm_resource --resource {primitive} --refresh"),
            format!("{role} --delete-parameter target-role"),
            "crm_attribute --name maintenance-mode --delete".to_owned(),
        ];
        super::steps::until_one_fails([before.into(), commands, patch, bans, after.into()].concat())
    }

    /// Returns the commands that let Pacemaker use the data nodes that have joined.
    pub(super) fn allow_other_hosts(&self) -> Vec<String> {
        let has_data = |name: &str| {
            self.config
                .node(name)
                .is_ok_and(|(_, n)| n.role == NodeRole::Data)
        };
        let bans = self.bans().filter(|(node, _)| has_data(node));
        bans.map(|(_, id)| format!(r#"cibadmin --delete --xml-text '<rsc_location id="{id}"/>'"#))
            .collect()
    }
}
