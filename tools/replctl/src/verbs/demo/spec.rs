//! Describes a small cluster, and generates its config file.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::error::ClusterError;

/// The paths of `repld` and `replctl`.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The path of the daemon.
    pub repld: PathBuf,
    /// The path of the command-line tool.
    pub replctl: PathBuf,
}

impl Programs {
    /// Returns the programs in `dir`, or an error if one is missing.
    pub fn in_dir(dir: &Path) -> Result<Self, ClusterError> {
        let programs = Self {
            repld: dir.join("repld"),
            replctl: dir.join("replctl"),
        };
        for path in [&programs.repld, &programs.replctl] {
            if !path.is_file() {
                return Err(ClusterError::NoProgram { path: path.clone() });
            }
        }
        Ok(programs)
    }
}

/// The nodes, volumes and settings of a cluster.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The nodes' names.
    pub nodes: Vec<String>,
    /// The names of the nodes that are witnesses.
    pub witnesses: Vec<String>,
    /// The name and size in bytes of each volume.
    pub volumes: Vec<(String, u64)>,
    /// The size of each node's journal in bytes.
    pub journal_bytes: u64,
    /// The value of `policy.on_no_quorum`, or `None` for the default.
    pub on_no_quorum: Option<String>,
    /// The value of `policy.ack`, or `None` for the default.
    pub ack: Option<String>,
    /// The value of `policy.disk_timeout_ms`, or `None` for the default.
    pub disk_timeout_ms: Option<u32>,
    /// Additional lines for the `[policy]` table.
    pub policy: String,
    /// Additional text for the end of the config file.
    pub more: String,
    /// The network of each node, in the order of `nodes`. If empty, all nodes use loopback.
    pub hosts: Vec<Host>,
}

/// A separate network environment for one node.
#[derive(Clone, Debug)]
pub struct Host {
    /// The node's address in that network.
    pub address: Ipv4Addr,
    /// The command prefix that executes a program in that network. It must `exec` the program, so
    /// that the PID stays the same.
    pub enter: Vec<String>,
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            nodes: ["pbx-a", "pbx-b", "pbx-c"].map(String::from).to_vec(),
            witnesses: Vec::new(),
            volumes: vec![("db".into(), 64 << 20), ("recordings".into(), 256 << 20)],
            journal_bytes: 256 << 20,
            on_no_quorum: None,
            ack: None,
            // All nodes share one disk with other programs. If it is slow, no other node has a
            // faster disk to take over with.
            disk_timeout_ms: Some(30_000),
            policy: String::new(),
            more: String::new(),
            hosts: Vec::new(),
        }
    }
}

/// The address and directories of one node.
pub(super) struct Place<'a> {
    pub(super) name: &'a str,
    pub(super) address: SocketAddr,
    pub(super) data_dir: &'a Path,
    pub(super) run_dir: &'a Path,
}

impl Spec {
    /// Returns the text of the config file.
    pub(super) fn config_text<'a>(&self, nodes: impl Iterator<Item = Place<'a>>) -> String {
        let mut text = String::from("resource = \"pbx\"\n");
        for node in nodes {
            let _ = write!(
                text,
                "\n[[node]]\nname = \"{}\"\naddress = \"{}\"\ndata_dir = \"{}\"\nrun_dir = \"{}\"\n",
                node.name,
                node.address,
                node.data_dir.display(),
                node.run_dir.display()
            );
            if self.witnesses.iter().any(|witness| witness == node.name) {
                text.push_str("role = \"witness\"\n");
            }
        }
        for (name, bytes) in &self.volumes {
            let _ = write!(text, "\n[[volume]]\nname = \"{name}\"\nsize = {bytes}\n");
        }
        if !self.hosts.is_empty() {
            text.push_str("\n[tls]\ninsecure = true\n");
        }
        let _ = write!(text, "\n[journal]\nsize = {}\n", self.journal_bytes);
        let known =
            self.on_no_quorum.is_some() || self.ack.is_some() || self.disk_timeout_ms.is_some();
        if known || !self.policy.is_empty() {
            text.push_str("\n[policy]\n");
            text.push_str(&self.policy);
            if let Some(ms) = self.disk_timeout_ms {
                let _ = writeln!(text, "disk_timeout_ms = {ms}");
            }
            if let Some(policy) = &self.on_no_quorum {
                let _ = writeln!(text, "on_no_quorum = \"{policy}\"");
            }
            if let Some(ack) = &self.ack {
                let _ = writeln!(text, "ack = \"{ack}\"");
            }
        }
        text.push_str(&self.more);
        text
    }
}
