//! A DRBD resource as it is configured. `drbdadm dump-xml` parses the files of DRBD 8.4 and 9.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use nbd_server::config::{Config, Node, Volume};
use nbd_server::inspect::inspect;
use roxmltree::{Document, Node as Element};

use super::drbdadm;
use crate::Failure;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Resource {
    pub(crate) name: String,
    pub(crate) hosts: Vec<Host>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    /// Sorted by number. A diskless host has none.
    pub(crate) disks: Vec<Disk>,
}

/// One volume on one host.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Disk {
    pub(crate) number: u32,
    /// The N of `/dev/drbdN`.
    pub(crate) minor: u32,
    /// The backing device.
    pub(crate) path: PathBuf,
}

impl Resource {
    pub(crate) fn read(name: &str) -> Result<Self, Failure> {
        // `drbdadm` would take these for an option, for all resources, or for a part of one.
        if name.starts_with('-') || name == "all" || name.contains(['/', ':']) {
            return Err(Failure::Usage(format!(
                "{name:?} is not the name of one DRBD resource: `drbdadm sh-resources` lists them"
            )));
        }
        let xml = drbdadm(&["dump-xml"], name)?;
        Self::parse(name, &xml)
            .map_err(|why| Failure::Failed(format!("DRBD's resource {name} cannot be used: {why}")))
    }

    /// Returns the ports of this resource, and of all others that `drbdadm` can list.
    pub(crate) fn ports_in_use(&self) -> Vec<u16> {
        let xml = drbdadm(&["dump-xml"], "all").unwrap_or_default();
        let mut ports: Vec<_> = self.hosts.iter().map(|host| host.address.port()).collect();
        if let Ok(all) = Document::parse(&xml) {
            let port = |element: Element<'_, '_>| element.attribute("port")?.parse::<u16>().ok();
            ports.extend(all.descendants().filter_map(port));
        }
        ports
    }

    pub(super) fn parse(name: &str, xml: &str) -> Result<Self, String> {
        let document = Document::parse(xml).map_err(|e| format!("drbdadm printed no XML: {e}"))?;
        let root = document.root_element();
        for element in root.descendants() {
            let is_on = |option| {
                element.attribute("name") == Some(option)
                    && element.attribute("value") != Some("no")
            };
            if element.tag_name().name().starts_with("stacked") || element.has_tag_name("proxy") {
                return Err("it is stacked or uses a proxy; copy the data in instead".to_owned());
            }
            if is_on("allow-two-primaries") {
                return Err("it allows two Primaries, and repld has only one".to_owned());
            }
        }
        let hosts = children(root, "host").map(|element| host(root, element));
        let hosts: Vec<_> = hosts.collect::<Result<_, _>>()?;
        let numbers = |host: &Host| Vec::from_iter(host.disks.iter().map(|disk| disk.number));
        let mut with_disks = hosts.iter().filter(|host| !host.disks.is_empty());
        let first = with_disks.next().ok_or("no host has a disk")?;
        if let Some(other) = with_disks.find(|other| numbers(other) != numbers(first)) {
            return Err(format!(
                "{} and {} have different volumes",
                first.name, other.name
            ));
        }
        let name = name.to_owned();
        Ok(Self { name, hosts })
    }

    pub(crate) fn host(&self, name: &str) -> Result<&Host, Failure> {
        self.hosts
            .iter()
            .find(|host| host.name == name)
            .ok_or_else(|| {
                Failure::Usage(format!("DRBD's resource {} has no host {name}", self.name))
            })
    }

    /// Pairs each volume of the config with DRBD's disk on this host. The two sets must be equal,
    /// because DRBD starts and stops a resource as a whole.
    pub(super) fn pair<'a>(
        &'a self,
        config: &'a Config,
        node: &Node,
    ) -> Result<Vec<(&'a Volume, &'a Disk)>, Failure> {
        let disks = &self.host(&node.name)?.disks;
        let pair = |volume: &'a Volume| {
            let store = inspect(&node.store_path(volume)).ok()?;
            let is_store = |disk: &&Disk| inspect(&disk.path).is_ok_and(|d| d.is_same(&store));
            Some((volume, disks.iter().find(is_store)?))
        };
        let pairs: Option<Vec<_>> = config.volumes.iter().map(pair).collect();
        pairs.filter(|pairs| pairs.len() == disks.len()).ok_or_else(|| {
            Failure::Usage(format!(
                "the stores in {} are not the disks of DRBD's resource {name}: write the config \
                 with replctl init --from-drbd {name}",
                config.file.display(),
                name = self.name
            ))
        })
    }
}

pub(super) fn children<'a, 'x>(
    parent: Element<'a, 'x>,
    tag: &'static str,
) -> impl Iterator<Item = Element<'a, 'x>> {
    parent
        .children()
        .filter(move |child| child.has_tag_name(tag))
}

fn host(root: Element<'_, '_>, element: Element<'_, '_>) -> Result<Host, String> {
    let name = element.attribute("name").unwrap_or_default();
    // DRBD 9 may have the address only in a `connection` section.
    let is_this = |e: &Element<'_, '_>| e.has_tag_name("host") && e.attribute("name") == Some(name);
    let mut addresses = root
        .descendants()
        .filter(is_this)
        .flat_map(|e| children(e, "address"));
    let address = addresses.find_map(|address| {
        let ip: IpAddr = address.text()?.trim().parse().ok()?;
        Some(SocketAddr::new(
            ip,
            address.attribute("port")?.parse().ok()?,
        ))
    });
    let address = address.ok_or_else(|| format!("{name} has no IP address"))?;
    let mut disks = Vec::new();
    for volume in children(element, "volume") {
        let path = children(volume, "disk")
            .find_map(|disk| disk.text())
            .map(str::trim);
        let Some(path) = path.filter(|path| path.starts_with('/')) else {
            continue;
        };
        let disk = || {
            Some(Disk {
                number: volume.attribute("vnr")?.parse().ok()?,
                minor: children(volume, "device")
                    .next()?
                    .attribute("minor")?
                    .parse()
                    .ok()?,
                path: path.into(),
            })
        };
        disks.push(disk().ok_or_else(|| format!("{path} on {name} has no device"))?);
    }
    disks.sort_by_key(|disk| disk.number);
    Ok(Host {
        name: name.to_owned(),
        address,
        disks,
    })
}
