//! The certificate that the page of `[web]` shows to browsers: one that the config names, or one of the host's own.
//!
//! Browsers take no Ed25519, and believe no authority of ours. So people are asked once whether they mean this host, and its certificate is kept,
//! so that they are not asked again.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};

use super::authority::{Validity, new_key, self_signed};
use super::files::{ends, own};
use super::identity::{CLOCKS_DIFFER, IdentityError, provider, setup};
use crate::atomic_file;
use crate::config::{Config, Node};

/// Some browsers refuse what lasts longer than 825 days.
const LASTS: Duration = Duration::from_secs(750 * 24 * 3600);
/// One that ends earlier than this after the start is replaced.
const LEFT: Duration = Duration::from_secs(365 * 24 * 3600);

/// What the page of a node is served with, under the names and addresses that its host has.
///
/// # Errors
/// What is wrong with the files that `[web]` names.
pub fn server(
    config: &Config,
    node: &Node,
    names: &[&str],
    addresses: &[IpAddr],
) -> Result<Arc<ServerConfig>, IdentityError> {
    let provider = Arc::new(provider());
    let files = config.web.as_ref().and_then(|web| web.files(&node.name));
    let shown = match files {
        Some((cert, key)) => own(&cert, &key, &provider)?,
        None => kept(&node.data_dir.join("page.pem"), names, addresses, &provider)?,
    };
    let config = ServerConfig::builder_with_provider(provider);
    let config = config.with_protocol_versions(&[&TLS13]).map_err(setup)?;
    let resolver = Arc::new(SingleCertAndKey::from(shown));
    Ok(Arc::new(
        config.with_no_client_auth().with_cert_resolver(resolver),
    ))
}

/// The host's own certificate, which is made if there is none that lasts.
fn kept(
    file: &Path,
    names: &[&str],
    addresses: &[IpAddr],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, IdentityError> {
    let now = SystemTime::now();
    if let (Ok(Some(end)), Ok(shown)) = (ends(file), own(file, file, provider))
        && end > now + LEFT
    {
        return Ok(shown);
    }
    let key = new_key().map_err(setup)?;
    let validity = Validity {
        from: Validity::around(now, CLOCKS_DIFFER).from,
        to: now + LASTS,
    };
    let certificate = self_signed(names, addresses, &key, validity).map_err(setup)?;
    // Where it can not be kept people are asked again after the next start.
    let text = certificate.pem() + &key.serialize_pem();
    let _ = atomic_file::write(file, &text, 0o600, true);
    let der = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let signing = provider.key_provider.load_private_key(der).map_err(setup)?;
    Ok(CertifiedKey::new(vec![certificate.into()], signing))
}

/// For questions to the page of another host. Whose that is, its certificate does not say: hosts seal what they say to each other, and for one
/// connection.
///
/// # Errors
/// Never, unless the libraries changed what they take.
pub fn client() -> Result<Arc<ClientConfig>, IdentityError> {
    let provider = Arc::new(provider());
    let algorithms = provider.signature_verification_algorithms;
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_protocol_versions(&[&TLS13]).map_err(setup)?;
    let mut config = config
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anybody(algorithms)))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct Anybody(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
