//! Turns the arguments of `init` into a config text. The config parser validates names and sizes.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use repl_base::Failure;
use repl_cluster::config::limits::UNDO_BYTES_MIN;
use repl_cluster::config::{BLOCK_BYTES, JOURNAL_BYTES_MIN, size};
use repl_cluster::host::net::split_name;

use super::host::{Host, is_link_local};
use super::{InitArgs, RESOURCE, memory};

/// The default replication port.
pub(super) const PORT: u16 = 7789;
/// The distance from the replication port to the NBD port. It gives the default port NBD's own,
/// 10809, and gives resources with different replication ports different NBD ports.
const NBD_PORT_OFFSET: u16 = 10809 - PORT;
/// The default journal size. Smaller volumes get a smaller journal.
const JOURNAL_BYTES: u64 = 1 << 30;

/// The values of a config file that is not written yet.
#[derive(Debug)]
pub(super) struct Plan {
    resource: String,
    nodes: Vec<Node>,
    volumes: Vec<(String, Storage)>,
    journal: Storage,
    undo_bytes: Option<u64>,
    pub(super) memory_bytes: Option<u64>,
    data_dir: String,
    run_dir: String,
    me: String,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) name: String,
    /// The address. With a host name, only its port counts.
    pub(super) address: SocketAddr,
    pub(super) spare_addresses: Vec<SocketAddr>,
    pub(super) host_name: Option<String>,
    pub(super) kind: Kind,
}

