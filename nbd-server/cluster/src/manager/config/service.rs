//! The optional `[service]` table: the mounts, directories, addresses and units that
//! `replctl auto-failover` sets up on the Primary.

mod address;
mod carry;
mod counter;
mod networks;
mod probe;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use toml::Spanned;
use toml::de::DeValue;

use super::failover::is_unit;
use crate::config::table::{Located, Result, Table};
use crate::config::{Node, NodeRole, Refusal, Volume, keys, limits};
pub use address::VirtualAddress;
pub use carry::{has_host_identity, is_host_identity};
pub use counter::Counter;
pub use networks::Network;
pub use probe::Probe;

/// The longest name of a network interface, as the kernel limits it.
const INTERFACE_BYTES_MAX: usize = 15;
/// A name with another suffix, such as `php8.2-fpm`, is a service.
const UNIT_TYPES: [&str; 6] = ["service", "socket", "target", "timer", "path", "mount"];
/// The host needs these paths while it is a Secondary, so no mount may cover them.
const HOST_PATHS: [&str; 6] = [
    "/dev",
    "/proc",
    "/sys",
    "/run/systemd",
    "/etc/systemd/system",
    "/usr/sbin",
];

/// The settings of `[service]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceConfig {
    /// The addresses that move with the service.
    pub addresses: Vec<VirtualAddress>,
    /// The interface for all addresses. Without it, each address goes to the interface that is in
    /// its network.
    pub interface: Option<String>,
    /// Whether the units' traffic leaves from those addresses, instead of the host's own.
    pub sends_from_address: bool,
    /// The file systems, in the order of the file. There is at least one.
    pub mounts: Vec<VolumeMount>,
    /// The symbolic links through which the service reaches its directories.
    pub links: Vec<PathBuf>,
    /// The paths that the audit accepts outside the volumes.
    pub local: Vec<PathBuf>,
    /// The paths whose contents follow the service through the first volume.
    pub carry: Vec<PathBuf>,
    /// The paths that are compared between the hosts, even if the service is not seen to use them.
    pub compare: Vec<PathBuf>,
    /// The full names of the units, in the order in which they start.
    pub units: Vec<String>,
    /// The units that calls need even while the probe passes.
    pub essential: Vec<String>,
    /// The program that counts the calls.
    pub calls: Option<Counter>,
    /// Whether FreeSWITCH stores its calls, and continues them after a failover.
    pub recovers_calls: bool,
    /// The test that shows whether the service works.
    pub probe: Option<Probe>,
    /// An address in the phones' network that answers ping.
    pub gateway: Option<IpAddr>,
    /// Such an address for each other network that has one.
    pub other_gateways: Vec<IpAddr>,
    /// How long a move to a host with more networks waits for the calls. `None` sets no limit.
    pub network_move_wait: Option<Duration>,
    /// The data node that gets the service when the choice is free.
    pub prefer: Option<String>,
    /// The program for an address that a provider routes.
    pub provider: Option<super::provider::Provider>,
}

impl ServiceConfig {
    /// Whether the service is down without this unit, whatever the probe shows.
    #[must_use]
    pub fn is_essential(&self, unit: &str) -> bool {
        self.probe.is_none() || self.essential.iter().any(|name| name == unit)
    }

    /// Returns the paths that are on a volume or carried, or of which each host may have its own copy.
    pub(crate) fn uncompared_paths(&self) -> impl Iterator<Item = &PathBuf> {
        let roots = self
            .mounts
            .iter()
            .flat_map(|mount| mount.directories.iter().chain([&mount.point]));
        roots
            .chain(&self.links)
            .chain(&self.local)
            .chain(&self.carry)
    }

    /// Returns a checksum of the mounts and directories, and of whether there is a provider. A host
    /// with another one would run the service on other files, or without its address.
    #[must_use]
    pub fn storage_digest(&self) -> u32 {
        let places = self.mounts.iter().flat_map(|mount| {
            let paths = mount.directories.iter().chain([&mount.point]);
            paths.map(|path| format!("{} {}", mount.volume, path.display()))
        });
        let mut places = Vec::from_iter(places);
        places.sort();
        places.extend(self.provider.as_ref().map(|_| "provider".to_owned()));
        crc32fast::hash(places.join("\n").as_bytes())
    }

    /// Returns a checksum of the probe, whose command may contain a password.
    #[must_use]
    pub fn probe_digest(&self) -> u32 {
        crc32fast::hash(&serde_json::to_vec(&self.probe).unwrap_or_default())
    }
}

/// A volume's file system, and the directories that live on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMount {
    /// The volume's name.
    pub volume: String,
    /// The mount point.
    pub point: PathBuf,
    /// The paths at which the service expects the directories.
    pub directories: Vec<PathBuf>,
}

