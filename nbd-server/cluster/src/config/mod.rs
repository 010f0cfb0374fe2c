//! Parses the TOML config file into a validated [`Config`]. Each error is one line that includes
//! the remedy.
//!
//! Every node has the same file. The settings that must be equal on all nodes go into
//! [`Config::digest`], which peers compare when they connect.

pub(crate) mod addresses;
mod adjust;
pub mod backup;
pub mod compare;
pub mod edits;
mod error;
mod fencing;
pub mod history;
mod installed;
pub mod keys;
pub mod limits;
mod metrics;
mod notify;
mod parse;
pub mod programs;
mod replica;
mod scrub;
pub(crate) mod section;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod text;
mod tls;
pub mod undo;
mod web;

use crate::manager::config::provider::Provider;
use crate::manager::config::service::ServiceConfig;

pub use crate::manager::config::failover::{Failover, Service};
pub use adjust::Adjustment;
pub use data_path::host::size;
pub use error::{ConfigError, Refusal};
pub use fencing::{FencePeer, Watchdog};
pub use installed::configs_beside;
pub use metrics::{MetricsListen, TokenHash};
pub use notify::Notify;
pub use scrub::Scrub;
pub use table::is_name;
pub use text::Character;
pub use text::{NotText, decode};
pub use tls::{Tls, TlsFiles};
pub use web::{Web, WebControl, WebRead, WebService};

use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use replicator::wire::numbers::NodeList;

/// The file that the programs read unless `--config` names another.
pub const DEFAULT_FILE: &str = "/etc/replicator/pbx.toml";
/// The block size. Every configured size is a multiple of it.
pub const BLOCK_BYTES: u64 = 4096;
/// The minimum size of the journal.
pub const JOURNAL_BYTES_MIN: u64 = 16 << 20;
/// The minimum of `memory`, the buffer memory of the data path.
pub const MEMORY_BYTES_MIN: u64 = 64 << 20;
/// The default of `memory`.
pub const MEMORY_BYTES_DEFAULT: u64 = 256 << 20;
/// The maximum size of a volume or the journal.
pub const VOLUME_BYTES_MAX: u64 = 1 << 50;
/// The default of `lease_ms`.
pub const LEASE_MS_DEFAULT: u32 = 1000;
/// The valid values of `lease_ms`.
pub const LEASE_MS_RANGE: RangeInclusive<u32> = 200..=60_000;
/// The default of `disk_timeout_ms`. Linux allows a disk the same time for one command.
pub(crate) const DISK_TIMEOUT_MS_DEFAULT: u32 = 30_000;
/// The valid values of `disk_timeout_ms`.
pub const DISK_TIMEOUT_MS_RANGE: RangeInclusive<u32> = 200..=3_600_000;
/// The default of `drop_after_ms`.
pub const DROP_AFTER_MS_DEFAULT: u32 = 3000;
/// The valid values of `drop_after_ms`, apart from 0, which means never.
pub const DROP_AFTER_MS_RANGE: RangeInclusive<u32> = 500..=3_600_000;
/// The valid values of `disconnect_clients_after_ms`.
pub const DISCONNECT_CLIENTS_AFTER_MS_RANGE: RangeInclusive<u32> = 0..=3_600_000;
/// The maximum length of a resource, node or volume name.
pub const NAME_BYTES_MAX: usize = 63;
/// The maximum number of data nodes.
pub const DATA_NODES_MAX: usize = 5;
/// The maximum number of witnesses.
pub const WITNESSES_MAX: usize = 3;
/// The maximum number of volumes.
pub const VOLUMES_MAX: usize = 16;
/// The maximum length of a Unix socket's path, without the terminating NUL.
pub const SOCKET_PATH_BYTES_MAX: usize = 107;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// A validated config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The file that the config was read from.
    pub file: PathBuf,
    /// The resource's name.
    pub resource: String,
    /// The nodes, sorted by name. A node's position here is its index everywhere. After a reload,
    /// [`Config::adjusted`] preserves the indexes instead of the sort order.
    pub nodes: Vec<Node>,
    /// The volumes in the file, sorted by name. A node is created with these; afterwards its
    /// superblock is the authority on which volumes exist.
    pub volumes: Vec<Volume>,
    /// The `[journal]` table.
    pub journal: Journal,
    /// The `[policy]` table: time-outs and the behaviour during faults.
    pub policy: Policy,
    /// The key `continue_alone` of `[policy]`.
    pub continues_alone: bool,
    /// The `[scrub]` table: periodic verification.
    pub scrub: Scrub,
    /// The `[fencing]` table: the handler that powers off a lost peer.
    pub fence_peer: Option<FencePeer>,
    /// The `[watchdog]` table: the device that resets the host.
    pub watchdog: Option<Watchdog>,
    /// The `[notify]` table: the program that runs when a node's health changes.
    pub notify: Option<Notify>,
    /// The `[failover]` table: the service that runs on the Primary without a cluster manager.
    pub failover: Option<Failover>,
    /// The `[service]` table, which implies `failover`.
    pub service: Option<ServiceConfig>,
    /// The `provider` of `[failover]`.
    pub failover_provider: Option<Provider>,
    /// The `[web]` table: the web page that shows and controls the cluster.
    pub web: Option<Web>,
    /// The `[tls]` table.
    pub tls: Tls,
}

