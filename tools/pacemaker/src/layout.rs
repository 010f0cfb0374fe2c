//! Puts the whole configuration of one service together.

mod cluster;

use nbd_server::internal::config::VirtualAddress;

use crate::build::{self, primitive, set, settings};
use crate::cib::{self, META};
use crate::fences;
use crate::table::{self, Names, PRIORITY, Place, REQUIRES};
use crate::xml::Element;

/// The resource whose ids have no suffix.
const USUAL_RESOURCE: &str = "pbx";

#[derive(Default)]
pub(crate) struct Layout {
    pub(crate) resource: String,
    pub(crate) config_file: String,
    pub(crate) repld_unit: Option<String>,
    pub(crate) socket: String,
    /// A mount stands before those below it.
    pub(crate) mounts: Vec<Mount>,
    pub(crate) fs_type: String,
    pub(crate) addresses: Vec<VirtualAddress>,
    pub(crate) units: Vec<String>,
    /// Pacemaker's names for the hosts that have the data.
    pub(crate) hosts: Vec<String>,
    /// Whether there are two hosts, and no witness.
    pub(crate) is_pair: bool,
    /// Pacemaker's nodes that have no data.
    pub(crate) other_nodes: Vec<String>,
    /// Those of the other nodes that are no witnesses either.
    pub(crate) strangers: Vec<String>,
    /// See [`build::fence`].
    pub(crate) renamed: Vec<String>,
    pub(crate) names: Names,
    /// The cluster's present configuration, [`cib::resolved`].
    pub(crate) cluster: Element,
    /// The ids in it that already belong to this disk.
    pub(crate) own_ids: Vec<String>,
}

pub(crate) struct Mount {
    pub(crate) volume: String,
    pub(crate) device: String,
    pub(crate) directory: String,
    /// The sector size of a disk that has come from DRBD.
    pub(crate) block_bytes: Option<u32>,
}

/// Gives out ids that are valid, and differ from each other and from those of other resources.
struct Ids<'a> {
    layout: &'a Layout,
    taken: Vec<String>,
}

impl Ids<'_> {
    fn exact(&mut self, name: &str) -> String {
        let mut name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
        if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
            name.insert_str(0, "p_");
        }
        let is_foreign =
            |id: &str| cib::has_id(&self.layout.cluster, id) && !self.layout.is_own(id);
        let id = build::free_id(&name, |id| {
            self.taken.iter().any(|own| own == id)
                || is_foreign(id)
                || is_foreign(&build::clone_id(id))
        });
        self.taken.push(id.clone());
        id
    }

    fn of(&mut self, name: &str) -> String {
        match self.layout.resource.as_str() {
            USUAL_RESOURCE => self.exact(name),
            other => self.exact(&format!("{name}_{other}")),
        }
    }
}

impl Layout {
    /// Returns the element `configuration`, with all that the cluster lacks.
    pub(crate) fn configuration(&self) -> Element {
        let mut ids = Ids {
            layout: self,
            taken: Vec::new(),
        };
        let (mut fence, mut unfencing, mut reset) = (None, None, None);
        if self.needs_fence() {
            fence = Some(build::fence(
                &ids.of("fence"),
                &self.config_file,
                &self.renamed,
            ));
            unfencing = (!fences::has_unfencing_clone(&self.cluster))
                .then(|| build::unfencing_clone(&ids.exact("unfence")));
            let unit = self.repld_unit.as_deref().map(build::reset_unit);
            reset = unit.map(|unit| build::reset_clone(&ids.of("reset"), &unit));
        }
        let (clone, group) = (self.promotable_clone(&mut ids), self.group(&mut ids));
        let mut constraints = vec![
            build::colocation(group.id(), clone.id(), true),
            build::order(group.id(), clone.id(), true),
        ];
        for top in fence.iter().chain(&unfencing) {
            constraints.extend(self.locations(&mut ids, top.id(), &self.strangers));
        }
        for top in reset.iter().chain([&clone, &group]) {
            constraints.extend(self.locations(&mut ids, top.id(), &self.other_nodes));
        }

        let tops = [fence, reset, Some(clone), Some(group)]
            .into_iter()
            .flatten();
        let resources = Element::new("resources", &[]).with(tops);
        let meta = self.own_meta(&self.loaded(&resources));
        let tops = resources.children.into_iter();
        let default = self
            .sets_default()
            .then(|| (REQUIRES.names[0], REQUIRES.value.to_owned()));
        let section =
            |tag, set_tag, values: &[_]| Element::new(tag, &[]).with(set(set_tag, tag, values));
        let new = Element::new("configuration", &[]).with([
            Element::new("resources", &[])
                .with(unfencing)
                .with(tops.map(|top| build::with_meta(top, &meta))),
            Element::new("constraints", &[]).with(constraints),
            section("crm_config", "cluster_property_set", &self.properties()),
            section("rsc_defaults", META, default.as_slice()),
        ]);
        // crmsh can only replace all levels at once.
        let levels = match self.cluster.section("fencing-topology") {
            [] => self.missing_levels(&new),
            _ => Vec::new(),
        };
        new.with([Element::new("fencing-topology", &[]).with(levels)])
    }