impl crate::config::Config {
    /// Whether the service of `auto-failover` may use a volume. Only `[service]` names its volumes.
    #[must_use]
    pub fn service_may_use(&self, volume: &str) -> bool {
        match &self.service {
            Some(service) => service.mounts.iter().any(|mount| mount.volume == volume),
            None => self.failover.is_some(),
        }
    }
}

impl VolumeMount {
    /// Returns the place of `directory` on the mounted volume.
    #[must_use]
    pub fn source_of(&self, directory: &Path) -> PathBuf {
        self.point
            .join(directory.strip_prefix("/").unwrap_or(directory))
    }
}

/// Returns a unit's name with its type, as `systemctl` completes it.
#[must_use]
pub fn full_unit_name(name: &str) -> String {
    match name.rsplit_once('.') {
        Some((_, kind)) if UNIT_TYPES.contains(&kind) => name.to_owned(),
        _ => format!("{name}.service"),
    }
}

pub(crate) fn service(
    root: &Table<'_>,
    file: &Path,
    nodes: &[Node],
    volumes: &[Volume],
) -> Result<Option<ServiceConfig>> {
    let Some(table) = root.section("service", "a table [service]")? else {
        return Ok(None);
    };
    table.reject_unknown_keys(&keys::SERVICE)?;
    let addresses = table.addresses(nodes)?;
    let interface = table.parsed("interface", "interface = \"eth1\"", |name| {
        let is_plain = |b: u8| b.is_ascii_graphic() && !b"/:".contains(&b);
        if (1..=INTERFACE_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
            return Ok(name.to_owned());
        }
        Err("is not the name of an interface; ip link lists them".to_owned())
    })?;
    let gateway = table.parsed("gateway", "gateway = \"192.0.2.1\"", |text| {
        gateway(text, &addresses, nodes)
    })?;
    let prefer = table.parsed("prefer", "prefer = \"pbx-a\"", |name| {
        let hosts = nodes.iter().filter(|node| node.role == NodeRole::Data);
        let names: Vec<_> = hosts.map(|node| node.name.as_str()).collect();
        if names.contains(&name) {
            return Ok(name.to_owned());
        }
        Err(format!(
            "is not a data node; use one of {}",
            names.join(", ")
        ))
    })?;
    let mut places = Places::new(file, nodes);
    let mounts = table.mounts(volumes, &mut places)?;
    let local = table.absolute_paths("local", "local = [\"/var/lib/monitoring\"]")?;
    let mut carry = Vec::new();
    for text in table.list("carry", table.get("carry"), "carry = [\"/etc/odbc.ini\"]")? {
        carry.extend(table.checked("carry", &text, |text| places.carried(text, &carry, &local))?);
    }
    let units = table.units()?;
    let mut declared = ServiceConfig {
        addresses,
        interface,
        sends_from_address: table
            .opt_bool("send_from_address", "send_from_address = true")?
            .unwrap_or(false),
        mounts,
        links: table.absolute_paths("links", "links = [\"/var/spool/asterisk\"]")?,
        local,
        carry,
        compare: table.absolute_paths("compare", "compare = [\"/etc/hosts\"]")?,
        calls: table.parsed("calls", "calls = \"asterisk\"", str::parse)?,
        recovers_calls: table.recovers_calls(&units)?,
        essential: table.essential(&units)?,
        units,
        probe: table.parsed("probe", "probe = \"sip:192.0.2.10\"", |text| {
            probe::beside(text, nodes)
        })?,
        gateway,
        other_gateways: Vec::new(),
        network_move_wait: table.network_move_wait()?,
        prefer,
        provider: table.provider(nodes)?,
    };
    table.add_other_gateways(&mut declared, nodes)?;
    Ok(Some(declared))
}

fn gateway(text: &str, addresses: &[VirtualAddress], nodes: &[Node]) -> Checked<IpAddr> {
    let ip = address::unicast(text).ok_or("is not an IP address such as \"192.0.2.1\"")?;
    let own = addresses.iter().map(|address| address.ip);
    let hosts = nodes.iter().filter(|node| node.role == NodeRole::Data);
    if own
        .chain(hosts.flat_map(Node::addresses).map(|own| own.ip()))
        .any(|own| own == ip)
    {
        return Err("belongs to this cluster; name a router or switch".to_owned());
    }
    Ok(ip)
}

/// The problem with a value and its remedy, as the end of a sentence about that value.
type Checked<T> = std::result::Result<T, String>;