/// One node of the resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// The resource's name.
    pub resource: String,
    /// The replication address, to which peers connect. For a witness that the config names by host
    /// name, it is `[::]` with the port.
    pub address: SocketAddr,
    /// The directory for the metadata, and for a journal and stores that are files.
    pub data_dir: PathBuf,
    /// The directory for the Unix sockets.
    pub run_dir: PathBuf,
    /// The TCP address for NBD, in addition to the Unix socket.
    pub nbd_listen: Option<SocketAddr>,
    /// Whether the node is a data node or a witness.
    pub role: NodeRole,
    /// The node's metrics endpoint. `None` without a `[metrics]` table.
    pub metrics_listen: Option<MetricsListen>,
    /// The address on which the node serves the page of [`Config::web`].
    pub web_listen: Option<SocketAddr>,
    /// Whether a reload removed the node from the file. The entry stays so that indexes do not
    /// shift.
    pub gone: bool,
    pub daemon: Daemon,
    /// The host name of a witness, if the config has one in place of an IP address.
    pub host_name: Option<String>,
    pub spare_addresses: Vec<SocketAddr>,
    pub journal_device: Option<PathBuf>,
    pub undo: undo::Settings,
    pub backup: Option<backup::Backup>,
    /// One path per volume, in the order of [`Config::volumes`], with `%n` replaced.
    pub stores: Vec<StorePath>,
}

/// The program that runs a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Daemon {
    Repld,
    ReplWitness,
}

/// The path of a volume's store on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorePath {
    pub(crate) volume: String,
    pub path: PathBuf,
}

/// The role that a node is created with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum NodeRole {
    /// The node stores data and votes.
    Data,
    /// The node votes but stores no data.
    Witness,
}

/// One volume of the resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// The volume's name, which is also its NBD export name.
    pub name: String,
    /// The volume's size, a multiple of 4 KiB.
    pub size_bytes: u64,
    /// The `store` setting, with `%n` not yet replaced.
    pub store: Option<String>,
    /// Whether writes from clients are refused.
    pub read_only: bool,
    /// Whether several clients may write at the same time.
    pub multi_writer: bool,
    /// The line of the `size` key, for errors found after parsing.
    pub size_line: usize,
}

/// The settings of `[journal]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Journal {
    /// The journal's size, a multiple of 4 KiB.
    pub size_bytes: u64,
    /// The `device` setting, with `%n` not yet replaced.
    pub device: Option<String>,
    /// The line of the `size` key, for errors found after parsing.
    pub size_line: usize,
}

/// The settings of `[policy]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// The behaviour of a Primary that has lost its majority.
    pub on_no_quorum: OnNoQuorum,
    /// The condition for acknowledging a write.
    pub ack: Ack,
    /// How long a Primary may serve after it last heard from a majority.
    pub lease_ms: u32,
    /// How long a disk may leave a request unanswered before it counts as failed. This also limits
    /// how long a Primary's clients wait for the disk before the Primary stops serving.
    pub disk_timeout_ms: u32,
    /// How long a member may make no progress before it is dropped, provided that the others can
    /// continue without it. 0 never drops a member.
    pub drop_after_ms: u32,
    /// How long a Primary keeps its client connections after its lease has expired. 0 keeps them
    /// indefinitely.
    pub disconnect_clients_after_ms: u32,
    /// The behaviour of a node that has no space to stage a resync.
    pub resync_without_room: WithoutRoom,
    /// The buffer memory of the data path.
    pub memory_bytes: u64,
}

