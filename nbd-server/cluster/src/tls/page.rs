//! The certificate that the `[web]` page presents to browsers: the one in the config, or a
//! self-signed one.
//!
//! Browsers do not accept Ed25519 and do not trust the resource's authority, so users must confirm
//! a self-signed certificate. It is saved to disk so that they confirm it only once.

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
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};

use super::authority::{Validity, new_key, self_signed};
use super::files::{ends, own};
use super::identity::{CLOCKS_DIFFER, IdentityError, provider, setup};
use crate::config::{Config, Node};
use crate::host::atomic_file;

/// The lifetime of a self-signed certificate. Some browsers reject more than 825 days.
const LIFETIME: Duration = Duration::from_secs(750 * 24 * 3600);
/// A saved certificate is replaced at startup if less than this much of its lifetime is left.
const RENEW_BEFORE: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the TLS config of a node's page. A self-signed certificate lists the host's `names` and
/// `addresses`.
///
/// # Errors
/// Fails if the files that `[web]` names cannot be used.
pub fn server(
    config: &Config,
    node: &Node,
    names: &[&str],
    addresses: &[IpAddr],
) -> Result<Arc<ServerConfig>, IdentityError> {
    // The page does not use `Records`, so it can offer the AES suites of TLS 1.2 too.
    let provider = Arc::new(CryptoProvider {
        cipher_suites: rustls::crypto::ring::DEFAULT_CIPHER_SUITES.to_vec(),
        ..provider()
    });
    let files = config.web.as_ref().and_then(|web| web.files(&node.name));
    let certified = match files {
        Some((cert, key)) => own(&cert, &key, &provider)?,
        None => load_or_create(&node.data_dir.join("page.pem"), names, addresses, &provider)?,
    };
    let config = ServerConfig::builder_with_provider(provider);
    // nginx before 1.23.4 offers only TLS 1.2 to the servers behind it.
    let config = config
        .with_protocol_versions(&[&TLS13, &TLS12])
        .map_err(setup)?;
    let resolver = Arc::new(SingleCertAndKey::from(certified));
    Ok(Arc::new(
        config.with_no_client_auth().with_cert_resolver(resolver),
    ))
}

/// Loads the host's self-signed certificate. Creates a new one if it is missing or expires within a
/// year.
fn load_or_create(
    file: &Path,
    names: &[&str],
    addresses: &[IpAddr],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, IdentityError> {
    let now = SystemTime::now();
    if let (Ok(Some(end)), Ok(certified)) = (ends(file), own(file, file, provider))
        && end > now + RENEW_BEFORE
    {
        return Ok(certified);
    }
    let key = new_key().map_err(setup)?;
    let validity = Validity {
        from: Validity::around(now, CLOCKS_DIFFER).from,
        to: now + LIFETIME,
    };
    let certificate = self_signed(names, addresses, &key, validity).map_err(setup)?;
    // If saving fails, users only have to confirm a new certificate after the next start.
    let text = certificate.pem() + &key.serialize_pem();
    let _ = atomic_file::write(file, &text, 0o600, true);
    let der = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let signing = provider.key_provider.load_private_key(der).map_err(setup)?;
    Ok(CertifiedKey::new(vec![certificate.into()], signing))
}

/// Returns the TLS config for requests to another host's page.
///
/// It accepts any certificate, because a page's certificate does not identify its host. Hosts
/// instead authenticate their messages themselves, and bind them to the connection.
///
/// # Errors
/// Fails only if rustls rejects the fixed parameters.
pub fn client() -> Result<Arc<ClientConfig>, IdentityError> {
    let provider = Arc::new(provider());
    let algorithms = provider.signature_verification_algorithms;
    let config = ClientConfig::builder_with_provider(provider);
    let config = config.with_protocol_versions(&[&TLS13]).map_err(setup)?;
    let mut config = config
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(algorithms)))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

#[derive(Debug)]
struct AcceptAnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AcceptAnyCertificate {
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

#[cfg(test)]
mod tests {
    use rustls::crypto::ring::cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256;
    use rustls::{ClientConnection, ServerConnection};

    use super::*;

    #[test]
    fn a_proxy_that_offers_only_tls_1_2_with_aes_is_served() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!(
            "resource = 'r'\njournal = {{ size = '16MiB' }}\nvolume = [{{ name = 'db', size = '1MiB' }}]\n\
             [[node]]\nname = 'a'\naddress = '127.0.0.1:1'\ndata_dir = {:?}\nrun_dir = '/r'\n",
            dir.path()
        );
        let config = Config::parse(Path::new("r.toml"), &text).unwrap();
        let page = server(&config, &config.nodes[0], &["a"], &[]).unwrap();
        let mut page = ServerConnection::new(page).unwrap();
        let old = CryptoProvider {
            cipher_suites: vec![TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256],
            ..provider()
        };
        let any = Arc::new(AcceptAnyCertificate(old.signature_verification_algorithms));
        let proxy = ClientConfig::builder_with_provider(old.into());
        let proxy = proxy.with_protocol_versions(&[&TLS12]).unwrap().dangerous();
        let proxy = proxy
            .with_custom_certificate_verifier(any)
            .with_no_client_auth();
        let mut proxy = ClientConnection::new(proxy.into(), "a".try_into().unwrap()).unwrap();
        for _ in 0..2 {
            let (mut there, mut back) = (Vec::new(), Vec::new());
            proxy.write_tls(&mut there).unwrap();
            page.read_tls(&mut there.as_slice()).unwrap();
            page.process_new_packets().unwrap();
            page.write_tls(&mut back).unwrap();
            proxy.read_tls(&mut back.as_slice()).unwrap();
            proxy.process_new_packets().unwrap();
        }
        assert!(!proxy.is_handshaking());
    }

    #[test]
    fn a_saved_certificate_is_kept_until_its_last_year() {
        let dir = tempfile::tempdir().unwrap();
        let (file, day) = (dir.path().join("page.pem"), Duration::from_secs(86_400));
        let presented = || {
            load_or_create(&file, &["a"], &[], &provider())
                .unwrap()
                .cert
        };
        for (days_left, is_kept) in [(366, true), (364, false)] {
            let (key, now) = (new_key().unwrap(), SystemTime::now());
            let saved =
                self_signed(&["a"], &[], &key, Validity::around(now, days_left * day)).unwrap();
            std::fs::write(&file, saved.pem() + &key.serialize_pem()).unwrap();
            let first = presented();
            assert_eq!(first[0] == *saved.der(), is_kept, "{days_left}");
            assert_eq!(presented(), first);
        }
        assert!(ends(&file).unwrap().unwrap() < SystemTime::now() + 825 * day);
        let permissions = file.metadata().unwrap().permissions();
        assert_eq!(
            std::os::unix::fs::PermissionsExt::mode(&permissions) & 0o077,
            0
        );
    }
}