impl Node {
    fn endpoint(&self) -> String {
        match &self.host_name {
            Some(name) => format!("{name}:{}", self.address.port()),
            None => self.address.to_string(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Data,
    /// A witness that runs `repld`.
    Witness,
    ReplWitness,
}

/// The size of a volume or journal, and its block device if it does not use a file.
#[derive(Debug)]
pub(super) struct Storage {
    pub(super) bytes: u64,
    pub(super) device: Option<String>,
}

impl Plan {
    pub(super) fn new(args: &InitArgs, host: &Host) -> Result<Self, Failure> {
        let nodes = args.node.iter().map(|text| node(text));
        let nodes = nodes.collect::<Result<_, _>>()?;
        let volumes = args.volume.iter().map(|text| volume(text));
        Self::with(args, host, nodes, volumes.collect::<Result<_, _>>()?)
    }

    /// Completes these nodes and volumes with the witnesses and the settings of `args`.
    pub(super) fn with(
        args: &InitArgs,
        host: &Host,
        mut nodes: Vec<Node>,
        volumes: Vec<(String, Storage)>,
    ) -> Result<Self, Failure> {
        let resource = args.resource.as_deref().unwrap_or(RESOURCE);
        let witnesses = args.witness.iter().map(|text| (text, Kind::Witness));
        let repl_witness = args
            .repl_witness
            .iter()
            .map(|text| (text, Kind::ReplWitness));
        for (text, kind) in witnesses.chain(repl_witness) {
            nodes.push(Node {
                kind,
                ..witness(text)?
            });
        }
        if nodes.len() < 2 || volumes.is_empty() {
            return Err(missing_arguments(resource, args, host));
        }
        check_addresses(&nodes)?;
        let Node { name: me, kind, .. } = this_node(&nodes, host)?.clone();
        let all: u64 = volumes
            .iter()
            .map(|(_, storage)| storage.bytes)
            .fold(0, u64::saturating_add);
        let journal = match &args.journal {
            Some(text) => storage("--journal", text)?,
            None => Storage {
                bytes: all.clamp(JOURNAL_BYTES_MIN, JOURNAL_BYTES),
                device: None,
            },
        };
        let undo = args.undo.as_deref().filter(|text| *text != "none");
        let undo_bytes = undo
            .map(size::parse)
            .transpose()
            .or_else(|why| usage(format!("--undo: {why}")))?;
        if undo_bytes.is_some_and(|bytes| bytes < UNDO_BYTES_MIN) {
            return usage(format!(
                "--undo: give at least {}, or none",
                size::format(UNDO_BYTES_MIN)
            ));
        }
        let on_one_host = on_one_host(&nodes);
        Ok(Self {
            resource: resource.to_owned(),
            data_dir: args.data_dir_text(on_one_host),
            run_dir: args.dir_text(args.run_dir.as_deref(), "/run/replicator", on_one_host),
            nodes,
            volumes,
            journal,
            undo_bytes,
            memory_bytes: memory::choose(args, host, kind == Kind::Data)?,
            me,
        })
    }

    /// Returns the name of this host's node.
    pub(super) fn me(&self) -> &str {
        &self.me
    }

    /// Returns whether all nodes are on this host, as in a trial setup.
    pub(super) fn on_one_host(&self) -> bool {
        on_one_host(&self.nodes)
    }

    /// Returns the text of the config file.
    pub(super) fn text(&self) -> String {
        let mut text = format!(
            "# Resource {}. Keep this file identical on every host.\n# Run replctl check after a \
             change.{}\nresource = {}\n",
            self.resource,
            if self.on_one_host() {
                ""
            } else {
                " Connections are encrypted with the secret in this directory; see replctl certs."
            },
            toml(&self.resource)
        );
        if let Some(bytes) = self.memory_bytes {
            text += &format!("default_memory = {}\n", toml(&size::format(bytes)));
        }
        for node in &self.nodes {
            text += &format!(
                "\n[[node]]\nname     = {}\naddress  = {}\n",
                toml(&node.name),
                toml(&node.endpoint())
            );
            if !node.spare_addresses.is_empty() {
                let all = Vec::from_iter(node.spare_addresses.iter().map(|a| toml(&a.to_string())));
                text += &format!("spare_addresses = [{}]\n", all.join(", "));
            }
            text += &match node.kind {
                Kind::ReplWitness => "daemon   = \"repl-witness\"\n".to_owned(),
                _ => format!(
                    "data_dir = {}\nrun_dir  = {}\n",
                    toml(&self.data_dir),
                    toml(&self.run_dir)
                ),
            };
            if node.kind != Kind::Data {
                text += "role     = \"witness\"                 # votes, but stores no data\n";
            } else if !self.on_one_host() {
                // On loopback there is no TLS, so every local user could reach the volumes.
                text += &format!(
                    "nbd_listen = {}     # for devices that follow the Primary here\n",
                    toml(&nbd_address(node.address).to_string())
                );
            }
        }
        let storage = |storage: &Storage, key: &str| {
            let device = storage.device.as_ref();
            let device = device.map(|device| format!("{key} = {}\n", toml(device)));
            format!(
                "size = {}\n{}",
                toml(&size::format(storage.bytes)),
                device.unwrap_or_default()
            )
        };
        for (name, volume) in &self.volumes {
            text += &format!(
                "\n[[volume]]\nname = {}\n{}",
                toml(name),
                storage(volume, "store")
            );
        }
        text += &format!("\n[journal]\n{}", storage(&self.journal, "device"));
        if let Some(bytes) = self.undo_bytes {
            text += &format!(
                "\n[undo]\nsize = {}\nkeep = \"14d\"\n",
                toml(&size::format(bytes))
            );
        }
        text
    }
}

/// Returns the `nbd_listen` of a node with this replication address.
pub(super) fn nbd_address(mut address: SocketAddr) -> SocketAddr {
    let above = address.port().checked_add(NBD_PORT_OFFSET);
    address.set_port(above.unwrap_or_else(|| address.port() - NBD_PORT_OFFSET));
    address
}

/// Quotes a string for TOML. JSON's escape sequences are also valid in TOML.
fn toml(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn on_one_host(nodes: &[Node]) -> bool {
    // A witness with a host name may be anywhere.
    let mut placed = nodes.iter().filter(|node| node.host_name.is_none());
    placed.all(|node| node.address.ip().is_loopback())
}

fn usage<T>(text: String) -> Result<T, Failure> {
    Err(Failure::Usage(text))
}

/// Returns an error that names the missing argument, with a full command line to fill in.
fn missing_arguments(resource: &str, args: &InitArgs, host: &Host) -> Failure {
    let witnesses = args.witness.len() + usize::from(args.repl_witness.is_some());
    let lacks = match args.node.len() + witnesses {
        0 => "no hosts are given",
        1 => "replication needs at least two hosts",
        _ => "no volume is given",
    };
    let address = host
        .addresses
        .first()
        .map_or("ADDRESS".to_owned(), IpAddr::to_string);
    let mut nodes = args.node.clone();
    if nodes.is_empty() {
        nodes.push(format!("{}={address}", host.name));
    }
    while nodes.len() + witnesses < 3 {
        nodes.push("NAME=ADDRESS".to_owned());
    }
    let complete = InitArgs {
        resource: Some(resource.to_owned()),
        node: nodes,
        volume: match args.volume.as_slice() {
            [] => vec!["data=32GiB".to_owned()],
            some => some.to_vec(),
        },
        ..args.clone()
    };
    usage!("{lacks}; run {}", complete.command())
}

/// Parses `NAME=ADDRESS`, with or without a port. Spare addresses follow after commas.
pub(super) fn node(text: &str) -> Result<Node, Failure> {
    let Some((name, address)) = text.split_once('=') else {
        return match socket_address(text) {
            Ok(_) => usage(format!(
                "{text} has no name; use NAME={text}, where NAME is the output of hostname on \
                 that host"
            )),
            Err(_) => usage(format!(
                "{text} has no address; use {text}=ADDRESS, for example {text}=10.0.0.1"
            )),
        };
    };
    if name.parse::<IpAddr>().is_ok() {
        return usage(format!(
            "{name} is an address, but the name comes first; use {address}={name}"
        ));
    }
    let addresses = address.split(',').map(|one| socket_address(one.trim()));
    let addresses: Result<Vec<_>, _> = addresses.collect();
    let mut addresses = addresses.or_else(|why| usage(format!("{text}: {why}")))?;
    Ok(Node {
        name: name.to_owned(),
        address: addresses.remove(0),
        spare_addresses: addresses,
        host_name: None,
        kind: Kind::Data,
    })
}

/// Like [`node`], but the address may also be a host name.
pub(super) fn witness(text: &str) -> Result<Node, Failure> {
    let named = text.split_once('=').and_then(|(name, address)| {
        let with_port = || split_name(&format!("{address}:{PORT}"));
        let (host_name, port) = split_name(address).or_else(with_port)?;
        name.parse::<IpAddr>().is_err().then(|| Node {
            name: name.to_owned(),
            address: (std::net::Ipv6Addr::UNSPECIFIED, port).into(),
            spare_addresses: Vec::new(),
            host_name: Some(host_name),
            kind: Kind::Witness,
        })
    });
    named.map_or_else(|| node(text), Ok)
}

fn socket_address(text: &str) -> Result<SocketAddr, String> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']'));
    let ip = bare.unwrap_or(text).parse::<IpAddr>();
    let address = text
        .parse()
        .or_else(|_| ip.clone().map(|ip| SocketAddr::new(ip, PORT)));
    let Ok(address) = address else {
        return Err(match text.split_once('/') {
            Some((ip, length)) if ip.parse::<IpAddr>().is_ok() => {
                format!("use {ip}, without /{length}")
            }
            _ => format!(
                "{text:?} is not an IP address; use the form 10.0.0.1, 10.0.0.1:{PORT}, fd00::1 \
                 or [fd00::1]:{PORT} (getent hosts NAME shows the address of a host)"
            ),
        });
    };
    // Without brackets the port would be parsed as part of the IPv6 address.
    if let (None, Ok(IpAddr::V6(_)), Some(ip)) = (bare, ip, text.strip_suffix(&format!(":{PORT}")))
    {
        return Err(format!(
            "use [{ip}]:{PORT} if {PORT} is the port, otherwise [{text}]"
        ));
    }
    if is_link_local(address.ip()) {
        return Err(format!(
            "{} is a link-local address, which is not supported; use another address of that host",
            address.ip()
        ));
    }
    Ok(address)
}

/// Parses `NAME=SIZE` or `NAME=DEVICE`.
pub(super) fn volume(text: &str) -> Result<(String, Storage), Failure> {
    match text.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), storage(text, value)?)),
        None if size::parse(text).is_ok() || text.starts_with('/') => {
            usage(format!("{text} has no name; use data={text}"))
        }
        None => usage(format!(
            "{text} has no size; use {text}=32GiB, or the path of a block device instead of 32GiB"
        )),
    }
}