/// The behaviour of a Primary that has lost its majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OnNoQuorum {
    /// I/O waits.
    SuspendIo,
    /// I/O fails.
    IoError,
}

/// The behaviour of a node that has no space to stage a resync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WithoutRoom {
    /// The node keeps its older, consistent data and waits for space.
    Wait,
    /// The resync writes directly to the stores. The node is Inconsistent until the resync
    /// finishes.
    InPlace,
}

/// The condition for acknowledging a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Ack {
    /// The write is durable on a majority of the members.
    Majority,
    /// The write is durable on a majority and on every connected member that is keeping up.
    All,
}

impl Config {
    /// Reads and validates a config file.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        Self::from_bytes(file, &Self::read(file)?)
    }

    /// Decodes a config file. Returns `None` if [`decode`] refuses it.
    #[must_use]
    pub fn text(bytes: &[u8]) -> Option<String> {
        text::decode(bytes).ok()
    }

    /// Reads a config file without checking its contents.
    pub fn read(file: &Path) -> Result<Vec<u8>, ConfigError> {
        let read_error = |source| ConfigError::Read {
            file: file.to_owned(),
            source,
            others: match file.parent() == Path::new(DEFAULT_FILE).parent() {
                true => configs_beside(file),
                false => Vec::new(),
            },
        };
        let mut bytes = Vec::with_capacity(8 << 10);
        File::open(file)
            .and_then(|f| f.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(read_error)?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(ConfigError::TooLarge {
                file: file.to_owned(),
            });
        }
        Ok(bytes)
    }

    /// Decodes and validates the bytes of a config file. Errors name `file`.
    pub fn from_bytes(file: &Path, bytes: &[u8]) -> Result<Self, ConfigError> {
        let text = text::decode(bytes).map_err(|cause| ConfigError::Refused {
            file: file.to_owned(),
            line: 1,
            refusal: Box::new(Refusal::NotText(cause)),
        })?;
        Self::parse(file, &text)
    }

    /// Parses and validates the text of a config. Errors name `file`.
    pub fn parse(file: &Path, text: &str) -> Result<Self, ConfigError> {
        parse::parse(file, text).map_err(|refused| ConfigError::Refused {
            file: file.to_owned(),
            line: refused.line,
            refusal: refused.refusal,
        })
    }

    /// Returns the node with this name, and its index.
    pub fn node(&self, name: &str) -> Result<(usize, &Node), ConfigError> {
        self.nodes
            .iter()
            .enumerate()
            .find(|(_, node)| node.name == name)
            .ok_or_else(|| {
                let names: Vec<_> = self.nodes.iter().map(|node| node.name.as_str()).collect();
                ConfigError::NoSuchNode {
                    file: self.file.clone(),
                    name: name.to_owned(),
                    known: names.join(", "),
                }
            })
    }

    /// Like [`Config::node`], for the node that a program runs as, or operates on its own host.
    pub fn local_node(&self, name: &str) -> Result<(usize, &Node), ConfigError> {
        match self.node(name)? {
            (_, node) if node.runs_repl_witness() => Err(ConfigError::RunsReplWitness {
                name: name.to_owned(),
            }),
            found => Ok(found),
        }
    }

    /// Returns the nodes that store data, including those that a reload has removed.
    pub fn data_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.role == NodeRole::Data)
    }

    /// Returns the node that `repl-witness` runs. A config has at most one.
    pub fn repl_witness(&self) -> Option<&Node> {
        self.nodes
            .iter()
            .find(|node| node.runs_repl_witness() && !node.gone)
    }

    /// Whether the volume is configured as read-only. Returns `false` for a volume that is not in
    /// the file.
    pub fn is_read_only(&self, volume: &str) -> bool {
        let mut volumes = self.volumes.iter();
        volumes.any(|v| v.name == volume && v.read_only)
    }

    /// Whether the config lets several clients write to the volume at the same time.
    pub fn is_multi_writer(&self, volume: &str) -> bool {
        let mut volumes = self.volumes.iter();
        volumes.any(|v| v.name == volume && v.multi_writer)
    }

    /// Refuses a store that is smaller than its volume.
    ///
    /// # Errors
    /// A refusal that names the line of the volume's size.
    pub fn check_store(
        &self,
        volume: &Volume,
        path: &Path,
        device_bytes: u64,
    ) -> Result<(), ConfigError> {
        let what = format!("volume {:?}", volume.name);
        self.check_device(
            what,
            volume.size_bytes,
            volume.size_line,
            path,
            device_bytes,
        )
    }

    /// Refuses a device or file that is smaller than the journal.
    ///
    /// # Errors
    /// A refusal that names the line of the journal's size.
    pub fn check_journal(&self, path: &Path, device_bytes: u64) -> Result<(), ConfigError> {
        let journal = &self.journal;
        let what = "the journal".to_owned();
        self.check_device(
            what,
            journal.size_bytes,
            journal.size_line,
            path,
            device_bytes,
        )
    }

    fn check_device(
        &self,
        what: String,
        bytes: u64,
        line: usize,
        path: &Path,
        device_bytes: u64,
    ) -> Result<(), ConfigError> {
        if bytes <= device_bytes {
            return Ok(());
        }
        let path = path.display().to_string();
        let refusal = Box::new(Refusal::LargerThanDevice {
            what,
            bytes,
            path,
            device_bytes,
        });
        Err(ConfigError::Refused {
            file: self.file.clone(),
            line,
            refusal,
        })
    }

    /// Returns a hash of the settings that must be equal on all nodes: the resource name, and each
    /// node's name, role and address.
    ///
    /// Spare addresses, paths and the order in the file are not included. Volumes are not included either, because
    /// they can change while a node is offline, and the replicated state decides which exist. The
    /// hash detects mistakes; it is no defence against an attacker.
    pub fn digest(&self) -> [u8; 16] {
        let mut hash = Fnv128::new();
        hash.text("config-2");
        hash.text(&self.resource);
        let mut nodes: Vec<_> = self.nodes.iter().filter(|node| !node.gone).collect();
        nodes.sort_by_key(|node| &node.name);
        hash.number(nodes.len() as u64);
        for node in nodes {
            hash.text(&node.name);
            hash.text(match node.role {
                NodeRole::Data => "data",
                NodeRole::Witness if node.runs_repl_witness() => limits::WITNESS_PROGRAM,
                NodeRole::Witness => "witness",
            });
            hash.text(&node.endpoint());
        }
        hash.state.to_le_bytes()
    }

    /// Returns the node list that is sent to peers, so that a peer with a different config can
    /// translate node numbers.
    pub fn node_list(&self) -> NodeList {
        let nodes = self.nodes.iter().map(|node| {
            let name = if node.gone { "" } else { node.name.as_str() };
            (name, node.role == NodeRole::Witness)
        });
        NodeList::new(nodes)
    }

    /// Returns the NBD URI of a volume on the node's Unix socket.
    pub fn nbd_uri(&self, node: &Node, volume: &Volume) -> String {
        format!(
            "nbd+unix:///{}?socket={}",
            volume.name,
            uri_escape(node.nbd_socket().as_os_str().as_encoded_bytes())
        )
    }
}

