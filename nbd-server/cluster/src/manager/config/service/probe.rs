//! The `probe` key of `[service]`.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::address::unicast;
use crate::config::{Node, NodeRole};

const SIP_PORT: u16 = 5060;

/// A test of the running service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Probe {
    /// A SIP server answers OPTIONS over UDP.
    Sip(SocketAddr),
    /// A TCP port accepts a connection.
    Tcp(SocketAddr),
    /// A shell command exits with 0.
    Command(String),
}

/// Parses a probe, and refuses one whose port is that of a spare address. On a standby `repld` would
/// get that port first, and the server would lack it after a failover.
pub(super) fn beside(text: &str, nodes: &[Node]) -> Result<Probe, String> {
    let probe = text.parse()?;
    if let Probe::Sip(server) | Probe::Tcp(server) = probe {
        let mut hosts = nodes.iter().filter(|node| node.role == NodeRole::Data);
        let has_port = |node: &&Node| {
            node.spare_addresses()
                .iter()
                .any(|a| a.port() == server.port())
        };
        if let Some(Node { name, .. }) = hosts.find(has_port) {
            return Err(format!(
                "has the same port as spare_addresses of {name}; use another port there, such as 7789"
            ));
        }
    }
    Ok(probe)
}

impl FromStr for Probe {
    /// The end of a sentence about the text.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let with_port = |text: &str| text.parse().ok().filter(|at: &SocketAddr| at.port() != 0);
        let probe = match text.split_once(':') {
            Some(("sip", at)) => {
                let bare = at.strip_prefix('[').and_then(|at| at.strip_suffix(']'));
                let usual = unicast(bare.unwrap_or(at)).map(|ip| SocketAddr::new(ip, SIP_PORT));
                with_port(at).or(usual).map(Self::Sip)
            }
            Some(("tcp", at)) => with_port(at).map(Self::Tcp),
            Some(("command", line)) if !line.trim().is_empty() && !line.contains('\0') => {
                Some(Self::Command(line.trim().to_owned()))
            }
            _ => None,
        };
        let forms = "\"sip:IP\", \"sip:IP:PORT\", \"tcp:IP:PORT\" or \"command:SHELL LINE\"";
        probe.ok_or_else(|| format!("is not a probe; use {forms}"))
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sip(at) => write!(f, "sip:{at}"),
            Self::Tcp(at) => write!(f, "tcp:{at}"),
            Self::Command(line) => write!(f, "command:{line}"),
        }
    }
}