    fn promotable_clone(&self, ids: &mut Ids<'_>) -> Element {
        let mut parameters = vec![("config", self.config_file.clone())];
        if let Some(unit) = &self.repld_unit {
            parameters.push(("unit", format!("{unit}.service")));
        }
        let volume = primitive(
            &ids.of("repl"),
            "ocf:replicator:volume",
            &parameters,
            table::VOLUME,
        );
        let (id, mut meta) = (ids.of("ms_repl"), settings(Place::Clone));
        if !self.other_nodes.is_empty() {
            meta.push(("clone-max", self.hosts.len().to_string()));
        }
        if self.needs_race_delay() {
            meta.push((PRIORITY.names[0], PRIORITY.value.to_owned()));
        }
        Element::new("clone", &[("id", &id)])
            .with([volume])
            .with(set(META, &id, &meta))
    }

    fn group(&self, ids: &mut Ids<'_>) -> Element {
        let (id, mut members) = (ids.exact(&format!("g_{}", self.resource)), Vec::new());
        for (index, mount) in self.mounts.iter().enumerate() {
            let mut id = |kind: &str| match index {
                0 => ids.of(kind),
                _ => ids.of(&format!("{kind}_{}", mount.volume)),
            };
            let device = ("device", mount.device.clone());
            let mut nbd = vec![
                ("volume", mount.volume.clone()),
                device.clone(),
                ("socket", self.socket.clone()),
            ];
            nbd.extend(
                mount
                    .block_bytes
                    .map(|bytes| ("block_size", bytes.to_string())),
            );
            members.push(primitive(
                &id("disk"),
                "ocf:replicator:nbd",
                &nbd,
                table::DEVICE,
            ));
            let files = [
                device,
                ("directory", mount.directory.clone()),
                ("fstype", self.fs_type.clone()),
            ];
            members.push(primitive(
                &id("files"),
                "ocf:heartbeat:Filesystem",
                &files,
                table::FILE_SYSTEM,
            ));
        }
        for address in &self.addresses {
            let values = [
                ("ip", address.ip.to_string()),
                ("cidr_netmask", address.prefix_bits.to_string()),
            ];
            members.push(primitive(
                &ids.of("address"),
                "ocf:heartbeat:IPaddr2",
                &values,
                table::ADDRESS,
            ));
        }
        for address in self.sources() {
            members.push(build::source(&ids.of("source"), &address.ip.to_string()));
        }
        for unit in &self.units {
            members.push(primitive(
                &ids.exact(unit),
                &format!("systemd:{unit}"),
                &[],
                table::UNIT,
            ));
        }
        let meta = set(META, &id, &settings(Place::Group));
        Element::new("group", &[("id", &id)])
            .with(members)
            .with(meta)
    }

    /// Returns the first address of each IPv4 network, unless another resource sets its source.
    fn sources(&self) -> Vec<VirtualAddress> {
        let mut sources = Vec::<VirtualAddress>::new();
        for &address in &self.addresses {
            if address.ip.is_ipv4()
                && address.prefix_bits < 32
                && !sources.iter().any(|first| first.contains(address.ip))
                && self.other_source(address).is_none()
            {
                sources.push(address);
            }
        }
        sources
    }
}

#[cfg(test)]
pub(crate) mod tests;
