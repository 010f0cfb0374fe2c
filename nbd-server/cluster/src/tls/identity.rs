//! A node's TLS identity: the certificates that it presents and the authorities that it trusts.
//!
//! For each connection the node presents a certificate from an authority that the peer trusts. A
//! secret or operator-provided certificates can therefore be replaced one host at a time, while
//! each host trusts both the old and the new.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub use data_path::tls::provider;
use rcgen::KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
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
use super::issued::Issued;
use super::names::{self, Named, dns_name};
use super::secret::{Secret, SecretError};
use crate::config::{Config, DEFAULT_FILE, Node};
use crate::host::shell::quoted;
use crate::host::small_file;

/// The tolerated clock skew between hosts. A certificate issued from a secret is valid for this
/// long before and after its creation.
pub const CLOCKS_DIFFER: Duration = Duration::from_secs(28 * 24 * 3600);

/// The credentials with which a node authenticates itself and verifies others. Cheap to clone.
#[derive(Clone)]
pub struct Identity(Arc<Inner>);

struct Inner {
    node: String,
    /// The DNS names of the other nodes. This node never puts them in its certificate, even if a
    /// client asks for one.
    others: Vec<String>,
    /// The credentials that this node can present, in order of preference. Never empty.
    credentials: Vec<Credential>,
    /// The key of the certificates that this node issues for itself.
    key: KeyPair,
    signing: Arc<dyn SigningKey>,
    clients: Arc<dyn ClientCertVerifier>,
    nodes: Arc<TrustedNodes>,
    provider: Arc<CryptoProvider>,
    expires: Option<Expiry>,
    fingerprints: Vec<String>,
}

/// A source of this node's certificate, with the names of its authorities.
struct Credential {
    authorities: Vec<DistinguishedName>,
    source: Source,
}

enum Source {
    Secret(Box<Authority>),
    Files(Arc<CertifiedKey>),
}

/// The certificates that the other side presented in a successful handshake.
#[derive(Debug, Clone)]
pub struct Presented {
    /// The peer's own certificate, followed by the intermediate certificates.
    pub chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. Validity is checked as of that time, because a connection may
    /// outlive its certificate.
    pub at: UnixTime,
}

/// An error in loading an identity. The message includes the remedy.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The node has a network address, but neither a secret nor certificates.
    #[error(
        "{} is missing, so connections to {address} cannot be encrypted: copy it from another host, or run `{replctl} certs new` on the first host (only on a network private to these hosts, set insecure = true under [tls] instead)", file.display()
    )]
    Missing {
        /// The secret's file.
        file: PathBuf,
        /// The address that is not loopback.
        address: SocketAddr,
        /// The `replctl` command line for this config.
        replctl: String,
    },
    /// The secret's file is unreadable, or the config names a file that does not exist.
    #[error("{}: cannot read the secret: {source}; `{replctl} certs` shows how to get it", file.display())]
    Read {
        /// The secret's file.
        file: PathBuf,
        /// The I/O error.
        source: std::io::Error,
        /// The `replctl` command line for this config.
        replctl: String,
    },
    /// The secret's file has invalid content.
    #[error("{}: {source}", file.display())]
    Secret {
        /// The secret's file.
        file: PathBuf,
        /// The parse error.
        source: SecretError,
    },
    /// The secret's file has a witness's certificates, which are damaged or do not serve the purpose.
    #[error("{}: {problem}", file.display())]
    Issued {
        /// The secret's file.
        file: PathBuf,
        /// The fault, with its remedy.
        problem: String,
    },
    /// An operator-provided certificate or key cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// The certificate has the wrong name or key usage for this node.
    #[error(
        "{}: is not a certificate of node {node}: it is for {found}, but needs subjectAltName = DNS:{name} and extendedKeyUsage = serverAuth, clientAuth", file.display()
    )]
    OtherNode {
        /// The file with the certificate.
        file: PathBuf,
        /// The node's name.
        node: String,
        /// The DNS name that the certificate must have.
        name: String,
        /// The names and usage that the certificate has.
        found: String,
    },
    /// No trusted authority has signed the certificate.
    #[error("{}: is not signed by an authority in {}: set ca to the authority that signed it, and append any intermediate certificates to the certificate file ({source})", file.display(), ca.display())]
    OtherAuthority {
        /// The file with the certificate.
        file: PathBuf,
        /// The file with the authorities.
        ca: PathBuf,
        /// The verification error.
        source: rustls::Error,
    },
    /// A TLS or certificate library returned an unexpected error.
    #[error("cannot set up TLS: {0}")]
    Setup(String),
}

pub(super) fn setup(error: impl fmt::Display) -> IdentityError {
    IdentityError::Setup(error.to_string())
}

/// Returns the start of a `replctl` command line for this config, with `--config` if it is not the
/// default file.
pub fn replctl(config: &Config) -> String {
    if config.file == std::path::Path::new(DEFAULT_FILE) {
        return "replctl".to_owned();
    }
    let file = quoted(&config.file.display().to_string());
    format!("replctl --config {file}")
}

