//! A DRBD resource as it is configured. `drbdadm dump-xml` parses the files of DRBD 8.4 and 9.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use repl_cluster::config::{Config, Node};
use repl_cluster::host::inspect::inspect;
use roxmltree::Node as Element;

use crate::Failure;
use crate::system::drbd::drbdadm;
use crate::system::paths::real;

const COPY_INSTEAD: &str = "copy the data in instead, as in clients.md";

#[derive(Debug, PartialEq, Eq)]
pub struct Resource {
    pub name: String,
    pub hosts: Vec<Host>,
    /// Whether a connection has more than one path. Only the first is in [`Host::addresses`].
    pub has_spare_paths: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Host {
    /// `None` for a `floating` host, which DRBD knows only by its address.
    pub name: Option<String>,
    /// The addresses at which the other hosts reach this one, each IP address once. Never empty.
    pub addresses: Vec<SocketAddr>,
    /// Sorted by number. A diskless host has none.
    pub disks: Vec<Disk>,
}

/// One volume on one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    pub number: u32,
    /// The N of `/dev/drbdN`.
    pub minor: u32,
    /// The backing device.
    pub path: PathBuf,
}

impl Disk {
    pub fn device(&self) -> String {
        format!("/dev/drbd{}", self.minor)
    }

    /// Whether `text` is a path of this volume of `resource`: of its device, or of its disk.
    pub fn is_named_by(&self, text: &str, resource: &str) -> bool {
        let by_name = format!("/dev/drbd/by-res/{resource}");
        let is = |path: &Path| text.starts_with('/') && real(text.as_ref()) == real(path);
        is(self.device().as_ref())
            || is(&self.path)
            || text == format!("{by_name}/{}", self.number)
            || text == by_name && self.number == 0
    }
}

impl Host {
    /// Returns the host's name, or the address of a floating one.
    pub fn label(&self) -> String {
        let address = || self.addresses[0].ip().to_string();
        self.name.clone().unwrap_or_else(address)
    }
}

/// Closes the `template` element, which `drbdadm` leaves open for a `template-file`.
fn well_formed(xml: &str) -> String {
    let close = |line: &str| match line.trim().strip_suffix("\">") {
        Some(open) if open.starts_with("<template ") => format!("{open}\"/>\n"),
        _ => format!("{line}\n"),
    };
    match xml.contains("</template>") {
        true => xml.to_owned(),
        false => xml.lines().map(close).collect(),
    }
}

impl Resource {
    pub fn read(name: &str) -> Result<Self, Failure> {
        // `drbdadm` would take these for an option, for all resources, or for a part of one.
        if name.starts_with('-') || name == "all" || name.contains(['/', ':']) {
            return Err(usage!(
                "{name:?} is not the name of one DRBD resource: `drbdadm sh-resources` lists them"
            ));
        }
        let refused = |why| failed!("DRBD's resource {name} cannot be used: {why}");
        let resource = Self::parse(name, &drbdadm(&["dump-xml"], name)?).map_err(refused)?;
        let all = drbdadm(&["dump-xml"], "all").unwrap_or_default();
        match resource.stacked_on_top(&all) {
            Some(upper) => Err(refused(format!("{upper} is stacked on it; {COPY_INSTEAD}"))),
            None => Ok(resource),
        }
    }

    /// Returns a resource in `dump-xml all` that has a device of this one as its disk.
    pub fn stacked_on_top(&self, all: &str) -> Option<String> {
        let all = well_formed(all);
        let all = crate::xml::parse(&all).ok()?;
        let disks = || self.hosts.iter().flat_map(|host| &host.disks);
        let is_ours = |e: Element<'_, '_>| {
            e.has_tag_name("disk") && disks().any(|disk| e.text() == Some(&disk.device()))
        };
        let upper = children(all.root_element(), "resource").find(|r| r.descendants().any(is_ours));
        upper?.attribute("name").map(str::to_owned)
    }

    /// Returns the ports of all resources, and the number of resources that come before this one.
    pub fn ports_and_rank(&self) -> (Vec<u16>, usize) {
        let xml = well_formed(&drbdadm(&["dump-xml"], "all").unwrap_or_default());
        let own = self.hosts.iter().flat_map(|host| &host.addresses);
        let mut ports = Vec::from_iter(own.map(SocketAddr::port));
        let Ok(all) = crate::xml::parse(&xml) else {
            return (ports, 0);
        };
        let port = |element: Element<'_, '_>| element.attribute("port")?.parse::<u16>().ok();
        ports.extend(all.descendants().filter_map(port));
        let names = children(all.root_element(), "resource").filter_map(|r| r.attribute("name"));
        (ports, names.filter(|name| **name < *self.name).count())
    }

