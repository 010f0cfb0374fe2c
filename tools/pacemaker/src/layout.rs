//! Puts the whole configuration of one service together.

use std::net::Ipv4Addr;

use nbd_server::internal::config::VirtualAddress;

use crate::build::{self, Values, primitive, set, settings};
use crate::cib::META;
use crate::table::{self, Names, Place};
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
    /// The routers of this host's default routes.
    pub(crate) routers: Vec<Ipv4Addr>,
    pub(crate) units: Vec<String>,
    pub(crate) data_hosts: usize,
    /// Pacemaker's nodes that have no data.
    pub(crate) other_nodes: Vec<String>,
    /// See [`build::fence`].
    pub(crate) renamed: Vec<String>,
    pub(crate) names: Names,
}

pub(crate) struct Mount {
    pub(crate) volume: String,
    pub(crate) device: String,
    pub(crate) directory: String,
    /// The sector size of a disk that has come from DRBD.
    pub(crate) block_bytes: Option<u32>,
}

/// Gives out ids that are valid, and differ from each other and from those of another disk.
struct Ids<'a> {
    resource: &'a str,
    taken: Vec<String>,
}

impl Ids<'_> {
    fn exact(&mut self, name: &str) -> String {
        let mut name = name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
        if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
            name.insert_str(0, "p_");
        }
        let id = build::free_id(&name, |id| self.taken.iter().any(|own| own == id));
        self.taken.push(id.clone());
        id
    }

    fn of(&mut self, name: &str) -> String {
        match self.resource {
            USUAL_RESOURCE => self.exact(name),
            other => self.exact(&format!("{name}_{other}")),
        }
    }
}

impl Layout {
    /// Returns the element `configuration`.
    pub(crate) fn configuration(&self) -> Element {
        let mut ids = Ids {
            resource: &self.resource,
            taken: Vec::new(),
        };
        let fence = build::fence(&ids.of("fence"), &self.config_file, &self.renamed);
        let unfencing = build::unfencing_clone(&ids.exact("unfence"));
        let reset = self.repld_unit.as_deref().map(build::reset_unit);
        let reset = reset.map(|unit| build::reset_clone(&ids.of("reset"), &unit));
        let (clone, group) = (self.promotable_clone(&mut ids), self.group(&mut ids));
        let mut constraints = vec![
            build::colocation(group.id(), clone.id(), true),
            build::order(group.id(), clone.id(), true),
        ];
        for node in &self.other_nodes {
            constraints.extend(
                reset
                    .iter()
                    .chain([&clone, &group])
                    .map(Element::id)
                    .map(|id| {
                        build::never_on(&ids.exact(&format!("{id}_never_on_{node}")), id, node)
                    }),
            );
        }
        let section = |tag, set_tag, place| {
            Element::new(tag, &[]).with(set(set_tag, tag, &settings(place, self.names)))
        };
        Element::new("configuration", &[]).with([
            Element::new("resources", &[])
                .with([fence, unfencing])
                .with(reset)
                .with([clone, group]),
            Element::new("constraints", &[]).with(constraints),
            section("crm_config", "cluster_property_set", Place::Property),
            section("rsc_defaults", META, Place::Default),
        ])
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
        let (id, mut meta) = (ids.of("ms_repl"), settings(Place::Clone, self.names));
        if !self.other_nodes.is_empty() {
            meta.push(("clone-max", self.data_hosts.to_string()));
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
        for values in self.sources() {
            members.push(primitive(
                &ids.of("source"),
                "ocf:heartbeat:IPsrcaddr",
                &values,
                table::SOURCE,
            ));
        }
        for unit in &self.units {
            members.push(primitive(
                &ids.exact(unit),
                &format!("systemd:{unit}"),
                &[],
                table::UNIT,
            ));
        }
        let meta = set(META, &id, &settings(Place::Group, self.names));
        Element::new("group", &[("id", &id)])
            .with(members)
            .with(meta)
    }

    /// Returns the parameters that make the first address of each IPv4 network the source of replies.
    fn sources(&self) -> Vec<Values> {
        let (mut networks, mut all) = (Vec::new(), Vec::new());
        for &VirtualAddress { ip, prefix_bits } in &self.addresses {
            let (std::net::IpAddr::V4(ip), ..32) = (ip, prefix_bits) else {
                continue;
            };
            let network_of = |ip: Ipv4Addr| ip & Ipv4Addr::from(u32::MAX << (32 - prefix_bits));
            let network = network_of(ip);
            if networks.contains(&network) {
                continue;
            }
            networks.push(network);
            let mut values = vec![
                ("ipaddress", ip.to_string()),
                ("cidr_netmask", prefix_bits.to_string()),
            ];
            // By default the agent changes the default route, and fails if that leads elsewhere.
            if !self
                .routers
                .iter()
                .any(|router| network_of(*router) == network)
            {
                values.push(("destination", format!("{network}/{prefix_bits}")));
            }
            all.push(values);
        }
        all
    }
}

#[cfg(test)]
pub(crate) mod tests;