/// Reads the resource's secrets, the preferred one first. Returns `None` if the file does not exist
/// and is optional.
///
/// # Errors
/// Fails if the file is unreadable or invalid, or if it is required and missing.
pub fn secrets(config: &Config, node: &Node) -> Result<Option<Vec<Secret>>, IdentityError> {
    let file = config.secret_file(&node.name);
    let missing_is_fine = config.tls.secret.is_none() || config.tls.insecure;
    let bytes = match small_file::read(&file) {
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
    if Issued::is_in(&bytes) {
        let problem = "it has only a witness's certificate, so run this on a data host".to_owned();
        return Err(IdentityError::Issued { file, problem });
    }
    let secrets = Secret::parse_file(&bytes);
    secrets
        .map(Some)
        .map_err(|source| IdentityError::Secret { file, source })
}

/// Reads the certificates that a witness has in place of the secret. [`secrets`] reports a file that
/// cannot be read.
///
/// # Errors
/// Fails if they are damaged, or for another node.
pub fn issued(config: &Config, node: &Node) -> Result<Option<Vec<Issued>>, IdentityError> {
    let file = config.secret_file(&node.name);
    let bytes = small_file::read(&file)
        .ok()
        .filter(|all| Issued::is_in(all));
    let parsed = bytes.map(|bytes| Issued::parse(&bytes, &node.name));
    parsed
        .transpose()
        .map_err(|problem| IdentityError::Issued { file, problem })
}

impl Identity {
    /// Loads the operator-provided certificates, the secrets, or both. Returns `None` if there are
    /// none and the node may run unencrypted.
    ///
    /// # Errors
    /// Returns the missing or invalid file, with the remedy.
    pub fn load(config: &Config, node: &Node) -> Result<Option<Self>, IdentityError> {
        let provider = Arc::new(provider());
        let mut roots = RootCertStore::empty();
        let mut credentials = Vec::new();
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
            verify_own_chain(&loaded, &roots, &provider).map_err(|source| {
                IdentityError::OtherAuthority {
                    file: paths.cert,
                    ca: paths.ca,
                    source,
                }
            })?;
            expires = loaded.expires;
            let trusted = loaded.authorities.iter();
            fingerprints.extend(trusted.filter_map(files::fingerprint_of));
            let source = Source::Files(loaded.own);
            credentials.push(Credential {
                authorities,
                source,
            });
        }
        let (issued, secrets) = match issued(config, node)? {
            Some(issued) => (issued, Vec::new()),
            None => (Vec::new(), secrets(config, node)?.unwrap_or_default()),
        };
        for issued in issued {
            let (authority, own) = issued.load(&provider).map_err(setup)?;
            fingerprints.extend(files::fingerprint_of(&authority));
            credentials.push(Credential {
                authorities: add(&mut roots, &[authority])?,
                source: Source::Files(Arc::new(own)),
            });
        }
        for secret in secrets {
            let authority = Authority::of(&secret).map_err(setup)?;
            let authorities = add(&mut roots, std::slice::from_ref(authority.certificate()))?;
            fingerprints.push(authority.fingerprint().to_owned());
            let source = Source::Secret(Box::new(authority));
            credentials.push(Credential {
                authorities,
                source,
            });
        }
        if credentials.is_empty() {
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
            credentials,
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

    /// Returns the server config for one connection from a node. It allows only TLS 1.3, and
    /// requires a client certificate from a trusted authority. `reached_at` is the connection's
    /// local address.
    ///
    /// # Errors
    /// Fails only if rustls rejects the fixed parameters.
    pub fn server(&self, reached_at: Option<IpAddr>) -> Result<Arc<ServerConfig>, IdentityError> {
        self.server_with(&[&TLS13], reached_at, Vec::new())
    }

    /// Like [`Identity::server`], for an NBD client. It also allows TLS 1.2, the newest version
    /// that `nbd-client` supports.
    ///
    /// # Errors
    /// Fails only if rustls rejects the fixed parameters.
    pub fn nbd_server(
        &self,
        reached_at: Option<IpAddr>,
    ) -> Result<Arc<ServerConfig>, IdentityError> {
        self.nbd_server_named(reached_at, Vec::new())
    }

    /// Like [`Identity::nbd_server`], with more DNS names for a certificate that the secret signs.
    pub fn nbd_server_named(
        &self,
        reached_at: Option<IpAddr>,
        names: Vec<String>,
    ) -> Result<Arc<ServerConfig>, IdentityError> {
        self.server_with(&[&TLS13, &TLS12], reached_at, names)
    }

    /// Like [`Identity::server`], for the metrics. The client has no certificate, so the caller must
    /// authenticate it.
    ///
    /// # Errors
    /// Fails only if rustls rejects the fixed parameters.
    pub fn metrics_server(
        &self,
        reached_at: Option<IpAddr>,
    ) -> Result<Arc<ServerConfig>, IdentityError> {
        let config = ServerConfig::builder_with_provider(Arc::clone(&self.0.provider));
        let config = config.with_protocol_versions(&[&TLS13]).map_err(setup)?;
        let mut config =
            config
                .with_no_client_auth()
                .with_cert_resolver(Arc::new(ServerResolver {
                    identity: self.clone(),
                    reached_at,
                    names: Vec::new(),
                }));
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Verifies the chain of an earlier handshake against the authorities that are trusted now.
    /// `dialled` is the node that was the server; `None` if the other side was the client.
    pub fn verify(
        &self,
        presented: &Presented,
        dialled: Option<&str>,
    ) -> Result<(), rustls::Error> {
        let chain = presented.chain.split_first();
        let (own, intermediates) = chain.ok_or(rustls::Error::NoCertificatesPresented)?;
        let (Inner { clients, nodes, .. }, at) = (&*self.0, presented.at);
        match dialled.map(Self::name_of) {
            None => clients.verify_client_cert(own, intermediates, at).map(drop),
            Some(name) => nodes
                .verify_server_cert(own, intermediates, &name, &[], at)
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
            .with_cert_resolver(Arc::new(ServerResolver {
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

    /// Returns the client config for one connection to a node. The server's certificate must be
    /// from a trusted authority and name the dialled node.
    ///
    /// # Errors
    /// Fails only if rustls rejects the fixed parameters.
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

    /// Returns the server name to request from a node and to expect in its certificate.
    pub fn name_of(node: &str) -> ServerName<'static> {
        names::server_name(node)
    }

    /// Whether a certificate belongs to `node`. The caller must have verified its chain.
    pub fn is_node(certificate: &CertificateDer<'_>, node: &str) -> bool {
        Named::of(certificate).is_some_and(|named| named.is_node(node))
    }

    /// Returns the expiry of the operator-provided certificates. An identity that has only secrets
    /// does not expire.
    pub fn expires(&self) -> Option<Expiry> {
        self.0.expires.clone()
    }

    /// Returns the fingerprints of the trusted authorities, which operators compare between hosts.
    pub fn fingerprints(&self) -> &[String] {
        &self.0.fingerprints
    }

    /// Whether both identities trust the same authorities and present the same certificates. A
    /// renewed certificate counts as different.
    pub fn equals(&self, other: &Self) -> bool {
        self.fingerprints() == other.fingerprints() && self.files().eq(other.files())
    }

    /// Returns the operator-provided certificate chains that this node presents.
    fn files(&self) -> impl Iterator<Item = &[CertificateDer<'static>]> {
        self.0
            .credentials
            .iter()
            .filter_map(|credential| match &credential.source {
                Source::Files(own) => Some(own.cert.as_slice()),
                Source::Secret(_) => None,
            })
    }

    /// Returns the certificate to present to a peer that trusts the authorities in `trusted`. Uses
    /// the preferred credential if none matches.
    fn select_certificate(
        &self,
        trusted: &[&[u8]],
        reached_at: Option<IpAddr>,
        names: &[&str],
    ) -> Option<Arc<CertifiedKey>> {
        let inner = &*self.0;
        let is_trusted = |credential: &&Credential| {
            credential
                .authorities
                .iter()
                .any(|own| trusted.contains(&own.as_ref()))
        };
        let credential = inner
            .credentials
            .iter()
            .find(is_trusted)
            .or(inner.credentials.first())?;
        let authority = match &credential.source {
            Source::Files(own) => return Some(Arc::clone(own)),
            Source::Secret(authority) => authority,
        };
        // Never include another node's name, so that a peer that reached the wrong host notices.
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

/// Adds authorities to `roots`, and returns their subject names.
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

/// Verifies that a trusted authority signed the node's own certificate.
///
/// The validity period is not enforced here and only causes a warning elsewhere. A host whose clock
/// is wrong for a minute after boot must still start.
fn verify_own_chain(
    loaded: &files::Loaded,
    roots: &RootCertStore,
    provider: &Arc<CryptoProvider>,
) -> Result<(), rustls::Error> {
    let Some((end_entity, intermediates)) = loaded.own.cert.split_first() else {
        return Err(rustls::Error::NoCertificatesPresented);
    };
    let roots = Arc::new(roots.clone());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider));
    let verifier = verifier
        .build()
        .map_err(|error| rustls::Error::General(error.to_string()))?;
    match verifier.verify_client_cert(end_entity, intermediates, UnixTime::now()) {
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

/// Selects the certificate for one incoming connection.
#[derive(Debug)]
struct ServerResolver {
    identity: Identity,
    reached_at: Option<IpAddr>,
    /// The names of this host, for clients that do not send the name they dialled.
    names: Vec<String>,
}

impl ResolvesServerCert for ServerResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let trusted = hello.certificate_authorities().unwrap_or_default();
        let trusted: Vec<&[u8]> = trusted.iter().map(AsRef::as_ref).collect();
        let names = match hello.server_name() {
            Some(asked) => vec![asked],
            None => self.names.iter().map(String::as_str).collect(),
        };
        self.identity
            .select_certificate(&trusted, self.reached_at, &names)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, trusted: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.select_certificate(trusted, None, &[])
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Verifies the certificate of a dialled node, and tells that node which authorities are trusted.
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

#[cfg(test)]
mod tests;
