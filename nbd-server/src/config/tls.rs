//! `[tls]`: what encrypts connections over TCP. Files are only named here; [`crate::tls::identity`] reads them.

use std::net::IpAddr;
use std::path::PathBuf;

use super::keys;
use super::table::{Result, Table, expanded};
use super::{Config, Node, Refusal};

/// Transport security.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tls {
    /// Plain TCP is wanted, also on a network.
    pub insecure: bool,
    /// The file with the resource's secret, if it is not beside the config, `%n` and all.
    pub secret: Option<String>,
    /// The authority's certificate, `%n` and all.
    pub ca: Option<String>,
    /// The node's certificate, `%n` and all.
    pub cert: Option<String>,
    /// The node's key, `%n` and all.
    pub key: Option<String>,
}

/// Certificates of one's own, as one node has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the authorities.
    pub ca: PathBuf,
    /// The node's certificate.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

pub(super) fn tls(root: &Table<'_>) -> Result<Tls> {
    let Some(table) = root.section("tls", "a table [tls]")? else {
        return Ok(Tls::default());
    };
    table.only(&keys::TLS)?;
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
    /// The certificates of one's own, where there are any.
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
    /// Where a node has the resource's secret, if there is one: beside the config, or where `[tls]` says.
    pub fn secret_file(&self, node: &str) -> PathBuf {
        let beside = || self.file.with_extension("secret");
        path(self.tls.secret.as_deref(), node).unwrap_or_else(beside)
    }

    /// Whether a connection in clear text is accepted at an address, or made to one. `encrypts` says whether this node has an
    /// [`Identity`](crate::tls::identity::Identity).
    pub fn accepts_clear(&self, address: IpAddr, encrypts: bool) -> bool {
        self.tls.insecure || !encrypts && address.to_canonical().is_loopback()
    }
}

impl Node {
    /// The first address of this node that others than its own host reach.
    pub fn network_address(&self) -> Option<std::net::SocketAddr> {
        let addresses = [Some(self.address), self.nbd_listen].into_iter().flatten();
        addresses
            .into_iter()
            .find(|address| !address.ip().to_canonical().is_loopback())
    }
}