/// Parses a size or the path of a block device. Error messages begin with `argument`.
fn storage(argument: &str, text: &str) -> Result<Storage, Failure> {
    if !text.starts_with('/') {
        let bytes = size::parse(text).or_else(|why| usage(format!("{argument}: {why}")))?;
        return Ok(Storage {
            bytes,
            device: None,
        });
    }
    let refused = |why: String| failed!("{argument}: {why}");
    let path = Path::new(text);
    match std::fs::metadata(path) {
        Ok(found) if found.file_type().is_block_device() => {}
        Ok(_) => {
            return Err(refused(format!(
                "{text} is not a block device; give a size instead to use a file in data_dir"
            )));
        }
        Err(error) => {
            return Err(refused(format!(
                "{text}: {error}; create the device on every host, or give a size instead to use \
                 a file in data_dir"
            )));
        }
    }
    let bytes = File::open(path)
        .and_then(|mut device| device.seek(SeekFrom::End(0)))
        .map_err(|error| refused(format!("cannot read the size of {text}: {error}")))?;
    Ok(Storage {
        bytes: bytes / BLOCK_BYTES * BLOCK_BYTES,
        device: Some(text.to_owned()),
    })
}

/// Refuses nodes that could not reach each other, or that share a host and would fail together.
fn check_addresses(nodes: &[Node]) -> Result<(), Failure> {
    if on_one_host(nodes) {
        return Ok(());
    }
    for (index, node) in nodes.iter().enumerate() {
        let (name, ip) = (&node.name, node.address.ip());
        if ip.is_loopback() {
            return usage(format!(
                "{name}={ip}: other hosts cannot reach a loopback address; use the network \
                 address of {name}"
            ));
        }
        if let Some(other) = nodes[..index]
            .iter()
            .find(|other| (other.address.ip(), &other.host_name) == (ip, &node.host_name))
        {
            return usage(format!(
                "{} and {name} have the same address, {ip}, and would fail together; give each \
                 node its own host",
                other.name
            ));
        }
    }
    Ok(())
}

/// Returns this host's node. Both the host name, which all programs use, and an address must match.
fn this_node<'n>(nodes: &'n [Node], host: &Host) -> Result<&'n Node, Failure> {
    if on_one_host(nodes) {
        return Ok(&nodes[0]);
    }
    let is_here = |node: &&Node| host.addresses.contains(&node.address.ip());
    let (name, has) = (&host.name, host.list());
    match (
        nodes.iter().find(|node| node.name == *name),
        nodes.iter().find(is_here),
    ) {
        (Some(named), None) if named.host_name.is_some() => Ok(named),
        (Some(named), Some(here)) if named.name == here.name => Ok(named),
        (_, Some(here)) => usage(format!(
            "{}={}: that address belongs to this host, which is named {name}; use {name}={1}, or \
             run hostnamectl hostname {0}",
            here.name,
            here.address.ip()
        )),
        (Some(named), None) => usage(format!(
            "{name}={}: this host does not have that address; the addresses of {name} are {has}",
            named.address.ip()
        )),
        (None, None) => usage(format!(
            "this host, {name}, is not one of the nodes; run this on one of them, or add {name} \
             with one of its addresses: {has}"
        )),
    }
}
