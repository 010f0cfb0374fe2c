//! Who a node is and whom it believes: what connections over TCP are opened with.
//!
//! What it shows is chosen for each connection: the certificate of an authority that the other side believes. So a secret, or certificates of
//! one's own, are replaced one host at a time, while each host believes both.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, cipher_suite};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore,
    ServerConfig, SignatureScheme, SupportedProtocolVersion,
};

use super::authority::{Authority, Validity, new_key};
use super::files::{self, Expiry, FileError};
use super::names::{self, Named, dns_name};
use super::secret::{Secret, SecretError};
use crate::config::{Config, DEFAULT_FILE, Node};
use crate::shell::quoted;

/// By how much the clocks of two hosts may differ: the certificates that a secret makes count from so long ago to so far ahead.
pub const CLOCKS_DIFFER: Duration = Duration::from_secs(28 * 24 * 3600);

/// How a node proves who it is, and whom it believes. Cheap to clone.
#[derive(Clone)]
pub struct Identity(Arc<Inner>);

struct Inner {
    node: String,
    /// What no certificate of this node may say, whoever asks for it.
    others: Vec<String>,
    /// What it can show, in the order of preference; at least one.
    shown: Vec<Shown>,
    /// The key of the certificates that it makes.
    key: KeyPair,
    signing: Arc<dyn SigningKey>,
    clients: Arc<dyn ClientCertVerifier>,
    nodes: Arc<TrustedNodes>,
    provider: Arc<CryptoProvider>,
    expires: Option<Expiry>,
    fingerprints: Vec<String>,
}

/// A way to show who it is, with the authorities of it.
struct Shown {
    authorities: Vec<DistinguishedName>,
    by: By,
}

enum By {
    Secret(Box<Authority>),
    Files(Arc<CertifiedKey>),
}

/// The certificates that the other side presented in a successful handshake.
#[derive(Debug, Clone)]
pub(crate) struct Presented {
    /// Its own certificate, then the intermediate ones.
    pub(crate) chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. Validity is judged as of then, because a connection may outlive
    /// its certificate.
    pub(crate) at: UnixTime,
}

/// Why there is no identity. Its text says what to type.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// A network address, and nothing to encrypt with.
    #[error(
        "{} is missing, so connections to {address} cannot be encrypted: copy it from another host, or run `{replctl} certs new` on the first host (only on a network private to these hosts, set insecure = true under [tls] instead)", file.display()
    )]
    Missing {
        /// The secret's file.
        file: PathBuf,
        /// The address that is not loopback.
        address: SocketAddr,
        /// How the command is called for this config.
        replctl: String,
    },
    /// The secret's file is named, and not there or not readable.
    #[error("{}: cannot read the secret: {source}; `{replctl} certs` shows how to get it", file.display())]
    Read {
        /// The secret's file.
        file: PathBuf,
        /// What the system said.
        source: std::io::Error,
        /// How the command is called for this config.
        replctl: String,
    },
    /// Something else than a secret.
    #[error("{}: {source}", file.display())]
    Secret {
        /// The secret's file.
        file: PathBuf,
        /// What is wrong with it.
        source: SecretError,
    },
    /// Certificates of one's own that can not be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// A certificate of something else.
    #[error(
        "{}: is not a certificate of node {node}: it is for {found}, but needs subjectAltName = DNS:{name} and extendedKeyUsage = serverAuth, clientAuth", file.display()
    )]
    OtherNode {
        /// The file.
        file: PathBuf,
        /// The node.
        node: String,
        /// The name that it has to have.
        name: String,
        /// What it is for.
        found: String,
    },
    /// A certificate that the authority did not sign.
    #[error("{}: is not signed by an authority in {}: set ca to the authority that signed it, and append any intermediate certificates to the certificate file ({source})", file.display(), ca.display())]
    OtherAuthority {
        /// The file with the certificate.
        file: PathBuf,
        /// The file with the authorities.
        ca: PathBuf,
        /// What was found.
        source: rustls::Error,
    },
    /// The libraries refuse what they are given.
    #[error("cannot set up TLS: {0}")]
    Setup(String),
}

pub(super) fn setup(error: impl fmt::Display) -> IdentityError {
    IdentityError::Setup(error.to_string())
}

