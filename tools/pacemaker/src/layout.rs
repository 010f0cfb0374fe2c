//! Puts the whole configuration of one service together.

mod cluster;
mod extension;

use repl_cluster::manager::config::service::VirtualAddress;

use crate::build::{self, primitive, set, settings};
use crate::cib::{self, META};
use crate::fences;
use crate::table::{self, Names, PRIORITY, Place, REQUIRES};
use crate::xml::Element;

/// The resource whose ids have no suffix.
const USUAL_RESOURCE: &str = "pbx";
pub(crate) const NO_MOUNT: &str = "a new service needs a volume: add --mount VOLUME=DIR";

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

impl<'a> Ids<'a> {
    fn new(layout: &'a Layout) -> Self {
        let taken = Vec::new();
        Self { layout, taken }
    }

    fn exact(&mut self, name: &str) -> String {
        let mut name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
        if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
            name.insert_str(0, "p_");
        }
        let is_foreign = |id: &str| cib::has_id(&self.layout.cluster, id);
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
        let mut ids = Ids::new(self);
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
        constraints.extend(self.bans_from_targets(&mut ids));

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

    /// Returns the device and the file system of a mount. With `is_further`, their ids name the volume.
    fn mount_members(&self, ids: &mut Ids<'_>, mount: &Mount, is_further: bool) -> [Element; 2] {
        let mut id = |kind: &str| match is_further {
            false => ids.of(kind),
            true => ids.of(&format!("{kind}_{}", mount.volume)),
        };
        let device = ("device", mount.device.clone());
        let mut nbd = vec![
            ("volume", mount.volume.clone()),
            device.clone(),
            ("socket", self.socket.clone()),
        ];
        let block_bytes = mount.block_bytes.map(|bytes| bytes.to_string());
        nbd.extend(block_bytes.map(|bytes| ("block_size", bytes)));
        let files = [
            device,
            ("directory", mount.directory.clone()),
            ("fstype", self.fs_type.clone()),
        ];
        [
            primitive(&id("disk"), "ocf:replicator:nbd", &nbd, table::DEVICE),
            primitive(
                &id("files"),
                "ocf:heartbeat:Filesystem",
                &files,
                table::FILE_SYSTEM,
            ),
        ]
    }

    fn group(&self, ids: &mut Ids<'_>) -> Element {
        let (id, mut members) = (ids.exact(&format!("g_{}", self.resource)), Vec::new());
        for (index, mount) in self.mounts.iter().enumerate() {
            members.extend(self.mount_members(ids, mount, index > 0));
        }
        members.extend(self.addresses.iter().map(|one| address(ids, *one)));
        for address in self.sources() {
            members.push(build::source(&ids.of("source"), &address.ip.to_string()));
        }
        members.extend(self.units.iter().map(|name| unit(ids, name)));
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

fn address(ids: &mut Ids<'_>, address: VirtualAddress) -> Element {
    let values = [
        ("ip", address.ip.to_string()),
        ("cidr_netmask", address.prefix_bits.to_string()),
    ];
    primitive(
        &ids.of("address"),
        "ocf:heartbeat:IPaddr2",
        &values,
        table::ADDRESS,
    )
}

fn unit(ids: &mut Ids<'_>, name: &str) -> Element {
    primitive(
        &ids.exact(name),
        &format!("systemd:{name}"),
        &[],
        table::UNIT,
    )
}

#[cfg(test)]
pub(crate) mod tests;
