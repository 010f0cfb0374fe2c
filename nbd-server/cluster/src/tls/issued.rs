//! The certificates that a witness with `repld` keeps in place of the secret, in the secret's file.
//!
//! They prove only that node's name, so its host can neither pose as another node nor read the data.

use std::time::{Duration, UNIX_EPOCH};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use super::authority::{Authority, Validity, derived_key};
use super::names::Named;
use super::secret::Secret;
use crate::config::{Config, Node, NodeRole, decode};

/// A certificate is valid from 1970 until then. `certs roll` replaces it.
const LIFETIME: Duration = Duration::from_secs(500 * 365 * 24 * 3600);

const HEADING: &str =
    "# The certificates of a witness. They have private keys: keep them secret.\n";
const TABLE: &str = "[[issued]]";
const DAMAGED: &str =
    "the witness's certificate is damaged: use the unchanged output of `replctl certs witness`";

/// Whether `node` is a witness with `repld` and a host of its own, which must not have the secret.
pub fn replaces_secret(config: &Config, node: &Node) -> bool {
    let shares_host = |other: &Node| other.role == NodeRole::Data && other.host() == node.host();
    node.role == NodeRole::Witness
        && !node.runs_repl_witness()
        && node.network_address().is_some()
        && !config.nodes.iter().any(shares_host)
}

/// One certificate with its key and its authority, each in PEM form.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    authority: String,
    certificate: String,
    key: String,
}

#[derive(Serialize, Deserialize)]
struct File {
    issued: Vec<Issued>,
}

impl Issued {
    /// Issues a certificate for `node` from the authority of `secret`. Every call returns the same one.
    ///
    /// # Errors
    /// Fails only if a crypto library rejects the fixed parameters.
    pub fn new(secret: &Secret, node: &str) -> Result<Self, String> {
        let issue = || {
            let authority = Authority::of(secret)?;
            let key = derived_key(secret, &format!("replicator witness 1 {node}"))?;
            let validity = Validity {
                from: UNIX_EPOCH,
                to: UNIX_EPOCH + LIFETIME,
            };
            Ok(Self {
                certificate: authority.node(node, &[], &[], &key, validity)?.pem(),
                authority: authority.pem().to_owned(),
                key: key.serialize_pem(),
            })
        };
        issue().map_err(|error: rcgen::Error| format!("cannot create a certificate: {error}"))
    }

    /// Whether both come from the same secret.
    pub fn has_authority_of(&self, other: &Self) -> bool {
        self.authority.lines().eq(other.authority.lines())
    }

    /// Returns the text of a file. `all` has the newest last.
    pub fn text(all: &[Self]) -> String {
        let issued = all.to_vec();
        HEADING.to_owned() + &toml::to_string(&File { issued }).expect("all fields are strings")
    }

    /// Whether a file is meant to have certificates, and no secret.
    pub fn is_in(bytes: &[u8]) -> bool {
        decode(bytes).is_ok_and(|text| text.contains(TABLE) || text.contains(HEADING.trim_end()))
    }

    /// Parses a file of `node`. The result is not empty.
    ///
    /// # Errors
    /// Names the fault, and quotes no key.
    pub fn parse(bytes: &[u8], node: &str) -> Result<Vec<Self>, String> {
        let file = decode(bytes)
            .ok()
            .and_then(|text| toml::from_str::<File>(&text).ok());
        let all = file.map(|file| file.issued).filter(|all| !all.is_empty());
        let all = all.ok_or(DAMAGED)?;
        for issued in &all {
            let (_, own) = issued.load(&data_path::tls::provider())?;
            if !Named::of(&own.cert[0]).is_some_and(|named| named.is_node(node)) {
                return Err(format!("that certificate is not for {node}"));
            }
        }
        Ok(all)
    }

    /// Returns the authority, and the certificate with its key.
    pub(super) fn load(
        &self,
        provider: &CryptoProvider,
    ) -> Result<(CertificateDer<'static>, CertifiedKey), String> {
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).ok();
        let load = || {
            let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).ok()?;
            let own = CertifiedKey::from_der(vec![der(&self.certificate)?], key, provider).ok()?;
            Some((der(&self.authority)?, own))
        };
        Ok(load().ok_or(DAMAGED)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_opens_only_whole_and_for_its_node_and_has_no_secret() {
        let secret = Secret::generate().unwrap();
        let all = [Issued::new(&secret, "w").unwrap()];
        let text = Issued::text(&all);
        assert!(Issued::new(&secret, "w").unwrap() == all[0]);
        assert!(Issued::new(&secret, "x").unwrap().key != all[0].key);
        assert!(!text.contains(&secret.text()) && !Issued::is_in(secret.text().as_bytes()));
        for saved in [
            text.clone(),
            format!("\u{feff}{}", text.replace('\n', "\r\n")),
        ] {
            let read = Issued::parse(saved.as_bytes(), "w").ok().unwrap();
            assert!(Issued::is_in(saved.as_bytes()) && read[0].has_authority_of(&all[0]));
        }
        assert!(Issued::parse(text.as_bytes(), "a").is_err());
        let cut = &text.as_bytes()[..text.len() - 50];
        assert_eq!(Issued::parse(cut, "w").err().as_deref(), Some(DAMAGED));
    }
}