/// How `replctl` is called for a config.
pub fn replctl(config: &Config) -> String {
    if config.file == std::path::Path::new(DEFAULT_FILE) {
        return "replctl".to_owned();
    }
    let file = quoted(&config.file.display().to_string());
    format!("replctl --config {file}")
}

/// The secrets of a resource, the first in force first; `None` if its file is not there and need not be.
///
/// # Errors
/// What is wrong with the file.
pub fn secrets(config: &Config, node: &Node) -> Result<Option<Vec<Secret>>, IdentityError> {
    let file = config.secret_file(&node.name);
    let missing_is_fine = config.tls.secret.is_none() || config.tls.insecure;
    let bytes = match std::fs::read(&file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && missing_is_fine => {
            return Ok(None);
        }
        Err(source) => {
            let replctl = replctl(config);
            return Err(IdentityError::Read {
                file,
                source,
                replctl,
            });
        }
    };
    let secrets = Secret::parse_file(&bytes);
    secrets
        .map(Some)
        .map_err(|source| IdentityError::Secret { file, source })
}

impl Identity {
    /// Reads what there is: certificates of one's own, secrets, or both. `None`: this resource talks in the clear.
    ///
    /// # Errors
    /// What is missing or wrong, and what to type.
    pub fn load(config: &Config, node: &Node) -> Result<Option<Self>, IdentityError> {
        let provider = Arc::new(provider());
        let mut roots = RootCertStore::empty();
        let mut shown = Vec::new();
        let mut expires = None;
        let mut fingerprints = Vec::new();
        if let Some(paths) = config.tls.files(&node.name) {
            let loaded = files::load(&paths, &provider)?;
            let end_entity = loaded.own.cert.first();
            let named = end_entity.and_then(Named::of).unwrap_or_default();
            if !named.is_node(&node.name) {
                return Err(other_node(paths.cert, &node.name, &named));
            }
            let authorities = add(&mut roots, &loaded.authorities)?;
            signed(&loaded, &roots, &provider).map_err(|source| IdentityError::OtherAuthority {
                file: paths.cert,
                ca: paths.ca,
                source,
            })?;
            expires = loaded.expires;
            let believed = loaded.authorities.iter();
            fingerprints.extend(believed.filter_map(files::fingerprint_of));
            let by = By::Files(loaded.own);
            shown.push(Shown { authorities, by });
        }
        for secret in secrets(config, node)?.unwrap_or_default() {
            let authority = Authority::of(&secret).map_err(setup)?;
            let authorities = add(&mut roots, std::slice::from_ref(authority.certificate()))?;
            fingerprints.push(authority.fingerprint().to_owned());
            let by = By::Secret(Box::new(authority));
            shown.push(Shown { authorities, by });
        }
        if shown.is_empty() {
            return match node.network_address() {
                Some(address) if !config.tls.insecure => Err(IdentityError::Missing {
                    file: config.secret_file(&node.name),
                    address,
                    replctl: replctl(config),
                }),
                _ => Ok(None),
            };
        }
        let key = new_key().map_err(setup)?;
        let der = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let signing = provider.key_provider.load_private_key(der).map_err(setup)?;
        let subjects = roots.subjects();
        let roots = Arc::new(roots);
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let nodes = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider));
        let others = config.nodes.iter().filter(|other| other.name != node.name);
        Ok(Some(Self(Arc::new(Inner {
            node: node.name.clone(),
            others: others.map(|other| dns_name(&other.name)).collect(),
            shown,
            key,
            signing,
            clients: clients.build().map_err(setup)?,
            nodes: Arc::new(TrustedNodes {
                inner: nodes.build().map_err(setup)?,
                subjects,
            }),
            provider,
            expires,
            fingerprints,
        }))))
    }

    /// For one connection of a node that came in at an address: TLS 1.3 only, with a client certificate of the authority.
    ///
    /// # Errors
    /// Never, unless the libraries changed what they take.
    pub fn server(&self, reached_at: Option<IpAddr>) -> Result<Arc<ServerConfig>, IdentityError> {
        self.server_with(&[&TLS13], reached_at, Vec::new())
    }

    /// The same for one of an NBD client. `nbd-client` knows nothing newer than TLS 1.2.
    ///
    /// # Errors
    /// Never, unless the libraries changed what they take.
    pub fn nbd_server(
        &self,
        reached_at: Option<IpAddr>,
    ) -> Result<Arc<ServerConfig>, IdentityError> {
        self.nbd_server_named(reached_at, Vec::new())
    }

    /// Like [`Identity::nbd_server`], with more DNS names for a certificate that the secret signs.
    pub(crate) fn nbd_server_named(
        &self,
        reached_at: Option<IpAddr>,
        names: Vec<String>,
    ) -> Result<Arc<ServerConfig>, IdentityError> {
        self.server_with(&[&TLS13, &TLS12], reached_at, names)
    }

    /// Verifies the chain of an earlier handshake against the authorities that are trusted now.
    /// `dialled` is the node that was the server; `None` if the other side was the client.
    pub(crate) fn verify(
        &self,
        presented: &Presented,
        dialled: Option<&str>,
    ) -> Result<(), rustls::Error> {
        let chain = presented.chain.split_first();
        let (own, between) = chain.ok_or(rustls::Error::NoCertificatesPresented)?;
        let (Inner { clients, nodes, .. }, at) = (&*self.0, presented.at);
        match dialled.map(Self::name_of) {
            None => clients.verify_client_cert(own, between, at).map(drop),
            Some(name) => nodes
                .verify_server_cert(own, between, &name, &[], at)
                .map(drop),
        }
    }

    fn server_with(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        reached_at: Option<IpAddr>,
        names: Vec<String>,
    ) -> Result<Arc<ServerConfig>, IdentityError> {
        let config = ServerConfig::builder_with_provider(Arc::clone(&self.0.provider));
        let config = config.with_protocol_versions(versions).map_err(setup)?;
        let mut config = config
            .with_client_cert_verifier(Arc::clone(&self.0.clients))
            .with_cert_resolver(Arc::new(Server {
                identity: self.clone(),
                reached_at,
                names,
            }));
        config.ignore_client_order = true;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.enable_secret_extraction = true;
        Ok(Arc::new(config))
    }

    /// For one connection that goes out to a node: its certificate has to be of the authority and to name the node that is asked for.
    ///
    /// # Errors
    /// Never, unless the libraries changed what they take.
    pub fn client(&self) -> Result<Arc<ClientConfig>, IdentityError> {
        let config = ClientConfig::builder_with_provider(Arc::clone(&self.0.provider));
        let config = config.with_protocol_versions(&[&TLS13]).map_err(setup)?;
        let nodes = Arc::clone(&self.0.nodes);
        let mut config = config
            .dangerous()
            .with_custom_certificate_verifier(nodes)
            .with_client_cert_resolver(Arc::new(self.clone()));
        config.resumption = Resumption::disabled();
        config.enable_secret_extraction = true;
        Ok(Arc::new(config))
    }

    /// The name to ask for and to expect of a node.
    pub fn name_of(node: &str) -> ServerName<'static> {
        names::server_name(node)
    }

    /// Whether a peer's certificate, whose chain is verified, is that of this node.
    pub fn is_node(certificate: &CertificateDer<'_>, node: &str) -> bool {
        Named::of(certificate).is_some_and(|named| named.is_node(node))
    }

    /// When what it depends on ends. Nothing does that a secret makes.
    pub fn expires(&self) -> Option<Expiry> {
        self.0.expires.clone()
    }

    /// The fingerprints of the authorities that it believes: what hosts compare.
    pub fn fingerprints(&self) -> &[String] {
        &self.0.fingerprints
    }

    /// Whether another one shows the same and believes the same. A certificate that was renewed is not the same.
    pub fn equals(&self, other: &Self) -> bool {
        self.fingerprints() == other.fingerprints() && self.files().eq(other.files())
    }

    /// The certificates of one's own that it shows.
    fn files(&self) -> impl Iterator<Item = &[CertificateDer<'static>]> {
        self.0.shown.iter().filter_map(|shown| match &shown.by {
            By::Files(own) => Some(own.cert.as_slice()),
            By::Secret(_) => None,
        })
    }

    /// What to show to a side that believes these authorities, or does not say which.
    fn certified(
        &self,
        believed: &[&[u8]],
        reached_at: Option<IpAddr>,
        names: &[&str],
    ) -> Option<Arc<CertifiedKey>> {
        let inner = &*self.0;
        let is_believed = |shown: &&Shown| {
            shown
                .authorities
                .iter()
                .any(|own| believed.contains(&own.as_ref()))
        };
        let shown = inner
            .shown
            .iter()
            .find(is_believed)
            .or(inner.shown.first())?;
        let authority = match &shown.by {
            By::Files(own) => return Some(Arc::clone(own)),
            By::Secret(authority) => authority,
        };
        // Never the name of another node: who looks for that one and came here has to notice.
        let is_other = |name: &str| {
            inner
                .others
                .iter()
                .any(|other| other.eq_ignore_ascii_case(name))
        };
        let hosts: Vec<&str> = names
            .iter()
            .copied()
            .filter(|name| !is_other(name))
            .collect();
        let validity = Validity::around(SystemTime::now(), CLOCKS_DIFFER);
        let made = authority.node(
            &inner.node,
            &hosts,
            reached_at.as_slice(),
            &inner.key,
            validity,
        );
        let chain = vec![made.ok()?.into()];
        Some(Arc::new(CertifiedKey::new(
            chain,
            Arc::clone(&inner.signing),
        )))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({:?})", self.0.node)
    }
}