impl<'t> Table<'t> {
    fn addresses(&self, nodes: &[Node]) -> Result<Vec<VirtualAddress>> {
        let mut addresses: Vec<VirtualAddress> = Vec::new();
        for text in self.list(
            "address",
            self.get("address"),
            "address = \"192.0.2.10/24\"",
        )? {
            let address = self.checked("address", &text, |text| {
                let address: VirtualAddress = text.parse()?;
                // The address is removed from every host that does not serve.
                if let Some(node) = nodes.iter().find(|node| node.has_ip(address.ip)) {
                    return Err(format!(
                        "belongs to {}; choose an unused address, or correct that [[node]]",
                        node.name
                    ));
                }
                once(addresses.iter().any(|other| other.ip == address.ip))?;
                Ok(address)
            })?;
            addresses.push(address);
        }
        Ok(addresses)
    }

    fn add_other_gateways(&self, declared: &mut ServiceConfig, nodes: &[Node]) -> Result<()> {
        const KEY: &str = "other_gateways";
        for text in self.list(KEY, self.get(KEY), "other_gateways = [\"198.51.100.1\"]")? {
            let ip = self.checked(KEY, &text, |text| {
                declared.check_other_gateway(gateway(text, &declared.addresses, nodes)?)
            })?;
            declared.other_gateways.push(ip);
        }
        Ok(())
    }

    fn network_move_wait(&self) -> Result<Option<Duration>> {
        const KEY: &str = "network_move_wait_ms";
        let example = "network_move_wait_ms = 600000";
        let wait = self.milliseconds(KEY, example, &limits::NETWORK_MOVE_WAIT)?;
        Ok(self.get(KEY).map(|_| wait))
    }

    fn absolute_paths(&self, key: &'static str, example: &'static str) -> Result<Vec<PathBuf>> {
        let texts = self.list(key, self.get(key), example)?;
        texts
            .iter()
            .map(|text| self.checked(key, text, plain_path))
            .collect()
    }

    fn units(&self) -> Result<Vec<String>> {
        const EXAMPLE: &str = "units = [\"mariadb\", \"asterisk\"]";
        let mut units = Vec::new();
        for text in self.list("units", self.get("units"), EXAMPLE)? {
            let unit = self.checked("units", &text, |name| {
                let unit = full_unit_name(name);
                if !is_unit(&unit) || unit.contains("@.") {
                    return Err(format!("is not the name of one unit; expected {EXAMPLE}"));
                }
                if unit.starts_with("repld@") || unit.starts_with("replicator-failover@") {
                    return Err("has to run on every host; remove it from the list".to_owned());
                }
                once(units.contains(&unit)).map(|()| unit)
            })?;
            units.push(unit);
        }
        Ok(units)
    }

    fn recovers_calls(&self, units: &[String]) -> Result<bool> {
        const KEY: &str = "recover_calls";
        let is_on = self.opt_bool(KEY, "recover_calls = true")? == Some(true);
        match self.get(KEY) {
            Some(value) if is_on && servers::recovering_unit(units).is_none() => {
                let text = Located {
                    value: "true",
                    span: value.span(),
                };
                self.checked(KEY, &text, |_| {
                    let able = servers::all().filter(|profile| profile.can_recover_calls());
                    let names = able
                        .flat_map(|profile| profile.units)
                        .map(|unit| unit.stem());
                    let names = Vec::from_iter(names).join(" or ");
                    Err(format!("needs {names} in units; remove the key"))
                })
            }
            _ => Ok(is_on),
        }
    }

    fn essential(&self, units: &[String]) -> Result<Vec<String>> {
        const KEY: &str = "essential";
        let listed = |name: &str| {
            let unit = Some(full_unit_name(name)).filter(|unit| units.contains(unit));
            unit.ok_or("is not in units; add it there too".to_owned())
        };
        let names = self.list(KEY, self.get(KEY), "essential = [\"rtpengine\"]")?;
        names
            .iter()
            .map(|name| self.checked(KEY, name, listed))
            .collect()
    }

    fn mounts(&self, volumes: &[Volume], places: &mut Places) -> Result<Vec<VolumeMount>> {
        const EXAMPLE: &str = "mount = { data = \"/srv/pbx\" }";
        let Some(value) = self.get("mount") else {
            return self.missing("mount", EXAMPLE);
        };
        let Some(entries) = entries(value) else {
            return self.wrong_type("mount", value, EXAMPLE);
        };
        let mut mounts = Vec::new();
        for (name, point) in entries {
            let point = self.string("mount", point, EXAMPLE)?;
            mounts.push(VolumeMount {
                volume: self.checked("mount", &name, |name| writable(name, volumes))?,
                point: self.checked("mount", &point, |path| places.take(path))?,
                directories: Vec::new(),
            });
        }
        if mounts.is_empty() {
            return self.missing("mount", EXAMPLE);
        }
        self.directories(&mut mounts, places)?;
        Ok(mounts)
    }