    pub fn parse(name: &str, xml: &str) -> Result<Self, String> {
        let xml = well_formed(xml);
        let document =
            crate::xml::parse(&xml).map_err(|e| format!("drbdadm printed no XML: {e}"))?;
        let root = document.root_element();
        for element in root.descendants() {
            if element.has_tag_name("proxy") {
                return Err(format!("it uses a proxy; {COPY_INSTEAD}"));
            }
            if element.attribute("name") == Some("allow-two-primaries")
                && element.attribute("value") != Some("no")
            {
                return Err(format!(
                    "it has allow-two-primaries, and repld has only one Primary. If one is enough, \
                     remove that option and run `drbdadm adjust {name}` on every host"
                ));
            }
        }
        let hosts = children(root, "host").map(|element| host(root, element));
        let hosts: Vec<_> = hosts.collect::<Result<_, _>>()?;
        let numbers = |host: &Host| Vec::from_iter(host.disks.iter().map(|disk| disk.number));
        let mut with_disks = hosts.iter().filter(|host| !host.disks.is_empty());
        let first = with_disks.next().ok_or("no host has a disk")?;
        if let Some(other) = with_disks.find(|other| numbers(other) != numbers(first)) {
            let (first, other) = (first.label(), other.label());
            return Err(format!("{first} and {other} have different volumes"));
        }
        let has_spare_paths = children(root, "connection").any(|c| children(c, "path").count() > 1);
        Ok(Self {
            name: name.to_owned(),
            hosts,
            has_spare_paths,
        })
    }

    pub fn host(&self, node: &Node) -> Result<&Host, Failure> {
        let is_node = |host: &&Host| match &host.name {
            Some(name) => *name == node.name,
            None => host.addresses[0].ip() == node.address.ip(),
        };
        self.hosts.iter().find(is_node).ok_or_else(|| {
            let (name, node) = (&self.name, &node.name);
            usage!("DRBD's resource {name} has no host {node}")
        })
    }

    /// Pairs each volume of the config with DRBD's disk on this host. The two sets must be equal,
    /// because DRBD starts and stops a resource as a whole.
    pub fn pair(&self, config: &Config, node: &Node) -> Result<Vec<(String, Disk)>, Failure> {
        let disks = &self.host(node)?.disks;
        let pair = |volume: &repl_cluster::config::Volume| {
            let store = inspect(&node.store_path(volume)).ok()?;
            let is_store = |disk: &&Disk| inspect(&disk.path).is_ok_and(|d| d.is_same(&store));
            Some((volume.name.clone(), disks.iter().find(is_store)?.clone()))
        };
        let pairs: Option<Vec<_>> = config.volumes.iter().map(pair).collect();
        let pairs = pairs.filter(|pairs| pairs.len() == disks.len());
        let (file, name) = (config.file.display(), &self.name);
        pairs.ok_or_else(|| {
            usage!(
                "the stores in {file} are not the disks of DRBD's resource {name}: write the \
                 config with replctl init --from-drbd {name}"
            )
        })
    }
}

fn children<'a, 'x>(
    parent: Element<'a, 'x>,
    tag: &'static str,
) -> impl Iterator<Item = Element<'a, 'x>> {
    parent
        .children()
        .filter(move |child| child.has_tag_name(tag))
}

fn address(host: Element<'_, '_>) -> Option<SocketAddr> {
    let address = children(host, "address").next()?;
    let ip: IpAddr = address.text()?.trim().parse().ok()?;
    Some(SocketAddr::new(
        ip,
        address.attribute("port")?.parse().ok()?,
    ))
}

/// Returns the addresses that DRBD uses for a host. In DRBD 9, a connection overrides the host's.
fn addresses(root: Element<'_, '_>, host: Element<'_, '_>) -> Vec<SocketAddr> {
    let name = host.attribute("name");
    let mut found: Vec<SocketAddr> = Vec::new();
    for connection in children(root, "connection").filter(|_| name.is_some()) {
        let path = children(connection, "path").next().unwrap_or(connection);
        let own = children(path, "host").find(|end| end.attribute("name") == name);
        let own = own.and_then(address);
        found.extend(own.filter(|own| found.iter().all(|other| other.ip() != own.ip())));
    }
    if found.is_empty() {
        found.extend(address(host));
    }
    found
}

fn host(root: Element<'_, '_>, element: Element<'_, '_>) -> Result<Host, String> {
    let name = element.attribute("name");
    let label = name.unwrap_or("a floating host");
    let mut disks = Vec::new();
    for volume in children(element, "volume") {
        let path = children(volume, "disk").find_map(|disk| disk.text());
        let Some(path) = path.map(str::trim).filter(|path| path.starts_with('/')) else {
            continue;
        };
        if path
            .strip_prefix("/dev/drbd")
            .is_some_and(|minor| minor.parse::<u32>().is_ok())
        {
            return Err(format!("it is stacked on {path}; {COPY_INSTEAD}"));
        }
        let disk = || {
            let minor = children(volume, "device").next()?.attribute("minor")?;
            Some(Disk {
                number: volume.attribute("vnr")?.parse().ok()?,
                minor: minor.parse().ok()?,
                path: path.into(),
            })
        };
        disks.push(disk().ok_or_else(|| format!("{path} on {label} has no device"))?);
    }
    disks.sort_by_key(|disk| disk.number);
    if label.contains(' ') && name.is_some() {
        return Err(format!(
            "its section `on {label}` names several hosts; keep one name in each section"
        ));
    }
    let addresses = addresses(root, element);
    if addresses.is_empty() {
        return Err(format!("{label} has no IP address"));
    }
    Ok(Host {
        name: name.map(str::to_owned),
        addresses,
        disks,
    })
}
