//! The `[tls]` table: encryption of TCP connections. This module only resolves paths;
//! [`crate::tls::identity`] reads the files.

use std::net::IpAddr;
use std::path::PathBuf;

use super::table::{Result, Table, expanded};
use super::{Config, Node, Refusal, keys};

/// The settings of `[tls]`. Paths are kept as written, with `%n` not yet replaced.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tls {
    /// Whether unencrypted connections are accepted on any address.
    pub insecure: bool,
    /// The file with the resource's secret. `None` means the default file next to the config.
    pub secret: Option<String>,
    /// The file with the trusted certificate authorities.
    pub ca: Option<String>,
    /// The file with the node's certificate.
    pub cert: Option<String>,
    /// The file with the node's private key.
    pub key: Option<String>,
}

/// The paths of one node's operator-provided certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The trusted certificate authorities.
    pub ca: PathBuf,
    /// The node's certificate.
    pub cert: PathBuf,
    /// The node's private key.
    pub key: PathBuf,
}

pub(super) fn tls(root: &Table<'_>) -> Result<Tls> {
    let Some(table) = root.section("tls", "a table [tls]")? else {
        return Ok(Tls::default());
    };
    table.reject_unknown_keys(&keys::TLS)?;
    let ca = table.opt_expandable("ca", "ca = \"/etc/replicator/tls/ca.pem\"")?;
    let cert = table.opt_expandable("cert", "cert = \"/etc/replicator/tls/%n.pem\"")?;
    let key = table.opt_expandable("key", "key = \"/etc/replicator/tls/%n-key.pem\"")?;
    let given = [("ca", &ca), ("cert", &cert), ("key", &key)];
    let missing = given.iter().find(|(_, value)| value.is_none());
    if let Some((missing, _)) = missing
        && given.iter().any(|(_, value)| value.is_some())
    {
        return table.refuse(&table.span, Refusal::TlsIncomplete { missing });
    }
    let secret = table.opt_expandable("secret", "secret = \"/etc/replicator/pbx.secret\"")?;
    let insecure = table.opt_bool("insecure", "insecure = true or insecure = false")?;
    Ok(Tls {
        insecure: insecure.unwrap_or(false),
        secret,
        ca,
        cert,
        key,
    })
}

impl Tls {
    /// Returns the paths of the node's operator-provided certificates, if the config sets them.
    pub fn files(&self, node: &str) -> Option<TlsFiles> {
        Some(TlsFiles {
            ca: path(self.ca.as_deref(), node)?,
            cert: path(self.cert.as_deref(), node)?,
            key: path(self.key.as_deref(), node)?,
        })
    }
}

fn path(text: Option<&str>, node: &str) -> Option<PathBuf> {
    Some(PathBuf::from(expanded(text?, node)?))
}

impl Config {
    /// Returns the path of the resource's secret on a node: the `secret` setting, or else the file
    /// next to the config. The file need not exist.
    pub fn secret_file(&self, node: &str) -> PathBuf {
        let beside = || self.file.with_extension("secret");
        path(self.tls.secret.as_deref(), node).unwrap_or_else(beside)
    }

    /// Whether an unencrypted connection is allowed at or to `address`. `encrypts` is whether this
    /// node has an [`Identity`](crate::tls::identity::Identity).
    pub fn accepts_clear(&self, address: IpAddr, encrypts: bool) -> bool {
        self.tls.insecure || !encrypts && address.to_canonical().is_loopback()
    }
}

impl Node {
    /// Returns the node's first replication or NBD address that is not loopback.
    pub fn network_address(&self) -> Option<std::net::SocketAddr> {
        self.addresses()
            .chain(self.nbd_listen)
            .find(|address| !address.ip().to_canonical().is_loopback())
    }
}