/// The fastest one first.
#[expect(
    deprecated,
    reason = "the other provider has key exchange that quantum computers do not break, and needs a C library"
)]
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
            // All of TLS 1.2 that records are made for.
            cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
            cipher_suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        ],
        ..ring::default_provider()
    }
}

/// Believes authorities, and says by which names others know them.
fn add(
    roots: &mut RootCertStore,
    authorities: &[CertificateDer<'static>],
) -> Result<Vec<DistinguishedName>, IdentityError> {
    let before = roots.len();
    for authority in authorities {
        roots.add(authority.clone()).map_err(setup)?;
    }
    Ok(roots.subjects().split_off(before))
}

fn other_node(file: PathBuf, node: &str, named: &Named) -> IdentityError {
    let found = match (named.names.as_slice(), named.server_and_client) {
        ([], _) => "no DNS name".to_owned(),
        (names, (true, true)) => names.join(", "),
        (names, (true, false)) => format!("{}, as a server only", names.join(", ")),
        (names, _) => format!("{}, as a client only", names.join(", ")),
    };
    IdentityError::OtherNode {
        file,
        node: node.to_owned(),
        name: dns_name(node),
        found,
    }
}

/// Whether the node's own certificate is signed by an authority that it believes. That it ended is warned of elsewhere: a host whose clock
/// is wrong for a minute after it has started has to start all the same.
fn signed(
    loaded: &files::Loaded,
    roots: &RootCertStore,
    provider: &Arc<CryptoProvider>,
) -> Result<(), rustls::Error> {
    let Some((end_entity, between)) = loaded.own.cert.split_first() else {
        return Err(rustls::Error::NoCertificatesPresented);
    };
    let roots = Arc::new(roots.clone());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider));
    let verifier = verifier
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    match verifier.verify_client_cert(end_entity, between, UnixTime::now()) {
        Ok(_) => Ok(()),
        Err(rustls::Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        )) => Ok(()),
        Err(error) => Err(error),
    }
}

/// What is shown to one client.
#[derive(Debug)]
struct Server {
    identity: Identity,
    reached_at: Option<IpAddr>,
    /// The names of this host, for clients that do not send the name they dialled.
    names: Vec<String>,
}

impl ResolvesServerCert for Server {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let believed = hello.certificate_authorities().unwrap_or_default();
        let believed: Vec<&[u8]> = believed.iter().map(AsRef::as_ref).collect();
        let names = match hello.server_name() {
            Some(asked) => vec![asked],
            None => self.names.iter().map(String::as_str).collect(),
        };
        self.identity.certified(&believed, self.reached_at, &names)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, believed: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.certified(believed, None, &[])
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Whom a node believes that it connects to.
#[derive(Debug)]
struct TrustedNodes {
    inner: Arc<WebPkiServerVerifier>,
    subjects: Vec<DistinguishedName>,
}

impl ServerCertVerifier for TrustedNodes {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.inner
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        Some(&self.subjects)
    }
}