    /// Reads a list of directories for the first mount, or a table with a list for each volume.
    fn directories(&self, mounts: &mut [VolumeMount], places: &mut Places) -> Result<()> {
        const KEY: &str = "directories";
        let mut read = |value| -> Result<Vec<PathBuf>> {
            let paths = self.list(KEY, value, "directories = [\"/etc/asterisk\"]")?;
            let take = |path| self.checked(KEY, path, |path| places.take(path));
            paths.iter().map(take).collect()
        };
        let Some(entries) = self.get(KEY).and_then(entries) else {
            mounts[0].directories = read(self.get(KEY))?;
            return Ok(());
        };
        for (name, value) in entries {
            let mount = self.checked(KEY, &name, |name| {
                let mount = mounts.iter_mut().find(|mount| mount.volume == name);
                mount.ok_or("is not mounted; add that volume to mount".to_owned())
            })?;
            mount.directories = read(Some(value))?;
        }
        Ok(())
    }

    pub(crate) fn parsed<T>(
        &self,
        key: &'static str,
        example: &'static str,
        parse: impl FnOnce(&str) -> Checked<T>,
    ) -> Result<Option<T>> {
        let text = self.opt_text(key, example)?;
        text.map(|text| self.checked(key, &text, parse)).transpose()
    }

    fn checked<T>(
        &self,
        key: &str,
        text: &Located<&str>,
        parse: impl FnOnce(&str) -> Checked<T>,
    ) -> Result<T> {
        parse(text.value.trim()).or_else(|problem| {
            let found: String = text.value.chars().take(200).collect();
            let refusal = Refusal::Service(format!("{key}: {found:?} {problem}"));
            self.refuse(&text.span, refusal)
        })
    }
}

/// Returns the keys and values of a table in the order of the file, or `None` for another type.
fn entries<'t>(
    value: &'t Spanned<DeValue<'t>>,
) -> Option<Vec<(Located<&'t str>, &'t Spanned<DeValue<'t>>)>> {
    let mut entries = Vec::new();
    for (key, entry) in value.get_ref().as_table()? {
        let (value, span) = (key.get_ref().as_ref(), key.span());
        entries.push((Located { value, span }, entry));
    }
    entries.sort_by_key(|(key, _)| key.span.start);
    Some(entries)
}

fn plain_path(text: &str) -> Checked<PathBuf> {
    let path: PathBuf = Path::new(text).components().collect();
    let climbs = path.components().any(|part| part == Component::ParentDir);
    if !path.is_absolute() || climbs || text.contains(char::is_control) {
        return Err("is not a plain absolute path such as \"/srv/pbx\"".to_owned());
    }
    Ok(path)
}

fn once(is_repeated: bool) -> Checked<()> {
    if is_repeated {
        return Err("is listed twice; remove one".to_owned());
    }
    Ok(())
}

fn writable(name: &str, volumes: &[Volume]) -> Checked<String> {
    match volumes.iter().find(|volume| volume.name == name) {
        Some(volume) if volume.read_only => {
            Err("is read-only; remove read_only from that [[volume]]".to_owned())
        }
        Some(_) => Ok(name.to_owned()),
        None => {
            let names: Vec<_> = volumes.iter().map(|v| v.name.as_str()).collect();
            Err(format!("is not a volume; use one of {}", names.join(", ")))
        }
    }
}

/// Keeps mount points and directories from covering each other, or the node's own files.
struct Places {
    needed: Vec<PathBuf>,
    taken: Vec<PathBuf>,
}

impl Places {
    fn new(file: &Path, nodes: &[Node]) -> Self {
        let mut needed = vec![file.to_owned()];
        needed.extend(HOST_PATHS.map(PathBuf::from));
        for node in nodes.iter().filter(|node| node.role == NodeRole::Data) {
            needed.extend([node.data_dir.clone(), node.run_dir.clone()]);
            needed.extend(node.journal_device.clone());
            needed.extend(node.stores.iter().map(|store| store.path.clone()));
        }
        let taken = Vec::new();
        Self { needed, taken }
    }

    fn take(&mut self, text: &str) -> Checked<PathBuf> {
        let path = plain_path(text)?;
        if let Some(needed) = self.needed.iter().find(|needed| needed.starts_with(&path)) {
            return Err(format!(
                "would hide {}, which each host needs for itself; name a directory that only the \
                 service uses",
                needed.display()
            ));
        }
        once(self.taken.contains(&path))?;
        let overlaps = |other: &&PathBuf| other.starts_with(&path) || path.starts_with(other);
        if let Some(other) = self.taken.iter().find(overlaps) {
            return Err(format!(
                "overlaps {}; no mount point or directory may be inside another",
                other.display()
            ));
        }
        self.taken.push(path.clone());
        Ok(path)
    }
}
