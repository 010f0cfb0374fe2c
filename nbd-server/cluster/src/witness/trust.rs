//! The TLS settings of one cluster. Only that cluster's authorities can vouch for its nodes.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{DistinguishedName, RootCertStore, ServerConfig};
use serde::{Deserialize, Serialize};

use crate::tls::files::fingerprint_of;
use crate::tls::identity::{Identity, provider};
use crate::tls::names::Named;

/// The most authorities of one cluster. It has two while its secret is replaced.
const AUTHORITIES_MAX: usize = 4;

/// An authority, and the server certificate that it has issued to the witness. Both are PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    pub authority: String,
    pub certificate: String,
}

/// Parses the certificates of a PEM text.
fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<_, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    all.map_err(|error| format!("a certificate of the enrolment is damaged: {error}"))
}

#[derive(Debug)]
pub struct Trust(Vec<Authority>);

#[derive(Debug)]
struct Authority {
    /// The name with which a dialling node announces this authority.
    subject: DistinguishedName,
    public_key: Vec<u8>,
    fingerprint: String,
    /// Presents the certificate that this authority has issued.
    server: Arc<ServerConfig>,
}

impl Trust {
    /// Checks that each authority has issued a certificate for the enrolment's key. So a cluster
    /// cannot claim the authority of another one, whose certificate is public.
    pub(crate) fn new(node: &str, key: &str, credentials: &[Credential]) -> Result<Self, String> {
        if !(1..=AUTHORITIES_MAX).contains(&credentials.len()) {
            return Err(format!(
                "an enrolment needs 1 to {AUTHORITIES_MAX} authorities"
            ));
        }
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_| "the witness's key is damaged, or has a password")?;
        let (mut roots, mut issued) = (RootCertStore::empty(), Vec::new());
        for credential in credentials {
            let Ok([authority]) = <[_; 1]>::try_from(certificates(&credential.authority)?) else {
                return Err("each credential of an enrolment needs one authority".to_owned());
            };
            let chain = certificates(&credential.certificate)?;
            check_chain(&authority, &chain, node)?;
            issued.push((fingerprint_of(&authority).unwrap_or_default(), chain));
            roots.add(authority).map_err(unusable)?;
        }
        let (provider, roots) = (Arc::new(provider()), Arc::new(roots));
        let nodes =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let nodes = nodes.build().map_err(unusable)?;
        let mut authorities = Vec::new();
        let anchors = roots.roots.iter().zip(roots.subjects());
        for ((anchor, subject), (fingerprint, chain)) in anchors.zip(issued) {
            let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(&[&TLS13])
                .map_err(unusable)?
                .with_client_cert_verifier(Arc::clone(&nodes))
                .with_single_cert(chain, key.clone_key())
                .map_err(unusable)?;
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            authorities.push(Authority {
                subject,
                public_key: anchor.subject_public_key_info.to_vec(),
                fingerprint,
                server: Arc::new(server),
            });
        }
        Ok(Self(authorities))
    }

    /// Returns the TLS settings for a node that announces these authorities.
    pub fn server_for(&self, announced: &[DistinguishedName]) -> Option<Arc<ServerConfig>> {
        let mut newest_first = self.0.iter().rev();
        let authority = newest_first.find(|own| announced.iter().any(|a| own.is_named(a)))?;
        Some(Arc::clone(&authority.server))
    }

    /// Returns the fingerprints that `replctl certs` prints too, the oldest first.
    pub fn fingerprints(&self) -> Vec<String> {
        self.0.iter().map(|a| a.fingerprint.clone()).collect()
    }

    fn has_key_of(&self, other: &Authority) -> bool {
        self.0.iter().any(|own| own.public_key == other.public_key)
    }

    pub fn shares_an_authority(&self, other: &Self) -> bool {
        other.0.iter().any(|authority| self.has_key_of(authority))
    }

    pub fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|authority| self.has_key_of(authority))
    }

    /// Whether a node's announcement could select either of the two.
    pub fn shares_a_subject(&self, other: &Self) -> bool {
        let is_shared = |own: &Authority| other.0.iter().any(|a| own.is_named(&a.subject));
        self.0.iter().any(is_shared)
    }
}

impl Authority {
    fn is_named(&self, subject: &DistinguishedName) -> bool {
        self.subject.as_ref() == subject.as_ref()
    }
}

fn unusable(error: impl std::fmt::Display) -> String {
    format!("the witness's certificate or key cannot be used: {error}")
}

fn check_chain(
    authority: &CertificateDer<'static>,
    chain: &[CertificateDer<'static>],
    node: &str,
) -> Result<(), String> {
    let (own, intermediates) = chain
        .split_first()
        .ok_or("the witness has no certificate")?;
    if Named::of(own).is_some_and(|named| named.server_and_client.1) {
        return Err(format!(
            "the certificate of {node} would let it connect to data nodes: issue one with only \
             extendedKeyUsage = serverAuth, for example with `replctl certs nodes`"
        ));
    }
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone()).map_err(unusable)?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider().into());
    // The data nodes check the dates. This host may start before its clock is set.
    let parsed = x509_parser::parse_x509_certificate(own)
        .map_err(unusable)?
        .1;
    let seconds = u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or(0);
    let issued = UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
    let verifier = verifier.build().map_err(unusable)?;
    let name = Identity::name_of(node);
    let verified = verifier.verify_server_cert(own, intermediates, &name, &[], issued);
    verified.map(drop).map_err(unusable)
}