impl Policy {
    /// The longest round trip between two nodes that time-outs allow for. The manual allows a third
    /// of the lease, and the rest is a margin. A Primary that depends on a witness keeps its lease
    /// through a lost connection if it reconnects within half of the lease. That takes five round
    /// trips.
    pub fn round_trip_max(&self) -> std::time::Duration {
        std::time::Duration::from_millis((self.lease_ms / 2).into())
    }
}

impl Volume {
    /// Creates a volume with default settings, whether or not the file lists it.
    pub fn named(name: &str, size_bytes: u64) -> Self {
        Self {
            name: name.to_owned(),
            size_bytes,
            size_line: 0,
            store: None,
            read_only: false,
            multi_writer: false,
        }
    }
}

impl Node {
    /// Returns the node's address as scp and rsync take it. A node's name need not resolve.
    #[must_use]
    pub fn copy_target(&self) -> String {
        match self.host() {
            ip if ip.contains(':') => format!("[{ip}]"),
            host => host,
        }
    }

    /// Whether the node is a witness that `repl-witness` runs. Such a node never dials, has no
    /// config file, and has no directories or sockets that other programs could use.
    pub fn runs_repl_witness(&self) -> bool {
        self.daemon == Daemon::ReplWitness
    }

    /// Returns the name of the node's daemon.
    pub(crate) fn program(&self) -> &'static str {
        match self.daemon {
            Daemon::Repld => "repld",
            Daemon::ReplWitness => limits::WITNESS_PROGRAM,
        }
    }

    /// Returns the replication address as the config has it: with an IP address or a host name.
    pub fn endpoint(&self) -> String {
        match &self.host_name {
            Some(name) => format!("{name}:{}", self.address.port()),
            None => self.address.to_string(),
        }
    }

    /// Returns that IP address or host name.
    pub fn host(&self) -> String {
        let ip = || self.address.ip().to_canonical().to_string();
        self.host_name.clone().unwrap_or_else(ip)
    }

    /// Returns the TCP address of the metrics, if they have one.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        match self.metrics_listen.as_ref()? {
            MetricsListen::Tcp(address) | MetricsListen::Tls(address, _) => Some(*address),
            MetricsListen::Unix(_) => None,
        }
    }

    /// Returns the path of the admin socket, to which `replctl` connects.
    pub fn admin_socket(&self) -> PathBuf {
        self.run_dir.join("admin.sock")
    }

    /// Returns the path of a link to the `run_dir` that `repld` was started with. A changed
    /// `run_dir` applies only after a restart, so it can differ from the config.
    pub fn run_link(&self) -> PathBuf {
        self.data_dir.join("run_dir")
    }

    /// Returns the address at which other nodes and browsers reach this node's page. Returns `None`
    /// if there is no page, or if the other nodes cannot reach it because it listens on loopback.
    /// A witness with a host name has no such address either.
    pub fn web_address(&self) -> Option<SocketAddr> {
        let listen = self.web_listen.filter(|_| self.host_name.is_none())?;
        let host = self.address.ip();
        let is_reached = listen.ip().is_unspecified() || host.to_canonical().is_loopback();
        let ip = if listen.ip().is_unspecified() {
            host
        } else {
            listen.ip()
        };
        is_reached.then(|| SocketAddr::new(ip, listen.port()))
    }

    /// Whether the page uses HTTPS, which it does on any address except loopback.
    pub fn web_is_encrypted(&self) -> bool {
        self.web_listen
            .is_some_and(|listen| !listen.ip().to_canonical().is_loopback())
    }

    /// Returns the path of the file that records when verifications ended, and the last result.
    pub fn verify_file(&self) -> PathBuf {
        self.data_dir.join("verify.json")
    }

    /// Returns the path of the node's event history ([`crate::node::history`]).
    pub fn events_file(&self) -> PathBuf {
        self.data_dir.join("events")
    }

    /// Returns the path of the Unix socket for NBD clients.
    pub fn nbd_socket(&self) -> PathBuf {
        self.run_dir.join("nbd.sock")
    }

    /// Returns the path of the metadata file, which holds the superblock.
    pub fn meta_path(&self) -> PathBuf {
        self.data_dir.join("meta")
    }

    /// Returns the path of the file with the checksums of the stores' blocks.
    pub fn sums_path(&self) -> PathBuf {
        self.data_dir.join("sums")
    }

    /// Returns the path of the stage, which holds the data of a resync until it is complete.
    pub fn stage_path(&self) -> PathBuf {
        self.data_dir.join("stage")
    }

    /// Returns the path of the file that is locked while a process uses `data_dir`.
    pub fn lock_path(&self) -> PathBuf {
        self.data_dir.join("lock")
    }

    /// Returns the path of the journal's file or device.
    pub fn journal_path(&self) -> PathBuf {
        self.journal_device
            .clone()
            .unwrap_or_else(|| self.data_dir.join("journal"))
    }

    /// Returns the path of the file or device that stores a volume.
    pub fn store_path(&self, volume: &Volume) -> PathBuf {
        self.store_of(&volume.name)
    }

    /// Like [`Node::store_path`], for a volume that the config may lack.
    pub fn store_of(&self, volume: &str) -> PathBuf {
        match self.stores.iter().find(|store| store.volume == volume) {
            Some(store) => store.path.clone(),
            None => self.data_dir.join(format!("{volume}.img")),
        }
    }
}

/// Percent-encodes a path or a name for a URI.
pub(crate) fn uri_escape(bytes: &[u8]) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'/')
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    percent_encode(bytes, RESERVED).to_string()
}

/// A 128-bit FNV-1a hash. Each string is hashed with its length as a prefix.
struct Fnv128 {
    state: u128,
}

impl Fnv128 {
    fn new() -> Self {
        Self {
            state: 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d,
        }
    }

    fn bytes(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.state ^= u128::from(byte);
            self.state = self
                .state
                .wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b);
        }
    }

    fn number(&mut self, number: u64) {
        self.bytes(&number.to_le_bytes());
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        self.bytes(text.as_bytes());
    }
}
